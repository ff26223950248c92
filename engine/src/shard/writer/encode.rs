//! Encodes a log's queued batches into a registered buffer: the open journal frame, or a write of its own.

use super::direct::Write;
use super::route::Route;
use super::{Writer, coalesce};
use crate::batch::Batch;
use crate::config::{SmallCommits, sabotaged};
use crate::format::batch::{BatchHeader, HEADER_BYTES, total_length};
use crate::format::journal::Entry;
use crate::log::backlog::{Cursor, Image};
use crate::log::page::Page;
use crate::log::{Flight, Level, Log, Queued, SegmentList, Staged, payloads};
use crate::route::{Load, WRITE_ONCE_FROM};
use crate::segment::active::Active;
use crate::segment::tail::WriteBuffer;
use crate::shard::context::Context;
use crate::shard::protocol::{Admitted, LogNumber};
use smallvec::SmallVec;
use strandline_disk::{BLOCK, Buffer, Disk, Position};

/// A frame or a direct write starts beside those in flight once it has this many bytes. Fewer would only split the next one.
pub(crate) const PIPELINE_BYTES: usize = 128 << 10;
/// A write of this size is padded to a block so that another can start beside it. That wastes at most a sixteenth.
const PAD_FROM_BYTES: usize = 16 * BLOCK;
/// While bandwidth is short, any write is padded if that wastes at most this fraction (1/n). The next one then rewrites
/// no block, which in a new file would be a request of its own. There, a congested drive pads twice as much.
const PAD_FRACTION: usize = 8;
/// An `Accepted` batch that has waited for this fraction (1/n) of the flush interval is flushed with its write.
const COALESCED_FRACTION: u32 = 10;
/// From this size on, the batches of a direct write are cached in their producers' buffers instead of a copy.
const ADOPT_FROM_BYTES: usize = 16 << 10;
/// A smaller direct write among other logs is cached only if its log was read. That saves memory.
const CACHE_UNREAD_FROM_BYTES: usize = 192 << 10;
/// Batches of this size wake the shard during a commit, if enough are in flight for another frame.
const WAKE_FROM_BYTES: usize = 4 << 10;

impl Writer {
    /// Adds the log's queued batches to the open frame and to its backlog, or a durable marker if it has none.
    pub(super) fn encode_entry<D: Disk>(&mut self, cx: &Context<D>, log: &mut Log<Admitted>, number: LogNumber) {
        let (offset, epoch, active) = (log.appends.staged_end(), log.meta.epoch(), active_of(&mut log.segments));
        let (uid, start) = (active.uid, Cursor { lsn: self.journal.open_lsn(), position: active.staged_end(), offset });
        if log.backlog.is_empty() {
            log.backlog.begin(uid, start, active.take_prefix());
        }
        let space = self.journal.space();
        let (count, length) = select_batches(log, space.len());
        let fills_another = self.router.outstanding() >= 2 * PIPELINE_BYTES && length >= count * WAKE_FROM_BYTES;
        self.demand.pipelining |= are_large(count, length) || fills_another;
        let mut flight = encode_batches(cx, log, count, space, self.spare_lists.take(), |_, _, batch| {
            self.spent.push(payloads::trimmed(batch.buffer))
        });
        if count == 0 {
            encode_mark(cx, log, &mut space[..HEADER_BYTES], &mut flight);
        }
        let (position, length) = (start.position, flight.end.since(start.position) as usize);
        self.write_back.push(cx, (log, number), start, &space[..length], count == 0);
        let level = flight.level().unwrap_or(Level::Durable);
        self.journal.push(number, Entry { uid, position, length, epoch, end: flight.end_offset }, level);
        log.appends.begin_write(Flight { entry: Some(start), durable: true, ..flight });
        if cx.descriptors.are_scarce() {
            log.drop_active_file();
        }
    }

    /// Writes the log's backlog and queued batches to its segment, or a durable marker if none are queued. `None` if
    /// the log has to be staged again: no buffer was free, or its next write can start beside this one.
    pub(super) fn encode_direct<D: Disk>(
        &mut self,
        cx: &Context<D>,
        log: &mut Log<Admitted>,
        number: LogNumber,
        route: Route,
    ) -> Option<()> {
        let active = log.segments.active().expect("space was reserved in an active segment");
        let file = active.file.clone().expect("a direct write reopens the file first");
        let start = Cursor { lsn: 0, position: active.staged_end(), offset: log.appends.staged_end() };
        let carried = (!log.backlog.is_empty() && !log.has_direct_writes()).then(|| log.backlog.image(None));
        let prefix = carried.as_ref().map_or(active.prefix_bytes(), Image::bytes);
        let bytes_max = (cx.config.commit_bytes_max as usize / BLOCK * BLOCK - prefix).min(pipeline_share(log, active));
        let is_coalesced = route == Route::Diverted && !self.router.is_sole(number);
        let selected = select_batches(log, bytes_max);
        let (count, length) = if is_coalesced { end_near_block(cx, log, selected) } else { selected };
        self.demand.pipelining |= are_large(count, length);
        // No backlog serves reads of these batches.
        let is_worth_caching = log.is_cached.get() || self.is_alone(number) || length >= CACHE_UNREAD_FROM_BYTES;
        let is_cached = is_worth_caching && count > 0 && cx.config.tail_cache_bytes > 0;
        let is_crowded = self.router.plan.load != Load::Light && !self.router.is_sole(number);
        // The backlog is dropped when this write completes, so it has to be durable by then.
        let must_flush = carried.is_some() || is_coalesced || has_waited(cx, log, is_crowded);
        // One write per batch keeps the pipeline just as deep only if all of them can start now.
        if prefix == 0
            && count <= cx.config.commit_depth.saturating_sub(log.appends.flights().len())
            && let Some(layout) = in_place_layout(log, active)
        {
            let (page, buffer, flight) = self.encode_in_place(cx, log, layout);
            let level = flight.level().filter(|_| !must_flush).unwrap_or(Level::Durable);
            let write = Write { file, buffer, at: start.position, level, payload: Some(page.bytes.clone()) };
            if is_cached {
                self.write_back.pages.cache(log, number, page);
            }
            self.direct.write((cx, &self.mailbox), (log, number), write, flight);
            return (count == 1).then_some(());
        }
        let mark_bytes = self.mark_bytes(cx, active, (number, route), length);
        let WriteBuffer { mut buffer, at, kept } = match &carried {
            Some(image) => {
                let mut buffer = cx.disk.pool().take((prefix + length + mark_bytes).next_multiple_of(BLOCK))?;
                image.copy_to(image.span.start, &mut buffer);
                WriteBuffer { buffer, at: image.span.start, kept: prefix }
            }
            None => active_of(&mut log.segments).begin_write(cx.disk.pool(), length + mark_bytes)?,
        };
        let adopts = is_cached && length >= count * ADOPT_FROM_BYTES;
        let mut pages = SmallVec::<Page, 4>::new();
        let staged = self.spare_lists.take();
        let mut flight = encode_batches(cx, log, count, &mut buffer[kept..], staged, |position, header, batch| {
            let buffer = payloads::trimmed(batch.buffer);
            match adopts {
                true => pages.push(Page::of_payload(position, *header, buffer, batch.payload_start.into())),
                false => self.spent.push(buffer),
            }
        });
        if is_cached && !adopts {
            let (page, mut writer) = self.write_back.pages.pool.take(start, length);
            writer.append(&buffer[kept..][..length]);
            pages.push(page);
        }
        pages.into_iter().for_each(|page| self.write_back.pages.cache(log, number, page));
        if mark_bytes > 0 {
            encode_mark(cx, log, &mut buffer[kept + length..][..mark_bytes], &mut flight);
        }
        active_of(&mut log.segments).end_write(&buffer, at);
        let level = flight.level().filter(|_| !must_flush).unwrap_or(Level::Durable);
        self.direct.write((cx, &self.mailbox), (log, number), Write { file, buffer, at, level, payload: None }, flight);
        Some(())
    }

    /// Whether the log's direct writes are the shard's only commits.
    fn is_alone(&self, number: LogNumber) -> bool {
        self.router.is_sole(number) || self.entry_bytes_max() == 0
    }

    /// The length of the durable marker that ends a direct write with `length` bytes of batches.
    fn mark_bytes<D>(
        &self,
        cx: &Context<D>,
        active: &Active,
        (number, route): (LogNumber, Route),
        length: usize,
    ) -> usize {
        // A log that shares the shard is unlikely to fill a second write meanwhile.
        let pad_from = if self.is_alone(number) { PAD_FROM_BYTES } else { PIPELINE_BYTES };
        let pads = cx.config.small_commits == SmallCommits::Pad || (cx.config.commit_depth > 1 && length >= pad_from);
        match length {
            // If the file is likely to be evicted, the marker fills its block so that reopening has nothing to read.
            0 if cx.descriptors.are_scarce() => HEADER_BYTES + active.pad_bytes(HEADER_BYTES),
            0 => HEADER_BYTES,
            _ if pads => active.pad_bytes(length),
            _ if route == Route::Diverted => {
                let needs_relief = !active.prewritten && self.router.plan.load != Load::Light;
                let fraction = if needs_relief { PAD_FRACTION / 2 } else { PAD_FRACTION };
                let pad_bytes = active.pad_bytes(length);
                if pad_bytes <= length / fraction { pad_bytes } else { 0 }
            }
            _ => 0,
        }
    }

    /// Encodes the next batch and its padding in its producer's buffer.
    fn encode_in_place<D: Disk>(
        &mut self,
        cx: &Context<D>,
        log: &mut Log<Admitted>,
        InPlace { header_index, length, mark_bytes }: InPlace,
    ) -> (Page, Buffer, Flight) {
        let mut staged = self.spare_lists.take();
        let (header, Batch { mut buffer, payload_start, .. }) = stage_batch(cx, log, &mut staged);
        let span = header_index..header_index + length + mark_bytes;
        buffer.resize(span.end, 0);
        let active = active_of(&mut log.segments);
        let at = active.staged_end();
        active.encode_around(&header, header.payload_bytes as usize, &mut buffer[header_index..]);
        let mut flight = flight_of(log, staged);
        if mark_bytes > 0 {
            encode_mark(cx, log, &mut buffer[header_index + length..], &mut flight);
        }
        active_of(&mut log.segments).end_write(&buffer[header_index..], at);
        let page = Page::of_payload(at, header, buffer, payload_start.into());
        let wrapped = cx.disk.pool().wrap(page.bytes.clone(), span);
        (page, wrapped, flight)
    }
}

/// Leaves the newest of the `selected` batches to the next coalesced write, if this one then needs less padding.
/// Only batches that nothing waits for stay behind, and only in the first half of their flush interval.
fn end_near_block<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, selected: (usize, usize)) -> (usize, usize) {
    if !coalesce::may_wait(cx) || log.appends.has_queued_caller() || coalesce::is_needed_now(log) {
        return selected;
    }
    let active = log.segments.active().expect("space was reserved in an active segment");
    let (mut count, mut length) = selected;
    let mut best = selected;
    while let Some(last) = log.appends.queued().get(count.wrapping_sub(1))
        && cx.elapsed_since(last.start_ns) < cx.config.flush_interval / 2
    {
        count -= 1;
        length -= total_length(last.batch.payload().len());
        if length < WRITE_ONCE_FROM || selected.1 - length > BLOCK {
            break;
        }
        if active.pad_bytes(length) < active.pad_bytes(best.1).min(length / PAD_FRACTION) {
            best = (count, length);
        }
    }
    best
}

/// Whether the log's queued batches have used up too much of their flush interval to get another, or will do so
/// in the queue of a drive that `is_crowded`.
fn has_waited<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, is_crowded: bool) -> bool {
    let Some(first) = log.appends.queued().front() else { return false };
    let is_old = cx.elapsed_since(first.start_ns) > cx.config.flush_interval / COALESCED_FRACTION;
    first.receipt.level == Level::Accepted && (is_old || is_crowded)
}

/// A write of one batch from its own buffer.
struct InPlace {
    header_index: usize,
    length: usize,
    mark_bytes: usize,
}

/// `None` unless the next batch can be written from its own buffer, in whole blocks.
fn in_place_layout(log: &Log<Admitted>, active: &Active) -> Option<InPlace> {
    let batch = &log.appends.queued().front()?.batch;
    let length = total_length(batch.payload().len());
    let mark_bytes = active.pad_bytes(length);
    let header_index = batch.header_index(length + mark_bytes)?;
    (length + mark_bytes).is_multiple_of(BLOCK).then_some(InPlace { header_index, length, mark_bytes })
}

/// Limits a write that overlaps others. One that took most of the outstanding bytes would leave none to follow it.
fn pipeline_share(log: &Log<Admitted>, active: &Active) -> usize {
    if !log.has_direct_writes() {
        return usize::MAX;
    }
    let outstanding = log.appends.queued_bytes() + active.staged_end().since(active.written_end()) as usize;
    (outstanding / 5).max(2 * PIPELINE_BYTES)
}

/// Whether a few more batches like these would be worth a pipelined write.
fn are_large(count: usize, length: usize) -> bool {
    length >= PIPELINE_BYTES / 8 * count.max(1)
}

fn active_of(segments: &mut SegmentList) -> &mut Active {
    segments.active_mut().expect("space was reserved in an active segment")
}

/// Encodes the next `count` batches at the start of `buffer`, and passes them to `spend`.
#[inline]
fn encode_batches<D>(
    cx: &Context<D>,
    log: &mut Log<Admitted>,
    count: usize,
    buffer: &mut [u8],
    mut staged: Vec<Staged>,
    mut spend: impl FnMut(Position, &BatchHeader, Batch),
) -> Flight {
    let mut used = 0;
    for _ in 0..count {
        let (header, batch) = stage_batch(cx, log, &mut staged);
        let active = active_of(&mut log.segments);
        let position = active.staged_end();
        used += active.encode_batch(&header, batch.payload(), &mut buffer[used..]);
        spend(position, &header, batch);
    }
    flight_of(log, staged)
}

/// Moves the next queued batch to `staged`, and returns it with its header.
#[inline(always)]
fn stage_batch<D>(cx: &Context<D>, log: &mut Log<Admitted>, staged: &mut Vec<Staged>) -> (BatchHeader, Batch) {
    let Queued { batch, receipt, arrival, mut ticket, .. } =
        log.appends.stage_next().expect("a selected batch is queued");
    if let Some(ticket) = ticket.take_if(|_| sabotaged!(cx.config, RespondBeforeCompletion)) {
        cx.ledger().accept(ticket, false);
    }
    let header = BatchHeader {
        store_time_ms: receipt.store_time_ms,
        durable_to: log.appends.durable_end(),
        epoch: log.meta.epoch(),
        store_incarnation: cx.store_incarnation,
        ..batch.header(receipt.first)
    };
    staged.push(Staged { receipt, arrival, payload_bytes: header.payload_bytes, ticket });
    (header, batch)
}

/// The write of the batches that were just encoded.
#[inline]
fn flight_of(log: &mut Log<Admitted>, staged: Vec<Staged>) -> Flight {
    Flight {
        staged,
        end_offset: log.appends.staged_end(),
        end: active_of(&mut log.segments).staged_end(),
        durable_to: log.appends.durable_end(),
        entry: None,
        durable: false,
        completed: false,
    }
}

/// Ends a write with a durable marker that fills `buffer`.
fn encode_mark<D>(cx: &Context<D>, log: &mut Log<Admitted>, buffer: &mut [u8], flight: &mut Flight) {
    let (first, durable_to, store_time_ms) = (flight.end_offset, flight.durable_to, log.appends.last_store_time_ms());
    let (epoch, store_incarnation, active) = (log.meta.epoch(), cx.store_incarnation, active_of(&mut log.segments));
    let header = BatchHeader {
        first,
        end: first,
        store_time_ms,
        durable_to,
        epoch,
        store_incarnation,
        ..BatchHeader::default()
    };
    active.encode_mark(&header, buffer);
    flight.end = active.staged_end();
}

/// How many queued batches go into the next write, and their encoded length.
#[inline]
fn select_batches(log: &Log<Admitted>, bytes_max: usize) -> (usize, usize) {
    let active = log.segments.active().expect("space was reserved in an active segment");
    let bytes_max = bytes_max.min(active.roll_bytes.saturating_sub(active.staged_end().0) as usize);
    let (mut count, mut length) = (0, 0);
    for queued in log.appends.queued().iter().take(log.batches_before_operation()) {
        let more = length + total_length(queued.batch.payload().len());
        let fits = more <= bytes_max && active.is_allocated(more) && active.fits_look_ahead(more);
        if count > 0 && (!fits || queued.rolls()) {
            break;
        }
        (count, length) = (count + 1, more);
    }
    (count, length)
}
