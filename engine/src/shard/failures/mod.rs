//! Marks logs as failed, synchronously and ahead of any acknowledgement.
//!
//! A failed flush may have dropped any write that the device had not made durable, so it fails every log with such
//! writes, in all shards. Running out of space drops nothing. Journal frames and write-back are written again instead.

use crate::error::{AppendError, LogFailure, OperationError, OrphanError, SnapshotError};
use crate::manifest::ManifestError;
use crate::shard::context::Context;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::LogNumber;
use strandline_disk::{DiskError, Errno, OperationKind, Position};

/// An error or result that may stand for a failed flush.
pub(crate) trait FlushOutcome {
    fn failed_flush(&self) -> Option<&DiskError>;
}

impl FlushOutcome for DiskError {
    fn failed_flush(&self) -> Option<&DiskError> {
        self.is_failed_flush().then_some(self)
    }
}

impl FlushOutcome for ManifestError {
    fn failed_flush(&self) -> Option<&DiskError> {
        // Edits that an already failed manifest rejects never reached the disk.
        if let ManifestError::Disk(source) = self { Some(source) } else { None }
    }
}

impl FlushOutcome for OperationError {
    fn failed_flush(&self) -> Option<&DiskError> {
        match self {
            OperationError::Manifest(error) => error.failed_flush(),
            OperationError::Disk(error) => error.failed_flush(),
            _ => None,
        }
    }
}

impl FlushOutcome for OrphanError {
    fn failed_flush(&self) -> Option<&DiskError> {
        if let OrphanError::Operation(error) = self { error.failed_flush() } else { None }
    }
}

impl FlushOutcome for SnapshotError {
    fn failed_flush(&self) -> Option<&DiskError> {
        if let SnapshotError::Operation(error) = self { error.failed_flush() } else { None }
    }
}

impl<T, E: FlushOutcome> FlushOutcome for Result<T, E> {
    fn failed_flush(&self) -> Option<&DiskError> {
        self.as_ref().err()?.failed_flush()
    }
}

/// How many of the store's failed flushes this shard has acted on.
#[derive(Default)]
pub(crate) struct Failures {
    seen: u64,
}

impl Failures {
    /// Acts on a failed flush of this shard, and reports it to the other shards.
    pub(crate) fn flush_failed<D>(&mut self, cx: &Context<D>, logs: &mut LogTable, source: &DiskError) {
        if !source.is_without_room() {
            self.seen = cx.common.failures.note(source, self.seen);
            fail_logs_with_direct_writes(cx, logs, source);
        }
    }

    /// Acts on flushes that failed on other threads.
    pub(crate) fn catch_up<D>(&mut self, cx: &Context<D>, logs: &mut LogTable) {
        if let Some((seen, source)) = cx.common.failures.since(self.seen) {
            self.seen = seen;
            fail_logs_with_direct_writes(cx, logs, &source);
        }
    }
}

fn fail_logs_with_direct_writes<D>(cx: &Context<D>, logs: &mut LogTable, source: &DiskError) {
    for number in logs.numbers() {
        if logs[number].has_direct_writes() {
            fail_unflushed(cx, logs, number, source);
        }
    }
}

/// Fails a log whose writes a failed flush may have dropped.
pub(crate) fn fail_unflushed<D>(cx: &Context<D>, logs: &mut LogTable, number: LogNumber, source: &DiskError) {
    let log = &mut logs[number];
    if !source.is_without_room() {
        log.health.make_permanent();
    }
    if let Some(active) = log.segments.active().filter(|_| !log.health.is_failed()) {
        tracing::error!(segment = %active.id, error = %source, "flush failed; the log rejects appends until the store is reopened");
        fail_log(cx, logs, number, source, false);
    }
}

/// Fails a log whose files may no longer match its state in memory.
pub(crate) fn fail_log<D>(
    cx: &Context<D>,
    logs: &mut LogTable,
    number: LogNumber,
    source: &DiskError,
    transient: bool,
) {
    let log = &mut logs[number];
    let (seq, position) = match log.segments.active() {
        Some(active) => (active.id.seq, active.durable_end()),
        None => (log.segments.closed().back().map(|closed| closed.id.seq).unwrap_or_default(), Position(0)),
    };
    let failure = LogFailure { segment: log.segment_id(seq), position, source: source.clone() };
    log.health.fail(failure, transient);
    fail_appends(cx, logs, number);
}

/// Responds to all appends of a failed log, except those whose write is still in flight.
pub(crate) fn fail_appends<D>(cx: &Context<D>, logs: &mut LogTable, number: LogNumber) {
    let log = &mut logs[number];
    let Some(failure) = log.health.failure().cloned().map(Box::new) else { return };
    cx.queue.faults.set_health(&log.shared, &log.health);
    log.shared.note_refusal();
    log.appends.fail_written(&AppendError::Failed { log: log.id.clone(), failure: failure.clone() }, &mut cx.ledger());
    let error = AppendError::Latched { log: log.id.clone(), failure };
    logs.reject_queued(cx, number, 0, &error);
}

/// Reports a manifest error where only a disk error fits. A full manifest becomes ENOSPC.
pub(crate) fn as_disk_error(error: &ManifestError) -> DiskError {
    match error {
        ManifestError::Disk(source) | ManifestError::ReadOnly(source) => source.clone(),
        ManifestError::Full { .. } => {
            DiskError::new(OperationKind::Write, "manifest", Errno::NOSPC).with_remedy(crate::error::FULL_REMEDY)
        }
        ManifestError::Gone => DiskError::new(OperationKind::Write, "manifest", Errno::CANCELED),
    }
}
