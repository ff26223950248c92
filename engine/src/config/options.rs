//! Settings beyond [`Config`], whose fields are fixed.

use super::checked::{in_range, multiple_of};
use super::{CheckedConfig, Config, ConfigError};
use crate::encryption::KeyProvider;
use crate::policy::DefaultRetention;
use crate::remote::Bucket;
use std::sync::Arc;
use std::time::Duration;
use strandline_disk::BLOCK;

pub(crate) const JOURNAL_BYTES_MIN: u64 = 64 << 10;

/// How appends reach their segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WriteRoute {
    /// Whatever is cheapest on this drive now. With bandwidth to spare, that is the journal.
    #[default]
    Auto,
    /// Through the journal, and later to the segment: the fewest requests, but every byte is written twice.
    Journal,
    /// Straight to the segment, once a log has 6 KiB queued. Less than that still goes through the journal.
    Direct,
    /// Through the journal. With thousands of logs, those with little to write back first move it from memory to a
    /// shared spill file.
    Spill,
}

impl WriteRoute {
    /// Its name in settings and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            WriteRoute::Auto => "auto",
            WriteRoute::Journal => "journal",
            WriteRoute::Direct => "direct",
            WriteRoute::Spill => "spill",
        }
    }
}

/// Whether the store treats its drive as having a volatile write cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WriteCache {
    /// As the kernel reports it.
    #[default]
    Auto,
    /// The drive has none, or one that survives a power loss, although the kernel reports one. md RAID and thin LVM
    /// always do. The store still syncs everything, but no longer waits to share flushes.
    Off,
}

/// A [`Config`] with further settings, for [`Store::open_with`](crate::Store::open_with).
///
/// ```
/// use strandline::{Config, Options, Store};
///
/// # let directory = tempfile::tempdir()?;
/// let config = Config::new(directory.path().join("store"));
/// let store = Store::open_with(Options::new(config).write_back_bytes(16 << 20))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Options {
    config: Config,
    extras: Extras,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Extras {
    pub journal_bytes: Option<u64>,
    pub write_back_bytes: Option<usize>,
    /// How far the default buffer may grow under a memory limit.
    pub write_back_bytes_max: Option<usize>,
    pub block_cache_bytes: Option<usize>,
    pub spare_max_age: Option<Duration>,
    pub erase_within: Option<Duration>,
    pub retention: DefaultRetention,
    pub write_route: WriteRoute,
    pub write_cache: WriteCache,
    pub io_threads_max: Option<usize>,
    pub drives: usize,
    pub is_restoring: bool,
    pub is_dry_run: bool,
    pub bucket: Option<ByAddress<dyn Bucket>>,
    pub keys: Option<ByAddress<dyn KeyProvider>>,
    #[cfg(feature = "simulation")]
    pub defect: Option<super::Defect>,
    #[cfg(feature = "simulation")]
    pub spill_from: Option<usize>,
    #[cfg(feature = "simulation")]
    pub route_changes: Option<u64>,
    #[cfg(feature = "simulation")]
    pub new_level: Option<u32>,
}

/// Compares by identity.
#[derive(Debug)]
pub(super) struct ByAddress<T: ?Sized>(pub Arc<T>);

impl<T: ?Sized> Clone for ByAddress<T> {
    fn clone(&self) -> Self {
        ByAddress(self.0.clone())
    }
}

impl<T: ?Sized> PartialEq for ByAddress<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl From<Config> for Options {
    fn from(config: Config) -> Options {
        Options::new(config)
    }
}

impl From<CheckedConfig> for Options {
    fn from(CheckedConfig(config, extras): CheckedConfig) -> Options {
        Options { config, extras }
    }
}

impl Options {
    /// Starts from `config`, with defaults for the rest.
    pub fn new(config: Config) -> Options {
        Options { config, extras: Extras::default() }
    }

    /// Lets the restore that is creating the store open it.
    #[doc(hidden)]
    pub fn restoring(mut self, is_restoring: bool) -> Options {
        self.extras.is_restoring = is_restoring;
        self
    }

    /// Keeps every change in memory, and drops it when the store closes. Only snapshots are written. Recovery and the
    /// migration run as usual, so tools can inspect and back up a store of any format without changing it.
    #[doc(hidden)]
    pub fn dry_run(mut self, is_dry_run: bool) -> Options {
        self.extras.is_dry_run = is_dry_run;
        self
    }

    /// Changes the wrapped [`Config`].
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Options {
        change(&mut self.config);
        self
    }

    /// The size of each shard's journal: a multiple of 4,096 from 64 KiB to 64 GiB. By default it grows with the
    /// number of busy logs, up to four times [`write_back_bytes`](Options::write_back_bytes), but all journals together
    /// take at most 1/32 of the disk and an eighth of its free space.
    pub fn journal_bytes(mut self, bytes: u64) -> Options {
        self.extras.journal_bytes = Some(bytes);
        self
    }

    /// Memory per shard for batches that are in the journal and not yet synced to their segments, 16 KiB to 64 GiB.
    /// Appends wait when it is full. The default is twice `arena_bytes`, at most 64 MiB, and grows to three times that
    /// with thousands of busy logs.
    pub fn write_back_bytes(mut self, bytes: usize) -> Options {
        self.extras.write_back_bytes = Some(bytes);
        self
    }

    /// Memory for data that was read from disk and for read-ahead, up to 1 TiB; 0 disables both. Each shard's part is
    /// rounded down to a power of two. The default is 1/32 of the machine's memory or of the cgroup limit, at most 4
    /// GiB.
    pub fn block_cache_bytes(mut self, bytes: usize) -> Options {
        self.extras.block_cache_bytes = Some(bytes);
        self
    }

    /// How long a deleted segment's file, with its old contents, may wait in the spare pool: 1 s to a year. Default
    /// 5 minutes.
    pub fn spare_max_age(mut self, age: Duration) -> Options {
        self.extras.spare_max_age = Some(age);
        self
    }

    /// Removes deleted records from every file of the open store, except snapshots, within this time: 1 s to a year.
    /// Off by default.
    ///
    /// This turns recycling off, zeroes old journal frames, rewrites partly trimmed segments, and keeps no copies of
    /// truncated or repaired data, not even earlier ones.
    /// A pin, an I/O error or a disk that cannot keep up delays it. It covers
    /// what is deleted while it is set; a batch that a trim splits stays until all of it is trimmed.
    pub fn erase_within(mut self, delay: Duration) -> Options {
        self.extras.erase_within = Some(delay);
        self
    }

    /// Fixes how appends reach their segments. By default the store measures its drive, and chooses.
    pub fn write_route(mut self, route: WriteRoute) -> Options {
        self.extras.write_route = route;
        self
    }

    /// Overrides the detection of the drive's write cache.
    pub fn write_cache(mut self, cache: WriteCache) -> Options {
        self.extras.write_cache = cache;
        self
    }

    /// Calls [`set_io_threads_max`](crate::set_io_threads_max) when the store opens, so it applies to the whole process.
    pub fn io_threads_max(mut self, threads: usize) -> Options {
        self.extras.io_threads_max = Some(threads);
        self
    }

    /// The retention of topics for which no stored policy or global value sets one.
    pub fn default_retention(mut self, retention: DefaultRetention) -> Options {
        self.extras.retention = retention;
        self
    }

    /// The bucket for tiered storage. The store reads evicted segments from it, and a sweeper uploads and evicts them.
    pub fn remote(mut self, bucket: Arc<dyn Bucket>) -> Options {
        self.extras.bucket = Some(ByAddress(bucket));
        self
    }

    /// Makes this one of `drives` stores that share the process's memory, descriptors and cores.
    #[doc(hidden)]
    pub fn one_of(mut self, drives: usize) -> Options {
        self.extras.drives = drives;
        self
    }

    /// Encrypts new appends, and decrypts reads. See [`encryption`](crate::encryption).
    pub fn encryption(mut self, keys: Arc<dyn KeyProvider>) -> Options {
        self.extras.keys = Some(ByAddress(keys));
        self
    }

    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn defect(mut self, defect: Option<super::Defect>) -> Options {
        self.extras.defect = defect;
        self
    }

    /// Lets a shard use its spill file once this many logs await write-back.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn spill_from(mut self, backlogs: Option<usize>) -> Options {
        self.extras.spill_from = backlogs;
        self
    }

    /// Makes a shard switch to the next route after this many appends.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn change_route_every(mut self, appends: Option<u64>) -> Options {
        self.extras.route_changes = appends;
        self
    }

    /// Creates a store at the feature level of an earlier format.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn create_at_level(mut self, level: u32) -> Options {
        self.extras.new_level = Some(level);
        self
    }

    /// Validates all settings.
    ///
    /// # Errors
    /// As [`Config::check`].
    pub fn check(self) -> Result<CheckedConfig, ConfigError> {
        if let Some(bytes) = self.extras.journal_bytes {
            in_range("journal_bytes", bytes, JOURNAL_BYTES_MIN, 64 << 30)?;
            multiple_of("journal_bytes", bytes, BLOCK as u64)?;
        }
        if let Some(bytes) = self.extras.write_back_bytes {
            in_range("write_back_bytes", bytes as u64, 16 << 10, 64 << 30)?;
        }
        in_range("io_threads_max", self.extras.io_threads_max.unwrap_or(1) as u64, 1, 1 << 16)?;
        in_range("block_cache_bytes", self.extras.block_cache_bytes.unwrap_or(0) as u64, 0, 1 << 40)?;
        for (field, time) in
            [("spare_max_age (s)", self.extras.spare_max_age), ("erase_within (s)", self.extras.erase_within)]
        {
            in_range(field, time.map_or(1, |time| time.as_secs()), 1, 366 * 86_400)?;
        }
        Ok(CheckedConfig(self.config.check()?.0, self.extras))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> Options {
        Options::new(Config::new("store"))
    }

    #[test]
    fn invalid_sizes_are_rejected_by_name() {
        for (options, expected) in [
            (defaults().journal_bytes(60 << 10), "journal_bytes = 61440 is out of range"),
            (defaults().journal_bytes(65 << 30), "journal_bytes = 69793218560 is out of range"),
            (defaults().journal_bytes(65_537), "journal_bytes = 65537 must be a multiple of 4096"),
            (defaults().write_back_bytes(16_383), "write_back_bytes = 16383 is out of range"),
        ] {
            let error = options.check().expect_err(expected).to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn checking_keeps_the_smallest_sizes() {
        let options = defaults().journal_bytes(64 << 10).write_back_bytes(16 << 10);
        let checked = options.clone().check().expect("valid");
        assert_eq!((checked.journal_bytes(), checked.write_back_bytes()), (Some(64 << 10), 16 << 10));
        assert_eq!(Options::from(checked), options);
    }
}
