//! Durable markers (`mark` in names): empty batches that record an idle log's durable end, so that recovery can tell
//! corruption from a torn write.

use super::Writer;
use super::route::Route;
use crate::format::batch::HEADER_BYTES;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::file_cache::MarkPlan;
use crate::shard::protocol::LogNumber;
use crate::shard::segments::Segments;
use crate::shard::segments::idle::{schedule_clean, schedule_mark};
use strandline_disk::Disk;

/// Durable markers wait this many times longer while bandwidth is short.
const DELAY_WHILE_COALESCING: u32 = 20;

impl Writer {
    /// Stages a durable marker if the log has been idle for long enough.
    pub(crate) fn check_mark<D: Disk>(&mut self, core: &mut Core<D>, segments: &mut Segments, number: LogNumber) {
        let log = &core.logs[number];
        if log.needs_reopen_for_mark() && log.is_quiet() {
            return segments.reopen_for_mark(core, number);
        }
        // The journal records the log's durable end meanwhile, without a request for each.
        let busy_delay = core.cx.config.idle_mark_after.saturating_mul(DELAY_WHILE_COALESCING);
        if self.router.plan.saves_bandwidth()
            && self.entry_bytes_max() > 0
            && log.needs_mark()
            && let Some(left) = busy_delay.checked_sub(core.cx.elapsed_since(log.appends.last_commit_ns()))
            && !left.is_zero()
        {
            return core.cx.set_timer(number, Timer::Mark, left);
        }
        let is_due =
            log.needs_mark() && core.cx.elapsed_since(log.appends.last_commit_ns()) >= core.cx.config.idle_mark_after;
        if !is_due {
            return schedule_mark(core, number);
        }
        // Markers in the journal share a write, so they queue only when there is no room for them.
        if !log.backlog.has_used_journal() && !segments.upkeep.admit(core, number, Timer::Mark) {
            return;
        }
        if self.stage_mark(core, number).is_none() {
            if segments.upkeep.admit(core, number, Timer::Mark) {
                schedule_mark(core, number);
            }
            return;
        }
        schedule_clean(&mut core.cx, number);
        if core.cx.config.idle_close_after.is_some() {
            core.logs[number].next.park();
        }
    }

    /// Writes durable markers so that the file cache can close these logs' files. Returns the logs that got one.
    pub(crate) fn mark_for_eviction<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        MarkPlan { logs, count }: MarkPlan,
    ) -> Vec<LogNumber> {
        let marked: Vec<_> =
            logs.into_iter().filter(|number| self.stage_mark(core, *number).is_some()).take(count).collect();
        marked.iter().for_each(|number| schedule_clean(&mut core.cx, *number));

        marked
    }

    /// `None` if the durable marker has to wait, or the segment was never written.
    pub(super) fn stage_mark<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) -> Option<()> {
        let log = &core.logs[number];
        log.segments.active().filter(|active| !active.is_new())?;
        let may_be_direct = log.backlog.is_empty() && log.active_file().is_some();
        let prefers_direct = may_be_direct && (!log.backlog.has_used_journal() || self.router.is_sole(number));
        if !prefers_direct && self.entry_bytes_max() >= HEADER_BYTES {
            return self
                .reserve_entry(core, HEADER_BYTES)
                .then(|| self.encode_entry(&core.cx, &mut core.logs[number], number));
        }
        if may_be_direct {
            return self.encode_direct(&core.cx, &mut core.logs[number], number, Route::Direct);
        }
        if log.backlog.is_empty() {
            // It is on the direct path from here on, or the file would be evicted again before the durable marker.
            core.logs[number].backlog = Default::default();
            core.logs[number].close_active_file(); // The marker timer reopens it.
        }
        None
    }
}
