//! Forecasts how much of a topic's data expires when.

use serde::Serialize;
use std::collections::HashMap;
use strandline::LogInfo;
use strandline::id::Seq;
use strandline_sweeper::decide::{Fate, LogExplained};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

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
        let by_size = explained.effective.max_bytes.value.is_some();
        let sizes: HashMap<Seq, u64> = info.segments.iter().map(|segment| (segment.seq, segment.byte_size)).collect();
        for entry in &explained.segments {
            let bytes = sizes.get(&entry.segment.seq).copied().unwrap_or_default();
            if bytes == 0 {
                continue;
            }
            let latest_ms = entry.window.latest_ms;
            *self.category(&entry.fate, (entry.window.earliest_ms, latest_ms), by_size, now_ms) += bytes;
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
