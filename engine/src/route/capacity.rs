//! Keeps direct writes only while they carry more than the journal can.
//!
//! Their requests and flushes can cause the very queue that seems to call for them. Comparing the rates of the two
//! routes shows that on any drive, without a model of it.

use super::{Load, Traffic};

/// A window's weight in the moving averages.
const WEIGHT: f64 = 0.3;
/// Direct writes are in doubt after so many windows in a row below the journal's rate.
const SLOW_WINDOWS_MAX: u32 = 4;
/// They are also in doubt after they have left the drive saturated for so many windows, by the trials that they won.
const TRIAL_AFTER_WINDOWS: [u32; 2] = [8, 600];
/// Once they have lost, the journal stays for so many windows, by the losses in a row.
const HOLD_WINDOWS: [u32; 4] = [40, 160, 320, 600];
/// The journal may have failed only because of a stall. With a write cache, it is therefore retried after so many
/// windows, by the retries that failed.
const RETRY_AFTER_WINDOWS: [u32; 4] = [10, 100, 600, 3_000];
/// A retry has succeeded after so many windows.
const RETRY_SUCCESS_WINDOWS: u32 = 50;
/// A trial starts with little write-back, and so understates the journal by about this factor.
const TRIAL_MARGIN: f64 = 1.1;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Verdict {
    /// Appends may be diverted as the load requires.
    #[default]
    Open,
    /// One window measures the journal. The write-back buffer absorbs it.
    Trial,
    /// The journal stays for this many windows.
    Journal(u32),
}

/// Rates are in [journal-equivalent bytes](Traffic::journal_equivalent_bytes) per nanosecond.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct JournalCapacity {
    pub verdict: Verdict,
    /// What the journal is known to carry.
    journal_rate: f64,
    /// The moving average on the current route.
    rate: f64,
    slow_windows: u32,
    saturated_windows: u32,
    wins: usize,
    losses: usize,
    /// The windows of direct writes that count towards a retry. A saturated drive gets a trial instead.
    unsaturated_windows: u32,
    journal_windows: u32,
    retries: usize,
}

impl JournalCapacity {
    /// Takes a window, and sets the verdict for the next.
    pub fn observe(&mut self, window: &Traffic, elapsed_ns: u64, is_diverting: bool) {
        let load = window.load(elapsed_ns);
        let mut bytes = window.journal_equivalent_bytes();
        if !is_diverting {
            // Large writes still bypass the journal, and must not count twice for it.
            bytes = bytes.min(window.drive_bytes());
        }
        let rate = bytes / elapsed_ns as f64;
        if self.verdict == Verdict::Trial {
            self.verdict = self.after_trial(rate);
            return;
        }
        self.rate += WEIGHT * (rate - self.rate);
        self.verdict = if is_diverting { self.after_direct(load, window) } else { self.after_journal(load) };
    }

    fn after_journal(&mut self, load: Load) -> Verdict {
        self.slow_windows = 0;
        self.saturated_windows = 0;
        self.unsaturated_windows = 0;
        self.wins = 0;
        self.journal_windows = self.journal_windows.saturating_add(1);
        if self.journal_windows >= RETRY_SUCCESS_WINDOWS {
            self.retries = 0;
        }
        // A lower rate shows the limit only if the drive is saturated.
        if load == Load::Saturated {
            self.journal_rate += WEIGHT * (self.rate - self.journal_rate);
        }
        self.journal_rate = self.journal_rate.max(self.rate);
        match self.verdict {
            Verdict::Journal(windows @ 2..) => Verdict::Journal(windows - 1),
            _ => Verdict::Open,
        }
    }

    fn after_direct(&mut self, load: Load, window: &Traffic) -> Verdict {
        self.slow_windows = if self.rate < self.journal_rate { self.slow_windows.saturating_add(1) } else { 0 };
        let is_slow = self.slow_windows >= SLOW_WINDOWS_MAX;
        // Flushes make direct writes slower at any load. Without them, the route is kept for the next burst.
        if is_slow && window.has_write_cache {
            return if load == Load::Light { Verdict::Journal(1) } else { self.hold_journal() };
        }
        self.journal_windows = 0;
        if window.has_write_cache && load < Load::Saturated {
            self.unsaturated_windows += 1;
            if self.unsaturated_windows >= RETRY_AFTER_WINDOWS[self.retries] {
                return self.retry_journal();
            }
        }
        // A drive that still writes back what the journal left is saturated for that reason.
        let is_settled = window.backlog_growth.unsigned_abs() < window.written_bytes / 16;
        // A trial shows in p99, so a load that the drive carries with pauses gets none.
        if load < Load::Saturated {
            self.saturated_windows = self.saturated_windows.saturating_sub(TRIAL_AFTER_WINDOWS[0]);
        } else if is_settled {
            self.saturated_windows += 1;
        }
        let due = TRIAL_AFTER_WINDOWS[if is_slow { 0 } else { self.wins }];
        if self.saturated_windows >= due { Verdict::Trial } else { Verdict::Open }
    }

    fn after_trial(&mut self, journal_rate: f64) -> Verdict {
        self.saturated_windows = 0;
        self.journal_rate = journal_rate;
        if TRIAL_MARGIN * journal_rate > self.rate {
            return self.hold_journal();
        }
        self.wins = (self.wins + 1).min(TRIAL_AFTER_WINDOWS.len() - 1);
        self.losses = 0;
        Verdict::Open
    }

    fn retry_journal(&mut self) -> Verdict {
        self.retries = (self.retries + 1).min(RETRY_AFTER_WINDOWS.len() - 1);
        // The journal has not shown this rate.
        self.rate = self.rate.min(self.journal_rate);
        Verdict::Journal(1)
    }

    fn hold_journal(&mut self) -> Verdict {
        let windows = HOLD_WINDOWS[self.losses];
        self.losses = (self.losses + 1).min(HOLD_WINDOWS.len() - 1);
        Verdict::Journal(windows)
    }
}
