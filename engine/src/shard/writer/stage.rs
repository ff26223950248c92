//! Encodes a log's queued batches into one registered buffer.

use super::Writer;
use crate::config::{SmallCommits, sabotaged};
use crate::format::batch::{BatchHeader, total_length};
use crate::log::{Flight, Level, Log, Queued, Staged};
use crate::segment::active::Active;
use crate::segment::tail::Laid;
use crate::shard::context::Context;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::segments::Segments;
use crate::shard::segments::roll::NoSpace;
use strandline_disk::{BLOCK, Disk};

/// A log starts a write beside those in flight once this many bytes are queued. Fewer would only split the next one.
const PIPELINE_BYTES: usize = 128 << 10;
/// A write of this size is padded to a block so that another can start beside it. That wastes at most a sixteenth.
const PAD_FROM_BYTES: usize = 16 * BLOCK;

impl Writer {
    /// Stages a log's next write if it can. If not, a completion, a timer or this call schedules the log again.
    pub fn stage<D: Disk>(&mut self, core: &mut Core<D>, segments: &mut Segments, number: LogNumber) {
        let log = &core.logs[number];
        if !log.appends.has_queued() {
            return;
        }
        if let Some(error) = log.failure_error() {
            return core.reject_queued(number, &error);
        }
        if log.segments.needs_reopen() {
            return segments.reopen(core, number);
        }
        if !self.has_slot(core, number) || lingers(core, number) {
            return;
        }
        match segments.reserve(core, number) {
            Ok(()) => match self.encode(&core.cx, &mut core.logs[number], number) {
                Some(()) => segments.prepare_ahead(core, number),
                None => core.logs.schedule(number), // No buffer is free.
            },
            Err(NoSpace::NeedsFlush) => self.request_flush(&mut core.logs, number),
            Err(NoSpace::Rejected(error)) => core.reject_queued(number, &error),
            Err(NoSpace::Preparing) => {}
        }
    }

    /// Whether a write of this log may start beside what is in flight.
    fn has_slot<D>(&mut self, core: &mut Core<D>, number: LogNumber) -> bool {
        let (config, log) = (&core.cx.config, &core.logs[number]);
        let in_flight = log.appends.flights().len();
        let is_worthwhile = log.appends.queued_bytes() >= PIPELINE_BYTES || config.small_commits == SmallCommits::Pad;
        in_flight == 0
            || (is_worthwhile
                && in_flight < config.commit_depth
                && log.segments.active().is_some_and(Active::ends_on_a_block))
    }

    fn encode<D: Disk>(&mut self, cx: &Context<D>, log: &mut Log<Admitted>, number: LogNumber) -> Option<()> {
        let (count, length) = select_batches(log, log.segments.active()?, cx.config.commit_bytes_max as usize);
        self.demand.pipelining |= length >= PIPELINE_BYTES / 8 * count.max(1);
        let active = log.segments.active_mut()?;
        let pads =
            cx.config.small_commits == SmallCommits::Pad || (cx.config.commit_depth > 1 && length >= PAD_FROM_BYTES);
        let padding = if pads { active.pad_bytes(length) } else { 0 };
        let mut laid = active.lay(cx.disk.pool(), length + padding)?;
        let mut batches = self.spare_lists.pop().unwrap_or_default();
        let (durable_to, epoch, life) = (log.appends.durable_end(), log.meta.epoch(), cx.life);
        let mut level = Level::Accepted;
        for _ in 0..count {
            let Some(Queued { batch, receipt, mut answer, admitted, .. }) = log.appends.stage_next() else { break };
            if let Some(answer) = answer.take_if(|_| sabotaged!(cx.config, AnswerBeforeCompletion)) {
                answer.give(Ok(receipt));
            }
            let (store_time_ms, position) = (receipt.store_time_ms, active.staged_end());
            let header = BatchHeader { store_time_ms, durable_to, epoch, life, ..batch.header(receipt.first) };
            laid.kept += active.lay_batch(&header, batch.payload(), &mut laid.buffer[laid.kept..]);
            level = level.max(receipt.level);
            batches.push(Staged {
                receipt,
                position,
                header,
                payload: batch.into_payload(),
                answer,
                admitted: Some(admitted),
            });
        }
        self.finish_write((log, number), cx, (laid, padding), level, batches)
    }

    /// Ends a buffer with a mark of `mark_bytes`, unless that is 0, and adds it to the next commit.
    pub(super) fn finish_write<D: Disk>(
        &mut self,
        (log, number): (&mut Log<Admitted>, LogNumber),
        cx: &Context<D>,
        (Laid { mut buffer, at, kept }, mark_bytes): (Laid, usize),
        level: Level,
        staged: Vec<Staged<Admitted>>,
    ) -> Option<()> {
        let (durable_to, end_offset) = (log.appends.durable_end(), log.appends.staged_end());
        let active = log.segments.active_mut()?;
        if mark_bytes > 0 {
            let (first, store_time_ms, epoch) = (end_offset, log.appends.last_store_time_ms(), log.meta.epoch());
            let header = BatchHeader {
                first,
                end: first,
                store_time_ms,
                durable_to,
                epoch,
                life: cx.life,
                ..BatchHeader::default()
            };
            active.lay_mark(&header, &mut buffer[kept..kept + mark_bytes]);
        }
        active.laid(&buffer, at);
        let (end, file) = (active.staged_end(), active.file.clone());
        let flight = Flight { staged, end_offset, end, durable_to, durable: false, completed: false };
        self.direct.write((cx, &self.mailbox), (log, number), (file, buffer, at), level, flight);
        Some(())
    }
}

/// Whether the log waits for more appends. Sets its timer if so.
fn lingers<D: Disk>(core: &mut Core<D>, number: LogNumber) -> bool {
    let (cx, appends) = (&mut core.cx, &core.logs[number].appends);
    let Some(first) = appends.queued().front().filter(|_| !cx.config.linger.is_zero() && !cx.is_closing()) else {
        return false;
    };
    let due_ns = first.taken_ns.saturating_add(cx.config.linger.as_nanos() as u64);
    let lingers = due_ns > cx.now().boot_ns && appends.queued_bytes() < cx.config.commit_bytes_max as usize / 2;
    if lingers {
        cx.timers().set(number, Timer::Linger, due_ns);
    }
    lingers
}

/// How many queued batches go into the next write, and their encoded length.
fn select_batches(log: &Log<Admitted>, active: &Active, bytes_max: usize) -> (usize, usize) {
    let (mut count, mut length) = (0, 0);
    for queued in log.appends.queued().iter().take(log.batches_before_operation()) {
        let more = length + total_length(queued.batch.payload().len());
        let fits = active.buffer_bytes(more) <= bytes_max && active.is_allocated(more) && active.may_fly(more);
        if count > 0 && (!fits || queued.rolls()) {
            break;
        }
        (count, length) = (count + 1, more);
    }
    (count, length)
}
