//! When a store's threads sync their background writes. They use the same times, so that their flushes coincide.

use super::{IDLE_NS, Scheduler, sleep_until};
use crate::config::{CheckedConfig, WriteCache};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use strandline_disk::Disk;

/// The longest time between checkpoints. It is halved until at most `INTERVAL_BYTES` are appended in it, since the
/// removal of that much data waits for each of several checkpoints.
const INTERVAL_NS: u64 = 1_000_000_000;
const INTERVAL_BYTES: u64 = 96 << 20;
const HALVINGS_MAX: u32 = 5;
/// After a pause in commits of this length, nothing waits for the interval.
const PAUSE_NS: u64 = 100_000_000;
/// The removal thread writes this fraction (1/n) of the interval before a checkpoint, and waits as long after its start.
const MARGIN_FRACTION: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    write_cache: WriteCache,
    /// With `erase_within`, the longest interval. Erasing a record can take several checkpoints.
    interval_max_ns: Option<u64>,
    halvings: AtomicU32,
    /// When a shard last started a full checkpoint.
    started_ns: AtomicU64,
    /// Every direct write and change of a name that completed before this time is durable.
    committed_ns: AtomicU64,
}

impl Checkpoints {
    pub(super) fn new(config: &CheckedConfig) -> Checkpoints {
        let interval_max_ns = config.erase_step().and_then(|step| (step / 8).as_nanos().try_into().ok());
        Checkpoints { write_cache: config.write_cache(), interval_max_ns, ..Checkpoints::default() }
    }

    /// Adapts the interval to the appended bytes per second.
    pub(super) fn follow(&self, rate: u64) {
        let halvings = rate.div_ceil(INTERVAL_BYTES).next_power_of_two().ilog2();
        self.halvings.store(halvings.min(HALVINGS_MAX), Relaxed);
    }

    fn interval_ns(&self) -> u64 {
        (INTERVAL_NS >> self.halvings.load(Relaxed)).min(self.interval_max_ns.unwrap_or(u64::MAX))
    }

    fn has_started_since(&self, since_ns: u64) -> bool {
        self.started_ns.load(Relaxed) > since_ns
    }
}

impl Scheduler {
    /// Whether the store treats its drive as having a volatile write cache.
    pub(crate) fn has_write_cache(&self, disk: &impl Disk) -> bool {
        self.checkpoints.write_cache == WriteCache::Auto && disk.capabilities().drive.has_volatile_cache()
    }

    /// When background writes that have waited since `since_ns` are synced.
    pub(crate) fn checkpoint_ns(&self, disk: &impl Disk, since_ns: u64) -> u64 {
        if !self.has_write_cache(disk) {
            return 0;
        }
        self.paused_ns().min(since_ns.next_multiple_of(self.checkpoints.interval_ns()))
    }

    fn paused_ns(&self) -> u64 {
        self.busy_until_ns.load(Relaxed).saturating_sub(IDLE_NS - PAUSE_NS)
    }

    /// Records the start of a full checkpoint. If one comes early, the removal thread does not wait for the next.
    pub(crate) fn note_checkpoint(&self, now_ns: u64) {
        self.checkpoints.started_ns.fetch_max(now_ns, Relaxed);
    }

    /// Records a successful commit of the whole file system.
    pub(crate) fn note_filesystem_commit(&self, started_ns: u64) {
        self.checkpoints.committed_ns.fetch_max(started_ns, SeqCst);
    }

    /// Waits until shortly before the checkpoint after `since_ns`, or until the work `is_needed`.
    pub(crate) async fn approach_checkpoint(&self, disk: &impl Disk, since_ns: u64, is_needed: impl Fn() -> bool) {
        let interval_ns = self.checkpoints.interval_ns();
        let lead_ns = if disk.commits_in_order() { interval_ns / MARGIN_FRACTION } else { 0 };
        let until_ns = (since_ns + lead_ns).next_multiple_of(interval_ns) - lead_ns;
        self.wait_while_committing(disk, until_ns, || self.checkpoints.has_started_since(since_ns) || is_needed())
            .await;
    }

    /// Waits until a shard has committed the file system, and returns true. Returns false when the caller has to sync
    /// its completed writes itself: at the next checkpoint, or once they are needed.
    pub(crate) async fn await_filesystem_commit(&self, disk: &impl Disk, is_needed: impl Fn() -> bool) -> bool {
        let since_ns = disk.now().boot_ns;
        let interval_ns = self.checkpoints.interval_ns();
        let grace_ns = if disk.commits_in_order() { interval_ns / MARGIN_FRACTION } else { 0 };
        let is_committed = || self.checkpoints.committed_ns.load(SeqCst) > since_ns;
        let until_ns = since_ns.next_multiple_of(interval_ns) + grace_ns;
        let has_company = || !disk.commits_in_order() && self.checkpoints.has_started_since(since_ns);
        self.wait_while_committing(disk, until_ns, || is_committed() || has_company() || is_needed()).await;
        is_committed()
    }

    async fn wait_while_committing(&self, disk: &impl Disk, until_ns: u64, ends_early: impl Fn() -> bool) {
        if self.has_write_cache(disk) {
            sleep_until(disk, disk.now().boot_ns, until_ns, |now_ns| ends_early() || self.paused_ns() <= now_ns).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_shrinks_as_appends_speed_up() {
        let checkpoints = Checkpoints::default();
        for (mib_per_second, expected_ms) in [(0, 1_000), (96, 1_000), (97, 500), (700, 125), (1 << 20, 31)] {
            checkpoints.follow(mib_per_second << 20);
            assert_eq!(checkpoints.interval_ns() / 1_000_000, expected_ms, "{mib_per_second} MiB/s");
        }
    }
}
