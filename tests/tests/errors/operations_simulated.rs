//! Errors of log operations and idle logs when the simulated disk fails or a request races with another.

use super::simulated::{Machine, on_commit, on_data};
use strandline::batch::{Batch, BatchLimits};
use strandline::id::Seq;
use strandline::pending::pair;
use strandline::simulation::{AppendPosition, Class, Command, LogNumber, Operation, OperationResult};
use strandline::{AppendError, BatchBuilder, Offset, OperationError, Record};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Times};
use strandline_disk::{Errno, OperationKind as DiskOperation};

impl Machine {
    fn operation<T>(
        &mut self,
        log: LogNumber,
        build: impl FnOnce(strandline::pending::Answer<OperationResult<T>>) -> Operation,
    ) -> OperationResult<T> {
        self.request(|reply, queue| Command::Operation {
            log,
            operation: build(reply),
            admitted: queue.admit(Class::Control).expect("capacity"),
        })
    }
}

fn batch() -> Batch {
    let mut builder = BatchBuilder::new(BatchLimits { records_max: 10, bytes_max: 1000 });
    builder.push(&Record { value: Some(b"v"), ..Record::default() }).expect("fits");
    builder.build().expect("a record")
}

#[test]
fn an_append_is_rejected_during_a_truncation_and_accepted_after_it() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    machine.append(log).expect("an append");
    let (reply, truncated) = pair();
    let admitted = machine.queue.admit(Class::Control).expect("capacity");
    let operation = Operation::Truncate { end: Offset(0), reply };
    machine.queue.push(Command::Operation { log, operation, admitted });
    let refused =
        machine.queue.append(log, batch(), strandline::Level::Durable, AppendPosition::Next).expect("capacity");
    let refused = machine.turn_until(refused);
    assert!(matches!(refused, Err(AppendError::Truncating { .. })), "{refused:?}");
    let truncated = machine.turn_until(truncated).expect("truncated");
    assert_eq!((truncated.end, truncated.dropped, truncated.epoch.0), (Offset(0), 1, 1));
    assert_eq!(machine.append(log).map(|receipt| receipt.first), Ok(Offset(0)));
}

#[test]
fn a_failed_log_rejects_every_change_but_deletion() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    machine.append(log).expect("an append");
    machine.fail(on_commit(), Errno::IO, Times::Once);
    machine.append(log).expect_err("its write failed");
    let refused = machine.operation(log, |reply| Operation::Seal { at: None, reply });
    assert!(matches!(refused, Err(OperationError::LogFailed { .. })), "{refused:?}");
    let info = machine.operation(log, |reply| Operation::Stats { reply }).expect("stats still work");
    assert!(info.failed.is_some());
    machine.operation(log, |reply| Operation::Delete { reply }).expect("it can be deleted");
}

/// Freeing space must not need space: the log rejects appends, but its oldest segments can still be deleted.
#[test]
fn a_log_that_ran_out_of_space_can_be_trimmed_and_resumes() {
    for errno in [Errno::NOSPC, Errno::DQUOT, Errno::FBIG] {
        let mut machine = Machine::new();
        let log = machine.log("a").expect("a log");
        machine.append(log).expect("an append");
        machine.operation(log, |reply| Operation::Seal { at: None, reply }).expect("sealed");
        (0..2_000).for_each(|_| assert!(machine.shard.turn().is_ok())); // Lets the sealed segment shrink.
        machine.append(log).expect("an append");
        machine.fail(on_commit(), errno, Times::Forever);
        machine.fail(on_data(DiskOperation::Write), errno, Times::Forever);
        let failed = machine.append(log).expect_err("no space");
        assert!(matches!(failed, AppendError::Failed { .. }), "{failed}");
        let refused = machine.operation(log, |reply| Operation::Seal { at: None, reply });
        assert!(matches!(refused, Err(OperationError::LogFailed { .. })), "{errno}: {refused:?}");
        let trimmed = machine.operation(log, |reply| Operation::Trim { start: Offset(1), reply });
        assert_eq!(trimmed, Ok(Offset(1)), "{errno}");
        let info = machine.operation(log, |reply| Operation::Stats { reply }).expect("stats still work");
        assert_eq!((info.bounds.start, info.segments.len()), (Offset(1), 1), "{errno}: {info:?}");
        machine.world.clear_faults();
        let again = (0..100_000).find_map(|_| machine.append(log).ok());
        assert!(again.is_some_and(|receipt| receipt.first >= Offset(2)), "{errno}: {again:?}");
    }
}

#[test]
fn operations_report_disk_errors_and_a_corrupt_segment_is_not_reindexed() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    machine.append(log).expect("an append");
    machine.operation(log, |reply| Operation::Seal { at: None, reply }).expect("sealed");
    (0..2_000).for_each(|_| assert!(machine.shard.turn().is_ok())); // Lets the sealed segment shrink.
    machine.fail(on_data(DiskOperation::Read), Errno::IO, Times::Forever);
    let failed = machine.operation(log, |reply| Operation::Verify { seq: None, reply });
    assert!(matches!(&failed, Err(OperationError::Disk(source)) if source.errno == Errno::IO), "{failed:?}");
    machine.world.clear_faults();
    let seq = Seq::new(0).expect("small");
    machine.world.corrupt("a-r0-s0/data.0", 4096 + 140, 8);
    let damaged = machine.operation(log, |reply| Operation::RebuildIndex { seq, reply });
    assert!(matches!(damaged, Err(OperationError::Damaged { .. })), "{damaged:?}");
    let verified = machine.operation(log, |reply| Operation::Verify { seq: Some(seq), reply }).expect("it was read");
    assert_eq!((verified.segments, verified.corruption.len()), (1, 1));
}

#[test]
fn a_manifest_write_error_fails_the_operation() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    machine.append(log).expect("an append");
    machine.world.inject(Fault {
        when: FaultTrigger::KindOnPath(DiskOperation::Write, "manifest".to_owned()),
        what: FaultEffect::Errno(Errno::IO),
        times: Times::Forever,
    });
    let refused = machine.operation(log, |reply| Operation::Fence { until: None, reply });
    assert!(matches!(refused, Err(OperationError::Manifest(_))), "{refused:?}");
}

#[test]
fn a_failed_reopen_of_an_idle_log_is_reported_and_retried_by_the_next_append() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    machine.append(log).expect("an append");
    machine.close().expect("a clean close");
    let mut machine = Machine::open(machine.world).expect("an open store");
    let log = machine.log("a").expect("the log");
    machine.fail(FaultTrigger::KindOnPath(DiskOperation::Open, "data.".to_owned()), Errno::IO, Times::Once);
    let refused = machine.append(log);
    assert!(matches!(&refused, Err(AppendError::Reopen { source, .. }) if source.errno == Errno::IO), "{refused:?}");
    assert_eq!(machine.append(log).map(|receipt| receipt.first), Ok(Offset(1)));
}

#[test]
fn a_dead_shard_fails_pending_operations() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    let (reply, waiting) = pair::<OperationResult<_>>();
    let admitted = machine.queue.admit(Class::Control).expect("capacity");
    machine.queue.push(Command::Operation { log, operation: Operation::Stats { reply }, admitted });
    drop(machine.shard);
    machine.queue.abandon();
    assert_eq!(waiting.wait(), Err(OperationError::ShardGone));
}
