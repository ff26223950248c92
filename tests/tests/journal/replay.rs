//! Replay restores every acknowledged batch after a crash, and nothing that was removed.

use crate::fixture::*;
use strandline::config::Sabotage;
use strandline::{Config, SyncMode};
use strandline_disk::OperationKind;
use strandline_disk::sim::{FaultEffect, Lie, Times};
use strandline_tests::harness::{Machine, Model};

#[test]
fn records_that_are_only_in_the_journal_survive_a_crash() {
    for direct_io in [true, false] {
        let world = world();
        world.set_direct(direct_io);
        let mut sim = Sim::open(world, large_journal(config()), vec![History::default(); 3]);
        sim.commit(&[0, 1, 2], 10);
        assert_eq!([0, 1, 2].map(|log| in_segments(&sim.world, log)), [0; 3]);
        sim.assert_durable();
        sim.reopen_with_loss(without(sim.killed(), RING)).check().expect_err("the journal is needed");

        sim.world.sabotage(Lie::SkipSyncOf(RING.into()));
        sim.commit(&[0], 1);
        sim.reopen(sim.power_cut()).check().expect_err("its flush is needed");
    }
}

#[test]
fn a_journal_is_replayed_before_new_settings_resize_or_remove_it() {
    let mut sim = Sim::new(large_journal(config()), 2);
    sim.commit(&[0, 1], 5);
    assert_eq!(in_segments(&sim.world, 0), 0);
    for (sync, rings) in [(SyncMode::Auto, 1), (SyncMode::Dsync, 0)] {
        let mut next = Sim::open(sim.power_cut(), small_journal(Config { sync, ..config() }), sim.histories.clone());
        let found = paths(&next.world, RING);
        assert!(found.len() == rings && !found.contains(&ring(&sim.world)), "{found:?}");
        next.commit(&[0, 1], 2);
        next.assert_durable();
    }
}

#[test]
fn replay_never_restores_truncated_records_whatever_the_shard_count() {
    for (before, after, appended) in [(1, 1, 0), (1, 1, 2), (1, 3, 0), (3, 1, 2), (3, 2, 0)] {
        let mut sim = Sim::new(large_journal(Config { shards: before, ..config() }), 3);
        sim.commit(&[0, 1, 2], 8);
        sim.truncate(0, 3);
        sim.commit(&[0], appended);
        assert!(journalled(&sim.world, uid(&sim.world, SEGMENT)).contains(&8));
        for world in [sim.killed(), sim.power_cut()] {
            let options = large_journal(Config { shards: after, ..config() });
            let defective = options.clone().sabotage(Some(Sabotage::ReplayIgnoresTruncation));
            Sim::open(world.snapshot(), defective, sim.histories.clone()).check().expect_err("the defect shows");
            let mut next = Sim::open(world, options, sim.histories.clone());
            assert_eq!(paths(&next.world, RING).len(), after);
            next.commit(&[0, 1, 2], 1);
            next.assert_durable();
        }
    }
}

#[test]
fn a_recreated_log_inherits_nothing() {
    for appended in [0, 2] {
        let mut sim = Sim::new(large_journal(config()), 2);
        sim.commit(&[0, 1], 6);
        let old = uid(&sim.world, SEGMENT);
        sim.delete(0);
        sim.advance_secs(1);
        sim.recreate(0);
        sim.commit(&[0], appended);
        assert_ne!(uid(&sim.world, SEGMENT), old, "a new file at the same path");
        assert!(journalled(&sim.world, old).contains(&6));
        sim.assert_durable();
    }
}

#[test]
fn replay_leaves_a_recycled_file_alone() {
    let mut sim = Sim::new(large_journal(Config { segment_bytes: 64 << 10, ..config() }), 2);
    sim.commit(&[1], 1); // Keeps the journal's tail from advancing.
    let old = uid(&sim.world, SEGMENT);
    (0..10).for_each(|_| sim.append(0, 5_000).expect("an append"));
    sim.wait(sim.logs[0].seal()).expect("a seal");
    sim.delete(0);
    sim.advance_secs(1);
    assert_eq!(paths(&sim.world, "spare/").len(), 1);
    sim.recreate(0);
    assert_eq!(paths(&sim.world, "spare/").len(), 0);
    sim.commit(&[0], 3);
    sim.write_back(0);
    assert!(journalled(&sim.world, old).contains(&10));
    sim.assert_durable();
}

/// Wraps the journal while other logs overtake the slow first write-back of log 0, which pins the journal's tail.
fn overtaken_write_back(defect: Option<Sabotage>) -> Sim {
    let mut sim = Sim::write_through(small_journal(config()).sabotage(defect), 3);
    sim.commit(&[0], 1);
    sim.commit(&[1, 2], 4);
    inject(&sim.world, OperationKind::Write, SEGMENT, FaultEffect::Delay(400), Times::Once);
    sim.crash_points = Some(Vec::new());
    sim.commit(&[1, 2], 22);
    sim
}

#[test]
fn the_tail_only_advances_and_waits_for_the_slowest_write_back() {
    let sim = overtaken_write_back(None);
    let worlds = || sim.crash_points.iter().flatten().map(|(world, _)| world);
    let tails: Vec<_> = worlds().map(|world| header(world).tail).collect();
    assert!(tails.is_sorted() && tails.last() > Some(&header(&sim.world).capacity), "{tails:?}");
    let last = worlds().rfind(|world| in_segments(world, 0) == 0).expect("a moment before the write-back");
    assert!(in_segments(last, 1) > 0, "it was overtaken");
    assert_eq!(header(last).tail, 0);
}

#[test]
fn a_crash_at_any_turn_of_write_back_loses_nothing() {
    overtaken_write_back(None).check_crash_points().expect("nothing is lost");
    overtaken_write_back(Some(Sabotage::TailBeforeSync)).check_crash_points().expect_err("the defect shows");
}

#[test]
fn a_crash_at_any_turn_of_replay_loses_nothing() {
    let mut sim = Sim::new(small_journal(config()), 3);
    sim.commit(&[0, 1, 2], 5);
    assert_eq!(in_segments(&sim.world, 0), 0);
    let (crashed, mut partly_replayed) = (sim.power_cut(), 0);
    for turns in 0.. {
        let mut machine = Machine::on(crashed.snapshot(), sim.machine.config.clone(), Model::default());
        inject(&machine.world, OperationKind::Write, SEGMENT, FaultEffect::Delay(20), Times::Once);
        let has_opened = machine.start(Some(turns)).expect("no error");
        let restored: usize = (0..3).map(|log| in_segments(&machine.world, log)).sum();
        partly_replayed += usize::from((1..15).contains(&restored));
        for (crash, world) in crashes(&machine.world, turns as u64) {
            assert_eq!(sim.reopen(world).check(), Ok(()), "{crash:?} after {turns} turns");
        }
        if has_opened {
            break;
        }
    }
    assert!(partly_replayed > 0);
}

#[test]
fn alternating_journalled_and_direct_writes_leave_no_gap() {
    let mut sim = Sim::new(small_journal(config()), 2);
    sim.commit(&[1], 1); // Keeps the journal's tail from advancing.
    sim.crash_points = Some(Vec::new());
    let sizes = [300, BYPASS_BYTES, 300, 5_000, BYPASS_BYTES, BYPASS_BYTES, 300];
    sizes.into_iter().for_each(|bytes| sim.append(0, bytes).expect("an append"));
    assert_eq!(journalled(&sim.world, uid(&sim.world, SEGMENT)), [1, 3, 4, 7]);
    let pipelined = sizes.map(|bytes| {
        sim.turn();
        sim.send(0, bytes)
    });
    pipelined.into_iter().for_each(|append| sim.finish(append).expect("an append"));
    sim.check_crash_points().expect("nothing is lost");
    sim.assert_durable();
}

#[test]
fn a_clean_close_leaves_nothing_to_replay() {
    let mut sim = Sim::new(large_journal(config()), 3);
    sim.commit(&[0, 1], 5);
    assert_eq!(in_segments(&sim.world, 0), 0);
    sim.machine.close().expect("a clean close");
    let world = sim.power_cut();
    assert!(header(&world).closed && frames(&world).is_empty());
    sim.reopen_with_loss(without(world.snapshot(), RING)).check().expect("the segments have everything");
    let mut next = sim.reopen(world);
    assert_eq!(next.machine.running().report.scanned_bytes, 0);
    next.commit(&[0, 2], 1);
    assert_eq!((ring(&next.world), in_segments(&next.world, 0)), (ring(&sim.world), 5), "the ring is in use again");
    next.assert_durable();
}

/// A producer may be admitted just before a close and reach the queue after it.
#[test]
fn an_append_that_races_with_a_close_is_durable_once_acknowledged() {
    let mut sim = Sim::new(large_journal(config()), 2);
    sim.commit(&[0, 1], 2);
    sim.world.keep_trace(true);
    let _closing = sim.machine.running().close(0);
    inject(&sim.world, OperationKind::Write, RING, FaultEffect::Delay(20), Times::Forever);
    sim.until("the header is being written", |sim| traced(&sim.world, &["Write", RING, " at 0.."]) > 0);
    inject(&sim.world, OperationKind::Write, SEGMENT, FaultEffect::Delay(200), Times::Once);
    sim.commit(&[0], 1);
    sim.until("the journal is closed", |sim| header(&sim.world).closed);
    sim.reopen(sim.power_cut()).check().expect("nothing is lost");
}
