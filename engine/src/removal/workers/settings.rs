//! The removal thread's settings, derived from the configuration.

use crate::config::{CheckedConfig, Removal};
use crate::removal::space::pressure::WatermarkConfig;

/// How files are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether removal is paced.
    pub governed: bool,
    /// The most files that are unlinked or recycled at once.
    pub batch: usize,
    /// The guaranteed rate while there is enough free space.
    pub rate_min: u64,
    /// A quarter of [`crate::Config::erase_within`], if that is set.
    pub erase_step: Option<std::time::Duration>,
    pub marks: WatermarkConfig,
    pub reserve_bytes: u64,
}

impl Settings {
    #[must_use]
    pub fn of(config: &CheckedConfig) -> Settings {
        let governed = config.removal == Removal::Governed;
        // Each file of a batch needs descriptors beyond those of the shards.
        let affordable = config.descriptors_max.map_or(usize::MAX, |descriptors| (descriptors / 32).max(4));
        Settings {
            governed,
            batch: config.removal_batch.min(affordable),
            rate_min: config.removal_bytes_per_second_min,
            erase_step: config.erase_step(),
            marks: WatermarkConfig::of(config),
            reserve_bytes: config.reserve_bytes,
        }
    }
}
