//! Schedules the durable markers of idle logs, records such logs as clean, and reopens them before their next write.

use super::roll::AGE_CHECK_MAX;
use super::{SegmentCompletion, Segments};
use crate::config::sabotaged;
use crate::error::AppendError;
use crate::format::manifest::Edit;
use crate::log::Log;
use crate::manifest::ManifestError;
use crate::segment::closed::Closed;
use crate::shard::context::Context;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::failures::as_disk_error;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use crate::shard::recovery::reopen::{Reopened, reopen_segment};
use std::time::Duration;
use strandline_disk::{Disk, DiskError};

/// Marker deadlines are rounded up to this fraction (1/n) of the delay, so that logs share a flush.
const MARK_ROUNDING: u64 = 128;
/// Durable markers wait this many times longer when descriptors are scarce, because eviction then writes them in
/// batches.
const MARK_DELAY_WHEN_SCARCE: u64 = 10;
/// The delay after a durable marker found no buffer, in ns.
const MARK_RETRY_NS: u64 = 1_000_000;
/// The delay before a postponed reopen for a durable marker is tried again.
const MARK_DEFERRAL: Duration = Duration::from_millis(10);

pub(crate) enum ReopenError {
    Manifest(ManifestError),
    Disk(DiskError),
}

/// Sets the timer for the log's durable marker. It is set once per idle period, not per commit, since each timer ends a
/// sleep.
pub(crate) fn schedule_mark<D: Disk>(core: &mut Core<D>, number: LogNumber) {
    core.files.note_open(&core.logs, number);
    let (cx, log) = (&mut core.cx, &core.logs[number]);
    // While it has a backlog, the journal records its durable end.
    if (log.needs_mark() && log.backlog.is_empty()) || log.needs_reopen_for_mark() {
        let delay_ns = cx.config.idle_mark_after.as_nanos() as u64;
        let factor = if cx.descriptors.are_scarce() { MARK_DELAY_WHEN_SCARCE } else { 1 };
        let idle_at_ns = log.appends.last_commit_ns().saturating_add(delay_ns.saturating_mul(factor));
        let due_ns = idle_at_ns.max(cx.now().boot_ns.saturating_add(MARK_RETRY_NS));
        cx.timers().set(number, Timer::Mark, due_ns.next_multiple_of((delay_ns / MARK_ROUNDING).max(1)));
    }
}

pub(crate) fn schedule_clean<D: Disk>(cx: &mut Context<D>, number: LogNumber) {
    cx.set_timer(number, Timer::Clean, cx.config.idle_clean_after);
}

impl Segments {
    /// Records a log as clean if it has been idle for long enough.
    pub(crate) fn check_clean<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let Log { appends, segments, .. } = &core.logs[number];
        if core.cx.elapsed_since(appends.last_commit_ns()) >= core.cx.config.idle_clean_after {
            self.record_clean(core, number);
        } else if segments.active().is_some() || (segments.idle().is_some() && !segments.is_clean()) {
            schedule_clean(&mut core.cx, number);
        }
    }

    /// Records an idle log as clean, so that the next open does not scan it.
    pub(crate) fn record_clean<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let log = &mut core.logs[number];
        let skip = log.segments.is_clean() || log.segments.is_reopening() || log.gate.is_exclusive();
        if !skip
            && !sabotaged!(core.cx.config, NeverClean)
            && let Some(edit) = log.clean_edit()
        {
            log.segments.set_clean(true);
            self.record(core, number, edit);
        }
    }

    /// Reopens a log for its durable marker: a few at a time, and never ahead of tasks that wait for descriptors.
    pub(crate) fn reopen_for_mark<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        if !self.upkeep.admit(core, number, Timer::Mark) {
            return;
        }
        if core.cx.descriptors.shortfall().is_some() && !core.cx.is_closing() {
            return core.cx.set_timer(number, Timer::Mark, MARK_DEFERRAL);
        }
        self.reopen(core, number);
    }

    /// Makes an idle log writable, unless that is under way.
    pub(crate) fn reopen<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let (log, env) = (&mut core.logs[number], core.cx.env());
        // Opening the file reads its allocation, which must not be changing.
        if log.segments.is_reopening() || matches!(log.segments.growth(), crate::log::Growth::Running) {
            return;
        }
        log.segments.set_reopening(true);
        let idle = log.segments.idle_entry().map(Closed::unopened).zip(log.segments.idle().cloned());
        // Durable before the first write: recovery does not look for new records in a clean log.
        let dirty = log.segments.is_clean().then(|| env.edits.submit(vec![Edit::Dirty { log: log.id.clone() }]));
        let reopen = async move {
            if let Some(dirty) = dirty.filter(|_| !sabotaged!(env.config, WriteBeforeDirty)) {
                dirty.await.map_err(ReopenError::Manifest)?;
            }
            let Some((closed, idle)) = idle else { return Ok(None) };
            let _permit = env.descriptors.reserve(2).await.map_err(ReopenError::Disk)?;
            reopen_segment(
                &env.disk,
                (&closed, &idle),
                env.index_entries_max.get(),
                env.config.torn_copy(env.store_incarnation),
            )
            .await
            .map(Some)
            .map_err(ReopenError::Disk)
        };
        self.spawn(core, number, futures_util::FutureExt::map(reopen, SegmentCompletion::Reopened));
    }

    pub(super) fn complete_reopen<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        reopened: Option<Reopened>,
    ) {
        let segments = &mut core.logs[number].segments;
        segments.set_reopening(false);
        segments.set_clean(false);
        match reopened.filter(|_| segments.idle().is_some()) {
            Some(Reopened::Active { mut active }) => {
                active.index.set_entries_max(core.cx.index_entries_max.get());
                segments.activate(*active);
            }
            Some(Reopened::Damaged { closed, edit, messages }) => {
                segments.replace(*closed);
                messages.iter().for_each(|sentence| tracing::error!("{sentence}"));
                self.record(core, number, *edit);
            }
            None => {}
        }
        self.check_age(core, number); // Now, before the file can be evicted again. There is nothing to flush yet.
        core.logs.schedule(number);
        schedule_mark(core, number);
        file_cache::schedule_close(&mut core.cx, number);
    }
}

/// Rejects the waiting appends. The log's next use tries again, unless a flush failed.
pub(super) fn fail_reopen<D: Disk>(core: &mut Core<D>, number: LogNumber, error: ReopenError) -> DiskError {
    core.logs[number].segments.set_reopening(false);
    let source = match error {
        ReopenError::Disk(source) => {
            core.fail_on_flush_error(&source);
            if source.is_failed_flush() && !source.is_without_room() {
                core.fail_log(number, &source);
            }
            source
        }
        ReopenError::Manifest(error) => {
            core.fail_on_flush_error(&error);
            as_disk_error(&error)
        }
    };
    let log = &core.logs[number];
    tracing::warn!(log = %log.id, error = %source, "cannot reopen idle log");
    // The reopen may have been for an age roll or a durable marker.
    if log.segment_max_age(&core.cx.config).is_some() && !log.health.is_failed() {
        core.cx.set_timer(number, Timer::Age, AGE_CHECK_MAX);
    }
    let error = core.cx.descriptors.explain_append(AppendError::Reopen { log: log.id.clone(), source: source.clone() });
    core.reject_queued(number, &error);
    if source.is_out_of_descriptors() {
        schedule_mark(core, number);
    }
    source
}
