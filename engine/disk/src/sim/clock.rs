//! The virtual wall and boot clocks. They never read the host's time.

use crate::clock::Now;

/// The initial wall time, 14 November 2023, in Unix milliseconds.
const WALL_START_MS: i64 = 1_700_000_000_000;

#[derive(Clone, Debug)]
pub(super) struct Clock {
    boot_ns: u64,
    /// The wall time at boot, adjusted by later jumps.
    wall_at_boot_ms: i64,
}

impl Clock {
    pub(super) fn new() -> Clock {
        Clock { boot_ns: 1_000_000_000, wall_at_boot_ms: WALL_START_MS }
    }

    pub(super) fn now(&self) -> Now {
        let wall = self.wall_at_boot_ms.saturating_add((self.boot_ns / 1_000_000) as i64);
        Now { wall_ms: wall.max(0) as u64, boot_ns: self.boot_ns }
    }

    pub(super) fn advance(&mut self, nanoseconds: u64) {
        self.boot_ns += nanoseconds;
    }

    /// Advances to `boot_ns`, unless that is in the past.
    pub(super) fn advance_to(&mut self, boot_ns: u64) {
        self.boot_ns = self.boot_ns.max(boot_ns);
    }

    pub(super) fn jump_wall(&mut self, delta_ms: i64) {
        self.wall_at_boot_ms = self.wall_at_boot_ms.saturating_add(delta_ms);
    }

    /// Resets the boot clock and advances the wall clock by `off_ms`. This catches code that persists a boot time.
    pub(super) fn reboot(&mut self, off_ms: u64) {
        let wall = self.wall_at_boot_ms.saturating_add((self.boot_ns / 1_000_000) as i64);
        self.wall_at_boot_ms = wall.saturating_add(off_ms as i64);
        self.boot_ns = 1_000_000_000;
    }
}
