//! Decides whether to trust the wall clock, by comparing it with the boot clock. Age-based rules pause while it is
//! untrusted, so a wrong clock cannot delete data.

use strandline::ClockAnchor;

pub use strandline::{CLOCK_TOLERANCE_MS, ClockReading, Hold, RESTART_GAP_MS, RESTART_GRACE_MS};

/// The time of a decision, and whether it is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Unix time in milliseconds.
    pub ms: u64,
    /// Why the clock is untrusted, if it is. Age-based rules are then paused.
    pub held: Option<Hold>,
}

impl Now {
    /// A time that the caller knows to be correct.
    #[must_use]
    pub const fn trusted(ms: u64) -> Now {
        Now { ms, held: None }
    }

    /// The age of a wall time in milliseconds. It is 0 for a future time, and `None` while the clock is untrusted.
    pub(crate) fn age_ms(&self, since_ms: u64) -> Option<u64> {
        match self.held {
            Some(_) => None,
            None => Some(self.ms.saturating_sub(since_ms)),
        }
    }
}

/// Detects wall clock jumps, by the rules of [`ClockAnchor::hold`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockGuard {
    anchor: ClockAnchor,
    sure_ms: Option<u64>,
}

impl ClockGuard {
    /// Anchors the guard at the time the store was opened. `last_sure_ms` is the later of the persisted
    /// [`ClockGuard::sure_ms`] and the newest stored timestamp, or `None` for a new store.
    #[must_use]
    pub fn open(at: ClockReading, last_sure_ms: Option<u64>) -> ClockGuard {
        ClockGuard { anchor: ClockAnchor { at, last_ms: last_sure_ms }, sure_ms: last_sure_ms }
    }

    /// Checks a clock reading.
    ///
    /// The anchor never moves, so waiting does not clear a jump, and small steps add up.
    pub fn observe(&mut self, at: ClockReading) -> Now {
        let held = self.anchor.hold(at);
        if held.is_none() {
            self.sure_ms = Some(at.wall_ms);
        }
        Now { ms: at.wall_ms, held }
    }

    /// Accepts the wall clock as correct and re-anchors the guard.
    pub fn confirm(&mut self, at: ClockReading) {
        *self = ClockGuard { anchor: ClockAnchor { at, last_ms: None }, sure_ms: Some(at.wall_ms) };
    }

    /// The last trusted time, in Unix ms. Persist it to measure downtime at the next start.
    #[must_use]
    pub fn sure_ms(&self) -> Option<u64> {
        self.sure_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const OPENED: ClockReading = ClockReading { wall_ms: 1_700_000_000_000, boot_ms: 50_000 };

    /// A reading `later_ms` after the open, with the wall clock off by `wrong_ms`.
    fn later(later_ms: u64, wrong_ms: i64) -> ClockReading {
        let wall_ms = (OPENED.wall_ms + later_ms).saturating_add_signed(wrong_ms);
        ClockReading { wall_ms, boot_ms: OPENED.boot_ms + later_ms }
    }

    #[test]
    fn a_clock_is_untrusted_only_beyond_five_minutes_of_drift() {
        for side in [1, -1] {
            let mut guard = ClockGuard::open(OPENED, None);
            assert_eq!(guard.observe(later(1_000, side * 300_000)).held, None);
            let held = guard.observe(later(1_000, side * 300_001)).held.expect("held");
            assert!(held.to_string().contains("300001 ms"), "{held}");
            assert_eq!(guard.observe(later(2_000, side * 300_000)).held, None, "back within the tolerance");
        }
    }

    #[test]
    fn a_jumped_clock_stays_untrusted_until_an_operator_confirms() {
        let mut guard = ClockGuard::open(OPENED, None);
        for day in 0..400 {
            assert!(guard.observe(later(day * 86_400_000, 3_600_000)).held.is_some());
        }
        guard.confirm(later(400 * 86_400_000, 3_600_000));
        assert_eq!(guard.observe(later(401 * 86_400_000, 3_600_000)).held, None);
        assert!(guard.observe(later(401 * 86_400_000, 0)).held.is_some(), "the confirmed time is the anchor now");
    }

    #[test]
    fn many_small_steps_are_one_large_step() {
        let mut guard = ClockGuard::open(OPENED, None);
        let held: Vec<bool> =
            (1..=4).map(|day| guard.observe(later(day * 86_400_000, day as i64 * 120_000)).held.is_some()).collect();
        assert_eq!(held, [false, false, true, true]);
    }

    #[test]
    fn downtime_over_a_day_pauses_ages_for_an_hour_or_until_confirmed() {
        let day = RESTART_GAP_MS;
        assert_eq!(
            ClockGuard::open(OPENED, Some(OPENED.wall_ms - day)).observe(later(0, 0)).held,
            None,
            "a day is not over a day"
        );
        for last in [OPENED.wall_ms - day - 1, OPENED.wall_ms + day + 1] {
            let mut guard = ClockGuard::open(OPENED, Some(last));
            assert!(guard.observe(later(RESTART_GRACE_MS - 1, 0)).held.is_some());
            assert_eq!(guard.sure_ms(), Some(last), "an untrusted time is not remembered");
            let mut confirmed = guard.clone();
            confirmed.confirm(later(10, 0));
            assert_eq!(confirmed.observe(later(20, 0)).held, None);
            assert_eq!(guard.observe(later(RESTART_GRACE_MS, 0)).held, None);
        }
    }

    #[test]
    fn a_jump_during_the_grace_outlasts_it() {
        let mut guard = ClockGuard::open(OPENED, Some(0));
        let held = guard.observe(later(RESTART_GRACE_MS * 2, 400_000)).held;
        assert!(matches!(held, Some(Hold::Jumped { .. })), "{held:?}");
    }

    proptest! {
        #[test]
        fn no_sequence_of_readings_moves_the_anchor_or_panics(
            readings in prop::collection::vec((any::<u64>(), any::<u64>()), 0..20), last in prop::option::of(any::<u64>()),
        ) {
            let mut guard = ClockGuard::open(OPENED, last);
            for (wall_ms, boot_ms) in readings {
                let now = guard.observe(ClockReading { wall_ms, boot_ms });
                let _ = now.held.map(|held| held.to_string());
                let projected = OPENED.wall_ms.saturating_add(boot_ms.saturating_sub(OPENED.boot_ms));
                prop_assert!(wall_ms.abs_diff(projected) <= CLOCK_TOLERANCE_MS || now.held.is_some());
            }
        }
    }
}
