//! Counters for test runs.

use serde::{Deserialize, Serialize};
use std::ops::AddAssign;

/// How many crashes and faults were injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Crashes: kills and power cuts, those of crash images included.
    pub crashes: u64,
    /// Unflushed changes that power cuts dropped: sectors, file lengths and directory entries.
    pub dropped: u64,
    /// Faults that fired: failed operations, or corrupted locations.
    pub faults: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.crashes += other.crashes;
        self.dropped += other.dropped;
        self.faults += other.faults;
    }
}
