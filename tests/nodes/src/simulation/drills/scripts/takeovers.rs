//! Which copies may lead or follow, and what a new leader has to remember.

use super::steps::{damage_file, require, write};
use crate::kernel::sleep;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{MINUTE, Rig};
use crate::simulation::drills::trio::{NAME, Trio, expect_refusal, succeed};
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline::id::{SegmentId, Seq};
use strandline_embed::{AtomicWrite, Bound, Cleanup, ErrorKind, Policy, Record};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] =
    &[emptied_copy, lost_commit, recreated_topic, missed_tombstone, own_member, dropped_commit, last_copy];

#[track_caller]
fn expect_conflict(trio: &Trio, node: usize) {
    Check::Failover.note();
    let errors = Vec::from_iter((0..4).filter_map(|_| trio.fetch(node)));
    require(errors.iter().any(|error| error.kind() == ErrorKind::Conflict), Rule::WrongRole, "it reports a conflict");
}

/// An epoch has one leader. A copy that was reset or replaced leads only once it has caught up.
fn emptied_copy(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    let rig = &trio.nodes[2];
    expect_refusal("a second leader", None, rig.try_call(|store| NAME.log(store)?.become_leader(1, &[])));
    expect_refusal("another leader to follow", None, rig.try_call(|store| NAME.log(store)?.become_replica(1, 1)));
    trio.lead(&[1]);
    if random.one_in(2) {
        trio.nodes[2].call(|store| NAME.log(store)?.reset_replica());
    } else {
        trio.nodes[2] = Rig::new(1, random);
        trio.nodes[2].open();
        trio.nodes[2].call(|store| store.create_topic(NAME.0, 1, &Policy::default()).map(drop));
    }
    trio.follow(2);
    trio.fetch_bytes = 1;
    for _ in 0..12 {
        trio.fetch(2);
        if (1..trio.log.end()).contains(&trio.end_of(2)) {
            let promoted = trio.nodes[2].try_call(|store| NAME.log(store)?.become_leader(2, &[]));
            expect_refusal("the promotion of a partial copy", None, promoted);
        }
    }
    trio.lead(&[1, 2]);
    trio.fetch_all();
    trio.elect(2);
    trio.fetch_all();
    trio.check(2, 0..0, 6, "after it has caught up");
}

/// A replica keeps an acknowledged commit that a wrongly elected leader lacks, until it is reset.
fn lost_commit(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    succeed(trio.commit(&[1, 2], "workers", 1));
    trio.fetch_all();
    // A leader without replicas acknowledges alone.
    let in_sync = &[1][..random.below(2)];
    trio.lead(in_sync);
    succeed(trio.commit(in_sync, "workers", 4));
    trio.fetch_by(in_sync);
    if random.one_in(2) {
        sleep(Duration::from_secs(2));
        trio.nodes[in_sync.len()].interrupt();
    }
    trio.elect(2);
    for node in 0..=in_sync.len() {
        expect_conflict(&trio, node);
        trio.check_committed(node, "workers", 4);
        trio.nodes[node].call(|store| NAME.log(store)?.reset_replica());
    }
    trio.fetch_all();
    trio.check_committed(1, "workers", 1);
    trio.check(1, 0..0, 6, "after a reset");
}

/// A replica neither follows nor confirms a topic that its leader has created again, however long that is.
fn recreated_topic(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    trio.nodes[0].call(|store| store.delete_topic(NAME.0));
    trio.nodes[0].call(|store| store.create_topic(NAME.0, 1, &Policy::default()).map(drop));
    trio.elect(0);
    for _ in 0..random.pick(&[0, 8]) {
        trio.nodes[0].call(|store| NAME.log(store)?.local().append("new"));
    }
    expect_conflict(&trio, 1);
    trio.check(1, 0..0, 6, "under a recreated topic");
    expect_refusal("a commit beside a conflict", None, trio.commit(&[1, 2], "workers", 0));
}

/// A replica that has missed a tombstone keeps its records while it can be elected, and is then copied again.
fn missed_tombstone(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    trio.lead(&[1]);
    write(&trio.nodes[0], &mut trio.log, &[(0, 0), (1, 400)]);
    let policy = Policy { min_cleanable_dirty_ratio: Bound::Is(10), ..Policy::default() };
    trio.set_policy(0, policy.with_cleanup(Cleanup::Compact).with_delete_retention(MINUTE));
    trio.rest(&[1]);
    trio.lead(&[1, 2]);
    expect_conflict(&trio, 2);
    trio.check(2, 0..0, 6, "in the in-sync set");
    trio.lead(&[1]);
    for _ in 0..2 {
        trio.rest(&[1, 2]);
    }
    Check::Tombstone.note();
    let found = trio.log.try_read(&trio.nodes[2], 0, usize::MAX);
    require(found.is_ok_and(|found| found.into_iter().eq(7..8)), Rule::UnequalCopies, "a deleted key does not return");
}

/// A leader that has never known of a replica's member does not remove it.
fn own_member(random: &mut Random) {
    let mut trio = Trio::open(true, random);
    trio.nodes[1].call(|store| store.create_queue(NAME.0, 1, &Policy::default(), &["workers", "audit"]).map(drop));
    succeed(trio.commit(&[1, 2], "workers", 0));
    trio.elect(1);
    trio.fetch_by(&[2]);
    // Node 0 has not fetched from node 1, so it lacks the member that node 2 has learnt.
    trio.elect(0);
    trio.fetch_all();
    trio.elect(random.pick(&[1, 2]));
    succeed(trio.commit(&trio.replicas(), "workers", 6));
    trio.rest(&trio.replicas());
    Check::IdleMember.note();
    trio.check(trio.leader, 0..0, 6, "for a member that an earlier leader lacked");
}

/// A promotion drops a commit whose output may be lost, and then refuses commits that would skip its input.
fn dropped_commit(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    succeed(trio.commit(&[1, 2], "workers", 1));
    trio.nodes[0].call(|store| store.log("output", 0)?.become_leader(1, &[1, 2]));
    let written = trio.call(&[1, 2], |store| {
        let output = store.log("output", 0)?;
        let mut batch = output.batch();
        batch.push(&Record::new(b"result"))?;
        let mut write = AtomicWrite::default();
        write.append(&output, batch).commit("workers", &NAME.log(store)?, 3);
        store.write(write)
    });
    expect_refusal("a write whose output no replica has", Some(ErrorKind::Unconfirmed), written);
    trio.nodes[0].kill();
    trio.leader = 1;
    trio.epoch += 1;
    trio.lead(&[2]);
    trio.follow(2);
    trio.fetch_by(&[2]);
    Check::Failover.note();
    trio.check_committed(1, "workers", 1);
    for offset in [5, 3] {
        expect_refusal("a commit that skips input", Some(ErrorKind::Conflict), trio.commit(&[2], "workers", offset));
    }
    succeed(trio.commit(&[2], "workers", 1));
    succeed(trio.commit(&[2], "workers", 5));
}

/// A leader's copy cannot be emptied. One that was dropped or damaged does not lead, until its loss is accepted.
fn last_copy(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    expect_refusal("a leader's reset", None, trio.nodes[0].try_call(|store| NAME.log(store)?.reset_replica()));
    trio.lead(&[1]);
    trio.nodes[2].call(|store| NAME.log(store)?.drop_replica());
    trio.fetch_by(&[2]);
    require(trio.end_of(2) == 0, Rule::Leak, "a dropped copy stays empty");
    damage_file(&mut trio.nodes[0], &trio.log);
    trio.lead(&[1]);
    let segment = SegmentId { log: trio.log.id(&trio.nodes[0]), seq: Seq::default() };
    let is_repaired =
        trio.nodes[0].call(move |store| store.with(|own, _| own.repair_segment(&segment, None, "operator").is_ok()));
    require(is_repaired, Rule::UnexpectedError, "a corrupt segment is repaired");
    sleep(Duration::from_secs(2));
    let appended = trio.nodes[0].try_call(|store| NAME.log(store)?.append("no"));
    expect_refusal("a damaged leader's append", Some(ErrorKind::NotLeader), appended);
    for node in [0, 2] {
        let promoted = trio.nodes[node].try_call(|store| NAME.log(store)?.become_leader(2, &[]));
        expect_refusal("the promotion of a copy that is not whole", None, promoted);
    }
    trio.nodes[0].call(|store| NAME.log(store)?.accept_loss());
    trio.elect(0);
    expect_conflict(&trio, 1);
    trio.check(1, 0..0, 6, "beside a leader that has accepted its loss");
}
