//! Encodes a log's queued batches into a registered buffer: the open journal frame, or a write of its own.

use super::Writer;
use crate::config::{SmallCommits, sabotaged};
use crate::format::batch::{BatchHeader, HEADER_BYTES, total_length};
use crate::format::journal::Entry;
use crate::log::backlog::Image;
use crate::log::tail_cache::{Batches, Chunk, Kept};
use crate::log::{Flight, Level, Log, Queued, Staged};
use crate::segment::active::Active;
use crate::segment::tail::Laid;
use crate::shard::context::Context;
use crate::shard::protocol::{Admitted, LogNumber};
use strandline_disk::{BLOCK, Disk};

/// A log starts a write beside those in flight once this many bytes are queued. Fewer would only split the next one.
pub const PIPELINE_BYTES: usize = 128 << 10;
/// A write of this size is padded to a block so that another can start beside it. That wastes at most a sixteenth.
const PAD_FROM_BYTES: usize = 16 * BLOCK;

impl Writer {
    /// Adds the log's queued batches to the open frame, or a mark if it has none.
    pub(super) fn encode_entry<D: Disk>(
        &mut self,
        cx: &Context<D>,
        log: &mut Log<Admitted>,
        number: LogNumber,
    ) -> Option<()> {
        let space = self.journal.space();
        let (count, length) = select_batches(log, log.segments.active()?, space.len());
        let (position, epoch) = (log.segments.active()?.staged_end(), log.meta.epoch());
        if log.backlog.is_empty() {
            log.backlog.begin(log.segments.active_mut()?.take_prefix());
        }
        self.demand.pipelining |= are_large(count, length);
        let mut flight = encode_batches(cx, log, count, space, self.spare_lists.pop().unwrap_or_default())?;
        let chunk = match &flight.chunk {
            Some(chunk) => chunk.clone(),
            None => {
                let header = encode_mark(cx, log, &mut space[..HEADER_BYTES], &mut flight)?;
                Chunk::new([Kept { position, header, payload: Vec::new() }], cx.queue.payloads())
            }
        };
        let (uid, length) = (log.segments.active()?.uid, flight.end.since(position) as usize);
        let lsn = self.journal.push(number, Entry { uid, position, length, epoch, end: flight.end_offset });
        self.write_back.push(cx, (log, number), lsn, chunk);
        log.appends.begin_write(Flight { journalled: true, durable: true, ..flight });
        if cx.descriptors.are_scarce() {
            log.drop_active_file();
        }
        Some(())
    }

    /// Writes the log's backlog and queued batches to its segment, or a mark if none are queued.
    pub(super) fn encode_direct<D: Disk>(
        &mut self,
        cx: &Context<D>,
        log: &mut Log<Admitted>,
        number: LogNumber,
    ) -> Option<()> {
        let (active, file) = (log.segments.active()?, log.active_file()?.clone());
        let carried =
            (!log.backlog.is_empty() && !log.has_direct_writes()).then(|| log.backlog.image(active.uid, u64::MAX));
        let prefix = carried.as_ref().map_or(active.prefix_bytes(), Image::bytes);
        let bytes_max = (cx.config.commit_bytes_max as usize / BLOCK * BLOCK - prefix).min(pipeline_share(log, active));
        let (count, length) = select_batches(log, active, bytes_max);
        self.demand.pipelining |= are_large(count, length);
        let pads =
            cx.config.small_commits == SmallCommits::Pad || (cx.config.commit_depth > 1 && length >= PAD_FROM_BYTES);
        let mark_bytes = match count {
            // If the file is likely to be evicted, the mark fills its block so that reopening has nothing to read.
            0 if cx.descriptors.are_scarce() => HEADER_BYTES + active.pad_bytes(HEADER_BYTES),
            0 => HEADER_BYTES,
            _ if pads => active.pad_bytes(length),
            _ => 0,
        };
        let Laid { mut buffer, at, kept } = match &carried {
            Some(image) => {
                let mut buffer = cx.disk.pool().take((prefix + length + mark_bytes).next_multiple_of(BLOCK))?;
                image.copy_to(image.span.start, &mut buffer);
                Laid { buffer, at: image.span.start, kept: prefix }
            }
            None => log.segments.active_mut()?.lay(cx.disk.pool(), length + mark_bytes)?,
        };
        let mut flight =
            encode_batches(cx, log, count, &mut buffer[kept..], self.spare_lists.pop().unwrap_or_default())?;
        if mark_bytes > 0 {
            encode_mark(cx, log, &mut buffer[kept + length..][..mark_bytes], &mut flight)?;
        }
        log.segments.active_mut()?.laid(&buffer, at);
        // The backlog is dropped when this write completes, so it has to be durable by then.
        let level = flight
            .staged
            .iter()
            .map(|staged| staged.receipt.level)
            .max()
            .filter(|_| carried.is_none())
            .unwrap_or(Level::Durable);
        self.direct.write((cx, &self.mailbox), (log, number), (file, buffer, at), level, flight);
        Some(())
    }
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

/// Encodes the next `count` batches at the start of `buffer`.
fn encode_batches<D>(
    cx: &Context<D>,
    log: &mut Log<Admitted>,
    count: usize,
    buffer: &mut [u8],
    mut staged: Vec<Staged<Admitted>>,
) -> Option<Flight<Admitted>> {
    let (durable_to, epoch, life) = (log.appends.durable_end(), log.meta.epoch(), cx.life);
    let (active, mut batches, mut used) = (log.segments.active_mut()?, Batches::with_capacity(count), 0);
    for _ in 0..count {
        let Some(Queued { batch, receipt, mut answer, admitted, .. }) = log.appends.stage_next() else { break };
        if let Some(answer) = answer.take_if(|_| sabotaged!(cx.config, AnswerBeforeCompletion)) {
            answer.give(Ok(receipt));
        }
        let (store_time_ms, position) = (receipt.store_time_ms, active.staged_end());
        let header = BatchHeader { store_time_ms, durable_to, epoch, life, ..batch.header(receipt.first) };
        used += active.lay_batch(&header, batch.payload(), &mut buffer[used..]);
        staged.push(Staged { receipt, payload_bytes: header.payload_bytes, answer, admitted: Some(admitted) });
        batches.push(Kept { position, header, payload: batch.into_payload() });
    }
    let chunk = (count > 0).then(|| Chunk::new(batches, cx.queue.payloads()));
    let (end_offset, end) = (log.appends.staged_end(), active.staged_end());
    Some(Flight { staged, chunk, end_offset, end, durable_to, journalled: false, durable: false, completed: false })
}

/// Ends a write with a mark that fills `buffer`.
fn encode_mark<D>(
    cx: &Context<D>,
    log: &mut Log<Admitted>,
    buffer: &mut [u8],
    flight: &mut Flight<Admitted>,
) -> Option<BatchHeader> {
    let (first, durable_to, store_time_ms) = (flight.end_offset, flight.durable_to, log.appends.last_store_time_ms());
    let (epoch, life, active) = (log.meta.epoch(), cx.life, log.segments.active_mut()?);
    let header = BatchHeader { first, end: first, store_time_ms, durable_to, epoch, life, ..BatchHeader::default() };
    active.lay_mark(&header, buffer);
    flight.end = active.staged_end();
    Some(header)
}

/// How many queued batches go into the next write, and their encoded length.
fn select_batches(log: &Log<Admitted>, active: &Active, bytes_max: usize) -> (usize, usize) {
    let (mut count, mut length) = (0, 0);
    for queued in log.appends.queued().iter().take(log.batches_before_operation()) {
        let more = length + total_length(queued.batch.payload().len());
        let fits = more <= bytes_max && active.is_allocated(more) && active.may_fly(more);
        if count > 0 && (!fits || queued.rolls()) {
            break;
        }
        (count, length) = (count + 1, more);
    }
    (count, length)
}
