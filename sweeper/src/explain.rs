//! Explain, for operators: why a segment is kept, when it can go, who pins it, and what of a topic's bounds may not be meant. Read from the
//! live store by the same steps as a pass: what is said here is what the next pass does.

use crate::compaction::backoff::SharedBackoff;
use crate::decide::{self, KeptLog, LogExplained, Now, Reading, Rhythm, Schedule, SegmentExplained};
use crate::inputs::clock::SharedClock;
use crate::inputs::pins::PinBoard;
use crate::retention::pass::{Limits, Skip, Sweep};
use strandline::id::SegmentId;
use strandline::{LogId, LogInfo, Store};

/// How long a log must have been written to before its rhythm is judged, in milliseconds.
const RHYTHM_MIN_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u128 = 24 * 60 * 60 * 1000;

/// What a pass would know.
pub(crate) struct Explainer<'a> {
    pub(crate) store: &'a Store,
    pub(crate) clock: &'a SharedClock,
    pub(crate) pins: &'a PinBoard,
    pub(crate) limits: Limits,
    pub(crate) schedule: Schedule,
    pub(crate) backoff: SharedBackoff,
}

impl Explainer<'_> {
    /// Everything about a log; nothing if there is no such log.
    pub(crate) fn log(&self, log: &LogId, at: Reading) -> Result<Option<LogExplained>, Skip> {
        let now = self.clock.look(at);
        let kept = self.limits.source(self.store, self.pins).read()?;
        let found = kept.logs.iter().zip(&kept.infos).find(|(kept, _)| kept.id == *log);
        Ok(found.map(|(kept, info)| {
            let explained = decide::explain_log(kept, &now, &self.schedule, rhythm(kept, info, &now));
            let respite = self.backoff.lock().of(log).copied();
            LogExplained { compaction: decide::explain_compaction(kept, &now, at.boot_ms, respite), ..explained }
        }))
    }

    /// Everything about every log, beside the log as the store knows it. Policies and inventory are read once for all of them.
    pub(crate) fn all(&self, at: Reading) -> Result<Vec<(LogInfo, LogExplained)>, Skip> {
        let now = self.clock.look(at);
        let kept = self.limits.source(self.store, self.pins).read()?;
        let explained = kept.logs.iter().zip(kept.infos).map(|(kept, info)| {
            let explained = decide::explain_log(kept, &now, &self.schedule, rhythm(kept, &info, &now));
            (info, explained)
        });
        Ok(explained.collect())
    }

    /// Everything about a segment; nothing if there is no such segment.
    pub(crate) fn segment(&self, segment: &SegmentId, at: Reading) -> Result<Option<SegmentExplained>, Skip> {
        let explained = self.log(&segment.log, at)?;
        Ok(explained.and_then(|log| log.segments.into_iter().find(|found| found.segment == *segment)))
    }
}

impl Sweep {
    /// Why each segment of a log is kept, and when it can go, at this reading of the clocks. Nothing if there is no such log. Nothing is
    /// changed, and nothing remembered.
    ///
    /// # Errors
    /// [`Skip`]: a pass would be skipped as well.
    pub fn explain_log(
        &self,
        (store, log): (&Store, &LogId),
        at: Reading,
        limits: &Limits,
        schedule: Schedule,
    ) -> Result<Option<LogExplained>, Skip> {
        self.explainer(store, limits, schedule).log(log, at)
    }

    /// The same for all logs, each beside what the store knows of it.
    ///
    /// # Errors
    /// As [`Sweep::explain_log`].
    pub fn explain_all(
        &self,
        store: &Store,
        at: Reading,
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

    /// The same for one segment.
    ///
    /// # Errors
    /// As [`Sweep::explain_log`].
    pub fn explain_segment(
        &self,
        (store, segment): (&Store, &SegmentId),
        at: Reading,
        limits: &Limits,
        schedule: Schedule,
    ) -> Result<Option<SegmentExplained>, Skip> {
        self.explainer(store, limits, schedule).segment(segment, at)
    }
}

/// How the log is written to, by what it holds since its oldest segment was opened. Every offset counts as an append. Nothing is said of a
/// log that is empty or young.
fn rhythm(kept: &KeptLog, info: &LogInfo, now: &Now) -> Option<Rhythm> {
    let (oldest, newest) = (kept.segments.first()?, kept.segments.last()?);
    let since_ms = now.ms.saturating_sub(oldest.known_opened_at_ms()?);
    let offsets = newest.end.0.saturating_sub(oldest.base.0);
    if offsets == 0 || since_ms < RHYTHM_MIN_MS {
        return None;
    }
    let since_ms = u128::from(since_ms);
    let a_day =
        |total: u128| u64::try_from((total.saturating_mul(DAY_MS) + since_ms / 2) / since_ms).unwrap_or(u64::MAX);
    Some(Rhythm {
        appends_per_day: a_day(offsets.into()),
        bytes_per_day: a_day(kept.segments.iter().map(|segment| u128::from(segment.byte_size)).sum()),
        segment_bytes: info.segments.last()?.file_bytes,
    })
}
