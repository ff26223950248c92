//! I/O errors in journal writes, write-back and replay lose nothing that was acknowledged.

use crate::fixture::*;
use strandline::AppendError;
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};

/// Faults for a small write-back, which without a write cache is a single durable write.
pub(crate) const WRITE_BACK_FAULTS: [FaultEffect; 3] =
    [FaultEffect::Errno(Errno::IO), FaultEffect::FailedSyncDropsDirty, FaultEffect::FailedSyncDropsDevice];
/// Faults for a larger write-back, which is plain writes and a sync.
pub(crate) const SEGMENT_FAULTS: [(OperationKind, FaultEffect); 4] = [
    (OperationKind::Write, FaultEffect::Errno(Errno::IO)),
    (OperationKind::Sync, FaultEffect::Errno(Errno::NOSPC)),
    (OperationKind::Sync, FaultEffect::FailedSyncDropsDirty),
    (OperationKind::Sync, FaultEffect::FailedSyncDropsDevice),
];

/// Two logs with three records each, all only in the journal.
fn journalled_logs() -> Sim {
    with_records(Sim::new(small_journal(config()), 2))
}

fn with_records(mut sim: Sim) -> Sim {
    sim.commit(&[0, 1], 3);
    sim.advance_secs(0);
    assert_eq!(in_segments(&sim.world, 0), 0);
    sim.world.keep_trace(true);
    sim
}

/// Like `journalled_logs`, after a failed write-back moved log 0's batches to a rescue file and the journal wrapped.
fn rescued(kind: OperationKind, what: FaultEffect) -> Sim {
    let mut sim = match kind {
        OperationKind::DurableWrite => with_records(Sim::write_through(small_journal(config()), 2)),
        _ => journalled_logs(),
    };
    inject(&sim.world, kind, SEGMENT, what, Times::Once);
    sim.advance_secs(31);
    assert_eq!((sim.world.faults_fired(), paths(&sim.world, RESCUE).len()), (1, 1));
    sim.wrap_journal(1);
    sim
}

/// Resumes a failed log. The first append may be rejected, but triggers the retry.
fn resume(sim: &mut Sim, log: usize) {
    sim.advance_secs(2);
    let result = sim.append(log, 900);
    assert!(matches!(result, Ok(()) | Err(AppendError::Latched { .. })), "{result:?}");
    sim.advance_secs(2);
    sim.check_log(log).expect("nothing is lost");
    sim.histories[log].sent.truncate(sim.logs[log].latest().0 as usize);
    sim.commit(&[log], 1);
}

#[test]
fn a_failed_write_back_is_rescued_and_never_synced_again() {
    for what in WRITE_BACK_FAULTS {
        let mut sim = rescued(OperationKind::DurableWrite, what);
        assert!(matches!(sim.append(0, 900), Err(AppendError::Latched { .. })));
        sim.write_back(0);
        sim.advance_secs(60);
        sim.assert_durable();
        sim.machine.tolerant = true;
        sim.machine.close().expect("the close ends");
        assert_eq!(["DurableWrite ", "Sync "].map(|kind| traced(&sim.world, &["start", kind, SEGMENT])), [1, 0]);
        assert!(sim.refusal(without(sim.power_cut(), RESCUE)).contains("is missing"));
        sim.reopen_with_loss(without(sim.power_cut(), RESCUE)).check_log(0).expect_err("the rescue file is needed");

        let mut next = sim.reopen(sim.power_cut());
        assert!(paths(&next.world, RESCUE).is_empty());
        next.commit(&[0, 1], 1);
        next.assert_durable();
    }
}

#[test]
fn a_failed_write_back_of_several_pieces_is_rescued_and_never_synced_again() {
    for (kind, what) in SEGMENT_FAULTS {
        let mut sim = Sim::new(large_journal(config()), 2);
        sim.commit(&[0, 1], 40);
        sim.world.keep_trace(true);
        inject(&sim.world, kind, SEGMENT, what, Times::Once);
        sim.advance_secs(31);
        assert_eq!((sim.world.faults_fired(), paths(&sim.world, RESCUE).len()), (1, 1));
        assert!(matches!(sim.append(0, 900), Err(AppendError::Latched { .. })));
        sim.write_back(0);
        sim.advance_secs(60);
        sim.assert_durable();
        assert_eq!(traced(&sim.world, &["start", "Sync", SEGMENT]), usize::from(kind == OperationKind::Sync));
    }
}

#[test]
fn a_crash_at_any_turn_of_a_rescue_loses_nothing() {
    let mut sim = journalled_logs();
    inject(&sim.world, OperationKind::Sync, SEGMENT, FaultEffect::FailedSyncDropsDevice, Times::Once);
    sim.crash_points = Some(Vec::new());
    sim.advance_secs(31);
    assert!(paths(&sim.world, RESCUE).len() == 1 && header(&sim.world).tail > 0);
    sim.check_crash_points().expect("nothing is lost");
}

#[test]
fn other_logs_bypass_the_journal_until_a_rescue_succeeds() {
    let mut sim = journalled_logs();
    inject(&sim.world, OperationKind::Sync, SEGMENT, FaultEffect::FailedSyncDropsDirty, Times::Once);
    inject(&sim.world, OperationKind::Write, "journal/new.", FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    sim.advance_secs(31);
    sim.commit(&[1], 30);
    assert_eq!((header(&sim.world).tail, in_segments(&sim.world, 1)), (0, 33));
    sim.assert_durable();
    sim.world.clear_faults();
    sim.advance_secs(2);
    sim.commit(&[1], 1);
    sim.advance_secs(0);
    sim.wrap_journal(1);
    sim.assert_durable();
}

#[test]
fn a_log_resumes_after_its_write_back_ran_out_of_space() {
    let mut sim = rescued(OperationKind::Write, FaultEffect::Errno(Errno::NOSPC));
    resume(&mut sim, 0);
    assert!(paths(&sim.world, RESCUE).is_empty());
    sim.assert_durable();
}

#[test]
fn deleting_a_rescued_log_waits_for_a_retried_write_back_and_removes_the_rescue_file() {
    for errno in [Errno::IO, Errno::NOSPC] {
        let mut sim = rescued(OperationKind::Write, FaultEffect::Errno(errno));
        inject(&sim.world, OperationKind::Write, SEGMENT, FaultEffect::Delay(500), Times::Once);
        let _starts_a_retry = sim.send(0, 900);
        sim.delete(0);
        let pending = sim.world.pending();
        assert!(!pending.iter().any(|line| line.contains("Write") && line.contains(SEGMENT)), "{pending:?}");
        assert_eq!(sim.world.faults_fired() == 2, errno == Errno::NOSPC);
        sim.advance_secs(1);
        assert!(paths(&sim.world, RESCUE).is_empty());
        sim.recreate(0);
        sim.assert_durable();
    }
}

#[test]
fn a_log_resumes_after_a_direct_write_with_its_backlog_ran_out_of_space() {
    // Vary the size, so that the write ends both before and after the backlog's offset within a block.
    for bytes in (BYPASS_BYTES..).step_by(700).take(6) {
        let mut sim = journalled_logs();
        inject(&sim.world, OperationKind::DurableWrite, SEGMENT, FaultEffect::Errno(Errno::NOSPC), Times::Once);
        sim.append(0, bytes).expect_err("no space");
        assert_eq!(in_segments(&sim.world, 0), 0);
        resume(&mut sim, 0);
        sim.assert_durable();
    }
}

#[test]
fn the_journal_is_used_again_after_it_ran_out_of_space() {
    let mut sim = journalled_logs();
    inject(&sim.world, OperationKind::Write, RING, FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    sim.crash_points = Some(Vec::new());
    let error = sim.append(0, 900).expect_err("no space");
    assert!(matches!(&error, AppendError::Failed { failure, .. } if failure.source.is_full()), "{error}");
    sim.commit(&[1], 2);
    assert_eq!(in_segments(&sim.world, 1), 5);
    sim.world.clear_faults();
    resume(&mut sim, 0);
    sim.check_crash_points().expect("nothing is lost");
    sim.crash_points = None;
    sim.wrap_journal(0);
    sim.assert_durable();
}

#[test]
fn after_an_io_error_in_the_journal_appends_go_straight_to_their_segments() {
    for what in [FaultEffect::Errno(Errno::IO), FaultEffect::FailedSyncDropsDirty, FaultEffect::FailedSyncDropsDevice] {
        let mut sim = journalled_logs();
        inject(&sim.world, OperationKind::Write, RING, what, Times::Once);
        assert!(matches!(sim.append(0, 900), Err(AppendError::Failed { .. })));
        sim.advance_secs(2);
        sim.commit(&[1], 20);
        assert_eq!((in_segments(&sim.world, 1), traced(&sim.world, &["start", RING])), (23, 1));
        sim.assert_durable();
        sim.reopen(sim.power_cut()).wrap_journal(0);
    }
}

#[test]
fn a_failed_checkpoint_frees_no_space_in_the_ring() {
    for errno in [Errno::IO, Errno::NOSPC] {
        let mut sim = journalled_logs();
        sim.write_back(0);
        inject(&sim.world, OperationKind::Write, RING, FaultEffect::Errno(errno), Times::Once);
        sim.write_back(1);
        sim.advance_secs(0);
        assert_eq!(traced(&sim.world, &[RING, " at 0..", ": Err"]), 1);
        sim.commit(&[0, 1], 20);
        sim.assert_durable();
    }
}

#[test]
fn a_store_without_space_for_a_journal_works_and_gets_one_later() {
    let world = world();
    inject(&world, OperationKind::Allocate, "journal/", FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    let mut sim = Sim::open(world, small_journal(config()), vec![History::default(); 2]);
    sim.commit(&[0, 1], 3);
    assert_eq!((paths(&sim.world, "journal/").len(), in_segments(&sim.world, 0)), (0, 3));
    sim.world.clear_faults();
    sim.advance_secs(2);
    sim.commit(&[0, 1], 1);
    sim.advance_secs(0);
    sim.wrap_journal(0);
    sim.assert_durable();
}

#[test]
fn an_error_during_replay_fails_one_log_and_keeps_the_journal() {
    let sim = journalled_logs();
    let others = [
        (OperationKind::Write, FaultEffect::Errno(Errno::NOSPC)),
        (OperationKind::Open, FaultEffect::Errno(Errno::ACCESS)),
    ];
    for (kind, what) in SEGMENT_FAULTS.into_iter().chain(others) {
        let world = sim.power_cut();
        inject(&world, kind, SEGMENT, what, Times::Once);
        let mut failed = sim.reopen(world);
        assert!(failed.damage().contains(SEGMENT), "{}", failed.damage());
        assert!(matches!(failed.append(0, 900), Err(AppendError::Latched { .. })));
        // The kept journal must not undo what happens to the other log meanwhile.
        failed.check_log(1).expect("the other log is whole");
        failed.truncate(1, 1);
        failed.commit(&[1], 20);
        assert_eq!(paths(&failed.world, RING).len(), 2);
        let mut next = failed.reopen(failed.power_cut());
        next.check().expect("the next open restores everything");
        assert_eq!(paths(&next.world, RING).len(), 1);
    }
}
