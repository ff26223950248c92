//! Tracks orphan removals in a sliding window, so that extra passes cannot exceed the removal limit.

use crate::passes::decide::{ClockReading, Pace};
use std::time::Duration;
use strandline::{OrphanError, Store};

#[derive(Debug, Default)]
pub(crate) struct RemovalWindow {
    interval_ms: u64,
    /// Boot time and count of the recent removals.
    removals: Vec<(u64, usize)>,
    restored: bool,
}

impl RemovalWindow {
    pub(crate) fn set_interval(&mut self, interval: Duration) {
        self.interval_ms = interval.as_millis().try_into().unwrap_or(u64::MAX);
    }

    /// Fills the window from the trash on first use, so that a restart does not reset the removal limit.
    pub(crate) fn restore(&mut self, store: &Store, at: ClockReading) -> Result<(), OrphanError> {
        if !self.restored && self.interval_ms > 0 {
            let ages = store.held_orphans()?.into_iter().map(|orphan| at.wall_ms.saturating_sub(orphan.since_ms));
            let recent = ages.filter(|age_ms| *age_ms < self.interval_ms);
            self.removals = recent.map(|age_ms| (at.boot_ms.saturating_sub(age_ms), 1)).collect();
            self.restored = true;
        }
        Ok(())
    }

    pub(crate) fn pace(&mut self, boot_ms: u64) -> Pace {
        let interval_ms = self.interval_ms;
        self.removals.retain(|(at_ms, count)| *count > 0 && boot_ms.saturating_sub(*at_ms) < interval_ms);
        Pace { boot_ms, interval_ms, removed: self.removals.iter().map(|(_, count)| count).sum() }
    }

    /// Charges removals before they are attempted, so that they count even if the pass panics.
    pub(crate) fn begin(&mut self, boot_ms: u64, count: usize) {
        self.removals.push((boot_ms, count));
    }

    /// Sets the time of the last entry to when its removals finished.
    pub(crate) fn finish(&mut self, boot_ms: u64) {
        if let Some((at_ms, _)) = self.removals.last_mut() {
            *at_ms = boot_ms;
        }
    }
}
