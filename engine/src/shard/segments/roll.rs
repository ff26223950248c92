//! Replaces a full or old active segment by the preallocated (prepared) next one. A roll does no I/O.

use super::prepare::hurry_next;
use super::{RETRY_NS, Segments, size_limit};
use crate::config::sabotaged;
use crate::error::{AppendError, OperationError};
use crate::format::batch::total_length;
use crate::format::manifest::Edit;
use crate::format::segment::{DATA_START, SegmentHeader, SegmentState};
use crate::id::{LogId, Offset};
use crate::log::{Growth, Log, Rolled, Successor, Unprepared};
use crate::policy::SEGMENT_MAX_AGE_MS_MIN;
use crate::segment::active::{Active, PreparedFile, batch_limit};
use crate::segment::closed::{Closed, Loaded};

use crate::shard::context::Context;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber, OperationResult};

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_disk::{Disk, DiskError};

/// The longest time between age checks, since the wall clock may jump.
pub(crate) const AGE_CHECK_MAX: Duration = Duration::from_secs(60);
const AGE_CHECK_MIN: Duration = Duration::from_millis(1);

/// Why the next batch cannot be written yet.
pub(crate) enum NoSpace {
    /// Earlier writes must become durable first.
    NeedsFlush,
    /// The segment is full, and cannot take its backlog along.
    NeedsWriteBack,
    /// The log is scheduled again when its next segment, or more space, is ready.
    Preparing,
    Rejected(AppendError),
}

impl Segments {
    /// Makes the active segment fit the first queued batch, rolling if necessary. The old segment's backlog then
    /// becomes that of a [`Rolled`] segment, if it `may_keep_backlog`.
    pub(crate) fn reserve<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        may_keep_backlog: bool,
    ) -> Result<(), NoSpace> {
        let logs = core.logs.len();
        let (cx, log) = (&core.cx, &mut core.logs[number]);
        let Some(first) = log.appends.queued().front() else { return Ok(()) };
        let length = total_length(first.batch.payload().len());
        let rolls = first.rolls();
        let store_time_ms = first.receipt.store_time_ms;
        let is_copy = first.repairs;
        if !size_limit::is_reached(cx, log, length, logs)
            && let Some(active) = log.segments.active()
        {
            let time_went_back = rolls && active.base < log.appends.staged_end();
            if !time_went_back && !is_old(cx, log, active.opened_at_ms) && active.has_space(length) {
                if active.fits_look_ahead(length) {
                    return self.allocate(core, number, length);
                }
                if !log.is_settled() {
                    return Err(NoSpace::NeedsFlush);
                }
            }
        }
        if !log.backlog.is_empty() && !may_keep_backlog {
            return Err(NoSpace::NeedsWriteBack);
        }
        // Nothing in the next segment may become durable before all of this one, or a crash would leave a hole.
        if !log.is_settled() && !sabotaged!(cx.config, RollBeforeFlush) {
            return Err(NoSpace::NeedsFlush);
        }
        if matches!(log.segments.growth(), Growth::Running) {
            return Err(NoSpace::Preparing); // It could undo the shrink after the seal.
        }
        if let Successor::Ready(file) = log.next.state()
            && batch_limit(file.size) < DATA_START.plus(length)
        {
            return Err(self.replace_next(core, number, length));
        }
        // A segment must be able to take its first batch at once. Reopening the file allocates for that batch.
        if matches!(log.next.state(), Successor::Ready(file) if batch_limit(file.allocated) < DATA_START.plus(length)) {
            log.next.park();
        }
        let Some(prepared) = log.next.take_ready() else { return Err(self.await_next(core, number)) };
        let PreparedFile { uid, generation, size, look_ahead, .. } = prepared;
        let header = SegmentHeader {
            uid,
            store: cx.store,
            state: SegmentState::Live,
            segment: prepared.id.clone(),
            generation,
            base: log.appends.staged_end(),
            opened_at_ms: if is_copy { copy_opened_at_ms(cx, log, store_time_ms) } else { store_time_ms },
            epoch: log.meta.epoch(),
            size,
            look_ahead,
        };
        cx.queue.counters.rolls.fetch_add(1, Ordering::Relaxed);
        self.close_active(core, number);
        core.logs[number].segments.activate(Active::begin(prepared, header, core.cx.new_index()));
        size_limit::is_reached(&core.cx, &mut core.logs[number], length, logs); // Limits the first write too.
        schedule_age_check(core, number);
        Ok(())
    }

    /// Whether the active segment takes `length` more bytes without a roll, a flush or an allocation.
    pub(crate) fn fits_now<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, length: usize) -> bool {
        let logs = core.logs.len();
        let (cx, log) = (&core.cx, &mut core.logs[number]);
        !size_limit::is_reached(cx, log, length, logs)
            && log.segments.active().is_some_and(|active| {
                !is_old(cx, log, active.opened_at_ms)
                    && active.has_space(length)
                    && active.fits_look_ahead(length)
                    && active.is_allocated(length)
            })
    }

    /// Replaces a prepared file that is too small for the next batch.
    fn replace_next<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, length: usize) -> NoSpace {
        let log = &mut core.logs[number];
        if batch_limit(size_limit::largest_segment_bytes(&core.cx, log)) < DATA_START.plus(length) {
            // Only a batch that was stored under a higher limit can be this large.
            let bytes = log.appends.queued().front().map_or(0, |first| first.batch.payload().len());
            return NoSpace::Rejected(AppendError::BatchTooLarge { bytes, limit: core.cx.config.batch_bytes_max });
        }
        log.next.park();
        self.discard_parked(core, number);
        self.await_next(core, number)
    }

    fn await_next<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) -> NoSpace {
        let (next, log) = (&core.logs[number].next, core.logs[number].id.clone());
        match next.state() {
            Successor::Preparing => {}
            Successor::Failed(cause, at_ns) if core.cx.now().boot_ns.saturating_sub(*at_ns) < RETRY_NS => {
                return match Unprepared::clone(cause) {
                    Unprepared::Disk(source) => rejection(&core.cx, log, source),
                    Unprepared::Host(refusal) => {
                        NoSpace::Rejected(AppendError::Host { log, reason: refusal.to_string() })
                    }
                };
            }
            _ if next.is_exhausted() => {
                return NoSpace::Rejected(AppendError::Exhausted { log, what: "segment numbers" });
            }
            _ => {
                core.cx.queue.counters.rolls_waited.fetch_add(1, Ordering::Relaxed);
                self.prepare(core, number);
            }
        }
        hurry_next(core, number);
        NoSpace::Preparing
    }

    /// Records the active segment as live once its first commit is durable.
    pub(crate) fn announce<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let log = &mut core.logs[number];
        if let Some(active) =
            log.segments.active_mut().filter(|active| !active.announced && active.base < log.appends.durable_end())
        {
            active.announced = true;
            let edit = Edit::Live { segment: active.id.clone(), base: active.base, opened_at_ms: active.opened_at_ms };
            self.record(core, number, edit);
            self.prepare_ahead(core, number);
        }
    }

    /// Ends the active segment and seals it in the background once it is written back.
    pub(super) fn close_active<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        let log = &mut core.logs[number];
        let Some(full) = log.segments.take_active() else { return };
        let seq = full.id.seq;
        let end = log.appends.staged_end();
        if !log.backlog.is_empty() {
            assert!(log.rolled.is_none() && log.backlog.spilled().is_none(), "the backlog has to be written first");
            log.rolled = Some(Box::new(Rolled { segment: full.clone(), end, backlog: log.backlog.detach() }));
        }
        log.segments.push(into_closed(full, end));
        self.seal(core, number, seq);
    }

    /// Rolls an old or oversized segment of a log without appends; the next append starts a new one. Returns whether the log must
    /// be flushed and written back first.
    pub(crate) fn check_age<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) -> bool {
        let (cx, log) = (&core.cx, &core.logs[number]);
        let (may_write, is_idle) = (!log.health.is_failed() && !cx.is_closing(), log.segments.idle().is_some());
        let is_over =
            opened_at_ms(log).is_some_and(|at_ms| is_old(cx, log, at_ms)) || size_limit::exceeds_segment_size(cx, log);
        let is_due = may_write && !log.gate.is_exclusive() && is_over;
        let rolls = is_due && !log.appends.has_queued();
        // This also covers a log that is due and has to retry.
        if is_over && may_write && !self.upkeep.admit(core, number, Timer::Age) {
            return false;
        }
        if is_idle && is_due {
            self.reopen(core, number); // Checks the age again when it completes.
        } else if rolls && log.is_written_back() && !matches!(log.segments.growth(), Growth::Running) {
            cx.queue.counters.rolls.fetch_add(1, Ordering::Relaxed);
            self.close_active(core, number);
        } else if !cx.is_closing() && (may_write || !is_idle || log.gate.is_exclusive()) {
            schedule_age_check(core, number);
            return rolls;
        }
        false
    }
}

pub(super) fn rejection<D>(cx: &Context<D>, log: LogId, source: DiskError) -> NoSpace {
    NoSpace::Rejected(match source.is_full() {
        true => AppendError::DiskFull { log, source },
        false => cx.descriptors.explain_append(AppendError::Prepare { log, source }),
    })
}

/// Overrides a log's roll age until the store is closed. `None` turns age rolls off.
pub(crate) fn set_max_age<D: Disk>(core: &mut Core<D>, log: &LogId, age: Option<Duration>) -> OperationResult<()> {
    let number = core.logs.find(log)?;
    if let Some(age) = age.filter(|age| age.as_millis() < SEGMENT_MAX_AGE_MS_MIN.into()) {
        let (log, age_ms, floor_ms) = (log.clone(), age.as_millis() as u64, SEGMENT_MAX_AGE_MS_MIN);
        return Err(OperationError::SegmentMaxAgeTooShort { log, age_ms, floor_ms });
    }
    core.logs[number].options.segment_max_age = Some(age);
    reschedule_age_check(core, number);
    Ok(())
}

/// Applies a log's changed options to its active segment.
pub(crate) fn apply_options<D: Disk>(core: &mut Core<D>, number: LogNumber) {
    if let Some(active) = core.logs[number].segments.active_mut() {
        active.next_size_check.0 = 0;
    }
    reschedule_age_check(core, number);
}

fn reschedule_age_check<D: Disk>(core: &mut Core<D>, number: LogNumber) {
    core.cx.timers().clear(number, Timer::Age);
    schedule_age_check(core, number);
}

pub(crate) fn schedule_age_check<D: Disk>(core: &mut Core<D>, number: LogNumber) {
    let (cx, log) = (&mut core.cx, &core.logs[number]);
    if !log.health.is_failed() && size_limit::exceeds_segment_size(cx, log) {
        return cx.set_timer(number, Timer::Age, AGE_CHECK_MIN);
    }
    let (Some(age), Some(at_ms)) = (roll_age(cx, log), opened_at_ms(log)) else { return };
    let left = age.saturating_sub(Duration::from_millis(cx.now().wall_ms.saturating_sub(at_ms)));
    let soonest =
        if cx.common.clock.believes(cx.now()) && !log.health.is_failed() { AGE_CHECK_MIN } else { AGE_CHECK_MAX };
    cx.set_timer(number, Timer::Age, left.clamp(soonest, AGE_CHECK_MAX));
}

/// The open time of a segment that starts with a copied batch. It counts from the original append, so that the segment
/// rolls when the leader's does. But copies with old times must not roll with every write: the segment gets at least a
/// sixteenth of the roll age, and all of it if its first batch is overdue.
fn copy_opened_at_ms<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, store_time_ms: u64) -> u64 {
    let now_ms = cx.now().wall_ms;
    let roll_ms = roll_age(cx, log).map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
    if now_ms.saturating_sub(store_time_ms) >= roll_ms {
        return store_time_ms.max(now_ms);
    }
    store_time_ms.max(now_ms.saturating_sub(roll_ms - roll_ms / 16))
}

/// When the active or idle segment took its first record.
fn opened_at_ms(log: &Log<Admitted>) -> Option<u64> {
    log.segments.active().map(|active| active.opened_at_ms).or(log.segments.idle_entry().map(|idle| idle.opened_at_ms))
}

/// No segment is old while the wall clock is in doubt.
fn is_old<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, opened_at_ms: u64) -> bool {
    let age_ms = u128::from(cx.now().wall_ms.saturating_sub(opened_at_ms));
    let has_reached = |max: Option<Duration>| max.is_some_and(|max| age_ms >= max.as_millis());
    // The first test keeps the policy lookup off the append path.
    has_reached(log.segment_max_age(&cx.config)) && has_reached(roll_age(cx, log)) && cx.common.clock.believes(cx.now())
}

fn roll_age<D: Disk>(cx: &Context<D>, log: &Log<Admitted>) -> Option<Duration> {
    let policies = || cx.common.policies.as_ref().map(|policies| policies.read()).unwrap_or_default();
    let initial = || policies().initial_roll_age(&log.id.topic, cx.config.segment_max_age?);
    log.options.segment_max_age.unwrap_or_else(initial)
}

fn into_closed(full: Active, end: Offset) -> Closed {
    let (file, data_end, closed) = (full.file.clone(), full.staged_end(), Closed::from_active(full, end));
    let loaded =
        file.zip(closed.known.as_ref()).map(|(file, known)| Rc::new(Loaded::new(file, known.index.clone(), data_end)));
    Closed { loaded, ..closed }
}
