//! Keeps direct writes only while they carry more than the journal can.
//!
//! Their requests and flushes can cause the very queue that seems to call for them. So while they are in doubt, the
//! journal gets a turn from time to time. It keeps the turn while it carries as much as they did. That needs no model
//! of the drive.

use super::{Load, Traffic};

/// The backoff, in windows, spaces the turns and limits their length. Each turn multiplies it.
const BACKOFF_MIN: f64 = 8.0;
const BACKOFF_MAX: f64 = 600.0;
const BACKOFF_GROWTH: f64 = 12.0;
/// It shrinks by this factor with each window of light load in the journal.
const BACKOFF_DECAY: f64 = 0.95;
/// Whatever the backoff, a turn follows so many windows in a row below the journal's rate. Under a light load there is
/// no hurry, and it may be only a pause between bursts.
const SLOW_WINDOWS_MAX: u32 = 4;
const SLOW_LIGHT_WINDOWS_MAX: u32 = 20;
/// A window's weight in the moving averages.
const WEIGHT: f64 = 0.3;
/// A turn starts with little write-back, and so understates the journal by about this factor.
const MARGIN: f64 = 1.1;

/// Rates are in [journal-equivalent bytes](Traffic::journal_equivalent_bytes) per nanosecond.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Comparison {
    /// What each route carried when it was last used.
    journal_rate: f64,
    direct_rate: f64,
    doubtful_windows: u32,
    slow_windows: u32,
    backoff: f64,
    /// The windows that are left of the journal's turn, and the load before it.
    turn_windows: u32,
    load_before_turn: Load,
}

impl Comparison {
    pub(crate) fn is_journals_turn(&self) -> bool {
        self.turn_windows > 0
    }

    /// Whether the journal has a queue, under a load for which direct writes had none or carried more.
    pub(crate) fn has_journal_lost(&self, load: Load) -> bool {
        load > Load::Light && (self.load_before_turn == Load::Light || MARGIN * self.journal_rate < self.direct_rate)
    }

    /// Takes a window in which appends were diverted.
    pub(crate) fn observe_direct(&mut self, window: &Traffic, load: Load, elapsed_ns: u64) {
        let rate = window.journal_equivalent_bytes() / elapsed_ns as f64;
        self.direct_rate += WEIGHT * (rate - self.direct_rate);
        // A turn shows in p99, so a load that the drive carries with pauses gets none.
        if load < Load::Saturated {
            self.doubtful_windows = 0;
            self.slow_windows = 0;
            return;
        }
        // The last turn may have failed only because of a stall.
        let is_light = load == Load::Light;
        if self.backoff < BACKOFF_MIN || (is_light && self.load_before_turn > Load::Light) {
            self.backoff = BACKOFF_MIN;
        }
        // A drive that still writes back what the journal left is busy for that reason.
        let is_settled = window.backlog_growth.unsigned_abs() < window.written_bytes / 16;
        // A light load gets only the first turn, since the share falls by itself.
        if is_settled && (!is_light || self.backoff == BACKOFF_MIN) {
            self.doubtful_windows += 1;
        }
        // The average lags behind the start of a burst.
        let best_rate = rate.max(self.direct_rate);
        self.slow_windows = if best_rate < self.journal_rate { self.slow_windows + 1 } else { 0 };
        let is_slow = self.slow_windows >= if is_light { SLOW_LIGHT_WINDOWS_MAX } else { SLOW_WINDOWS_MAX };
        if is_slow || f64::from(self.doubtful_windows) >= self.backoff {
            self.backoff = BACKOFF_MAX.min(BACKOFF_GROWTH * self.backoff);
            self.direct_rate = best_rate;
            self.load_before_turn = load;
            self.turn_windows = if is_light { BACKOFF_MIN } else { self.backoff } as u32;
        }
    }

    /// Takes any other window.
    pub(crate) fn observe_journal(&mut self, window: &Traffic, load: Load, elapsed_ns: u64) {
        // Large writes still bypass the journal, and must not count twice for it.
        let rate = window.journal_equivalent_bytes().min(window.drive_bytes()) / elapsed_ns as f64;
        let is_first = self.doubtful_windows > 0 || self.slow_windows > 0;
        self.doubtful_windows = 0;
        self.slow_windows = 0;
        self.journal_rate += if is_first { 1.0 } else { WEIGHT } * (rate - self.journal_rate);
        if load == Load::Light {
            self.backoff *= BACKOFF_DECAY;
        }
        if !self.is_journals_turn() {
            self.direct_rate = self.journal_rate;
        } else if self.has_journal_lost(load) {
            self.turn_windows = 0;
        } else {
            self.turn_windows = (self.turn_windows - 1).min(self.backoff as u32);
        }
    }
}
