//! Forecasts how much of a topic's data expires when.

use serde::Serialize;
use std::collections::HashMap;
use strandline::LogInfo;
use strandline::id::Seq;
use strandline_sweeper::decide::{Fate, LogExplained};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// A write rate is averaged over at least this long, so that a new log's first batch does not count as a high rate.
const RATE_SPAN_MS_MIN: u64 = 60_000;

/// Logical bytes of a topic, grouped by their latest expiry time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Horizon {
    /// Expires in the next pass.
    due: u64,
    /// Within an hour.
    hour: u64,
    /// Within a day.
    day: u64,
    /// Within a week.
    week: u64,
    /// Later than that.
    later: u64,
    /// Expires once further appends exceed the size limit.
    by_size: u64,
    /// Due or almost due, but retained by a pin, an older segment or an untrusted clock.
    held: u64,
    /// Never expires under the current policy.
    stays: u64,
    /// The nearest expiry deadline, in Unix milliseconds.
    next_ms: Option<u64>,
}

impl Horizon {
    /// Adds one of the topic's logs.
    pub(super) fn add(&mut self, info: &LogInfo, explained: &LogExplained, now_ms: u64) {
        self.add_segments(info, explained, now_ms, false);
    }

    /// Like [`Horizon::add`], but ignores the age limit of a log that is expected to reach its size limit first.
    pub(super) fn add_expected(&mut self, info: &LogInfo, explained: &LogExplained, now_ms: u64) {
        let is_size_first = Growth::of(info, explained).is_some_and(|growth| growth.reaches_limit_first(now_ms));
        self.add_segments(info, explained, now_ms, is_size_first);
    }

    fn add_segments(&mut self, info: &LogInfo, explained: &LogExplained, now_ms: u64, is_size_first: bool) {
        let by_size = explained.effective.max_bytes.value.is_some();
        // A queue's records can go at any time, by being consumed. Without a limit they are not held back.
        let has_limit = by_size || explained.effective.max_age_ms.value.is_some();
        let sizes: HashMap<Seq, u64> = info.segments.iter().map(|segment| (segment.seq, segment.byte_size)).collect();
        for entry in &explained.segments {
            let bytes = sizes.get(&entry.segment.seq).copied().unwrap_or_default();
            if bytes == 0 {
                continue;
            }
            let is_overtaken = is_size_first && matches!(entry.fate, Fate::Stays(_));
            let latest_ms = if is_overtaken { None } else { entry.window.latest_ms };
            let earliest_ms = entry.window.earliest_ms.filter(|_| has_limit);
            *self.category(&entry.fate, (earliest_ms, latest_ms), by_size, now_ms) += bytes;
            self.next_ms = [self.next_ms, latest_ms].into_iter().flatten().min();
        }
    }

    fn category(&mut self, fate: &Fate, window: (Option<u64>, Option<u64>), by_size: bool, now_ms: u64) -> &mut u64 {
        let left_ms = window.1.map(|latest_ms| latest_ms.saturating_sub(now_ms));
        match (fate, window.0, left_ms) {
            (Fate::Expire(_), ..) => &mut self.due,
            (Fate::Pinned { .. } | Fate::HeldBehind { .. }, ..) => &mut self.held,
            (_, _, Some(..HOUR_MS)) => &mut self.hour,
            (_, _, Some(..DAY_MS)) => &mut self.day,
            (_, _, Some(left_ms)) if left_ms < 7 * DAY_MS => &mut self.week,
            (_, _, Some(_)) => &mut self.later,
            (_, Some(_), None) if by_size => &mut self.by_size,
            (_, Some(_), None) => &mut self.held,
            (_, None, None) => &mut self.stays,
        }
    }
}

/// A log that has both a size limit and a deadline by age.
#[derive(Clone, Copy, Debug)]
struct Growth {
    bytes: u64,
    max_bytes: u64,
    /// The time of the first append to its oldest segment.
    since_ms: u64,
    /// When the age limit deletes the oldest segment that is not due yet.
    deadline_ms: u64,
}

impl Growth {
    fn of(info: &LogInfo, explained: &LogExplained) -> Option<Growth> {
        let kept = explained.segments.iter().find(|entry| matches!(entry.fate, Fate::Stays(_)))?;
        Some(Growth {
            bytes: info.byte_size(),
            max_bytes: explained.effective.max_bytes.value?,
            since_ms: info.segments.iter().find(|segment| segment.byte_size > 0)?.opened_at_ms,
            deadline_ms: kept.window.latest_ms?,
        })
    }

    /// Whether the log exceeds its size limit before the deadline, if it keeps growing at its average rate.
    fn reaches_limit_first(self, now_ms: u64) -> bool {
        let bytes_per_ms = self.bytes as f64 / now_ms.saturating_sub(self.since_ms).max(RATE_SPAN_MS_MIN) as f64;
        self.bytes as f64 + bytes_per_ms * self.deadline_ms.saturating_sub(now_ms) as f64 > self.max_bytes as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_limit_comes_first_only_if_the_log_grows_fast_enough() {
        let growth = |bytes| Growth { bytes, max_bytes: 700 << 20, since_ms: 0, deadline_ms: 7 * DAY_MS };
        assert!(growth(101 << 20).reaches_limit_first(DAY_MS));
        assert!(!growth(99 << 20).reaches_limit_first(DAY_MS));
        assert!(!growth(101 << 20).reaches_limit_first(2 * DAY_MS), "it has been idle since");
        assert!(!growth(1 << 10).reaches_limit_first(1), "one batch is no rate");
        assert!(growth(400 << 20).reaches_limit_first(1));
    }
}
