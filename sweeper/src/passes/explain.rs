//! Explains the retention status of a live store, from the same inputs as a pass.

use crate::passes::compaction::backoff::SharedBackoff;
use crate::passes::decide::{self, ClockReading, KeptLog, LogExplained, Now, Schedule, SegmentExplained, WriteRate};
use crate::passes::inputs::clock::SharedClock;
use crate::passes::inputs::cuts;
use crate::passes::inputs::pins::PinBoard;
use crate::passes::retention::pass::{Limits, Skip, Sweep};
use strandline::cooperate::yield_every;
use strandline::id::SegmentId;
use strandline::{LogId, LogInfo, Store};

/// Minimum history for estimating a log's write rate.
const RATE_HISTORY_MIN_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u128 = 24 * 60 * 60 * 1000;

pub(crate) struct Explainer<'a> {
    pub(crate) store: &'a Store,
    pub(crate) clock: &'a SharedClock,
    pub(crate) pins: &'a PinBoard,
    pub(crate) limits: Limits,
    pub(crate) schedule: Schedule,
    pub(crate) backoff: SharedBackoff,
}

impl Explainer<'_> {
    pub(crate) fn log(&self, log: &LogId, at: ClockReading) -> Result<Option<LogExplained>, Skip> {
        let now = self.clock.look(at);
        let source = self.limits.source(self.store, self.pins)?;
        let Some(mut input) = source.read_logs(std::slice::from_ref(log))?.pop() else { return Ok(None) };
        if input.exceeds_limit(&now) {
            input.assume_rolled(&now);
        }
        cuts::search(self.store, std::slice::from_mut(&mut input));
        let explained = self.explain(&input, &now);
        let backoff = self.backoff.lock().of(log).copied();
        let compaction = decide::explain_compaction(&source.for_compaction(input), &now, at.boot_ms, backoff);
        Ok(Some(LogExplained { compaction, ..explained }))
    }

    pub(crate) fn all(&self, at: ClockReading) -> Result<Vec<(LogInfo, LogExplained)>, Skip> {
        let now = self.clock.look(at);
        let source = self.limits.source(self.store, self.pins)?;
        let mut all = Vec::new();
        for mut input in source.read(&|_| true)?.into_iter().inspect(yield_every(64)) {
            if input.exceeds_limit(&now) {
                input.assume_rolled(&now);
            }
            let explained = self.explain(&input, &now);
            let log = source.for_compaction(input);
            let compaction = decide::explain_compaction(&log, &now, 0, None);
            all.push((log.info, LogExplained { compaction, ..explained }));
        }
        Ok(all)
    }

    fn explain(&self, input: &KeptLog, now: &Now) -> LogExplained {
        let rate = write_rate(self.store, input, now);
        let mut explained = decide::explain_log(input, now, &self.schedule, rate);
        if let Some(consumed) = &input.consumed {
            for (segment, explained) in input.segments.iter().zip(&mut explained.segments) {
                explained.window.earliest_ms = Some(now.ms);
                if segment.end > consumed.end {
                    explained.pins.push((consumed.holder.to_string(), 0));
                }
            }
        }
        explained
    }

    pub(crate) fn segment(&self, segment: &SegmentId, at: ClockReading) -> Result<Option<SegmentExplained>, Skip> {
        let explained = self.log(&segment.log, at)?;
        Ok(explained.and_then(|log| log.segments.into_iter().find(|found| found.segment == *segment)))
    }
}

impl Sweep {
    /// Explains why each segment of a log is kept at time `at`, and when it can expire. Returns `None` if the log does
    /// not exist. Has no side effects.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read.
    pub fn explain_log(
        &self,
        (store, log): (&Store, &LogId),
        at: ClockReading,
        limits: &Limits,
        schedule: Schedule,
    ) -> Result<Option<LogExplained>, Skip> {
        self.explainer(store, limits, schedule).log(log, at)
    }

    /// Explains every log.
    ///
    /// # Errors
    /// As [`Sweep::explain_log`].
    pub fn explain_all(
        &self,
        store: &Store,
        at: ClockReading,
        limits: &Limits,
        schedule: Schedule,
    ) -> Result<Vec<(LogInfo, LogExplained)>, Skip> {
        self.explainer(store, limits, schedule).all(at)
    }

    fn explainer<'a>(&'a self, store: &'a Store, limits: &Limits, schedule: Schedule) -> Explainer<'a> {
        Explainer {
            store,
            clock: &self.clock,
            pins: &self.pins,
            limits: *limits,
            schedule,
            backoff: SharedBackoff::default(),
        }
    }

    /// Explains one segment.
    ///
    /// # Errors
    /// As [`Sweep::explain_log`].
    pub fn explain_segment(
        &self,
        (store, segment): (&Store, &SegmentId),
        at: ClockReading,
        limits: &Limits,
        schedule: Schedule,
    ) -> Result<Option<SegmentExplained>, Skip> {
        self.explainer(store, limits, schedule).segment(segment, at)
    }
}

/// Estimates the write rate, counting each offset as an append. Returns `None` for an empty or young log.
fn write_rate(store: &Store, kept: &KeptLog, now: &Now) -> Option<WriteRate> {
    let (oldest, newest) = (kept.segments.first()?, kept.segments.last()?);
    let since_ms = now.ms.saturating_sub(oldest.known_opened_at_ms()?);
    let offsets = newest.end.0.saturating_sub(oldest.base.0);
    if offsets == 0 || since_ms < RATE_HISTORY_MIN_MS {
        return None;
    }
    let since_ms = u128::from(since_ms);
    let per_day =
        |total: u128| u64::try_from((total.saturating_mul(DAY_MS) + since_ms / 2) / since_ms).unwrap_or(u64::MAX);
    let mut write_rate = WriteRate {
        appends_per_day: per_day(offsets.into()),
        bytes_per_day: per_day(kept.segments.iter().map(|segment| u128::from(segment.byte_size)).sum()),
        segment_bytes: kept.info.segments.last()?.file_bytes,
    };
    // The file size is only a lower bound, but saves a request for each log that is too slow for a warning.
    if write_rate.segments_per_day(None) > decide::SEGMENTS_A_DAY_MAX {
        write_rate.segment_bytes = store.find(&kept.id.topic, kept.id.partition).ok()??.segment_bytes().wait().ok()?;
    }
    Some(write_rate)
}
