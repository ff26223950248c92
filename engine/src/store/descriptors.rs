//! Computes the store's file descriptor budget when it opens. `RLIMIT_NOFILE` is read but never changed.

use crate::config::{CheckedConfig, DESCRIPTORS_MIN, DESCRIPTORS_OF_ITS_OWN};
use crate::error::OpenError;
use strandline_disk::host::open_files;

/// The application keeps a quarter of the limit, within these bounds, so that the store cannot starve it.
const APPLICATION_DIVISOR: u64 = 4;
const APPLICATION_MIN: u64 = 16;
const APPLICATION_MAX: u64 = 1_024;

/// The root directory and its lock.
const ROOT: u64 = 2;
/// Per disk: its ring (or two events on the POSIX backend), its doorbell and its own handle of the root.
const DISK: u64 = 4;
/// The removal thread: the spare pool, the trash, the reserve, two segments being filled or reread, and one being
/// removed.
const REMOVAL: u64 = 10;
/// Directory scans that bypass the shards, and files that are open briefly during startup.
const SCANS: u64 = 6;
/// Per shard: directories that are opened briefly, one at a time, to delete them or to move an orphan.
const SHORT_LIVED: u64 = 4;

/// The default budget is half of the limit, within these bounds. A log without a descriptor reopens its file for every
/// write-back.
const DEFAULT_MIN: u64 = 4_096;
const DEFAULT_MAX_PER_SHARD: u64 = 16_384;

pub(super) struct DescriptorBudget {
    /// The configuration, with `descriptors_max` set to what the process's limit allows.
    pub(super) config: CheckedConfig,
    /// The process's limit, or `None` if unlimited.
    pub(super) limit: Option<u64>,
    /// Set if the budget is lower than the configured `descriptors_max`.
    pub(super) warning: Option<String>,
}

pub(super) fn budget(config: &CheckedConfig) -> Result<DescriptorBudget, OpenError> {
    let limit = open_files();
    let share = share(limit, config.drives(), config.descriptors_max, config.shards)?;
    let warning = config.descriptors_max.filter(|wanted| share < *wanted).map(|wanted| {
        format!("Using {share} file descriptors instead of descriptors_max = {wanted}: raise the limit on open files.")
    });
    Ok(DescriptorBudget { config: config.with_descriptors(share), limit, warning })
}

/// The segment descriptors for all shards of one of `drives`, given the process's limit and the configured number.
fn share(process_limit: Option<u64>, drives: usize, wanted: Option<usize>, shards: usize) -> Result<usize, OpenError> {
    let shards = shards as u64;
    let process_limit = process_limit.unwrap_or(u64::MAX);
    let fixed = ROOT + DISK * (shards + 1) + REMOVAL + SCANS + (DESCRIPTORS_OF_ITS_OWN as u64 + SHORT_LIVED) * shards;
    let min = DESCRIPTORS_MIN as u64 * shards;
    let limit = process_limit / drives as u64;
    let host = limit.div_ceil(APPLICATION_DIVISOR).clamp(APPLICATION_MIN, APPLICATION_MAX);
    let left = limit.saturating_sub(host).saturating_sub(fixed);
    if left < min {
        // The smallest sufficient limit must also cover the application's quarter.
        let least = (fixed + min)
            .saturating_add(APPLICATION_MIN)
            .max(((fixed + min) * APPLICATION_DIVISOR).div_ceil(APPLICATION_DIVISOR - 1));
        return Err(OpenError::TooFewDescriptors { limit: process_limit, least: least * drives as u64 });
    }
    let default = (limit / 2).clamp(DEFAULT_MIN.max(min), DEFAULT_MAX_PER_SHARD * shards);
    let most = wanted.map_or(default, |wanted| wanted as u64);
    Ok(usize::try_from(left.min(most)).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_application_keeps_its_share_and_the_store_gets_the_rest() {
        assert_eq!(share(Some(1_024), 1, None, 1).ok(), Some(1_024 - 256 - 38));
        assert_eq!(share(Some(128), 1, None, 1).ok(), Some(128 - 32 - 38));
        assert_eq!(share(Some(6_000), 1, None, 1).ok(), Some(4_096));
        assert_eq!(share(Some(20_000), 1, None, 1).ok(), Some(10_000));
        assert_eq!(share(Some(1 << 20), 1, None, 2).ok(), Some(32_768));
        assert_eq!(share(None, 1, None, 1).ok(), Some(16_384));
        assert_eq!(share(None, 1, Some(9_000), 1).ok(), Some(9_000));
        assert_eq!(share(Some(1_024), 1, Some(64), 2).ok(), Some(64));
        assert_eq!(share(Some(128), 1, Some(9_000), 1).ok(), Some(58), "the limit allows fewer than configured");
    }

    #[test]
    fn sc_04_a_limit_that_is_too_small_names_the_least_that_would_do() {
        for (drives, shards) in [(1, 1), (1, 2), (3, 1), (1, 7), (2, 64)] {
            let Err(OpenError::TooFewDescriptors { limit: 20, least }) = share(Some(20), drives, None, shards) else {
                panic!("20 are too few for {shards} shards");
            };
            assert!(share(Some(least), drives, None, shards).is_ok(), "{shards} shards do with {least}");
            assert!(
                share(Some(least - 1), drives, None, shards).is_err(),
                "{shards} shards do with fewer than {least}"
            );
        }
    }
}
