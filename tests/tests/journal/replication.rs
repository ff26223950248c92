//! Leader epochs, high watermarks and copies of logs, under crashes and errors.

use crate::fixture::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::format::batch::BatchHeader;
use strandline::pending::pair;
use strandline::simulation::{Basis, CompactRequest, Compacted, CompactionTask, Operation};
use strandline::{
    AppendError, Appending, CompactionFilter, Config, Level, Log, Merge, Offset, ReadOptions, Record, ReplicaPosition,
    ReplicaUpdate, ReplicationError, StoredRecord,
};
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_testkit::Random;

/// Compaction removes the records whose serial is not a multiple of this.
const KEPT: i64 = 4;

struct KeepMultiples;

impl CompactionFilter for KeepMultiples {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, record: &StoredRecord<'_>) -> bool {
        record.timestamp_ms.is_some_and(|serial| serial % KEPT == 0)
    }
}

fn node() -> Sim {
    Sim::new(small_journal(config()), 2)
}

fn log(sim: &Sim) -> Log {
    sim.logs[0].clone()
}

fn send(sim: &Sim, epoch: u64, serials: std::ops::Range<i64>) -> Appending {
    send_at(sim, Level::Durable, epoch, serials)
}

fn send_at(sim: &Sim, level: Level, epoch: u64, serials: std::ops::Range<i64>) -> Appending {
    let mut batch = log(sim).batch();
    serials.for_each(|serial| {
        batch.push(&Record { value: Some(&[1; 100]), timestamp_ms: Some(serial), ..Record::default() }).expect("fits")
    });
    log(sim).append_in_epoch(batch.build().expect("a batch"), level, epoch).expect("admitted")
}

/// Serials by offset.
fn records(sim: &mut Sim, past_durable: bool) -> BTreeMap<u64, i64> {
    let (mut next, mut found) = (log(sim).earliest(), BTreeMap::new());
    loop {
        let read = sim.wait(log(sim).read_with(next, ReadOptions { bytes: 4 << 10, past_durable })).expect("a read");
        let records =
            read.batches.iter().flat_map(|batch| batch.records().flatten()).filter(|record| record.offset >= next);
        found.extend(records.map(|record| (record.offset.0, record.timestamp_ms.expect("a serial"))));
        if std::mem::replace(&mut next, read.next) == read.next {
            assert!(!past_durable || next == log(sim).latest(), "stuck at {next}");
            return found;
        }
    }
}

/// Seals the log and asks to compact each segment. The store has to refuse those above the high watermark.
pub(crate) fn compact(sim: &mut Sim) {
    sim.wait(log(sim).seal()).expect("sealed");
    let info = sim.wait(log(sim).stats()).expect("stats");
    for segment in info.segments {
        let ((reply, group), basis) = (pair(), Basis { epoch: info.epoch, to: segment.end });
        assert!(sim.machine.running().try_submit(0, Operation::Group { seqs: vec![segment.seq], basis, reply }));
        let Some(group) = sim.wait(group).expect("a response") else { continue };
        let ((reply, result), wanted) = (pair(), CompactionTask::Rewrite(group.clone(), Merge::IfSomethingGoes));
        sim.machine.running().compaction_queue().put([CompactRequest {
            wanted,
            filter: Arc::new(antidote::Mutex::new(KeepMultiples)),
            layout: None,
            stops: Arc::default(),
            reply,
        }]);
        let Compacted::Written(written) = sim.wait(result).expect("compacted") else { continue };
        let (reply, swapped) = pair();
        assert!(sim.machine.running().try_submit(0, Operation::Swap { group, written, reply }));
        sim.wait(swapped).expect("swapped");
    }
}

fn fetch(leader: &mut Sim, replica: &Log, bytes: usize) -> ReplicaUpdate {
    let update = leader.wait(log(leader).fetch_for_replica(replica.replica_position(), bytes)).expect("fetched");
    ReplicaUpdate::from_bytes(update.to_bytes()).expect("decoded")
}

fn catch_up(leader: &mut Sim, replica: &mut Sim) {
    let caught_up = (0..200).any(|_| {
        let update = fetch(leader, &log(replica), 2 << 10);
        replica.commit(&[1], 1); // With two busy logs, copies go through the journal.
        replica.wait(log(replica).replicate(&update)).expect("applied");
        update.is_caught_up()
    });
    assert!(caught_up && log(replica).latest() == log(leader).latest());
}

/// Epochs 1, 3 and 5 from offsets 0, 6 and 12, in batches of two.
fn three_epochs() -> Sim {
    let mut sim = node();
    for append in
        (0..10).map(|batch| send(&sim, (batch / 3).min(2) as u64 * 2 + 1, batch * 2..batch * 2 + 2)).collect::<Vec<_>>()
    {
        sim.wait(append).expect("an append");
    }
    sim
}

#[track_caller]
fn assert_epoch_ends(sim: &Sim, expected: [(u64, u64); 4]) {
    let reopened = sim.reopen(sim.power_cut());
    for sim in [sim, &reopened, &reopened.reopen(reopened.killed())] {
        assert_eq!(
            [1, 2, 3, 9].map(|epoch| log(sim).epoch_end(epoch)),
            expected.map(|(epoch, end)| (epoch, Offset(end)))
        );
    }
}

#[test]
fn epoch_ends_follow_compaction_truncation_trim_and_reset() {
    let mut sim = three_epochs();
    assert!(matches!(sim.wait(send(&sim, 4, 0..1)), Err(AppendError::Fenced { .. })));
    assert!(matches!(sim.wait(log(&sim).begin_epoch(4)), Err(ReplicationError::StaleEpoch { current: 5, .. })));
    compact(&mut sim);
    assert_epoch_ends(&sim, [(1, 6), (1, 6), (3, 12), (5, 20)]);
    sim.wait(log(&sim).truncate_to(Offset(10))).expect("truncated");
    assert_epoch_ends(&sim, [(1, 6), (1, 6), (3, 10), (5, 10)]);
    sim.wait(log(&sim).trim(Offset(7))).expect("trimmed");
    assert_epoch_ends(&sim, [(0, 6), (0, 6), (3, 10), (5, 10)]);
    for start in [100, 2] {
        sim.wait(log(&sim).reset(Offset(start))).expect("reset");
        assert_epoch_ends(&sim, [(0, start); 4]);
    }
    sim.wait(send(&sim, 1, 0..1)).expect("an append in an epoch below the dropped ones");
}

#[test]
fn epochs_and_the_high_watermark_are_lowered_to_the_end_of_a_log_that_lost_records() {
    let mut sim = three_epochs();
    let from = sim.read(0, Offset(8), 1).expect("a read")[0].position().0;
    sim.wait(log(&sim).set_high_watermark(Some(Offset(18)))).expect("set");
    let sim = sim.reopen(sim.killed());
    let world = without(sim.killed(), RING);
    world.zero(SEGMENT, from..world.read_file(SEGMENT).expect("a segment").len() as u64);
    let mut sim = sim.reopen_with_loss(world);
    assert_eq!((log(&sim).latest(), log(&sim).high_watermark()), (Offset(8), Some(Offset(8))));
    sim.wait(send(&sim, 5, 8..20)).expect("an append");
    assert_epoch_ends(&sim, [(1, 6), (1, 6), (3, 8), (5, 20)]);
    assert_eq!(log(&sim.reopen(sim.power_cut())).high_watermark(), Some(Offset(8)));
}

#[test]
fn no_record_is_stored_under_an_epoch_that_could_not_be_recorded() {
    let mut sim = three_epochs();
    inject(&sim.world, OperationKind::Write, "manifest", FaultEffect::Errno(Errno::IO), Times::Forever);
    for append in [send(&sim, 6, 0..1), send(&sim, 6, 1..2)] {
        assert!(sim.wait(append).is_err());
    }
    assert_epoch_ends(&sim, [(1, 6), (1, 6), (3, 12), (5, 20)]);
}

#[test]
fn tailing_readers_wait_at_the_high_watermark_which_survives_a_restart() {
    let mut sim = three_epochs();
    sim.wait(log(&sim).set_high_watermark(Some(Offset(5)))).expect("set");
    assert_eq!((records(&mut sim, false).len(), records(&mut sim, true).len()), (4, 20));
    let mut follower = log(&sim).follower(Offset(4));
    let mut next = Box::pin(follower.next(1 << 20));
    for _ in 0..50 {
        assert!(poll(&mut next).is_none());
        sim.turn();
    }
    sim.wait(send(&sim, 5, 20..21)).expect("an append");
    assert!(poll(&mut next).is_none());
    assert!(sim.machine.running().queues.iter().all(|queue| queue.is_empty()), "a commit above it causes no read");
    assert_eq!([8, 2].map(|offset| log(&sim).advance_high_watermark(Offset(offset))), [Some(Offset(8)); 2]);
    assert_eq!(sim.wait(next).expect("a read").next, Offset(8));
    assert_eq!(log(&sim.reopen(sim.power_cut())).high_watermark(), Some(Offset(5)));
    sim.machine.close().expect("closed");
    let mut sim = sim.reopen(sim.power_cut());
    assert_eq!(log(&sim).high_watermark(), Some(Offset(8)));
    sim.wait(log(&sim).truncate_to(Offset(6))).expect("truncated");
    assert_eq!(log(&sim).high_watermark(), Some(Offset(6)));
}

#[test]
fn a_copy_of_a_compacted_and_trimmed_log_resumes_after_a_crash_at_any_turn() {
    for (start, stale) in [(3, 90..98), (5, 90..98), (5, 90..94)] {
        let (mut leader, mut replica) = (three_epochs(), node());
        compact(&mut leader);
        leader.wait(log(&leader).trim(Offset(start))).expect("trimmed");
        replica.wait(send(&replica, 2, stale)).expect("records that the leader never had");
        replica.crash_points = Some(Vec::new());
        catch_up(&mut leader, &mut replica);
        let (expected, crash_points) = (records(&mut leader, true), replica.crash_points.take().expect("crash points"));
        assert_eq!(records(&mut replica, true), expected);
        for (_, world) in crash_points.iter().zip(0..).flat_map(|((point, _), seed)| crashes(point, seed)) {
            let mut replica = replica.reopen(world);
            let is_stale = Vec::from_iter(records(&mut replica, true).into_values().map(|serial| serial >= 90));
            assert!(is_stale.windows(2).all(|pair| pair[0] == pair[1]), "copies follow stale records: {is_stale:?}");
            catch_up(&mut leader, &mut replica);
            assert_eq!(
                (records(&mut replica, true), replica.damage(), log(&replica).epoch_end(4)),
                (expected.clone(), String::new(), (3, Offset(12)))
            );
        }
        assert_eq!(replica.wait(log(&replica).truncate_to(Offset(19))).expect("a cut in a gap").end, Offset(18));
        replica.write_back(0);
    }
}

#[test]
fn a_diverged_replica_with_nothing_in_common_restarts_at_the_leaders_start() {
    for (leader_start, replica_start) in [(0, 100), (14, 0)] {
        let (mut leader, mut replica) = (three_epochs(), node());
        leader.wait(log(&leader).trim(Offset(leader_start))).expect("trimmed");
        replica.wait(log(&replica).reset(Offset(replica_start))).expect("reset");
        replica.wait(send(&replica, 2, 90..106)).expect("records that the leader never had");
        let update = fetch(&mut leader, &log(&replica), 600);
        replica.wait(log(&replica).replicate(&update)).expect("applied");
        assert_eq!([log(&replica).earliest(), log(&replica).latest()], [Offset(leader_start); 2]);
        catch_up(&mut leader, &mut replica);
        assert_eq!(records(&mut replica, true), records(&mut leader, true));
    }
}

#[test]
fn a_corrupt_or_repeated_update_is_rejected() {
    let (mut leader, mut replica) = (three_epochs(), node());
    let update = fetch(&mut leader, &log(&replica), 600);
    for at in 0..update.to_bytes().len() {
        let mut bytes = update.to_bytes();
        bytes[at] ^= 1;
        assert!(
            ReplicaUpdate::from_bytes(bytes[..at].to_vec()).is_err() && ReplicaUpdate::from_bytes(bytes).is_err(),
            "{at}"
        );
    }
    replica.wait(log(&replica).replicate(&update)).expect("applied");
    assert!(matches!(replica.wait(log(&replica).replicate(&update)), Err(ReplicationError::StaleUpdate { .. })));
}

#[test]
fn a_deposed_or_deleted_leader_cannot_truncate_a_replica() {
    let (mut leader, mut replica) = (three_epochs(), three_epochs());
    replica.wait(send(&replica, 6, 20..22)).expect("an append");
    let update = fetch(&mut leader, &log(&replica), 600);
    assert!(matches!(
        replica.wait(log(&replica).replicate(&update)),
        Err(ReplicationError::StaleEpoch { epoch: 5, current: 6 })
    ));
    assert_eq!(log(&replica).latest(), Offset(22));
    leader.delete(0);
    assert!(leader.wait(log(&leader).fetch_for_replica(log(&replica).replica_position(), 600)).is_err());
}

/// A node with one batch for each serial.
fn node_with(epoch: u64, serials: &[i64]) -> Sim {
    let mut sim = Sim::new(small_journal(Config { linger: Duration::from_millis(2), ..config() }), 2);
    extend(&mut sim, epoch, serials);
    sim
}

fn extend(sim: &mut Sim, epoch: u64, serials: &[i64]) {
    serials.iter().for_each(|serial| _ = sim.wait(send(sim, epoch, *serial..serial + 1)).expect("an append"));
}

fn stored_serials(sim: &mut Sim) -> Vec<i64> {
    records(sim, true).into_values().collect()
}

/// Copies until the replica reports that it has caught up, or has failed too often.
fn follow(leader: &mut Sim, replica: &mut Sim) -> Result<(), ReplicationError> {
    let mut errors = 0;
    loop {
        let update = fetch(leader, &log(replica), 4 << 10);
        match replica.wait(log(replica).replicate(&update)) {
            Ok(()) if update.is_caught_up() => return Ok(()),
            Ok(()) => {}
            Err(error) if errors == 5 => return Err(error),
            Err(_) => errors += 1,
        }
    }
}

#[test]
fn the_latest_epoch_survives_a_truncation_and_keeps_fencing() {
    let (mut leader, mut replica) = (node_with(1, &[1, 2]), node());
    catch_up(&mut leader, &mut replica);
    leader.wait(log(&leader).begin_epoch(2)).expect("a new epoch");
    leader.wait(log(&leader).truncate_to(Offset(1))).expect("truncated");
    for mut leader in [leader.reopen(leader.power_cut()), leader] {
        assert!(matches!(leader.wait(send(&leader, 1, 9..10)), Err(AppendError::Fenced { .. })));
        leader.append(0, 100).expect("a plain append");
        let mut replica = replica.reopen(replica.killed());
        catch_up(&mut leader, &mut replica);
        assert_eq!((stored_serials(&mut replica), log(&replica).leader_epoch()), (stored_serials(&mut leader), 2));
    }
}

#[test]
fn a_cancelled_update_leaves_nothing_under_the_next_leaders_records() {
    for (turns, next) in (0..12).flat_map(|turns| [(turns, &[7, 8][..]), (turns, &[])]) {
        let (mut old, mut new, mut replica) = (node_with(1, &[1, 2]), node_with(1, &[1]), node_with(1, &[1]));
        new.wait(log(&new).begin_epoch(2)).expect("a new epoch");
        extend(&mut new, 2, next);
        let (update, handle) = (fetch(&mut old, &log(&replica), 600), log(&replica));
        let mut applying = Box::pin(handle.replicate(&update));
        (0..=turns).take_while(|_| poll(&mut applying).is_none()).skip(1).for_each(|_| replica.turn());
        drop(applying);
        follow(&mut new, &mut replica).expect("caught up");
        replica.advance_secs(1);
        assert_eq!(stored_serials(&mut replica), stored_serials(&mut new), "after {turns} turns");
    }
}

#[test]
fn a_leader_with_other_records_in_the_same_epoch_is_refused() {
    for (epoch, serials) in [0, 1].into_iter().flat_map(|epoch| [&[7][..], &[7, 8], &[7, 2, 9]].map(|new| (epoch, new)))
    {
        for is_recreated in [true, false] {
            let (mut leader, mut replica) = (node_with(epoch, &[1, 2]), node());
            catch_up(&mut leader, &mut replica);
            if is_recreated {
                leader.delete(0);
                leader.recreate(0);
            } else {
                leader.wait(log(&leader).truncate_to(Offset(0))).expect("truncated");
            }
            extend(&mut leader, epoch, serials);
            let refusal = follow(&mut leader, &mut replica).expect_err("the histories differ");
            assert!(refusal.to_string().contains("reset the replica"), "{refusal}");
            assert!([1, 2].starts_with(&stored_serials(&mut replica)));
            replica.wait(log(&replica).reset(Offset(0))).expect("reset");
            catch_up(&mut leader, &mut replica);
            assert_eq!(stored_serials(&mut replica), serials);
        }
    }
}

/// Three replicas that commit on a majority and elect as Raft does.
struct Cluster {
    nodes: [Sim; 3],
    leader: usize,
    epoch: u64,
    /// Per node, the serial and epoch of each record in its history, including removed records.
    histories: [Vec<(i64, u64)>; 3],
    /// The history of each epoch's leader.
    leader_histories: BTreeMap<u64, Vec<(i64, u64)>>,
    committed: Vec<(i64, u64)>,
    serial: i64,
    divergences: usize,
}

impl Cluster {
    fn append(&mut self, count: i64, level: Level) {
        let (leader, serials) = (&mut self.nodes[self.leader], self.serial..self.serial + count);
        leader.until("there is capacity", |sim| sim.machine.running().queues[0].outstanding().0 < 4);
        leader.wait(send_at(leader, level, self.epoch, serials.clone())).expect("an append");
        self.serial = serials.end;
        self.leader_histories.entry(self.epoch).or_default().extend(serials.map(|serial| (serial, self.epoch)));
    }

    fn copy(&mut self, to: usize, random: &mut Random) {
        let Ok([leader, replica]) = self.nodes.get_disjoint_mut([self.leader, to]) else { return };
        let load = random.one_in(4).then(|| [overload(leader), overload(replica)]);
        let update = fetch(leader, &log(replica), random.pick(&[1, 4 << 10]));
        let history = &self.leader_histories[&self.epoch];
        if let Some(end) =
            update.matched().filter(|end| *end > log(leader).earliest() && history[end.0 as usize - 1].1 == self.epoch)
        {
            log(leader).advance_high_watermark(end);
            self.committed = history[..self.committed.len().max(end.0 as usize)].to_vec();
        }
        if load.is_none() && replica.machine.running().queues[0].outstanding().0 < 4 {
            replica.commit(&[1], random.below(2));
        }
        if random.one_in(3) {
            let handle = log(replica);
            let mut applying = Box::pin(handle.replicate(&update));
            (0..random.below(20)).take_while(|_| poll(&mut applying).is_none()).for_each(|_| replica.turn());
            drop(applying);
            if random.one_in(2) {
                crash(replica, random);
            }
        } else {
            match replica.wait(log(replica).replicate(&update)) {
                Ok(()) if update.is_caught_up() => {
                    assert_eq!(replica.wait(log(replica).flush()), Ok(update.matched().expect("an offset")))
                }
                Ok(()) | Err(ReplicationError::StaleUpdate { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        self.divergences += usize::from(update.matched().is_none());
    }

    /// Completes what a node has in flight, and finds its history: that of the leader that wrote its last record.
    fn flush_and_find_history(&mut self, node: usize) {
        let sim = &mut self.nodes[node];
        sim.wait(log(sim).flush()).expect("flushed");
        let ReplicaPosition { end, last_epoch } = log(sim).replica_position();
        self.histories[node] =
            last_epoch.map_or(&self.committed, |epoch| &self.leader_histories[&epoch])[..end.0 as usize].to_vec();
    }

    fn elect(&mut self, absent: usize, random: &mut Random) {
        let voters = (0..3).filter(|node| *node != absent);
        voters.clone().for_each(|node| self.flush_and_find_history(node));
        let progress = |node: &usize| (self.histories[*node].last().map(|last| last.1), self.histories[*node].len());
        self.leader = voters.max_by_key(progress).expect("a voter");
        self.epoch += 1;
        let (leader, history) = (&mut self.nodes[self.leader], &mut self.histories[self.leader]);
        leader.wait(log(leader).begin_epoch(self.epoch)).expect("a new epoch");
        assert!(history.starts_with(&self.committed), "a majority lost committed records");
        if random.one_in(3) {
            let end = leader.wait(log(leader).truncate_to(Offset(self.committed.len() as u64))).expect("truncated").end;
            history.truncate(end.0 as usize);
            assert_eq!(log(leader).leader_epoch(), self.epoch);
        }
        self.leader_histories.insert(self.epoch, history.clone());
    }

    /// A node holds its history, less what retention and compaction may remove, and serves only committed records.
    fn check(&mut self, node: usize) {
        self.flush_and_find_history(node);
        let (sim, history) = (&mut self.nodes[node], &self.histories[node]);
        let (found, start) = (records(sim, true), log(sim).earliest().0 as usize);
        assert!(start <= self.committed.len() && log(sim).latest().0 as usize == history.len());
        for (offset, record) in history.iter().enumerate().skip(start) {
            let is_removable = record.0 % KEPT != 0 && self.committed.get(offset) == Some(record);
            assert!(
                found.get(&(offset as u64)).map_or(is_removable, |serial| *serial == record.0),
                "node {node} at {offset}"
            );
            let end = history.partition_point(|other| other.1 <= record.1);
            assert_eq!(log(sim).epoch_end(record.1), (record.1, Offset(end as u64)));
        }
        assert!(records(sim, false).iter().all(|(offset, serial)| self.committed[*offset as usize].0 == *serial));
    }

    fn step(&mut self, random: &mut Random) {
        let node = random.below(3);
        let sim = &mut self.nodes[node];
        match random.below(20) {
            0..5 => {
                self.append(random.pick(&[1, 2, 3]), random.pick(&[Level::Accepted, Level::Written, Level::Durable]))
            }
            5 | 6 => self.elect(node, random),
            7 => {
                crash(sim, random);
                if node == self.leader {
                    // It may have lost appends that were not durable.
                    let end = log(sim).latest().0 as usize;
                    self.leader_histories.get_mut(&self.epoch).expect("a history").truncate(end);
                }
            }
            8 => compact(sim),
            9 => {
                if let Some(oldest) = sim.wait(log(sim).stats()).expect("stats").segments.first() {
                    let _refused_above_the_watermark = sim.wait(log(sim).expire_segment(oldest.seq, oldest.end));
                }
            }
            10 => {
                _ = sim
                    .wait(log(sim).trim(Offset(random.below_u64(log(sim).high_watermark().expect("set").0 + 1))))
                    .expect("trimmed")
            }
            _ => self.copy(node, random),
        }
        // Otherwise a cancelled update or a non-durable append is still in flight at the next step.
        if random.one_in(2) {
            self.check(node);
        }
    }
}

/// Fills a node's queue with appends to another log.
fn overload(sim: &mut Sim) -> Vec<Appending> {
    let other = sim.logs[1].clone();
    std::iter::from_fn(|| other.append(sim.batch(1, 10)).ok()).collect()
}

fn crash(sim: &mut Sim, random: &mut Random) {
    let (_, world) = crashes(&sim.world, random.bits()).into_iter().nth(random.below(3)).expect("three kinds");
    *sim = sim.reopen(world);
    assert_eq!(sim.damage(), "");
}

#[test]
fn three_replicas_agree_on_committed_records() {
    let (mut divergences, mut committed) = (0, 0);
    for seed in strandline_testkit::seeds(30) {
        let (mut random, mut nodes) = (
            Random::new(seed),
            [(); 3].map(|()| Sim::new(small_journal(Config { outstanding_max: 8, ..config() }), 2)),
        );
        nodes.iter_mut().for_each(|sim| _ = sim.wait(log(sim).set_high_watermark(Some(Offset(0)))).expect("set"));
        let mut cluster = Cluster {
            nodes,
            leader: 0,
            epoch: 1,
            histories: Default::default(),
            leader_histories: [(1, Vec::new())].into(),
            committed: Vec::new(),
            serial: 0,
            divergences: 0,
        };
        (0..250).for_each(|_| cluster.step(&mut random));
        (0..3).for_each(|node| cluster.flush_and_find_history(node));
        for node in 0..3 {
            if let Ok([leader, replica]) = cluster.nodes.get_disjoint_mut([cluster.leader, node]) {
                catch_up(leader, replica);
            }
            cluster.check(node);
            assert_eq!(cluster.histories[node], cluster.leader_histories[&cluster.epoch]);
        }
        (divergences, committed) = (divergences + cluster.divergences, committed + cluster.committed.len());
    }
    if std::env::var_os("STRANDLINE_SEED").is_none() {
        assert!(divergences >= 30 && committed >= 500, "{divergences} divergences, {committed} committed");
    }
}
