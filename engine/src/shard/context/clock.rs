//! Detects wall clock jumps against the boot clock. During a [`Hold`], nothing rolls or expires by age.
//!
//! The manifest records a jump. Without that, the next open would anchor to the wrong time and trust it.

use crate::format::manifest::{ClockJump, Edit};
use crate::manifest::state::State;
use antidote::{Mutex, MutexGuard};
use std::fmt;
use strandline_disk::Now;

/// The allowed drift between wall time and the boot clock's projection of it, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 5 * 60 * 1000;
/// A wall time gap across a restart larger than this many milliseconds starts a [`Hold`].
pub const RESTART_GAP_MS: u64 = 24 * 60 * 60 * 1000;
/// How long that hold lasts unless an operator confirms the time, in boot clock milliseconds.
pub const RESTART_GRACE_MS: u64 = 60 * 60 * 1000;

/// A lasting jump is recorded again this often, in milliseconds. After a reboot, the time since the record is missing
/// from the projection, so this is well below the tolerance.
const JUMP_REFRESH_MS: u64 = 60 * 1000;

/// Both clocks, read together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// Wall time in milliseconds since 1970.
    pub wall_ms: u64,
    /// Time since boot in milliseconds, sleep included.
    pub boot_ms: u64,
}

impl From<Now> for ClockReading {
    fn from(now: Now) -> ClockReading {
        ClockReading { wall_ms: now.wall_ms, boot_ms: now.boot_ns / 1_000_000 }
    }
}

/// Why age-based rolling and expiry are suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Hold {
    /// The wall clock jumped relative to the boot clock.
    Jumped {
        /// The wall time in Unix milliseconds.
        wall_ms: u64,
        /// The wall time projected from the boot clock.
        projected_ms: u64,
    },
    /// The store was closed for a long time, or the clock changed while it was closed.
    Reopened {
        /// The wall time when the store was opened.
        wall_ms: u64,
        /// The last trusted wall time.
        last_ms: u64,
        /// Milliseconds until the hold ends without confirmation.
        left_ms: u64,
    },
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = |here: u64, there: u64| if here > there { "ahead of" } else { "behind" };
        match self {
            Hold::Jumped { wall_ms, projected_ms } => write!(
                f,
                "the wall clock is {} ms {} the boot clock's projection {projected_ms}: age-based expiry is \
                 suspended until they are within {CLOCK_TOLERANCE_MS} ms again or an operator confirms the time",
                wall_ms.abs_diff(*projected_ms),
                side(*wall_ms, *projected_ms),
            ),
            Hold::Reopened { wall_ms, last_ms, left_ms } => write!(
                f,
                "the store was opened at a wall time {} ms {} its last trusted time ({last_ms}): age-based expiry \
                 is suspended for {left_ms} ms more or until an operator confirms the time",
                wall_ms.abs_diff(*last_ms),
                side(*wall_ms, *last_ms),
            ),
        }
    }
}

/// The reference point for detecting wall clock jumps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockAnchor {
    /// Both clocks when the store was opened, or when an operator confirmed the time. If the store was opened during
    /// a jump, the wall time is the projected one.
    pub at: ClockReading,
    /// The persisted trusted time in Unix milliseconds, or a newer segment timestamp if that is farther from the clock.
    /// 0 if the store has data but neither is known. `None` in a new store or after confirmation.
    pub last_ms: Option<u64>,
}

impl ClockAnchor {
    /// The anchor of a store that is opened at `at`.
    fn open(at: ClockReading, state: &State) -> ClockAnchor {
        let Some(jump) = state.clock_jump else {
            return ClockAnchor {
                at,
                last_ms: last_known_ms(at.wall_ms, state.clock_sure_ms, state.newest_stamp_ms()),
            };
        };
        // The newest timestamps are from the wrong clock, and must not prolong the hold once it has returned.
        let last_ms = state.clock_sure_ms.or(Some(jump.projected_ms));
        ClockAnchor { at: ClockReading { wall_ms: projected_ms(jump, at), ..at }, last_ms }
    }

    /// The hold in effect at `now`, if any. The anchor never moves, so waiting does not clear a jump.
    #[must_use]
    pub fn hold(&self, now: ClockReading) -> Option<Hold> {
        let elapsed_ms = now.boot_ms.saturating_sub(self.at.boot_ms);
        let projected_ms = self.at.wall_ms.saturating_add(elapsed_ms);
        if now.wall_ms.abs_diff(projected_ms) > CLOCK_TOLERANCE_MS {
            return Some(Hold::Jumped { wall_ms: now.wall_ms, projected_ms });
        }
        let (wall_ms, left_ms) = (self.at.wall_ms, RESTART_GRACE_MS.saturating_sub(elapsed_ms));
        let after_gap = self.last_ms.filter(|last_ms| left_ms > 0 && wall_ms.abs_diff(*last_ms) > RESTART_GAP_MS);
        after_gap.map(|last_ms| Hold::Reopened { wall_ms, last_ms, left_ms })
    }

    /// An upper bound on the current Unix time, so that data stamped with it never expires early. This is the wall time
    /// if trusted, otherwise the latest of the wall time, its projection and the last known time.
    #[must_use]
    pub fn latest_ms(&self, now: ClockReading) -> u64 {
        if self.hold(now).is_none() {
            return now.wall_ms;
        }
        let elapsed_ms = now.boot_ms.saturating_sub(self.at.boot_ms);
        let known_ms = self.at.wall_ms.max(self.last_ms.unwrap_or(0));
        now.wall_ms.max(known_ms.saturating_add(elapsed_ms))
    }
}

/// What the manifest records of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockRecord {
    /// A trusted time in Unix milliseconds.
    Sure(u64),
    Jump(ClockJump),
}

impl ClockRecord {
    pub(crate) fn edit(self) -> Edit {
        match self {
            ClockRecord::Sure(wall_ms) => Edit::ClockSure { wall_ms },
            ClockRecord::Jump(jump) => Edit::ClockJumped(jump),
        }
    }
}

/// The records that are durable.
#[derive(Clone, Copy, Debug, Default)]
struct Saved {
    sure_ms: Option<u64>,
    jump: Option<ClockJump>,
}

impl Saved {
    /// Whether the next open needs a record of this jump.
    fn lacks(self, jump: ClockJump) -> bool {
        if let Some(saved) = self.jump {
            return saved.wall_ms.abs_diff(jump.wall_ms) > JUMP_REFRESH_MS
                || saved.projected_ms.abs_diff(jump.projected_ms) > JUMP_REFRESH_MS
                || saved.boot_ms.abs_diff(jump.boot_ms) > JUMP_REFRESH_MS;
        }
        // A store that was opened under a wrong clock sees its correction as a jump. That projection is not worth keeping.
        let is_near_sure = |ms: u64| self.sure_ms.is_some_and(|sure_ms| sure_ms.abs_diff(ms) <= RESTART_GAP_MS);
        let is_correction = is_near_sure(jump.wall_ms) && !is_near_sure(jump.projected_ms);
        !is_correction
    }
}

/// The thread-safe clock state of an open store.
#[derive(Debug, Default)]
pub struct StoreClock {
    anchor: Mutex<ClockAnchor>,
    saved: Mutex<Saved>,
}

impl StoreClock {
    /// Anchors the clock at `at`, using the times recorded in the manifest.
    #[must_use]
    pub fn open(at: Now, state: &State) -> StoreClock {
        let saved = Saved { sure_ms: state.clock_sure_ms, jump: state.clock_jump };
        StoreClock { anchor: Mutex::new(ClockAnchor::open(at.into(), state)), saved: Mutex::new(saved) }
    }

    /// Adopts the state that an open has loaded. An earlier anchor stays, so that reopening clears no hold.
    pub(crate) fn adopt(&self, opened: &StoreClock) {
        *self.saved.lock() = *opened.saved.lock();
        let mut anchor = self.lock();
        if *anchor == ClockAnchor::default() {
            *anchor = opened.anchor();
        }
    }

    /// Takes over a jump that another store on this machine has noticed. Does nothing until both have been opened.
    pub fn share_jump_of(&self, other: &StoreClock, now: Now) {
        let source = other.anchor();
        let mut anchor = self.lock();
        if source == ClockAnchor::default() || *anchor == ClockAnchor::default() {
            return;
        }
        let has_jumped = |anchor: ClockAnchor| matches!(anchor.hold(now.into()), Some(Hold::Jumped { .. }));
        if has_jumped(source) && !has_jumped(*anchor) {
            anchor.at = source.at;
        }
    }

    /// The current anchor.
    #[must_use]
    pub fn anchor(&self) -> ClockAnchor {
        *self.lock()
    }

    /// Whether the wall clock is trusted.
    #[must_use]
    pub fn believes(&self, now: Now) -> bool {
        self.anchor().hold(now.into()).is_none()
    }

    /// See [`ClockAnchor::latest_ms`].
    #[must_use]
    pub fn latest_ms(&self, now: Now) -> u64 {
        self.anchor().latest_ms(now.into())
    }

    /// Accepts the wall clock as correct and re-anchors to it.
    pub fn confirm(&self, now: Now) {
        *self.lock() = ClockAnchor { at: now.into(), last_ms: None };
    }

    /// The last persisted trusted time, in Unix milliseconds.
    #[must_use]
    pub fn sure_ms(&self) -> Option<u64> {
        self.saved.lock().sure_ms
    }

    /// The record that the manifest lacks: a jump, or the trusted time that ends one.
    pub(crate) fn unsaved(&self, now: Now) -> Option<ClockRecord> {
        let now = ClockReading::from(now);
        let saved = *self.saved.lock();
        match self.anchor().hold(now) {
            Some(Hold::Jumped { wall_ms, projected_ms }) => {
                let jump = ClockJump { wall_ms, projected_ms, boot_ms: now.boot_ms };
                saved.lacks(jump).then_some(ClockRecord::Jump(jump))
            }
            Some(Hold::Reopened { .. }) => None,
            None => saved.jump.map(|_| ClockRecord::Sure(now.wall_ms)),
        }
    }

    /// Notes that `record` is durable.
    pub(crate) fn note_saved(&self, record: ClockRecord) {
        let mut saved = self.saved.lock();
        match record {
            ClockRecord::Sure(wall_ms) => *saved = Saved { sure_ms: Some(wall_ms), jump: None },
            ClockRecord::Jump(jump) => saved.jump = Some(jump),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ClockAnchor> {
        self.anchor.lock()
    }
}

/// What the wall clock should show at an open that follows `jump`.
fn projected_ms(jump: ClockJump, at: ClockReading) -> u64 {
    // Exact without a reboot. After a reboot it is too early, so a clock that is ahead cannot pass for correct.
    if let Some(elapsed_ms) = at.boot_ms.checked_sub(jump.boot_ms) {
        return jump.projected_ms.saturating_add(elapsed_ms);
    }
    // The machine was off for an unknown time, so only a lower bound is known.
    let earliest_ms = jump.projected_ms.saturating_add(at.boot_ms);
    let if_still_wrong_ms = at.wall_ms.saturating_add(jump.projected_ms).saturating_sub(jump.wall_ms);
    if at.wall_ms.saturating_add(CLOCK_TOLERANCE_MS) < earliest_ms {
        return earliest_ms.max(if_still_wrong_ms);
    }
    // Downtime cannot explain a clock that shows less than it did before the reboot, so that one has been corrected.
    let may_be_ahead = jump.wall_ms > jump.projected_ms
        && at.wall_ms > earliest_ms.saturating_add(CLOCK_TOLERANCE_MS)
        && if_still_wrong_ms.saturating_add(CLOCK_TOLERANCE_MS) >= earliest_ms;
    if may_be_ahead { if_still_wrong_ms } else { at.wall_ms }
}

/// The reference time for an open. A stamp newer than the persisted time is used only if it is farther from the clock,
/// so that a wrong clock cannot vouch for itself after a restart.
fn last_known_ms(wall_ms: u64, kept_ms: Option<u64>, newest_stamp_ms: Option<u64>) -> Option<u64> {
    let newest_ms = kept_ms.max(newest_stamp_ms);
    [kept_ms, newest_ms].into_iter().flatten().max_by_key(|ms| ms.abs_diff(wall_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL_MS: u64 = 1_700_000_000_000;

    fn at(wall_ms: u64, boot_ms: u64) -> Now {
        Now { wall_ms, boot_ns: boot_ms * 1_000_000 }
    }

    fn opened(sure_ms: Option<u64>) -> StoreClock {
        StoreClock::open(at(WALL_MS, 50_000), &State { clock_sure_ms: sure_ms, ..State::default() })
    }

    #[test]
    fn the_clock_is_trusted_within_five_minutes_of_its_projection() {
        let clock = opened(None);
        for later_ms in [0, 1_000, 400 * 86_400_000] {
            let wall_ms = WALL_MS + later_ms;
            for (off_ms, believed) in [(0, true), (300_000, true), (300_001, false), (86_400_000, false)] {
                assert_eq!(clock.believes(at(wall_ms + off_ms, 50_000 + later_ms)), believed, "{off_ms} ahead");
                assert_eq!(clock.believes(at(wall_ms - off_ms, 50_000 + later_ms)), believed, "{off_ms} behind");
            }
        }
        clock.confirm(at(WALL_MS + 86_400_000, 60_000));
        assert!(clock.believes(at(WALL_MS + 86_400_000, 60_000)) && !clock.believes(at(WALL_MS, 60_000)));
    }

    #[test]
    fn latest_ms_is_the_wall_time_or_an_upper_bound_during_a_hold() {
        let (day, later) = (86_400_000, |wall_ms| at(wall_ms, 50_000 + 1_000));
        let clock = opened(None);
        assert_eq!(clock.latest_ms(later(WALL_MS + 1_400)), WALL_MS + 1_400, "a small drift is trusted");
        assert_eq!(clock.latest_ms(later(WALL_MS - 200)), WALL_MS - 200);
        assert_eq!(clock.latest_ms(later(WALL_MS - day)), WALL_MS + 1_000, "the projected time");
        assert_eq!(clock.latest_ms(later(WALL_MS + day)), WALL_MS + day);
        let behind = opened(Some(WALL_MS + 2 * day));
        assert_eq!(behind.latest_ms(later(WALL_MS + 1_000)), WALL_MS + 2 * day + 1_000, "last known plus elapsed");
        assert_eq!(opened(Some(WALL_MS - 2 * day)).latest_ms(later(WALL_MS + 1_000)), WALL_MS + 1_000);
        behind.confirm(later(WALL_MS + 1_000));
        assert_eq!(behind.latest_ms(later(WALL_MS + 1_000)), WALL_MS + 1_000);
    }

    #[test]
    fn timestamps_from_a_wrong_clock_do_not_confirm_it_and_old_ones_are_ignored() {
        let (day, year) = (86_400_000, 365 * 86_400_000);
        assert_eq!(last_known_ms(WALL_MS, None, None), None);
        assert_eq!(last_known_ms(WALL_MS, None, Some(WALL_MS - year)), Some(WALL_MS - year));
        assert_eq!(last_known_ms(WALL_MS, Some(WALL_MS - day), Some(WALL_MS - year)), Some(WALL_MS - day));
        assert_eq!(last_known_ms(WALL_MS, Some(WALL_MS - day), Some(WALL_MS + year)), Some(WALL_MS + year));
        assert_eq!(last_known_ms(WALL_MS + year, Some(WALL_MS), Some(WALL_MS + year)), Some(WALL_MS), "still wrong");
    }

    #[test]
    fn a_restart_gap_over_a_day_holds_for_an_hour_or_until_confirmed() {
        assert!(opened(Some(WALL_MS - RESTART_GAP_MS)).believes(at(WALL_MS, 50_000)), "a day is not over a day");
        for last_ms in [0, WALL_MS - RESTART_GAP_MS - 1, WALL_MS + RESTART_GAP_MS + 1] {
            let clock = opened(Some(last_ms));
            let later = |ms: u64| at(WALL_MS + ms, 50_000 + ms);
            assert!(!clock.believes(later(RESTART_GRACE_MS - 1)) && clock.believes(later(RESTART_GRACE_MS)));
            assert_eq!(clock.sure_ms(), Some(last_ms));
            clock.confirm(later(10));
            assert!(clock.believes(later(10)));
        }
    }
}
