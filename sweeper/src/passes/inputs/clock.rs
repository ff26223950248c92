//! Reads the wall and boot clocks, and shares one clock guard between a store's workers.

use crate::passes::decide::{ClockGuard, ClockReading, Now};
use antidote::{Mutex, MutexGuard};
use std::sync::Arc;
use strandline::{HostClock, Store};

/// The trusted time is persisted when it differs from the stored value by more than this.
pub const KEEP_SURE_MS: u64 = 10 * 60 * 1000;

/// Reads the system clocks.
#[must_use]
pub fn read() -> ClockReading {
    HostClock::default().now().into()
}

/// Reads the clocks that `store` is configured with.
#[must_use]
pub fn read_of(store: &Store) -> ClockReading {
    store.now().into()
}

/// Persists a jump or its end. Whatever reports a hold calls this first, so that a reported hold outlasts a crash.
pub(crate) fn save(store: &Store) {
    if store.is_available()
        && let Err(error) = store.save_clock()
    {
        tracing::warn!(%error, "cannot persist whether the wall clock is trusted");
    }
}

/// A shared [`ClockGuard`]. A confirmation applies to all clones.
#[derive(Clone, Debug)]
pub struct SharedClock(Arc<Mutex<ClockGuard>>);

impl SharedClock {
    /// Checks a clock reading and remembers it if trusted.
    #[must_use]
    pub fn observe(&self, at: ClockReading) -> Now {
        self.guard().observe(at)
    }

    /// Creates a guard from the store's clock anchor, which was set at open or at the last confirmation.
    #[must_use]
    pub fn of(store: &Store) -> SharedClock {
        let anchor = store.clock().anchor();
        SharedClock::from(ClockGuard::open(anchor.at, anchor.last_ms))
    }

    /// Persists a jump, or the trusted time if the stored one is stale. A later pass retries on failure.
    pub(crate) fn keep(&self, store: &Store, now: &Now) {
        save(store);
        self.keep_beyond(store, now, KEEP_SURE_MS);
    }

    /// Persists the current time at shutdown, if trusted.
    pub(crate) fn keep_last(&self, store: &Store) {
        self.keep_beyond(store, &self.observe(read_of(store)), 0);
    }

    fn keep_beyond(&self, store: &Store, now: &Now, distance_ms: u64) {
        let (None, Some(sure_ms)) = (now.held, self.guard().sure_ms()) else { return };
        let kept_ms = store.clock().sure_ms();
        if kept_ms.is_none_or(|kept_ms| kept_ms.abs_diff(sure_ms) > distance_ms)
            && let Err(error) = store.keep_sure_time(sure_ms)
        {
            tracing::warn!(%error, "cannot persist the last trusted time");
        }
    }

    /// Like [`SharedClock::observe`], without remembering the reading.
    #[must_use]
    pub fn look(&self, at: ClockReading) -> Now {
        self.guard().clone().observe(at)
    }

    /// Accepts the wall clock as correct.
    pub fn confirm(&self, at: ClockReading) {
        self.guard().confirm(at);
    }

    fn guard(&self) -> MutexGuard<'_, ClockGuard> {
        self.0.lock()
    }
}

impl From<ClockGuard> for SharedClock {
    fn from(guard: ClockGuard) -> SharedClock {
        SharedClock(Arc::new(Mutex::new(guard)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn look_has_no_side_effects_and_a_confirmation_applies_to_all_clones() {
        let opened = ClockReading { wall_ms: 1_700_000_000_000, boot_ms: 1_000 };
        let guard = ClockGuard::open(opened, Some(0));
        let clock = SharedClock::from(guard.clone());
        let day_later = ClockReading { wall_ms: opened.wall_ms + 86_400_000, boot_ms: opened.boot_ms + 86_400_000 };
        assert_eq!(clock.look(day_later).held, None, "the grace is over by then");
        assert_eq!(*clock.guard(), guard);
        let other = clock.clone();
        assert!(other.observe(opened).held.is_some());
        clock.confirm(opened);
        assert_eq!(other.observe(opened).held, None);
    }
}
