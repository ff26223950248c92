//! Settings: what the configuration means for the removal thread.

use super::watch::Room;
use crate::config::{CheckedConfig, Removal};
use crate::removal::space::pressure::MarksWanted;
use crate::removal::throttle::governor::Allowed;
use crate::removal::throttle::pacer::Pace;

/// How files are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// At the rate that the governor allows; else at once, whatever appends say.
    pub governed: bool,
    /// Most files that are unlinked at once.
    pub batch: usize,
    /// Bytes a second that are read again.
    pub scrub_bytes_per_second: u64,
    /// Bytes a second that are read and written while segments are written anew; none is no limit, whatever appends say.
    pub compaction_bytes_per_second: Option<u64>,
    /// What the governor may do.
    pub allowed: Allowed,
    /// How much room the disk should have.
    pub room: Room,
}

impl Settings {
    /// As the configuration has it.
    #[must_use]
    pub fn of(config: &CheckedConfig) -> Settings {
        let (budget_ns, rate_min) = (config.removal_budget.as_nanos() as u64, config.removal_bytes_per_second_min);
        let governed = config.removal == Removal::Governed;
        let room = Room { wanted: MarksWanted::of(config), reserve_bytes: config.reserve_bytes };
        Settings {
            governed,
            batch: config.removal_batch,
            scrub_bytes_per_second: config.scrub_bytes_per_second,
            compaction_bytes_per_second: config.compaction_bytes_per_second,
            allowed: Allowed { budget_ns, rate_min },
            room,
        }
    }

    /// How fast sealed segments are read again.
    pub(super) fn scrub(&self) -> Pace {
        let Settings { governed, scrub_bytes_per_second: rate, allowed, .. } = *self;
        Pace { governed, rate, budget_ns: allowed.budget_ns }
    }

    /// How fast sealed segments are written anew.
    pub(super) fn compaction(&self) -> Pace {
        let Settings { compaction_bytes_per_second, allowed, .. } = *self;
        let (governed, rate) = (compaction_bytes_per_second.is_some(), compaction_bytes_per_second.unwrap_or(u64::MAX));
        Pace { governed, rate, budget_ns: allowed.budget_ns }
    }
}
