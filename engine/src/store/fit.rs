//! Fits a configuration to the process's limits on memory and file size.

use super::removing;
use crate::config::WriteCache;
use crate::config::{CheckedConfig, grade};
use crate::error::OpenError;
use std::sync::Arc;
use strandline_disk::host::{RootLock, SetupError};

/// The lowest memory limit under which a store opens. Threads, rings, log metadata and the program use most of it.
const MEMORY_BYTES_MIN: u64 = 48 << 20;

/// The manifest size that this minimum includes, which is the default size.
const MANIFEST_BYTES: u64 = 8 << 20;

/// Memory sizes are rounded down to a multiple of this.
const GRANULARITY: u64 = 64 << 10;

/// The setting that determines the store's largest file, and that file's size in bytes.
pub(super) fn largest_file(config: &CheckedConfig) -> (&'static str, u64) {
    let mut largest = ("segment_bytes", grade(config.segment_bytes));
    let others = [
        ("manifest_bytes", config.manifest_bytes),
        ("journal_bytes", config.journal_bytes().unwrap_or(0)),
        ("audit_bytes", config.audit_bytes),
        ("reserve_bytes", config.reserve_bytes),
    ];
    for other in others {
        if other.1 > largest.1 {
            largest = other;
        }
    }
    largest
}

pub(super) fn machine_memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    (info.totalram as u64).saturating_mul(info.mem_unit.into())
}

/// Lowers memory settings to fit the cgroup limit, and returns a warning that lists the changes. Nothing is raised.
///
/// Exceeding the limit causes an OOM kill instead of an error. So arenas get a quarter of it, tail caches and queued
/// payloads an eighth each, and write-back a sixteenth. The rest is left for read results, the application's heap and
/// its fragmentation, and the page cache.
pub(super) fn within_memory(
    config: CheckedConfig,
    limit_bytes: Option<u64>,
) -> Result<(CheckedConfig, Option<String>), OpenError> {
    let (machine, cache) = (machine_memory_bytes() / config.drives() as u64, config.chosen_block_cache_bytes());
    let config = config.with_block_cache_for(limit_bytes.unwrap_or(machine).min(machine), limit_bytes.is_some());
    let Some(limit_bytes) = limit_bytes else { return Ok((config, None)) };
    let (shards, removing) = (config.shards as u64, removing::ARENA_BYTES as u64);
    let pinned = shards * config.arena_bytes_min() as u64 + removing;
    // The manifest is read whole.
    let manifest = config.manifest_bytes.saturating_sub(MANIFEST_BYTES);
    let needed_bytes =
        (MEMORY_BYTES_MIN + manifest).max(4 * pinned).max(8 * shards * u64::from(config.batch_bytes_max));
    if limit_bytes < needed_bytes {
        return Err(OpenError::MemoryLimit { needed_bytes, limit_bytes });
    }
    let (quarter, eighth) = (limit_bytes / 4, limit_bytes / 8);
    let capped = |wanted: usize, share: u64| {
        wanted.min(usize::try_from(share / GRANULARITY * GRANULARITY).unwrap_or(usize::MAX))
    };
    let arena = capped(config.arena_bytes, (quarter - removing) / shards).max(config.arena_bytes_min());
    let tail = capped(config.tail_cache_bytes, eighth / shards);
    let outstanding = capped(config.outstanding_bytes_max, eighth / shards).max(config.batch_bytes_max as usize);
    let write_back = capped(config.write_back_bytes(), eighth / 2 / shards).max(1);
    let mut lowered = Vec::new();
    for (field, wanted, given) in [
        ("arena_bytes", config.arena_bytes, arena),
        ("tail_cache_bytes", config.tail_cache_bytes, tail),
        ("outstanding_bytes_max", config.outstanding_bytes_max, outstanding),
        ("write_back_bytes", config.write_back_bytes(), write_back),
        ("block_cache_bytes", cache, config.block_cache_bytes()),
    ] {
        if given < wanted {
            lowered.push(format!("{field} is {given} instead of {wanted}"));
        }
    }
    let warning = (!lowered.is_empty()).then(|| {
        format!(
            "The memory limit of the control group is {limit_bytes} bytes: {}. If many threads append, set \
             MALLOC_ARENA_MAX=1, or glibc keeps freed payloads for each of them.",
            lowered.join(", ")
        )
    });
    let grown = capped(config.write_back_bytes_for(usize::MAX), eighth / 2 / shards);
    Ok((config.with_memory(arena, tail, outstanding, write_back).with_write_back_bytes_max(grown), warning))
}

/// Locks the root, unless its file system cannot keep what the store would acknowledge.
pub(super) fn lock_root(config: &CheckedConfig) -> Result<Arc<RootLock>, SetupError> {
    let lock = RootLock::acquire(&config.root, config.lock_wait)?;
    // The workspace's tests also run in containers whose only file system is volatile.
    let is_test = cfg!(feature = "simulation") && std::env::var_os("TESTS_ACCEPT_VOLATILE").is_some();
    if !config.accept_volatile && !config.is_dry_run() && !is_test {
        lock.require_durability(config.write_cache() == WriteCache::Off)?;
    }
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn checked(config: Config) -> CheckedConfig {
        config.check().expect("valid")
    }

    #[test]
    fn largest_file_names_the_setting_that_determines_it() {
        let of = |config: Config| largest_file(&checked(config));
        assert_eq!(of(Config::new("store")), ("segment_bytes", 64 << 20));
        assert_eq!(of(Config { segment_bytes: 5 << 20, ..Config::new("store") }), ("segment_bytes", 8 << 20));
        assert_eq!(of(Config { manifest_bytes: 1 << 30, ..Config::new("store") }), ("manifest_bytes", 1 << 30));
        assert_eq!(of(Config { reserve_bytes: 1 << 31, ..Config::new("store") }), ("reserve_bytes", 1 << 31));
        let journal = Config::new("store").journal_bytes(1 << 30).check().expect("valid");
        assert_eq!(largest_file(&journal), ("journal_bytes", 1 << 30));
    }

    #[test]
    fn without_a_limit_or_with_enough_memory_there_is_no_change_or_warning() {
        for limit in [None, Some(1 << 30)] {
            let (config, warning) = within_memory(checked(Config::new("store")), limit).expect("enough");
            // These two are always sized for the memory.
            assert_eq!(
                (Config { block_cache_bytes: None, write_back_bytes: None, ..config.into() }, warning),
                (Config::new("store"), None)
            );
        }
    }

    #[test]
    fn all_threads_share_half_of_the_limit_and_lowered_settings_are_reported() {
        for shards in [1, 2, 4] {
            let wanted = Config { shards, ..Config::new("store") };
            for limit in [48_u64 << 20, 64 << 20, 100 << 20, 256 << 20] {
                let Ok((config, warning)) = within_memory(checked(wanted.clone()), Some(limit)) else {
                    assert!(limit < 4 * (shards as u64 * (4 << 20) + (4 << 20)), "{shards} shards in {limit} bytes");
                    continue;
                };
                let arenas = shards * config.arena_bytes + removing::ARENA_BYTES;
                assert!(arenas as u64 <= limit / 4, "{shards} shards in {limit} bytes");
                assert!((shards * config.tail_cache_bytes) as u64 <= limit / 8);
                assert!((shards * config.outstanding_bytes_max) as u64 <= limit / 8);
                assert!((shards * config.write_back_bytes()) as u64 <= limit / 16);
                let warning = warning.expect("the write-back buffer shrinks at each of these limits");
                assert!(
                    warning.contains(&format!("write_back_bytes is {} instead", config.write_back_bytes())),
                    "{warning}"
                );
                assert_eq!(warning.matches("instead of").count() > 1, *config != wanted, "{warning}");
                (*config).clone().check().expect("what is left can work");
            }
        }
        let (_, warning) = within_memory(checked(Config::new("store")), Some(64 << 20)).expect("enough");
        let warning = warning.expect("a warning");
        assert!(
            warning.contains("is 67108864 bytes: arena_bytes is 12582912 instead of 33554432, tail_cache"),
            "{warning}"
        );
    }

    #[test]
    fn a_limit_below_the_minimum_is_rejected_with_the_required_size() {
        let refused = |config: Config, limit| within_memory(checked(config), Some(limit)).expect_err("too small");
        let small = refused(Config::new("store"), (48 << 20) - 4096);
        assert!(matches!(small, OpenError::MemoryLimit { needed_bytes: 50_331_648, limit_bytes: 50_327_552 }));
        let many = refused(Config { shards: 8, ..Config::new("store") }, 128 << 20);
        assert!(matches!(many, OpenError::MemoryLimit { needed_bytes: 150_994_944, .. }), "{many}");
        within_memory(checked(Config { shards: 8, ..Config::new("store") }), Some(150_994_944)).expect("just enough");
    }
}
