//! Journalled appends below `Level::Durable`: acknowledged before their sync, and made durable by a shared one.

use crate::fixture::*;
use strandline::{AppendError, Appending, Level, Offset, ReadOptions};
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};

/// A store with two busy logs, so that appends go through the journal.
fn busy() -> Sim {
    let mut sim = Sim::new(large_journal(config()), 2);
    sim.commit(&[0, 1], 2);
    sim
}

fn send_at(sim: &mut Sim, log: usize, level: Level) -> Appending {
    let batch = sim.batch(log, 900);
    sim.logs[log].append_with(batch, level).expect("admitted")
}

#[test]
fn a_written_append_does_not_wait_for_the_sync_and_survives_a_kill() {
    let mut sim = busy();
    sim.advance_secs(0);
    inject(&sim.world, OperationKind::Sync, RING, FaultEffect::Delay(50), Times::Once);
    let append = send_at(&mut sim, 0, Level::Written);
    let receipt = sim.wait(append).expect("written");
    let bounds = sim.logs[0].bounds();
    assert_eq!((receipt.level, bounds.end, bounds.written_end), (Level::Written, Offset(2), Offset(3)));
    assert_eq!(sim.reopen(sim.killed()).logs[0].latest(), Offset(3));
    assert_eq!(sim.reopen(sim.power_cut()).logs[0].latest(), Offset(2));
    let read = sim.logs[0].read_with(Offset(2), ReadOptions { bytes: 1, past_durable: true });
    assert_eq!(sim.wait(read).expect("a read").next, Offset(3));

    sim.wait(sim.logs[0].until_durable(&receipt, false)).expect("durable");
    sim.histories[0].acknowledged = 3;
    sim.assert_durable();
}

#[test]
fn a_durable_append_behind_plain_frames_survives_a_crash_at_any_turn() {
    let mut sim = busy();
    sim.crash_points = Some(Vec::new());
    for round in 0..6 {
        let weak = send_at(&mut sim, 0, [Level::Written, Level::Accepted][round % 2]);
        sim.wait(weak).expect("acknowledged");
        sim.append(round / 3, 900).expect("durable");
    }
    sim.advance_secs(0);
    sim.check_crash_points().expect("nothing durable is lost");
}

#[test]
fn a_failed_flush_fails_the_logs_of_frames_that_it_may_have_dropped() {
    for (kind, path) in [(OperationKind::Sync, RING), (OperationKind::DurableWrite, "manifest")] {
        let mut sim = busy();
        // Just after a commit, the edit would wait for its flush slot.
        sim.world.let_pass(1);
        inject(&sim.world, kind, path, FaultEffect::Errno(Errno::IO), Times::Once);
        let append = send_at(&mut sim, 0, Level::Written);
        let _edit = (kind != OperationKind::Sync).then(|| sim.logs[1].fence(None));
        let receipt = sim.wait(append).expect("written");
        let durable = sim.wait(sim.logs[0].until_durable(&receipt, true));
        assert!(matches!(durable, Err(AppendError::Failed { .. })), "{path}: {durable:?}");
        assert_eq!((sim.world.faults_fired(), sim.logs[0].latest()), (1, Offset(2)));
        if kind == OperationKind::Sync {
            sim.append(1, 900).expect("the other log continues");
        }
        sim.reopen(sim.power_cut()).check().expect("nothing durable is lost");
    }
}

#[test]
fn a_new_journal_is_filled_ahead_of_small_commits_that_never_pause() {
    let segment_bytes = 1 << 20;
    let mut sim = Sim::new(large_journal(strandline::Config { segment_bytes, ..config() }).journal_bytes(4 << 20), 2);
    sim.commit(&[0, 1], 160);
    sim.reopen(sim.power_cut()).check().expect("the zeros replaced no frame");
    sim.machine.close().expect("closed");
    assert!(header(&sim.world).filled >= 1 << 20, "{:?}", header(&sim.world));
}
