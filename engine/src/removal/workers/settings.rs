//! Settings: what the configuration means for the removal thread.

use super::watch::Room;
use crate::config::{CheckedConfig, Removal};
use crate::removal::space::pressure::MarksWanted;

/// How files are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether removal is paced.
    pub governed: bool,
    /// Most files that are unlinked at once.
    pub batch: usize,
    /// The guaranteed rate while there is enough free space.
    pub rate_min: u64,
    /// See [`crate::Options::erase_within`].
    pub erase_step: Option<std::time::Duration>,
    /// How much room the disk should have.
    pub room: Room,
}

impl Settings {
    /// As the configuration has it.
    #[must_use]
    pub fn of(config: &CheckedConfig) -> Settings {
        let governed = config.removal == Removal::Governed;
        let room = Room { wanted: MarksWanted::of(config), reserve_bytes: config.reserve_bytes };
        Settings {
            governed,
            batch: config.removal_batch,
            rate_min: config.removal_bytes_per_second_min,
            erase_step: config.erase_step(),
            room,
        }
    }
}
