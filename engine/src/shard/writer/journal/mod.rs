//! A shard's journal. One durable write, a frame, commits the batches of all logs.

mod maintain;

use super::WriterCompletion;
use crate::config::sabotaged;
use crate::format::journal::{ENTRY_BYTES, Entry, FRAME_HEADER_BYTES, FrameBuilder, JournalHeader};
use crate::format::segment::DATA_START;
use crate::journal::file::JournalFile;
use crate::shard::context::Mailbox;
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::LogNumber;
use maintain::Maintenance;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;
use strandline_disk::{Buffer, Disk, DiskError, Position, transfer};

/// A frame of this size is submitted beside those in flight. Smaller ones wait and grow.
const PIPELINE_BYTES: usize = 128 << 10;
const FRAMES_IN_FLIGHT_MAX: usize = 4;
/// Durable ends that a frame records beyond one per entry.
const EXTRA_ENDS: usize = 100;

pub enum JournalCompletion {
    Started(Result<JournalFile, DiskError>),
    /// Of the frame that ends at this LSN.
    Written(u64, Result<(), DiskError>),
    Checkpointed(Result<JournalHeader, DiskError>),
    /// With how much of the ring is filled now.
    Filled(Result<u64, DiskError>),
}

pub struct SubmittedFrame {
    /// The log and byte range of each entry.
    pub members: Vec<(LogNumber, Range<Position>)>,
    pub started_ns: u64,
    end: u64,
    result: Option<Result<(), DiskError>>,
}

/// The frame that takes entries.
#[derive(Default)]
struct OpenFrame {
    buffer: Option<Buffer>,
    builder: FrameBuilder,
    members: Vec<(LogNumber, Range<Position>)>,
}

/// Logs whose durable end is still to be recorded. With that record, recovery reports lost batches as damage even if
/// nothing follows them.
#[derive(Default)]
struct PendingEnds {
    queue: VecDeque<LogNumber>,
    is_queued: Vec<bool>,
    since_ns: u64,
}

#[derive(Default)]
pub struct Journal {
    /// With the header as it is on disk.
    ring: Option<JournalFile>,
    /// The LSN of the open frame.
    head: u64,
    /// All frames below this LSN have completed.
    completed: u64,
    open: OpenFrame,
    in_flight: VecDeque<SubmittedFrame>,
    ends: PendingEnds,
    /// The bytes of all journalled batches.
    appended: u64,
    /// A frame may be missing. Replay would stop there, so no frame is written until the tail has passed it.
    failure: Option<DiskError>,
    maintenance: Maintenance,
}

impl Journal {
    /// The largest batch that fits a frame; 0 while the journal cannot be used.
    pub fn entry_bytes_max(&self) -> usize {
        self.ring
            .as_ref()
            .filter(|_| self.failure.is_none() && !self.maintenance.is_closed)
            .map_or(0, |ring| ring.header.frame_bytes - FRAME_HEADER_BYTES - ENTRY_BYTES)
    }

    pub fn header(&self) -> Option<&JournalHeader> {
        self.ring.as_ref().map(|ring| &ring.header)
    }

    pub fn completed_lsn(&self) -> u64 {
        self.completed
    }

    pub fn appended_bytes(&self) -> u64 {
        self.appended
    }

    pub fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref()
    }

    pub fn is_committing(&self) -> bool {
        !self.in_flight.is_empty() || !self.open.members.is_empty()
    }

    /// How full the ring would be with its tail at `lsn`. Above 1 it has no space for a frame.
    pub fn usage(&self, lsn: u64) -> f64 {
        self.header()
            .map_or(0.0, |header| (self.head - lsn) as f64 / (header.capacity - header.frame_bytes as u64) as f64)
    }

    /// Makes space for `length` bytes of batches in the open frame. Returns false if that has to wait.
    pub fn reserve<D: Disk>(&mut self, core: &Core<D>, mailbox: &Mailbox<WriterCompletion>, length: usize) -> bool {
        if self.open.buffer.is_some() && (self.space().len() < length || self.open.builder.bytes() >= PIPELINE_BYTES) {
            self.submit(core, mailbox);
        }
        if self.open.buffer.is_none()
            && let Some(&JournalHeader { tail, capacity, frame_bytes, .. }) = self.header()
            && self.head + frame_bytes as u64 <= (tail + capacity).min(self.maintenance.filling_from())
        {
            self.open.buffer = core.cx.disk.pool().take(frame_bytes);
        }
        self.space().len() >= length
    }

    /// Where the next entry's batches go.
    pub fn space(&mut self) -> &mut [u8] {
        self.open.builder.space(self.open.buffer.as_deref_mut().unwrap_or_default())
    }

    /// Adds the entry for what was written to [`Journal::space`], and returns the frame's LSN.
    pub fn push(&mut self, number: LogNumber, entry: Entry) -> u64 {
        self.open.builder.push(entry);
        self.open.members.push((number, entry.position..entry.position.plus(entry.length)));
        self.appended += entry.length as u64;
        self.head
    }

    /// Has one of the next frames record the log's durable end.
    pub fn note_durable(&mut self, number: LogNumber, now_ns: u64) {
        let PendingEnds { queue, is_queued, since_ns } = &mut self.ends;
        if is_queued.len() <= number.0 {
            is_queued.resize(number.0 + 1, false);
        }
        if self.ring.is_some() && !std::mem::replace(&mut is_queued[number.0], true) {
            if queue.is_empty() {
                *since_ns = now_ns;
            }
            queue.push_back(number);
        }
    }

    pub fn submit_if_due<D: Disk>(&mut self, core: &Core<D>, mailbox: &Mailbox<WriterCompletion>) -> bool {
        if self.open.members.is_empty() {
            self.open.buffer = None;
            return false;
        }
        (self.in_flight.is_empty() || self.open.builder.bytes() >= PIPELINE_BYTES) && self.submit(core, mailbox)
    }

    fn submit<D: Disk>(&mut self, Core { cx, logs, .. }: &Core<D>, mailbox: &Mailbox<WriterCompletion>) -> bool {
        if self.in_flight.len() >= cx.config.commit_depth.min(FRAMES_IN_FLIGHT_MAX) {
            return false;
        }
        self.add_ends(logs);
        let (Some(JournalFile { file, header }), Some(mut buffer)) = (self.ring.clone(), self.open.buffer.take())
        else {
            return false;
        };
        let length = self.open.builder.finish(&mut buffer, header.salt, self.head, self.completed);
        buffer.set_length(length);
        let (env, at, end, count) =
            (cx.env(), header.position(self.head), self.head + length as u64, self.open.members.len());
        let members = std::mem::replace(&mut self.open.members, Vec::with_capacity(count));
        self.in_flight.push_back(SubmittedFrame { members, started_ns: cx.now().boot_ns, end, result: None });
        self.head = end;
        env.queue.frames.fetch_add(1, Ordering::Relaxed);
        if count > 1 {
            env.queue.counters.flushes.fetch_add(1, Ordering::Relaxed);
            env.queue.counters.barriers.fetch_add(1, Ordering::Relaxed);
        }
        cx.spawn(mailbox, async move {
            // The flush that every acknowledgement of this frame relies on.
            let mut result = match sabotaged!(env.config, SkipFlush) {
                true => transfer::write(&env.disk, &file, buffer, at, false).await.1,
                false => env.write_durably(&file, buffer, at).await,
            };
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
            let Some(number) = self.ends.queue.pop_front() else { break };
            self.ends.is_queued[number.0] = false;
            let (log, end) = (&logs[number], logs[number].appends.durable_end());
            let active = log.announced_segment().map(|active| active.uid);
            if let Some(uid) = active.or_else(|| Some(log.segments.idle()?.file.uid)) {
                self.open.builder.push(Entry { uid, position: DATA_START, length: 0, epoch: log.meta.epoch(), end });
            }
        }
    }

    /// Takes the oldest frame if it has completed. After a failed frame, all later ones fail too.
    pub fn pop_completed(&mut self) -> Option<(SubmittedFrame, Result<(), DiskError>)> {
        let mut frame = self.in_flight.pop_front_if(|frame| frame.result.is_some())?;
        self.completed = frame.end;
        if let Some(Err(error)) = frame.result.take() {
            self.fail(error);
        }
        Some((frame, self.failure.clone().map_or(Ok(()), Err)))
    }

    fn fail(&mut self, error: DiskError) {
        tracing::error!(%error, "cannot write the journal; appends go straight to their segments");
        self.failure = self.failure.take().filter(|first| !first.is_without_room()).or(Some(error));
        let members = std::mem::take(&mut self.open).members;
        if !members.is_empty() {
            self.head += strandline_disk::BLOCK as u64;
            self.in_flight.push_back(SubmittedFrame {
                members,
                started_ns: u64::MAX,
                end: self.head,
                result: Some(Ok(())),
            });
        }
    }
}
