//! Replicas of encrypted logs: divergence is detected under any key, and a topic key never reverts to an older
//! master key.

use crate::encryption::with_masters;
use crate::fixture::*;
use strandline::{Offset, Record, ReplicaUpdate, ReplicationError};
use strandline_testkit::Random;

fn copy(leader: &mut Sim, replica: &mut Sim) -> Result<(), ReplicationError> {
    let position = replica.logs[0].replica_position();
    let update = leader.wait(leader.logs[0].clone().fetch_for_replica(position, 1 << 20)).expect("an update");
    let update = ReplicaUpdate::from_bytes(update.to_bytes()).expect("valid");
    replica.wait(replica.logs[0].clone().replicate(&update))
}

fn store_with(masters: &'static [u8], values: &[[u8; 8]]) -> Sim {
    let mut sim = Sim::new(if masters.is_empty() { large_journal(config()) } else { with_masters(masters) }, 1);
    for (offset, value) in (0..).zip(values) {
        let mut batch = sim.logs[0].batch();
        batch.push(&Record { value: Some(value), ..Record::default() }).expect("fits");
        let append = sim.logs[0].follow(Offset(offset), batch.build().expect("a batch")).expect("admitted");
        sim.wait(append).expect("durable");
    }
    sim
}

#[test]
fn a_replica_diverges_exactly_if_a_record_differs() {
    let mut random = Random::new(86);
    let masters: [(&[u8], &[u8]); 4] = [(&[1], &[1]), (&[1], &[2, 1]), (&[], &[1]), (&[], &[])];
    for (of_leader, of_replica) in masters {
        for changed in [None, Some(0), Some(2)] {
            let mut values = [(); 3].map(|()| random.bits().to_le_bytes());
            let mut leader = store_with(of_leader, &values);
            changed.into_iter().for_each(|index| values[index][0] ^= 1);
            let mut replica = store_with(of_replica, &values);
            for _ in 0..2 {
                leader.commit(&[0], 1);
                match (changed, copy(&mut leader, &mut replica)) {
                    (None, Ok(())) | (Some(_), Err(ReplicationError::Diverged { .. })) => {}
                    other => panic!("{of_leader:?} to {of_replica:?}: {other:?}"),
                }
            }
        }
    }
}

#[test]
fn a_replica_keeps_its_topic_key_wrapped_by_the_newest_master_key() {
    let rotations: [&[u8]; 3] = [&[1], &[2, 1], &[3, 2, 1]];
    let mut first = Sim::new(with_masters(&[1]), 1);
    first.commit(&[0], 6);
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut replica = Sim::new(large_journal(config()), 1);
        let mut newest = 0;
        for rotation in order {
            let mut peer = Sim::open(first.killed(), with_masters(rotations[rotation]), first.histories.clone());
            replica.wait(replica.logs[0].reset(Offset(0))).expect("reset");
            copy(&mut peer, &mut replica).expect("copied");
            newest = rotation.max(newest);
            let mut opened =
                Sim::open(replica.power_cut(), with_masters(&rotations[newest][..1]), first.histories.clone());
            opened.check().unwrap_or_else(|error| panic!("{order:?}: {error}"));
        }
    }
}

#[test]
fn a_topic_that_is_deleted_during_a_fetch_sends_no_batch_without_its_key() {
    let mut leader = Sim::new(with_masters(&[1]), 1);
    leader.commit(&[0], 3);
    let log = leader.logs[0].clone();
    let position = Sim::new(with_masters(&[1]), 1).logs[0].replica_position();
    let mut fetch = Box::pin(log.fetch_for_replica(position, 1 << 20));
    assert!(poll(&mut fetch).is_none());
    leader.advance_secs(0);
    let first = leader.machine.running().queues[0].clone();
    leader.wait(log.delete_with_keys(&first)).expect("a deletion");
    let fetched = leader.wait(fetch);
    assert!(matches!(fetched, Err(strandline::ReadError::Deleted { .. })), "{:?}", fetched.map(|_| "an update"));
}
