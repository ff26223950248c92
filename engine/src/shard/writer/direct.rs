//! Writes batches straight to their segment: with `RWF_DSYNC`, or as a plain write that a sync of the file follows.

use super::WriterCompletion;
use crate::config::{SyncMode, sabotaged};
use crate::id::Offset;
use crate::log::page::PageBytes;
use crate::log::rate::Rate;
use crate::log::{Flight, Level, Log};
use crate::route::Destination;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, LogNumber};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_disk::{BLOCK, Buffer, Disk, DiskError, File, Position, transfer};

/// A log that waits for its turn may write only while fewer writes than this are in flight.
const WRITES_MAX: usize = 64;
/// Their bytes must also be less than the drive writes in this time, between a minimum and a fraction (1/n) of the arena.
const IN_FLIGHT_NS: u64 = 10_000_000;
const BYTES_MIN: usize = 2 << 20;
const ARENA_FRACTION: usize = 4;

pub(crate) struct Write {
    pub file: File,
    pub buffer: Buffer,
    pub at: Position,
    pub level: Level,
    /// The producer's memory, if `buffer` wraps it.
    pub payload: Option<Arc<PageBytes>>,
}

pub(crate) struct WriteDone {
    pub number: LogNumber,
    pub at: Position,
    /// Identifies the write.
    pub end: Position,
    pub result: Result<(), DiskError>,
    pub started_ns: u64,
}

pub(crate) struct FlushDone {
    pub number: LogNumber,
    /// The log's written end when the flush started.
    pub covered: (Offset, Position),
    pub result: Result<(), DiskError>,
    pub started_ns: u64,
}

#[derive(Default)]
pub(crate) struct DirectPath {
    writes_in_flight: usize,
    bytes_in_flight: usize,
    bytes_max: usize,
    flush_requests: Vec<LogNumber>,
    last_log: Option<LogNumber>,
}

impl DirectPath {
    pub(crate) fn is_busy(&self) -> bool {
        self.writes_in_flight > 0
    }

    /// Follows the rate at which payload is `written`, and the longest that a commit takes without a queue.
    pub(crate) fn adapt<D: Disk>(&mut self, cx: &Context<D>, written: Rate, commit_ns: u64) {
        let bytes = written.bytes_in(IN_FLIGHT_NS.max(commit_ns), cx.now().boot_ns);
        self.bytes_max = bytes.max(BYTES_MIN / cx.config.shards).min(cx.disk.pool().largest() / ARENA_FRACTION);
    }

    pub(crate) fn has_free_slot(&self) -> bool {
        self.writes_in_flight < WRITES_MAX && self.bytes_in_flight < self.bytes_max
    }

    pub(crate) fn has_flush_requests(&self) -> bool {
        !self.flush_requests.is_empty()
    }

    pub(crate) fn write<D: Disk>(
        &mut self,
        (cx, mailbox): (&Context<D>, &Mailbox<WriterCompletion>),
        (log, number): (&mut Log<Admitted>, LogNumber),
        Write { file, mut buffer, at, level, payload }: Write,
        mut flight: Flight,
    ) {
        flight.durable = level == Level::Durable && uses_dsync(cx, log);
        if level == Level::Durable && !flight.durable {
            log.appends.flush_through(flight.end_offset);
        }
        if flight.durable && log.segments.active().is_some_and(|active| !active.prewritten) {
            cx.queue.counters.writes.note_conversion();
            if self.is_busy() {
                cx.offload.note_conversion(&cx.disk.capabilities().filesystem);
            }
        }
        cx.offload.apply(&mut buffer);
        let dsync = flight.durable && !sabotaged!(cx.config, SkipFlush);
        let (env, end, started_ns) = (cx.env(), flight.end, cx.now().boot_ns);
        // A log that writes alone is faster with a single request.
        let has_company = self.last_log.replace(number) != Some(number) || self.is_busy();
        let shares_flush = dsync && cx.may_share_flush(&file) && (has_company || cx.shared_flush.has_members());
        log.appends.begin_write(flight);
        self.writes_in_flight += 1;
        self.bytes_in_flight += end.block_ceiling(BLOCK).since(at) as usize;
        cx.queue.waiters.commits.fetch_add(1, Ordering::Relaxed);
        cx.spawn(mailbox, async move {
            // With `dsync`, this is the flush that a durable acknowledgement relies on.
            let (buffer, result) = if shares_flush {
                env.shared_flush.write(&env.disk, &file, buffer, at, true).await
            } else {
                transfer::write(&env.disk, &file, buffer, at, dsync).await
            };
            env.queue.counters.writes.note(Destination::Direct, buffer.len());
            drop(buffer);
            // Otherwise the tail cache returns it.
            if let Some(payload) = payload.and_then(Arc::into_inner) {
                env.queue.payloads().give_back(std::iter::once(payload.into_buffer()));
            }
            if dsync {
                env.await_other_flushes().await;
            }
            WriterCompletion::Written(WriteDone { number, at, end, result, started_ns })
        });
    }

    pub(crate) fn note_written(&mut self, bytes: usize) {
        self.writes_in_flight -= 1;
        self.bytes_in_flight -= bytes;
    }

    pub(crate) fn request_flush(&mut self, logs: &mut LogTable, number: LogNumber) {
        let log = &mut logs[number];
        if !log.health.is_failed() && log.segments.active().is_some() && log.appends.request_flush() {
            self.flush_requests.push(number);
        }
    }

    pub(crate) fn start_flushes<D: Disk>(&mut self, core: &mut Core<D>, mailbox: &Mailbox<WriterCompletion>) -> bool {
        let mut started = false;
        self.flush_requests.retain(|&number| {
            // A flush in flight may have started before the last write completed.
            let waits = core.logs[number].appends.is_flushing();
            started |= !waits && start_flush(core, mailbox, number);
            waits
        });
        started
    }
}

/// Returns false if the log needs no flush.
fn start_flush<D: Disk>(core: &mut Core<D>, mailbox: &Mailbox<WriterCompletion>, number: LogNumber) -> bool {
    let log = &mut core.logs[number];
    let active = log.segments.active().filter(|active| active.unflushed_bytes() > 0);
    log.appends.take_flush_request(active.is_some());
    let Some(active) = active else { return false };
    let (covered, file) = (
        (log.appends.written_end(), active.written_end()),
        active.file.clone().expect("a file stays open until it is flushed"),
    );
    let (env, started_ns) = (core.cx.env(), core.cx.now().boot_ns);
    env.queue.counters.flushes.fetch_add(1, Ordering::Relaxed);
    core.cx.spawn(mailbox, async move {
        // Plain writes are acknowledged as durable only after this.
        let result = if sabotaged!(env.config, SkipFlush) {
            Ok(())
        } else if env.may_share_flush(&file) {
            env.shared_flush.sync(&env.disk, &file, true).await
        } else {
            transfer::sync(&env.disk, &file).await
        };
        env.await_other_flushes().await;
        WriterCompletion::Flushed(FlushDone { number, covered, result, started_ns })
    });
    true
}

/// Whether a durable write flushes for itself, instead of sharing the log's next flush.
fn uses_dsync<D: Disk>(cx: &Context<D>, log: &Log<Admitted>) -> bool {
    match cx.config.sync {
        SyncMode::PerFile => false,
        // Overlapping flushes would have to wait for each other.
        SyncMode::Auto if log.appends.has_io() && cx.has_volatile_cache() => false,
        // `RWF_DSYNC` does not cover earlier plain writes.
        _ => !has_plain_writes(log),
    }
}

fn has_plain_writes(log: &Log<Admitted>) -> bool {
    log.appends.is_flushing() || log.has_unflushed() || log.appends.flights().iter().any(|flight| !flight.durable)
}
