//! Computes the store's file descriptor budget when it opens. `RLIMIT_NOFILE` is read but never changed.
//!
//! A budget is fixed until the store closes. So each store reserves its own in a process-wide account, and later stores
//! share what is left.

use crate::config::{CheckedConfig, DESCRIPTORS_MIN, DESCRIPTORS_OF_ITS_OWN};
use crate::error::OpenError;
use antidote::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use strandline_disk::host::{grow_descriptor_table, open_files};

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

/// Other stores never reduce a budget below this, even if it comes out of the application's share.
const FURTHER_STORE_MIN: u64 = 64;

static PROCESS: Account = Account::new();

/// The root of each store, and the most descriptors that it uses.
#[derive(Debug)]
struct Account(Mutex<Vec<(PathBuf, u64)>>);

/// A store's entry in the account. Dropping it releases the descriptors.
#[derive(Debug)]
pub(super) struct DescriptorReservation {
    account: &'static Account,
    entry: (PathBuf, u64),
}

impl Drop for DescriptorReservation {
    fn drop(&mut self) {
        let mut entries = self.account.entries();
        let index = entries.iter().position(|entry| *entry == self.entry).expect("an entry is removed only here");
        entries.swap_remove(index);
    }
}

pub(super) struct DescriptorBudget {
    /// The configuration, with `descriptors_max` set to what the process's limit allows.
    pub(super) config: CheckedConfig,
    /// The process's limit, or `None` if unlimited.
    pub(super) limit: Option<u64>,
    /// Set if the budget is lower than the configured `descriptors_max`.
    pub(super) warning: Option<String>,
    pub(super) reservation: DescriptorReservation,
}

/// Reserves a store's descriptors, and grows the process's table to hold them.
pub(super) fn budget(config: &CheckedConfig) -> Result<DescriptorBudget, OpenError> {
    let budget = PROCESS.reserve(config, open_files())?;
    let all_stores = reserved(&PROCESS.entries(), None);
    grow_descriptor_table(all_stores + APPLICATION_MAX);
    Ok(budget)
}

impl Account {
    const fn new() -> Account {
        Account(Mutex::new(Vec::new()))
    }

    fn entries(&self) -> MutexGuard<'_, Vec<(PathBuf, u64)>> {
        self.0.lock()
    }

    fn reserve(&'static self, config: &CheckedConfig, limit: Option<u64>) -> Result<DescriptorBudget, OpenError> {
        let alone = share(limit, config.drives(), config.descriptors_max, config.shards)?;
        let warning = config.descriptors_max.filter(|wanted| alone < *wanted).map(|wanted| {
            format!(
                "Using {alone} file descriptors instead of descriptors_max = {wanted}: raise the limit on open files."
            )
        });
        let root = std::path::absolute(&config.root).unwrap_or_else(|_| config.root.clone());

        let mut entries = self.entries();
        let others = reserved(&entries, Some(&root));
        let mut granted = alone;
        if others > 0 && config.descriptors_max.is_none() {
            granted = alone.min(share_beside(others, limit, config));
        }
        let entry = (root, granted as u64 + overhead(config.shards as u64));
        entries.push(entry.clone());
        drop(entries);
        let reservation = DescriptorReservation { account: self, entry };

        if granted < alone {
            tracing::info!(
                "using {granted} file descriptors instead of {alone}, because other stores have reserved {others}: \
                 raise the limit on open files, or set descriptors_max for each store"
            );
        }
        Ok(DescriptorBudget { config: config.with_descriptors(granted), limit, warning, reservation })
    }
}

/// The descriptors reserved for all roots but `except`. A root counts once, since its lock admits one store at a time.
fn reserved(entries: &[(PathBuf, u64)], except: Option<&Path>) -> u64 {
    let mut by_root = HashMap::new();
    for (root, count) in entries {
        if except != Some(root) {
            let most = by_root.entry(root).or_insert(0);
            *most = u64::max(*most, *count);
        }
    }
    by_root.values().sum()
}

/// The most segment descriptors for a store, if other stores have reserved `others`.
fn share_beside(others: u64, limit: Option<u64>, config: &CheckedConfig) -> usize {
    let limit = limit.unwrap_or(u64::MAX);
    let shards = config.shards as u64;
    let mut left = limit.saturating_sub(application_share(limit) + others + overhead(shards));
    // Leave some for the next store. A node has divided the limit among its drives already.
    if config.drives() == 1 {
        left /= 2;
    }
    let min = FURTHER_STORE_MIN.max(DESCRIPTORS_MIN as u64 * shards);
    usize::try_from(left.max(min)).unwrap_or(usize::MAX)
}

fn application_share(limit: u64) -> u64 {
    limit.div_ceil(APPLICATION_DIVISOR).clamp(APPLICATION_MIN, APPLICATION_MAX)
}

/// The descriptors that a store needs besides those of segments.
fn overhead(shards: u64) -> u64 {
    ROOT + DISK * (shards + 1) + REMOVAL + SCANS + (DESCRIPTORS_OF_ITS_OWN as u64 + SHORT_LIVED) * shards
}

/// The segment descriptors for all shards of one of `drives`, given the process's limit and the configured number.
fn share(process_limit: Option<u64>, drives: usize, wanted: Option<usize>, shards: usize) -> Result<usize, OpenError> {
    let shards = shards as u64;
    let process_limit = process_limit.unwrap_or(u64::MAX);
    let fixed = overhead(shards);
    let min = DESCRIPTORS_MIN as u64 * shards;
    let limit = process_limit / drives as u64;
    let left = limit.saturating_sub(application_share(limit)).saturating_sub(fixed);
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
    use crate::Config;

    fn config(root: impl AsRef<Path>) -> Config {
        Config { shards: 1, segment_bytes: 16 << 20, ..Config::new(root.as_ref()) }
    }

    fn reserve(account: &'static Account, options: impl Into<Config>, limit: u64) -> DescriptorBudget {
        account.reserve(&options.into().check().expect("valid"), Some(limit)).expect("a budget")
    }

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

    #[test]
    fn several_stores_leave_the_application_its_share() {
        static ACCOUNT: Account = Account::new();
        let stores = ["a", "b", "c", "d"].map(|root| reserve(&ACCOUNT, config(root), 20_000));
        assert!(reserved(&ACCOUNT.entries(), None) <= 20_000 - APPLICATION_MAX);
        assert_eq!(stores.map(|store| store.config.descriptors_max), [10_000, 4_450, 2_206, 1_084].map(Some));
        assert!(ACCOUNT.entries().is_empty());
    }

    #[test]
    fn a_store_opens_when_nothing_is_left() {
        static ACCOUNT: Account = Account::new();
        let _first = reserve(&ACCOUNT, config("a"), 1_024);
        let granted = |config| reserve(&ACCOUNT, config, 1_024).config.descriptors_max;
        assert_eq!(granted(config("b")), Some(64));
        assert_eq!(granted(Config { shards: 16, ..config("b") }), Some(16 * DESCRIPTORS_MIN));
        assert_eq!(granted(Config { descriptors_max: Some(500), ..config("b") }), Some(500));
        assert_eq!(granted(config("a")), Some(730), "it waits for the lock, and then replaces the first");
    }

    #[test]
    fn the_drives_of_a_node_keep_equal_budgets() {
        static ACCOUNT: Account = Account::new();
        for limit in [1_024, 4_099, 20_000, 1 << 20] {
            let drives = ["a", "b", "c"].map(|root| reserve(&ACCOUNT, config(root).one_of(3), limit));
            for drive in &drives {
                assert_eq!(drive.config.descriptors_max, share(Some(limit), 3, None, 1).ok());
            }
        }
    }

    #[test]
    fn the_descriptor_table_holds_all_budgets_from_the_start() {
        let budgets = ["a", "b"].map(|root| budget(&config(root).check().expect("valid")));
        let wanted: u64 = budgets.into_iter().map(|budget| budget.expect("a budget").reservation.entry.1).sum();
        let status = std::fs::read_to_string("/proc/self/status").expect("readable");
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).expect("listed");
        let size: u64 = size.trim().parse().expect("a number");
        assert!(size >= wanted.min(open_files().unwrap_or(u64::MAX)), "{size} slots for {wanted} descriptors");
    }
}
