//! A shard's journal. One durable write, a frame, commits the batches of all logs.

mod frame_write;
mod grow;
mod maintain;

use super::WriterCompletion;
use super::encode::PIPELINE_BYTES;
use crate::config::{CheckedConfig, sabotaged};
use crate::format::journal::{ENTRY_BYTES, Entry, FRAME_HEADER_BYTES, FrameBuilder, JournalHeader};
use crate::format::segment::DATA_START;
use crate::journal::file::JournalFile;
use crate::log::Level;
use crate::manifest::flush_watch::FlushWatch;
use crate::route::Destination;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::LogNumber;
use frame_write::write_frame;
use maintain::Maintenance;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;
use strandline_disk::{Buffer, Disk, DiskError, Position, transfer};

/// For frames up to this size, zero-filling the ring ahead of them saves more than it costs.
const SMALL_FRAME_BYTES: usize = 16 << 10;
const FRAMES_IN_FLIGHT_MAX: usize = 4;
/// With a write cache, each overlapping frame costs a flush, so only larger ones overlap.
const PIPELINE_BYTES_WITH_CACHE: usize = 448 << 10;
/// Callers, encoding and the disk each need a frame's worth to work on.
const PIPELINE_STAGES: usize = 3;
/// Durable ends that a frame records beyond one per entry.
const EXTRA_ENDS: usize = 100;

pub(crate) enum JournalCompletion {
    Started(Result<JournalFile, DiskError>),
    /// The write of the frame that ends at this LSN.
    Written(u64, Result<(), DiskError>),
    /// The sync of the plain (not durably written) frames up to this LSN.
    Synced(u64, Result<(), DiskError>),
    Checkpointed(Result<JournalHeader, DiskError>),
    /// With the larger file, if one was created.
    Grown(Result<Option<JournalFile>, DiskError>),
    /// With how much of the ring is filled now.
    Filled(Result<u64, DiskError>),
}

/// The backlogs that need the journal.
#[derive(Clone, Copy)]
pub(crate) struct Backlogs {
    /// The oldest frame that any of them needs.
    pub oldest: Option<u64>,
    pub count: usize,
}

pub(crate) struct SubmittedFrame {
    /// The log and byte range of each entry.
    pub members: Vec<(LogNumber, Range<Position>)>,
    /// The logs with an entry that must not outlive an earlier one.
    pub followers: Vec<LogNumber>,
    pub started_ns: u64,
    end: u64,
    /// For a plain write, which a sync follows: the count of failed flushes before it.
    plain: Option<u64>,
    is_written: bool,
    /// Set once it is durable or has failed.
    result: Option<Result<(), DiskError>>,
}

/// The frame that takes entries.
#[derive(Default)]
struct OpenFrame {
    buffer: Option<Buffer>,
    builder: FrameBuilder,
    members: Vec<(LogNumber, Range<Position>)>,
    followers: Vec<LogNumber>,
    /// The strongest level that its batches wait for.
    level: Option<Level>,
}

/// Logs whose durable end is still to be recorded. With that record, recovery reports lost batches as damage even if
/// nothing follows them.
#[derive(Default)]
struct PendingEnds {
    /// Their slots.
    queue: VecDeque<usize>,
    is_queued: Vec<bool>,
    since_ns: u64,
    /// The slots that are still to be queued again after a checkpoint. They wrap around.
    renewal: Range<usize>,
}

#[derive(Default)]
pub(crate) struct Journal {
    pub has_write_cache: bool,
    uses_fua: bool,
    /// With the header as it is on disk.
    ring: Option<JournalFile>,
    /// The LSN of the open frame.
    head: u64,
    /// All frames below this LSN have completed.
    completed: u64,
    /// The frames below this LSN were acknowledged as written.
    written: u64,
    /// Frames whose write is in flight.
    writing: usize,
    is_syncing: bool,
    open: OpenFrame,
    in_flight: VecDeque<SubmittedFrame>,
    ends: PendingEnds,
    /// The bytes of all journalled batches.
    appended: u64,
    /// The most payload bytes that callers lately had in flight.
    outstanding: usize,
    /// A frame may be missing. Replay would stop there, so no frame is written until the tail has passed it.
    failure: Option<DiskError>,
    failures: u64,
    maintenance: Maintenance,
    growth: grow::Growth,
}

impl Journal {
    /// The largest batch that fits a frame; 0 while the journal cannot be used.
    pub(crate) fn entry_bytes_max(&self) -> usize {
        self.ring
            .as_ref()
            .filter(|_| self.failure.is_none() && !self.maintenance.is_closed)
            .map_or(0, |ring| ring.header.frame_bytes - FRAME_HEADER_BYTES - ENTRY_BYTES)
    }

    pub(crate) fn header(&self) -> Option<&JournalHeader> {
        self.ring.as_ref().map(|ring| &ring.header)
    }

    pub(crate) fn completed_lsn(&self) -> u64 {
        self.completed
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended
    }

    pub(crate) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref()
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failures
    }

    /// Marks the log's last entry as one that must not outlive an earlier one.
    pub(crate) fn note_follower(&mut self, number: LogNumber) {
        self.open.followers.push(number);
    }

    pub(crate) fn is_committing(&self) -> bool {
        !self.in_flight.is_empty() || !self.open.members.is_empty()
    }

    /// How full the ring would be with its tail at `lsn`. Above 1 it has no space for a frame.
    pub(crate) fn usage(&self, lsn: u64) -> f64 {
        self.header()
            .map_or(0.0, |header| (self.head - lsn) as f64 / (header.capacity - header.frame_bytes as u64) as f64)
    }

    /// Makes space for `length` bytes of batches in the open frame. Returns false if that has to wait.
    pub(crate) fn reserve<D: Disk>(
        &mut self,
        core: &Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        length: usize,
    ) -> bool {
        if self.open.buffer.is_some() && (self.space().len() < length || self.open.builder.bytes() >= self.full_bytes())
        {
            self.submit(core, mailbox);
        }
        if self.open.buffer.is_none()
            && self.switch_ring()
            && let Some(&JournalHeader { tail, capacity, frame_bytes, .. }) = self.header()
            && self.head + frame_bytes as u64 <= (tail + capacity).min(self.maintenance.filling_from())
        {
            self.open.buffer = core.cx.disk.pool().take(frame_bytes);
        }
        self.space().len() >= length
    }

    /// Where the next entry's batches go.
    pub(crate) fn space(&mut self) -> &mut [u8] {
        self.open.builder.space(self.open.buffer.as_deref_mut().unwrap_or_default())
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.open.builder.bytes()
    }

    pub(crate) fn note_outstanding(&mut self, bytes: usize) {
        self.outstanding = self.outstanding.max(bytes);
    }

    /// The size at which a frame starts beside others. In a larger one, more batches share an entry.
    pub(crate) fn full_bytes(&self) -> usize {
        let least = if self.has_write_cache && !self.uses_fua { PIPELINE_BYTES_WITH_CACHE } else { PIPELINE_BYTES };
        (self.outstanding / PIPELINE_STAGES).min(self.entry_bytes_max() / 2).max(least)
    }

    pub(crate) fn open_entries(&self) -> usize {
        self.open.members.len()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing > 0
    }

    pub(crate) fn has_free_slot(&self, config: &CheckedConfig) -> bool {
        self.writing < config.commit_depth.min(FRAMES_IN_FLIGHT_MAX)
    }

    pub(crate) fn open_lsn(&self) -> u64 {
        self.head
    }

    /// Adds the entry for what was written to [`Journal::space`].
    #[inline]
    pub(crate) fn push(&mut self, number: LogNumber, entry: Entry, level: Level) {
        self.open.level = self.open.level.max(Some(level));
        self.open.builder.push(entry);
        self.open.members.push((number, entry.position..entry.position.plus(entry.length)));
        self.appended += entry.length as u64;
    }

    /// Queues the log's durable end to be recorded in one of the next frames.
    pub(crate) fn note_durable(&mut self, number: LogNumber, now_ns: u64) {
        let PendingEnds { queue, is_queued, since_ns, .. } = &mut self.ends;
        if is_queued.len() <= number.slot() {
            is_queued.resize(number.slot() + 1, false);
        }
        if self.ring.is_some() && !std::mem::replace(&mut is_queued[number.slot()], true) {
            if queue.is_empty() {
                *since_ns = now_ns;
            }
            queue.push_back(number.slot());
        }
    }

    #[inline]
    pub(crate) fn submit_if_due<D: Disk>(&mut self, core: &Core<D>, mailbox: &Mailbox<WriterCompletion>) -> bool {
        if self.open.members.is_empty() {
            self.open.buffer = None;
            return false;
        }
        let is_full = self.open.builder.bytes() >= self.full_bytes();
        (is_full || self.writing == 0) && self.submit(core, mailbox)
    }

    fn submit<D: Disk>(&mut self, Core { cx, logs, .. }: &Core<D>, mailbox: &Mailbox<WriterCompletion>) -> bool {
        if !self.has_free_slot(&cx.config) {
            return false;
        }
        self.add_ends(logs);
        let (Some(JournalFile { file, header }), Some(mut buffer)) = (self.ring.clone(), self.open.buffer.take())
        else {
            return false;
        };
        let length = self.open.builder.finish(&mut buffer, header.salt, self.head, self.completed);
        buffer.set_length(length);
        cx.offload.apply(&mut buffer);
        let (env, at, end, count) =
            (cx.env(), header.position(self.head), self.head + length as u64, self.open.members.len());
        let members = std::mem::replace(&mut self.open.members, Vec::with_capacity(count));
        let is_plain = self.open.level.take().is_some_and(|level| level < Level::Durable);
        let (plain, started_ns) = (is_plain.then(|| cx.common.failures.count()), cx.now().boot_ns);
        let followers = std::mem::take(&mut self.open.followers);
        let frame = SubmittedFrame { members, followers, started_ns, end, plain, is_written: false, result: None };
        self.in_flight.push_back(frame);
        self.writing += 1;
        self.outstanding -= self.outstanding / 8;
        self.maintenance.note_frame(count > 0 && !is_plain && length <= SMALL_FRAME_BYTES);
        self.head = end;
        let bypasses_cache = self.bypasses_cache(end);
        env.queue.waiters.commits.fetch_add(1, Ordering::Relaxed);
        if count > 1 && !is_plain {
            env.queue.counters.flushes.fetch_add(1, Ordering::Relaxed);
            env.queue.counters.barriers.fetch_add(1, Ordering::Relaxed);
        }
        cx.spawn(mailbox, async move {
            // The flush that every acknowledgement of this frame relies on.
            let mut result = match is_plain || sabotaged!(env.config, SkipFlush) {
                true => transfer::write(&env.disk, &file, buffer, at, false).await.1,
                false => write_frame(&env, &file, buffer, at, bypasses_cache).await,
            };
            env.queue.counters.writes.note(Destination::Journal, length);
            // The last frame of a lap leaves old bytes after itself, and at the start of the ring.
            if env.config.erase_step().is_some() && header.position(end) <= at {
                for span in [at.plus(length)..Position(header.file_bytes()), header.position(0)..header.position(end)] {
                    result = result.and(maintain::zero(&env, &file, span).await);
                }
            }
            WriterCompletion::Journal(JournalCompletion::Written(end, result))
        });
        true
    }

    fn add_ends(&mut self, logs: &LogTable) {
        let wanted = if self.open.members.is_empty() { usize::MAX } else { self.open.members.len() + EXTRA_ENDS };
        for _ in 0..wanted.min(self.space().len() / ENTRY_BYTES) {
            let Some(slot) = self.ends.queue.pop_front() else { break };
            self.ends.is_queued[slot] = false;
            let log = &logs[logs.number_in(slot)];
            let end = log.appends.durable_end();
            let active = log.active_in_manifest().map(|active| active.uid);
            if let Some(uid) = active.or_else(|| Some(log.segments.idle_entry()?.uid)) {
                self.open.builder.push(Entry { uid, position: DATA_START, length: 0, epoch: log.meta.epoch(), end });
            }
        }
    }

    fn complete_write(&mut self, end: u64, result: Result<(), DiskError>) {
        let frame =
            self.in_flight.iter_mut().rfind(|frame| frame.end == end).expect("a frame is in flight until it completes");
        self.writing -= 1;
        frame.is_written = result.is_ok();
        frame.result = Some(result).filter(|result| result.is_err() || frame.plain.is_none());
    }

    /// The next frame that is written like all before it, but not durable yet.
    pub(crate) fn next_written(&mut self) -> Option<&SubmittedFrame> {
        let next = self.in_flight.partition_point(|frame| frame.end <= self.written);
        self.in_flight
            .get(next)
            .filter(|frame| frame.is_written && self.failure.is_none())
            .inspect(|frame| self.written = frame.end)
    }

    /// Starts a sync of the plain frames that are written, unless one is running. They share it, and nothing else waits.
    pub(crate) fn sync<D: Disk>(&mut self, cx: &Context<D>, mailbox: &Mailbox<WriterCompletion>) {
        // A durably written frame has completed already, so a written frame at the front is a plain one.
        let Some(seen) = self
            .in_flight
            .front()
            .filter(|oldest| oldest.is_written && !self.is_syncing)
            .and_then(|oldest| oldest.plain)
        else {
            return;
        };
        let end = self.in_flight.iter().take_while(|frame| frame.is_written).last().map_or(0, |frame| frame.end);
        let (env, file) = (cx.env(), self.ring.as_ref().expect("frames have a journal").file.clone());
        self.is_syncing = true;
        env.queue.counters.flushes.fetch_add(1, Ordering::Relaxed);
        cx.spawn(mailbox, async move {
            // The flush that makes these frames durable. Any that failed since their writes may have dropped them.
            let result =
                if sabotaged!(env.config, SkipFlush) { Ok(()) } else { transfer::sync(&env.disk, &file).await };
            let result = result.and(env.failure_since(seen).await.map_or(Ok(()), Err));
            WriterCompletion::Journal(JournalCompletion::Synced(end, result))
        });
    }

    fn complete_sync(&mut self, end: u64, result: &Result<(), DiskError>) {
        self.is_syncing = false;
        for frame in self.in_flight.iter_mut().take_while(|frame| frame.end <= end) {
            frame.result.get_or_insert_with(|| result.clone());
        }
    }

    /// Takes the oldest frame if it has completed. After a failed frame, all later ones fail too.
    pub(crate) fn pop_completed(&mut self) -> Option<(SubmittedFrame, Result<(), DiskError>)> {
        let mut frame = self.in_flight.pop_front_if(|frame| frame.result.is_some())?;
        self.completed = frame.end;
        if let Some(Err(error)) = frame.result.take() {
            self.fail(error);
        }
        Some((frame, self.failure.clone().map_or(Ok(()), Err)))
    }

    /// The oldest frame that replay would read.
    #[cfg(feature = "simulation")]
    pub(crate) fn tail(&self) -> Option<u64> {
        self.growth.previous.as_ref().or(self.ring.as_ref()).map(|ring| ring.header.tail)
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn check_invariants(&self) {
        let ends = self.in_flight.iter().map(|frame| frame.end);
        assert!([self.completed].into_iter().chain(ends).chain([self.head]).is_sorted(), "frames are out of order");
        let incomplete = self.in_flight.iter().filter(|frame| !frame.is_written && frame.result.is_none());
        assert_eq!(self.writing, incomplete.count(), "the frames being written are miscounted");
        assert!(self.open.members.is_empty() || self.open.buffer.is_some(), "the open frame has no buffer");
        let queued = self.ends.is_queued.iter().filter(|is_queued| **is_queued);
        assert_eq!(self.ends.queue.len(), queued.count(), "the pending durable ends are miscounted");
        if let Some(header) = self.header().filter(|_| self.failure.is_none()) {
            assert!(self.head <= header.tail + header.capacity, "the head has overwritten the tail");
        }
    }

    fn fail(&mut self, error: DiskError) {
        tracing::error!(%error, "cannot write the journal; appends go straight to their segments");
        self.failure = self.failure.take().filter(|first| !first.is_without_room()).or(Some(error));
        self.failures += 1;
        let OpenFrame { members, followers, .. } = std::mem::take(&mut self.open);
        if !members.is_empty() {
            self.head += strandline_disk::BLOCK as u64;
            self.in_flight.push_back(SubmittedFrame {
                members,
                followers,
                started_ns: u64::MAX,
                end: self.head,
                plain: None,
                is_written: false,
                result: Some(Ok(())),
            });
        }
    }
}
