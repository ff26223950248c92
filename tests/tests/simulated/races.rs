//! Races within a store: an operation against the requests queued after it, background work against deletion, and one
//! log's failure against the others. The tests shift the timing by one turn at a time.

use super::cases::{cut_power_without_faults, direct, opened as opened_with, response_of, send};
use std::time::Duration;
use strandline::batch::Batch;
use strandline::config::Config;
use strandline::format::batch::HEADER_BYTES;
use strandline::pending::{Answer, NoResponse, Pending};
use strandline::simulation::{AppendPosition, AppendResponse, Command, Operation, OperationResult};
use strandline::{AppendError, Level, Offset, OperationError};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_disk::{Errno, OperationKind as Kind};
use strandline_tests::harness::machine::{batch_of, small};
use strandline_tests::harness::{At, LogOp, Machine, Step};

/// Enough turns for any short operation to complete.
const TURNS: usize = 60;

const fn append(log: usize) -> Step {
    Step::Append { log, batches: 1, records: 2, bytes: 300 }
}

/// An append that stays unflushed until its flush interval ends.
const fn written(log: usize) -> Step {
    Step::AppendAt { log, batches: 1, records: 1, bytes: 300, level: Level::Written }
}

const fn op_step(op: LogOp) -> Step {
    Step::Operation { log: 0, op }
}

fn opened(seed: u64, logs: usize) -> Machine {
    opened_with(seed, small(), logs)
}

fn send_operation<T: NoResponse>(machine: &mut Machine, kind: impl FnOnce(Answer<T>) -> Operation) -> Pending<T> {
    send(machine, 0, |log, reply, admitted| Command::Operation { log, operation: kind(reply), admitted })
}

fn send_append(machine: &mut Machine, expected: Option<u64>) -> Pending<AppendResponse> {
    let batch: Batch = batch_of(77, 2, 100);
    let (level, place) = (Level::Durable, expected.map_or(AppendPosition::Next, |at| AppendPosition::At(Offset(at))));
    let running = machine.running();
    let (shard, log) = &running.opened[&0];
    running.queues[*shard].append(log.number, batch, level, place).expect("queue capacity")
}

fn delete_directory(machine: &mut Machine, name: &str) -> Pending<OperationResult<()>> {
    let name = name.to_owned();
    send(machine, usize::MAX, |_, reply, admitted| Command::DeleteDirectory { name, reply, admitted })
}

fn fail(machine: &Machine, kind: Kind, path: &str, times: Times) {
    let when = FaultTrigger::KindOnPath(kind, path.to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::IO), times });
}

fn is_there(machine: &Machine, directory: &str) -> bool {
    machine.world.files().iter().any(|(path, _)| path.starts_with(directory))
}

fn has_failed(machine: &mut Machine, log: usize) -> bool {
    machine.info(log).expect("a response").expect("statistics").failed.is_some()
}

#[test]
fn a_fence_accepts_repairs_up_to_its_limit_and_rejects_other_appends() {
    let mut machine = opened(1, 1);
    machine.run(&[append(0), Step::Respond]).expect("an append");
    let fence = send_operation(&mut machine, |reply| Operation::Fence { until: Some(Offset(6)), reply });
    let repair = send_append(&mut machine, Some(2));
    let sealed = send_operation(&mut machine, |reply| Operation::Seal { at: None, reply });
    let again = send_append(&mut machine, Some(4));
    let plain = send_append(&mut machine, None);
    let behind = send_append(&mut machine, Some(8));
    let stats = send_operation(&mut machine, |reply| Operation::Stats { reply });
    assert_eq!(response_of(&mut machine, fence), Ok(Offset(6)));
    assert_eq!(response_of(&mut machine, repair).map(|receipt| receipt.first), Ok(Offset(2)));
    assert_eq!(
        response_of(&mut machine, sealed).map(|sealed| sealed.end),
        Ok(Offset(4)),
        "the repair before it counts"
    );
    assert_eq!(response_of(&mut machine, again).map(|receipt| receipt.first), Ok(Offset(4)));
    for refused in [plain, behind] {
        let refused = response_of(&mut machine, refused);
        assert!(matches!(refused, Err(AppendError::Fenced { until: Offset(6), .. })), "{refused:?}");
    }
    assert_eq!(response_of(&mut machine, stats).map(|info| info.bounds.end), Ok(Offset(6)));
    let next = send_append(&mut machine, Some(6));
    let next = response_of(&mut machine, next);
    assert!(matches!(next, Err(AppendError::Fenced { .. })), "{next:?}");
}

#[test]
fn a_segment_unpinned_while_it_is_shrunk_is_removed_afterwards() {
    for turns in 0..TURNS {
        let mut machine = opened(2, 1);
        machine.run(&[append(0), Step::Respond]).expect("an append");
        let pin = machine.running().opened[&0].1.shared.pins.hold(Offset(0));
        machine.run(&[op_step(LogOp::Trim(At::Back(0))), op_step(LogOp::Seal), Step::Respond]).expect("sealed");
        machine.apply(Step::Turn(turns)).expect("turns");
        machine.running().opened[&0].1.shared.pins.release(pin);
        let unpinned =
            send(&mut machine, 0, |log, _: Answer<OperationResult<()>>, admitted| Command::Unpinned { log, admitted });
        drop(unpinned);
        machine.run(&[Step::Idle, append(0), Step::Respond, Step::Idle]).expect("the log continues");
        assert!(!is_there(&machine, "t0-r0-s0/"), "{turns} turns: the segment is not pinned");
        machine.apply(Step::Reopen).expect("an open");
    }
}

#[test]
fn a_repeated_trim_releases_what_an_earlier_one_had_to_keep() {
    let mut machine = opened(3, 1);
    machine.run(&[append(0), Step::Respond]).expect("an append");
    let pin = machine.running().opened[&0].1.shared.pins.hold(Offset(0));
    machine.run(&[op_step(LogOp::Trim(At::Back(0))), op_step(LogOp::Seal), Step::Idle]).expect("sealed");
    // Release the pin without notifying the shard, as happens when the queue is full.
    machine.running().opened[&0].1.shared.pins.release(pin);
    machine.run(&[op_step(LogOp::Trim(At::Back(0))), Step::Idle]).expect("a trim");
    assert!(!is_there(&machine, "t0-r0-s0/"), "the segment is not pinned");
}

#[test]
fn a_segment_that_cannot_be_read_to_be_shrunk_stops_no_other_log() {
    for kind in [Kind::Open, Kind::Read] {
        let mut machine = opened(4, 2);
        machine.run(&[append(0), Step::Respond, written(1), Step::Respond]).expect("appends");
        machine.tolerant = true;
        fail(&machine, kind, "t0-r0-s0", Times::Once); // The seal itself neither opens nor reads.
        machine.run(&[op_step(LogOp::Seal), Step::Respond]).expect("sealed");
        for _ in 0..TURNS {
            if machine.world.faults_fired() == 0 {
                machine.turn().expect("a turn");
            }
        }
        assert_eq!(machine.world.faults_fired(), 1, "{kind:?}");
        machine.apply(Step::Idle).expect("the background");
        assert!(!has_failed(&mut machine, 1), "{kind:?}: its writes were not at risk");
    }
}

#[test]
fn a_directory_in_which_a_segment_is_being_created_is_not_deleted() {
    // The first segment of a log, and a successor that is filled at the pace of its appends.
    for (name, appends) in [("t0-r0-s0", 0), ("t0-r0-s1", 1)] {
        for turns in 0..TURNS {
            let mut machine = Machine::new(5, small());
            machine.open().expect("an open");
            machine.apply(Step::OpenLog(0)).expect("a log");
            if appends > 0 {
                machine.run(&[Step::Respond, append(0), Step::Respond]).expect("an append");
            }
            machine.apply(Step::Turn(turns)).expect("turns");
            let deleted = delete_directory(&mut machine, name);
            machine.apply(Step::Respond).expect("responses");
            let appended = Step::Append { log: 0, batches: 30, records: 2, bytes: 5_500 };
            let run = machine.run(&[appended, Step::Respond]);
            run.unwrap_or_else(|text| panic!("{name} after {turns} turns: {text}"));
            let deleted = response_of(&mut machine, deleted);
            assert!(matches!(deleted, Ok(()) | Err(OperationError::Known { .. })), "{deleted:?}");
            let cut = Step::PowerFailure { loss: Loss::KeepAll, again_after: None };
            machine.apply(cut).unwrap_or_else(|text| panic!("{name} after {turns} turns: {deleted:?}: {text}"));
        }
    }
}

#[test]
fn no_segment_is_created_in_a_directory_that_is_being_deleted() {
    for turns in 0..TURNS {
        let mut machine = Machine::new(6, small());
        machine.open().expect("an open");
        machine.world.put_file("t0-r0-s0/data.0", b"a stray");
        machine.world.put_file("t0-r0-s0/torn.1", b"a stray");
        let deleted = delete_directory(&mut machine, "t0-r0-s0");
        machine.apply(Step::Turn(turns)).expect("turns");
        machine.run(&[Step::OpenLog(0), Step::Respond, append(0), Step::Respond]).expect("an append");
        assert_eq!(response_of(&mut machine, deleted), Ok(()));
        let cut = Step::PowerFailure { loss: Loss::KeepAll, again_after: None };
        machine.apply(cut).unwrap_or_else(|text| panic!("after {turns} turns: {text}"));
    }
}

#[test]
fn any_failed_sync_of_the_root_fails_logs_with_unflushed_writes() {
    let mut machine = opened(7, 1);
    // Background file creation also syncs the root, so let it finish first.
    machine.run(&[append(0), Step::Idle, written(0), Step::Respond]).expect("appends");
    machine.tolerant = true;
    machine.world.put_file("t9-r0-s0/data.0", b"a stray");
    fail(&machine, Kind::SyncDirectory, "", Times::Once);
    let mut pending = delete_directory(&mut machine, "t9-r0-s0");
    let deleted = loop {
        if let Some(deleted) = pending.try_take() {
            break deleted;
        }
        // Always keep some data unflushed.
        machine.run(&[written(0), Step::Turn(1)]).expect("an append");
    };
    assert!(matches!(deleted, Err(OperationError::Disk(_))), "{deleted:?}");
    assert!(has_failed(&mut machine, 0), "what it had written may be gone");
}

#[test]
fn a_failed_manifest_write_for_a_new_log_fails_logs_with_unflushed_writes() {
    let mut machine = opened(8, 1);
    machine.run(&[append(0), Step::Idle, append(0), Step::Respond]).expect("appends");
    machine.tolerant = true;
    fail(&machine, Kind::Write, "manifest", Times::Once);
    // Submit both together, or the idle clock would jump ahead to the append's flush.
    machine.run(&[written(0), Step::OpenLog(1), Step::Respond]).expect("a response");
    assert_eq!(machine.world.faults_fired(), 1);
    assert!(has_failed(&mut machine, 0), "what it had written may be gone");
}

#[test]
fn a_truncation_right_after_a_corrupt_batch_changes_nothing() {
    let mut machine = opened(9, 1);
    machine.run(&[append(0), append(0), Step::Idle]).expect("appends");
    let file = "t0-r0-s0/data.0";
    let before = machine.world.read_file(file).expect("its file");
    // Corrupt the payload of the second batch, which so far only a durable marker follows.
    let used = before.iter().rposition(|byte| *byte != 0).expect("batches");
    machine.run(&[append(0), Step::Idle]).expect("an append");
    machine.world.corrupt(file, (used - HEADER_BYTES - 20) as u64, 4);
    let corrupted = machine.world.read_file(file);
    machine.tolerant = true;
    let cut = send_operation(&mut machine, |reply| Operation::Truncate { end: Offset(4), reply });
    let cut = response_of(&mut machine, cut);
    assert!(matches!(cut, Err(OperationError::Damaged { .. })), "{cut:?}");
    assert!(machine.world.read_file(file) == corrupted, "the damaged file is preserved");
    let next = send_append(&mut machine, None);
    assert_eq!(response_of(&mut machine, next).map(|receipt| receipt.first), Ok(Offset(6)));
}

#[test]
fn an_operation_that_a_failed_manifest_rejects_leaves_its_log_unchanged() {
    let mut machine = opened(10, 2);
    // Do not idle, since writing to a clean log needs a manifest edit first.
    machine.run(&[append(0), append(0), append(1), Step::Respond]).expect("appends");
    machine.tolerant = true;
    fail(&machine, Kind::Write, "manifest", Times::Once);
    machine.run(&[Step::Operation { log: 1, op: LogOp::Fence(None) }, Step::Respond]).expect("a response");
    let cut = send_operation(&mut machine, |reply| Operation::Truncate { end: Offset(2), reply });
    let cut = response_of(&mut machine, cut);
    assert!(matches!(cut, Err(OperationError::Manifest(_))), "{cut:?}");
    let taken = send_append(&mut machine, None);
    assert_eq!(response_of(&mut machine, taken).map(|receipt| receipt.first), Ok(Offset(4)), "nothing was changed");
    let deleted = send_operation(&mut machine, |reply| Operation::Delete { reply });
    let taken = send_append(&mut machine, None);
    assert!(matches!(response_of(&mut machine, deleted), Err(OperationError::Manifest(_))));
    assert_eq!(response_of(&mut machine, taken).map(|receipt| receipt.first), Ok(Offset(6)), "it is still there");
}

#[test]
fn shrinking_waits_for_a_running_operation() {
    let mut machine = opened_with(11, Config { idle_clean_after: Duration::from_secs(3_600), ..small() }, 2);
    let sizes = |machine: &mut Machine, log| -> Vec<u64> {
        let info = machine.info(log).expect("a response").expect("statistics");
        info.segments.iter().map(|segment| segment.file_bytes).collect()
    };
    for turns in 0..TURNS {
        let seal = |log| Step::Operation { log, op: LogOp::Seal };
        machine.run(&[append(0), append(1), Step::Respond, seal(1), seal(0), Step::Turn(turns)]).expect("appends");
        machine.run(&[op_step(LogOp::Verify), Step::Idle]).expect("a verification");
        for log in 0..2 {
            assert!(sizes(&mut machine, log).iter().all(|size| *size < 64 << 10), "{turns} turns, log {log}");
        }
    }
}

#[test]
fn a_roll_back_to_clock_time_that_a_fence_blocked_happens_on_the_next_append() {
    const AHEAD_MS: i64 = 20 * 60 * 1000;
    let mut machine = opened(12, 1);
    machine.run(&[append(0), Step::Respond, Step::Jump(AHEAD_MS), append(0), Step::Respond]).expect("appends");
    machine.world.jump_clock(-AHEAD_MS);
    let fence = send_operation(&mut machine, |reply| Operation::Fence { until: None, reply });
    let refused = send_append(&mut machine, None);
    assert!(response_of(&mut machine, fence).is_ok());
    assert!(matches!(response_of(&mut machine, refused), Err(AppendError::Fenced { .. })));
    let open = send_operation(&mut machine, |reply| Operation::Unfence { reply });
    assert_eq!(response_of(&mut machine, open), Ok(()));
    let taken = send_append(&mut machine, None);
    assert_eq!(response_of(&mut machine, taken).map(|receipt| receipt.first), Ok(Offset(4)));
    let info = send_operation(&mut machine, |reply| Operation::Stats { reply });
    let segments = response_of(&mut machine, info).expect("statistics").segments;
    assert_eq!(segments.len(), 2, "timestamps never go back within a segment: {segments:?}");
}

/// Appends a batch with the clock nine minutes ahead, then moves the clock another hour ahead.
fn nine_minutes_ahead_and_an_hour(seed: u64) -> Machine {
    let mut machine = opened(seed, 1);
    machine.run(&[Step::Jump(540_000), append(0), Step::Respond, Step::Jump(3_600_000)]).expect("an append");
    machine
}

/// Found by seed 424 of the histories of 1,000 operations. The checker verifies the timestamps.
#[test]
fn a_batch_that_a_fence_refused_an_hour_ahead_does_not_turn_the_time_back() {
    let mut machine = nine_minutes_ahead_and_an_hour(14);
    let fence = send_operation(&mut machine, |reply| Operation::Fence { until: None, reply });
    let refused = send_append(&mut machine, None);
    assert!(response_of(&mut machine, fence).is_ok());
    assert!(matches!(response_of(&mut machine, refused), Err(AppendError::Fenced { .. })));
    let open = send_operation(&mut machine, |reply| Operation::Unfence { reply });
    assert_eq!(response_of(&mut machine, open), Ok(()));
    machine.run(&[Step::Jump(-4_140_000), append(0), Step::Respond, Step::Reopen]).expect("timestamps stay ordered");
}

#[test]
fn a_batch_that_hit_enospc_an_hour_ahead_does_not_turn_the_time_back() {
    for (config, path) in [(small(), "journal/"), (direct(small()), "t0-r0-s0")] {
        let mut machine = nine_minutes_ahead_and_an_hour(15);
        machine.config = config.check().expect("valid");
        machine
            .run(&[Step::Reopen, Step::Operation { log: 0, op: LogOp::Verify }, Step::Respond])
            .expect("the write path");
        machine.tolerant = true;
        let when = FaultTrigger::KindOnPath(Kind::Write, path.to_owned());
        machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::NOSPC), times: Times::Once });
        machine.run(&[append(0), Step::Respond, Step::Jump(-4_140_000), Step::Turn(600)]).expect("a refusal");
        assert_eq!(machine.world.faults_fired(), 1);
        machine.run(&[append(0), Step::Respond, Step::Turn(600), append(0), Step::Respond]).expect("the log goes on");
        machine.run(&[Step::Reopen]).expect("timestamps stay ordered");
        assert!(machine.model.logs[0].held.len() > 1, "{:?}", machine.model.logs[0].held.len());
    }
}

#[test]
fn a_segment_that_was_rewritten_while_a_flush_failed_does_not_take_the_place_of_the_old_one() {
    for (config, path) in [(small(), "journal/"), (direct(small()), "t1-r0-s0")] {
        let mut fired = 0;
        for turns in 0..TURNS {
            let mut machine = opened_with(13, config.clone(), 2);
            machine
                .run(&[append(0), append(0), append(0), op_step(LogOp::Seal), append(1), Step::Idle])
                .expect("appends");
            machine.tolerant = true;
            machine.run(&[op_step(LogOp::Truncate(At::Back(1))), Step::Turn(turns)]).expect("turns");
            let when = FaultTrigger::KindOnPath(Kind::Write, path.to_owned());
            machine.world.inject(Fault { when, what: FaultEffect::FailedSyncDropsDevice, times: Times::Once });
            machine.run(&[append(1), Step::Respond]).expect("responses");
            fired += machine.world.faults_fired();
            cut_power_without_faults(&mut machine).unwrap_or_else(|text| panic!("after {turns} turns: {text}"));
        }
        assert!(fired > 0, "no flush failed");
    }
}

/// Found on a real file system, where a durable write failed while creating one log's next segment, and lost another
/// log's unflushed data. The file is recycled, so its first write is the durable write of its header.
#[test]
fn a_failed_durable_write_to_a_new_segment_fails_other_logs_unflushed_writes() {
    let written = Step::AppendAt { log: 1, batches: 1, records: 2, bytes: 300, level: Level::Written };
    let fill = Step::Append { log: 0, batches: 1, records: 2, bytes: 5_500 };
    let used: Vec<Step> = (0..40).flat_map(|_| [fill, Step::Idle]).collect();
    let mut fired = 0;
    for segment in 4..8 {
        let mut machine = opened_with(16, direct(small()), 2);
        machine.run(&used).expect("appends");
        machine.run(&[op_step(LogOp::Trim(At::Back(1))), Step::Idle]).expect("files for the pool");
        machine.tolerant = true;
        machine.world.inject(Fault {
            when: FaultTrigger::KindOnPath(Kind::DurableWrite, format!("t0-r0-s{segment}/")),
            what: FaultEffect::FailedSyncDropsDevice,
            times: Times::Once,
        });
        for _ in 0..60 {
            machine.run(&[fill, written, Step::Turn(1)]).expect("appends");
        }
        machine.run(&[append(1), Step::Respond]).expect("responses");
        fired += machine.world.faults_fired();
        cut_power_without_faults(&mut machine).unwrap_or_else(|text| panic!("segment {segment}: {text}"));
    }
    assert!(fired > 0, "no write failed");
}
