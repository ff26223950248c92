//! The system clocks, with an optional wall clock skew for tests.

use crate::clock::Now;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The system's wall and boot clocks. Clones share any test skew.
#[derive(Clone, Debug, Default)]
pub struct HostClock {
    ahead_ms: Option<Arc<AtomicI64>>,
}

impl HostClock {
    /// A clock for tests whose wall time starts `ms` ahead of the system's.
    #[must_use]
    pub fn ahead_by(ms: i64) -> HostClock {
        HostClock { ahead_ms: Some(Arc::new(AtomicI64::new(ms))) }
    }

    /// Sets the skew in milliseconds. Has no effect unless the clock came from [`HostClock::ahead_by`].
    pub fn set_ahead(&self, ms: i64) {
        self.ahead_ms.iter().for_each(|ahead_ms| ahead_ms.store(ms, Ordering::Relaxed));
    }

    /// Reads both clocks.
    #[must_use]
    pub fn now(&self) -> Now {
        let wall = read(libc::CLOCK_REALTIME);
        let wall_ms = wall.tv_sec as u64 * 1_000 + wall.tv_nsec as u64 / 1_000_000;
        let ahead_ms = self.ahead_ms.as_ref().map_or(0, |ahead_ms| ahead_ms.load(Ordering::Relaxed));
        Now { wall_ms: wall_ms.saturating_add_signed(ahead_ms), boot_ns: boot_ns() }
    }
}

/// Goes through libc, as `Instant` does, so that a simulation replaces all clocks of a process in one place.
fn read(clock: libc::clockid_t) -> libc::timespec {
    // SAFETY: all zeros are a valid `timespec`, and the call writes only to it.
    unsafe {
        let mut time = std::mem::zeroed();
        libc::clock_gettime(clock, &raw mut time);
        time
    }
}

/// Nanoseconds since boot, suspended time included.
pub(crate) fn boot_ns() -> u64 {
    let time = read(libc::CLOCK_BOOTTIME);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

impl PartialEq for HostClock {
    /// Whether they are the same clock.
    fn eq(&self, other: &HostClock) -> bool {
        match (&self.ahead_ms, &other.ahead_ms) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Eq for HostClock {}
