//! A failed flush may drop what was written to another file, whose own flush then succeeds.

use crate::fixture::*;
use strandline::config::Sabotage;
use strandline::{Config, SmallCommits, SyncMode};
use strandline_disk::OperationKind;
use strandline_disk::sim::{FaultEffect, Times};

/// Two shards, each with its own I/O ring, which the test turns one at a time. Log 0 is on shard `ours`.
struct TwoShards {
    sim: Sim,
    ours: usize,
    other_log: usize,
}

impl TwoShards {
    fn new(sync: SyncMode, defect: Option<Sabotage>) -> TwoShards {
        let options = small_journal(Config { shards: 2, sync, ..config() }).journal_bytes(120 << 10);
        let mut sim = Sim::new(options.sabotage(defect), 4);
        let opened = &sim.machine.running().opened;
        let ours = opened[&0].0;
        let other_log = (1..4).find(|log| opened[log].0 != ours).expect("a log on the other shard");
        sim.commit(&[0, other_log], 3);
        sim.advance_secs(0);
        sim.world.keep_trace(true);
        TwoShards { sim, ours, other_log }
    }

    fn turn_until_traced(&mut self, shard: usize, parts: &[&str]) {
        let found = (0..100).any(|_| {
            self.sim.turn_shard(shard);
            traced(&self.sim.world, parts) > 0
        });
        assert!(found, "{parts:?}");
    }

    /// Fails a flush of the other shard, and runs ours before the other has seen that.
    fn fail_other_flush(&mut self) {
        let path = format!("t{}-r0-s0/", self.other_log);
        for kind in [OperationKind::Sync, OperationKind::DurableWrite] {
            inject(&self.sim.world, kind, &path, FaultEffect::FailedSyncDropsDevice, Times::Once);
        }
        let _failing = self.sim.send(self.other_log, 16_300);
        self.turn_until_traced(1 - self.ours, &["land", &path, ": Err"]);
        (0..30).for_each(|_| self.sim.turn_shard(self.ours));
    }
}

#[test]
fn a_direct_write_that_another_ring_dropped_is_not_acknowledged() {
    for defect in [None, Some(Sabotage::IgnoreOtherFlushes)] {
        let mut shards = TwoShards::new(SyncMode::PerFile, defect);
        let append = shards.sim.send(0, 900);
        shards.turn_until_traced(shards.ours, &["land", "Write", SEGMENT]);
        shards.fail_other_flush();
        let sim = &mut shards.sim;
        assert_eq!((traced(&sim.world, &["Sync", SEGMENT, ": Ok"]), in_segments(&sim.world, 0)), (1, 3));
        assert_eq!(sim.finish(append).is_ok(), defect.is_some());
        assert_eq!(sim.reopen(sim.power_cut()).check().is_err(), defect.is_some());
    }
}

/// The simulator cannot drop a durable write, so this looks at the writes instead of a loss.
#[test]
fn a_frame_that_overlaps_a_failed_flush_is_written_again_before_its_acknowledgement() {
    for (defect, early_end, writes) in [(None, 3, 2), (Some(Sabotage::IgnoreOtherFlushes), 4, 1)] {
        let mut shards = TwoShards::new(SyncMode::Auto, defect);
        let append = shards.sim.send(0, 900);
        shards.fail_other_flush();
        let sim = &mut shards.sim;
        assert_eq!(sim.logs[0].latest().0, early_end);
        sim.finish(append).expect("an append");
        let trace = sim.world.trace();
        let (_, frame) = trace.iter().find_map(|line| line.split_once(RING)).expect("a frame");
        assert_eq!(traced(&sim.world, &["land", frame]), writes);
        sim.assert_durable();
    }
}

#[test]
fn a_write_back_that_another_ring_dropped_is_repeated() {
    let mut shards = TwoShards::new(SyncMode::Auto, None);
    // The simulator cannot drop a durable write, so make the write-back large enough for two plain writes.
    (0..4).for_each(|_| shards.sim.append(0, 7_400).expect("an append"));
    let sealed = shards.sim.logs[0].seal();
    shards.turn_until_traced(shards.ours, &["land", "Write", SEGMENT, " at 32768.."]);
    shards.fail_other_flush();
    let sim = &mut shards.sim;
    assert_eq!((traced(&sim.world, &["Sync", SEGMENT, ": Ok"]), in_segments(&sim.world, 0)), (1, 0));
    sim.wait(sealed).expect("a seal");
    sim.assert_durable();
}

#[test]
fn commits_and_manifest_edits_wait_for_an_overlapping_flush_of_their_own_ring() {
    for sync in [SyncMode::Auto, SyncMode::Dsync, SyncMode::PerFile] {
        for defect in [None, Some(Sabotage::IgnoreOtherFlushes)] {
            let mut sim = Sim::new(small_journal(Config { shards: 1, sync, ..config() }).sabotage(defect), 3);
            sim.commit(&[0, 1, 2], 3);
            sim.write_back(1);
            sim.write_back(2);
            sim.advance_secs(0);
            for kind in [OperationKind::Sync, OperationKind::DurableWrite] {
                inject(&sim.world, kind, "t1-r0-s0/", FaultEffect::Delay(2_000), Times::Once);
            }
            let slow = sim.send(1, BYPASS_BYTES);
            sim.until("the slow flush has begun", |sim| sim.world.faults_fired() > 0);
            let (append, mut trim) = (sim.send(0, 900), sim.logs[2].trim(strandline::Offset(1)));
            sim.advance_secs(0);
            assert_eq!([sim.logs[0].latest().0 == 4, poll(&mut trim).is_some()], [defect.is_some(); 2], "{sync:?}");
            sim.finish(slow).and_then(|()| sim.finish(append)).expect("both appends");
        }
    }
}

#[test]
fn pipelined_writes_share_flushes_only_on_a_drive_with_a_volatile_cache() {
    let options = || small_journal(Config { shards: 1, commit_depth: 4, small_commits: SmallCommits::Pad, ..config() });
    for (mut sim, shares) in [(Sim::new(options(), 1), true), (Sim::write_through(options(), 1), false)] {
        sim.append(0, BYPASS_BYTES).expect("an append");
        sim.world.keep_trace(true);
        sim.crash_points = Some(Vec::new());
        inject(&sim.world, OperationKind::DurableWrite, SEGMENT, FaultEffect::Delay(5), Times::Once);
        let mut appends = Vec::new();
        for _ in 0..6 {
            appends.push(sim.send(0, BYPASS_BYTES));
            sim.turn();
        }
        appends.into_iter().for_each(|append| sim.finish(append).expect("an append"));
        assert_eq!(traced(&sim.world, &["Sync", SEGMENT]) > 0, shares);
        sim.advance_secs(1);
        sim.check_crash_points().expect("nothing acknowledged is lost");
    }
}
