//! Fails each I/O of scripted histories in every way. Nothing acknowledged is lost, every request gets a response, and
//! nothing hangs or panics.

use super::single_append::{await_append, submit_append};
use std::sync::atomic::Ordering;
use strandline::{AppendError, Offset, ReadError};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_testkit::Sample;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::{Machine, Step};
use strandline_tests::tiers::faults::{self, FailureMode, Plan, Setup, failure_modes, replays};

const fn append(log: usize, batches: usize, bytes: usize) -> Step {
    Step::Append { log, batches, records: 2, bytes }
}

/// Each write path, and the file that receives the commits of log 0.
const PATHS: [(Setup, &str); 2] = [(Setup::Chosen, "journal/"), (Setup::Dsync, "t0-r0-s0/")];

fn begin(seed: u64) -> strandline_tests::harness::Checked<Machine> {
    faults::begin(seed, Setup::Chosen, None)
}

/// Fails a sample of the I/O of each script in the selected ways, once and permanently. A campaign covers the other setups.
fn every_operation_fails(is_wanted: impl Fn(&FaultEffect) -> bool) {
    every_operation_fails_in(Setup::Chosen, is_wanted);
}

fn every_operation_fails_in(setup: Setup, is_wanted: impl Fn(&FaultEffect) -> bool) {
    let failure_modes: Vec<FailureMode> = failure_modes().into_iter().filter(|mode| is_wanted(&mode.what)).collect();
    assert!(!failure_modes.is_empty());
    let plan = Plan::new(failure_modes, &[setup], None).expect("a fault-free run");
    let mut fault_count = 0;
    for case in Sample::one_in(37).of(0..plan.cases()) {
        let tally = std::cell::Cell::new(0);
        let run = outcome(|| plan.run(case).map(|run| tally.set(run.faults)));
        run.unwrap_or_else(|text| panic!("case {case}: {text}"));
        fault_count += tally.get();
    }
    eprintln!("a sample of {} cases, {fault_count} operations failed", plan.cases());
    assert!(fault_count > 0);
}

#[test]
fn the_replay_script_reaches_write_back_checkpoints_and_replay() {
    let mut machine = begin(1).expect("a start");
    machine.world.keep_trace(true);
    machine.run(&replays()).expect("no faults");
    let trace = machine.world.trace();
    let (before, after) = trace.split_at(trace.iter().position(|line| line.starts_with("kill")).expect("a kill"));
    let has = |lines: &[String], parts: &[&str]| lines.iter().any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(
        has(before, &[" Sync t0-r0-s0/"]) && has(before, &[" Write t0-r0-s0/", " at 0.."]),
        "no write-back: {before:#?}"
    );
    assert!(has(before, &["DurableWrite journal/ring", " at 0.."]), "no checkpoint: {before:#?}");
    assert!(has(after, &["Read journal/ring"]) && has(after, &[" Write t1-r0-s0/"]), "no replay: {after:#?}");
}

#[test]
fn any_operation_may_return_eio() {
    every_operation_fails(|what| *what == FaultEffect::Errno(Errno::IO));
}

#[test]
fn any_operation_may_find_the_disk_full_or_the_quota_used_up() {
    every_operation_fails(|what| [FaultEffect::Errno(Errno::NOSPC), FaultEffect::Errno(Errno::DQUOT)].contains(what));
}

#[test]
fn any_operation_may_find_its_file_too_large_or_the_disk_read_only() {
    every_operation_fails(|what| [FaultEffect::Errno(Errno::FBIG), FaultEffect::Errno(Errno::ROFS)].contains(what));
}

#[test]
fn any_operation_may_return_eintr_or_eagain() {
    every_operation_fails(|what| [FaultEffect::Errno(Errno::INTR), FaultEffect::Errno(Errno::AGAIN)].contains(what));
}

/// A flush that succeeds while another fails may have lost its data too, which the page cache then hides.
#[test]
fn a_concurrent_failed_flush_is_handled_before_a_logs_own_flush_completes() {
    every_operation_fails_in(Setup::BufferedJournal, |what| *what == FaultEffect::FailedSyncDropsDevice);
}

#[test]
fn any_operation_may_be_cancelled() {
    every_operation_fails(|what| *what == FaultEffect::Errno(Errno::CANCELED));
}

#[test]
fn any_transfer_may_be_short() {
    every_operation_fails(|what| [FaultEffect::Short, FaultEffect::Nothing].contains(what));
}

#[test]
fn any_sync_may_fail_and_drop_what_was_dirty() {
    every_operation_fails(|what| {
        [FaultEffect::FailedSyncDropsDirty, FaultEffect::FailedSyncDropsDevice].contains(what)
    });
}

#[test]
fn any_operation_may_be_late() {
    every_operation_fails(|what| matches!(what, FaultEffect::Delay(_)));
}

#[test]
fn creating_a_store_may_fail_at_any_operation() {
    for k in 1..80 {
        for what in [
            FaultEffect::Errno(Errno::IO),
            FaultEffect::Errno(Errno::NOSPC),
            FaultEffect::FailedSyncDropsDirty,
            FaultEffect::Short,
        ] {
            let mut machine = Machine::new(k, small());
            machine.tolerant = true;
            machine.world.inject(Fault { when: FaultTrigger::KthOperation(k), what: what.clone(), times: Times::Once });
            let run = outcome(|| machine.run(&[Step::PowerFailure { loss: Loss::Random, again_after: None }]));
            run.unwrap_or_else(|text| panic!("operation {k}, {what:?}: {text}"));
        }
    }
}

#[test]
fn cr_04_every_completion_is_checked_and_a_failed_write_fails_the_log() {
    for (setup, path) in PATHS {
        for what in [FaultEffect::Errno(Errno::IO), FaultEffect::Errno(Errno::NOSPC)] {
            let mut machine = faults::begin(4, setup, None).expect("a start");
            // A failed durable write also fails logs with unflushed writes, so the other log must have none.
            machine.apply(Step::Idle).expect("idle");
            let path = FaultTrigger::KindOnPath(OperationKind::Write, path.to_owned());
            machine.world.inject(Fault { when: path, what, times: Times::Once });
            let failed = submit_append(&mut machine, 0, 1, 300);
            let error = await_append(&mut machine, failed).expect_err("the write failed");
            assert!(
                matches!(&error, AppendError::Failed { failure, .. } if failure.segment.to_string() == "t0-r0-s0"),
                "{error}"
            );
            let later = submit_append(&mut machine, 0, 2, 300);
            let error = await_append(&mut machine, later).expect_err("the log has failed");
            assert!(matches!(error, AppendError::Latched { .. }), "{error}");
            let other = submit_append(&mut machine, 1, 3, 300);
            await_append(&mut machine, other).expect("the other log goes on");
        }
    }
}

#[test]
fn cr_21_a_failed_sync_is_never_followed_by_an_acknowledgement() {
    for (setup, path) in PATHS {
        for what in [FaultEffect::FailedSyncDropsDirty, FaultEffect::FailedSyncDropsDevice] {
            let mut machine = faults::begin(5, setup, None).expect("a start");
            for kind in [OperationKind::Write, OperationKind::Barrier] {
                let when = FaultTrigger::KindOnPath(kind, path.to_owned());
                machine.world.inject(Fault { when, what: what.clone(), times: Times::Once });
            }
            machine.tolerant = true;
            machine.run(&[append(0, 1, 300), Step::Respond]).expect("a response");
            assert!(machine.model.logs[0].failed, "the sync failed");
            machine.world.clear_faults();
            for serial in 2..5 {
                let later = submit_append(&mut machine, 0, serial, 300);
                await_append(&mut machine, later).expect_err("the log stays failed, though the disk works again");
            }
            machine
                .run(&[Step::Reopen, append(0, 1, 300), Step::Respond, Step::Reopen])
                .expect("acknowledged records stay");
        }
    }
}

#[test]
fn a_full_disk_rejects_appends_and_the_log_resumes_when_space_is_free() {
    let mut machine = begin(6).expect("a start");
    machine.run(&[append(0, 2, 5_500), Step::Idle]).expect("the next segment is prepared");
    let used: usize = machine.world.files().iter().map(|(path, _)| machine.world.allocated_blocks(path) * 4096).sum();
    machine.world.set_capacity(used as u64);
    let (mut serial, mut taken) = (0, 0);
    let refused = loop {
        serial += 1;
        let pending = submit_append(&mut machine, 0, serial, 5_500);
        match await_append(&mut machine, pending) {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken < 100, "the disk is full, and yet everything is accepted");
    };
    assert!(matches!(refused, AppendError::DiskFull { .. }), "{refused}");
    assert!(taken >= 10, "what is preallocated can be filled: {taken}");
    let read = machine.read(0, Offset(0), 100).expect("a response");
    assert!(!read.expect("a full disk can be read").batches.is_empty());
    machine.world.set_capacity(u64::MAX);
    machine.run(&[Step::Turn(10_000)]).expect("turns");
    let pending = submit_append(&mut machine, 0, 1_000, 300);
    await_append(&mut machine, pending).expect("the log goes on without a restart");
}

#[test]
fn an_unrecoverable_segment_returns_an_error_and_never_the_end_of_the_log() {
    let mut machine = begin(7).expect("a start");
    machine.apply(Step::Idle).expect("idle");
    let end = machine.model.logs[0].end();
    machine.kill().expect("a kill");
    let path = FaultTrigger::KindOnPath(OperationKind::Read, "t0-r0-s0/".to_owned());
    machine.world.inject(Fault { when: path, what: FaultEffect::Errno(Errno::IO), times: Times::Forever });
    assert!(machine.start(None).expect("the store opens"));
    machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("both logs open");
    for offset in [0, 1, end.0 - 1] {
        let read = machine.read(0, Offset(offset), 100).expect("a response");
        assert!(matches!(read, Err(ReadError::Disk { .. })), "offset {offset}: {read:?}");
    }
    assert!(machine.read(1, Offset(0), 100).expect("a response").is_ok(), "the other log is not affected");
    let refused = submit_append(&mut machine, 0, 1, 300);
    await_append(&mut machine, refused).expect_err("nothing is appended behind what cannot be read");
    machine.world.clear_faults();
    machine.tolerant = true;
    machine.apply(Step::Kill { again_after: None }).expect("everything is there again");
}

#[test]
fn many_large_reads_share_a_small_arena_and_all_complete() {
    let mut config = small();
    config.read_bytes_max = 1 << 20;
    let mut machine = Machine::new(8, config);
    // The size that is left after OS limits have halved the arena repeatedly.
    machine.world.set_pool_bytes(64 << 10);
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond, append(0, 60, 5_500), Step::Respond]).expect("appends");
    let reads: Vec<Step> =
        (0..64).map(|number| Step::Read { log: 0, per_mille: number * 15, bytes: 1 << 20 }).collect();
    machine.run(&reads).expect("queue capacity");
    machine.run(&[append(0, 10, 5_500), Step::Respond]).expect("all requests complete");
}

/// The manifest may list a file although its edit returned an error. When the next process uses that segment, its
/// directory entry must be durable.
#[test]
fn cr_17_a_segment_whose_edit_failed_but_persisted_survives_a_power_failure() {
    let (mut rolled, mut fault_count) = (0, 0);
    for_each_seed(60, |seed| {
        let mut machine = begin(seed)?;
        machine.tolerant = true;
        machine.world.keep_trace(true);
        machine.apply(append(0, 2, 5_500))?;
        let is_named = |line: &String| line.starts_with("land") && line.contains("SyncDirectory t0-r0-s1");
        while !machine.world.trace().iter().any(is_named) {
            machine.turn()?;
        }
        // One copy gets the edit, and the other hits ENOSPC.
        let write = FaultTrigger::KindOnPath(OperationKind::DurableWrite, "manifest/b".to_owned());
        machine.world.inject(Fault { when: write, what: FaultEffect::Errno(Errno::NOSPC), times: Times::Forever });
        // Fill the active segment, so that creating its successor is retried, and kill the process during that.
        machine.run(&[append(0, 2, 5_500), Step::Respond])?;
        machine.world.let_pass(200);
        machine.run(&[append(0, 4, 5_500), Step::Turn(seed as usize % 30)])?;
        fault_count += machine.world.faults_fired();
        machine.world.clear_faults();
        machine.crash(SimWorld::kill)?;
        machine.tolerant = false;
        machine.open()?;
        machine.run(&[Step::OpenLog(0), append(0, 6, 5_500), Step::Respond, append(0, 6, 5_500), Step::Respond])?;
        rolled += machine.running().queues[0].counters.rolls.load(Ordering::Relaxed);
        machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
    });
    assert!(rolled > 30 && fault_count > 30, "{rolled} rolls behind {fault_count} faults");
}
