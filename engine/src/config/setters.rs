//! Setters of [`Config`] that can be chained.

use super::{Config, WriteCache, WriteRoute};
use crate::encryption::KeyProvider;
use crate::host::{SharedBucket, SharedKeys};
use crate::policy::DefaultRetention;
use crate::remote::Bucket;
use std::sync::Arc;
use std::time::Duration;

impl Config {
    /// Changes any fields within a chain of setters.
    ///
    /// `change` may assign a whole new `Config`. That must not expose or delete records by accident, so `encryption`,
    /// `remote`, `erase_within` and `default_retention` keep their values if `change` leaves them at their defaults.
    #[must_use]
    pub fn configure(self, change: impl FnOnce(&mut Config)) -> Config {
        let mut changed = self.clone();
        change(&mut changed);
        changed.encryption = changed.encryption.or(self.encryption);
        changed.remote = changed.remote.or(self.remote);
        changed.erase_within = changed.erase_within.or(self.erase_within);
        if changed.default_retention == DefaultRetention::default() {
            changed.default_retention = self.default_retention;
        }
        changed
    }

    /// Sets [`journal_bytes`](field@Config::journal_bytes).
    #[must_use]
    pub fn journal_bytes(self, bytes: u64) -> Config {
        Config { journal_bytes: Some(bytes), ..self }
    }

    /// Sets [`write_back_bytes`](field@Config::write_back_bytes).
    #[must_use]
    pub fn write_back_bytes(self, bytes: usize) -> Config {
        Config { write_back_bytes: Some(bytes), ..self }
    }

    /// Sets [`block_cache_bytes`](field@Config::block_cache_bytes).
    #[must_use]
    pub fn block_cache_bytes(self, bytes: usize) -> Config {
        Config { block_cache_bytes: Some(bytes), ..self }
    }

    /// Sets [`spare_max_age`](field@Config::spare_max_age).
    #[must_use]
    pub fn spare_max_age(self, age: Duration) -> Config {
        Config { spare_max_age: age, ..self }
    }

    /// Sets [`erase_within`](field@Config::erase_within).
    #[must_use]
    pub fn erase_within(self, delay: Duration) -> Config {
        Config { erase_within: Some(delay), ..self }
    }

    /// Sets [`write_route`](field@Config::write_route).
    #[must_use]
    pub fn write_route(self, route: WriteRoute) -> Config {
        Config { write_route: route, ..self }
    }

    /// Sets [`write_cache`](field@Config::write_cache).
    #[must_use]
    pub fn write_cache(self, cache: WriteCache) -> Config {
        Config { write_cache: cache, ..self }
    }

    /// Sets [`io_threads_max`](field@Config::io_threads_max).
    #[must_use]
    pub fn io_threads_max(self, threads: usize) -> Config {
        Config { io_threads_max: Some(threads), ..self }
    }

    /// Sets [`default_retention`](field@Config::default_retention).
    #[must_use]
    pub fn default_retention(self, retention: DefaultRetention) -> Config {
        Config { default_retention: retention, ..self }
    }

    /// Sets [`remote`](field@Config::remote).
    #[must_use]
    pub fn remote(self, bucket: Arc<dyn Bucket>) -> Config {
        Config { remote: Some(SharedBucket(bucket)), ..self }
    }

    /// Sets [`encryption`](field@Config::encryption).
    #[must_use]
    pub fn encryption(self, keys: Arc<dyn KeyProvider>) -> Config {
        Config { encryption: Some(SharedKeys(keys)), ..self }
    }

    /// Sets [`drives`](field@Config::drives).
    #[must_use]
    pub fn one_of(self, drives: usize) -> Config {
        Config { drives, ..self }
    }

    /// Sets [`is_restoring`](field@Config::is_restoring).
    #[must_use]
    pub fn restoring(self, is_restoring: bool) -> Config {
        Config { is_restoring, ..self }
    }

    /// Sets [`is_dry_run`](field@Config::is_dry_run).
    #[must_use]
    pub fn dry_run(self, is_dry_run: bool) -> Config {
        Config { is_dry_run, ..self }
    }
}

#[cfg(feature = "simulation")]
impl Config {
    /// Sets [`sabotage`](field@Config::sabotage).
    #[must_use]
    pub fn sabotage(self, sabotage: Option<super::Sabotage>) -> Config {
        Config { sabotage, ..self }
    }

    /// Sets [`spill_from`](field@Config::spill_from).
    #[must_use]
    pub fn spill_from(self, backlogs: Option<usize>) -> Config {
        Config { spill_from: backlogs, ..self }
    }

    /// Sets [`route_changes`](field@Config::route_changes).
    #[must_use]
    pub fn change_route_every(self, appends: Option<u64>) -> Config {
        Config { route_changes: appends, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> Config {
        Config::new("store")
    }

    #[test]
    fn invalid_sizes_are_rejected_by_name() {
        for (config, expected) in [
            (defaults().journal_bytes(60 << 10), "journal_bytes = 61440 is out of range"),
            (defaults().journal_bytes(65 << 30), "journal_bytes = 69793218560 is out of range"),
            (defaults().journal_bytes(65_537), "journal_bytes = 65537 must be a multiple of 4096"),
            (defaults().write_back_bytes(16_383), "write_back_bytes = 16383 is out of range"),
        ] {
            let error = config.check().expect_err(expected).to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn checking_keeps_the_smallest_sizes() {
        let config = defaults().journal_bytes(64 << 10).write_back_bytes(16 << 10);
        let checked = config.clone().check().expect("valid");
        assert_eq!((checked.journal_bytes(), checked.write_back_bytes()), (Some(64 << 10), 16 << 10));
        assert_eq!(Config::from(checked), config);
    }

    #[test]
    fn assigning_a_whole_config_keeps_encryption_and_erasure() {
        let before = defaults().encryption(Arc::new(crate::encryption::MasterKey::new([1; 32])));
        let before = before.erase_within(Duration::from_secs(60));
        let after = before.clone().configure(|config| *config = Config { shards: 3, ..Config::new("store") });
        assert_eq!(after, Config { shards: 3, ..before });
    }
}
