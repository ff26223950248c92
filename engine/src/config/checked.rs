//! Validates each setting and the constraints between settings, and derives values from them.

use super::{Config, LogOptions, WriteCache, WriteRoute};
use super::{Preallocate, SyncMode};
use crate::format::batch::HEADER_BYTES;
use crate::format::index;
use crate::id::Offset;
use crate::policy::{HOST_FIELD_BYTES_MAX, HOST_FIELDS_MAX, is_own_field};
use std::time::Duration;
use strandline_disk::{BLOCK, HostClock};

/// The minimum segment descriptors per shard: enough for an active segment, its successor and one more segment.
pub const DESCRIPTORS_MIN: usize = 8;
/// Descriptors each shard reserves for the root directory, the manifest and the audit log.
pub const DESCRIPTORS_OF_ITS_OWN: usize = 8;

/// A log's write-back backlog below this size is not worth a write and a sync of its own, so it may be moved to the
/// shard's spill file instead.
pub(crate) const SPILL_BELOW_BYTES: usize = 32 << 10;
const SPILL_FROM_MIN: usize = 256;
const WRITE_BACK_BYTES_PER_LOG: usize = 18 << 10;
/// It grows faster at first, since logs that are too few to be spilled need larger writes on a drive that limits requests.
const UNSPILLED_BYTES_PER_LOG: usize = 104 << 10;

pub(crate) const UPLOAD_PARTS_MIN: usize = 5;
pub(crate) const JOURNAL_BYTES_MIN: u64 = 64 << 10;

/// The smallest segment, in bytes.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// A log rejects appends from this offset on, which leaves headroom for those in flight.
pub(crate) const OFFSET_MAX: Offset = Offset(1 << 62);

/// The smallest arena, which holds four of the chunks that I/O other than commits uses.
const ARENA_BYTES_MIN: usize = 1 << 20;

/// The arena size for two commits of `commit_bytes`: one in flight and one being encoded.
fn arena_bytes_for(commit_bytes: u64) -> u64 {
    2 * commit_bytes.next_power_of_two()
}

/// A configuration validated by [`Config::check`].
#[derive(Clone, Debug)]
pub struct CheckedConfig {
    config: Config,
    /// How far the default write-back buffer may grow under a memory limit.
    write_back_bytes_max: Option<usize>,
}

impl From<CheckedConfig> for Config {
    fn from(checked: CheckedConfig) -> Config {
        checked.config
    }
}

impl std::ops::Deref for CheckedConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl Config {
    /// Validates each field and the constraints between fields.
    ///
    /// # Errors
    /// The first violation, naming the field, its value and the fix.
    pub fn check(self) -> Result<CheckedConfig, ConfigError> {
        let block = BLOCK as u64;
        in_range("segment_bytes", self.segment_bytes, SEGMENT_BYTES_MIN, 4 << 30)?;
        in_range("batch_bytes_max", u64::from(self.batch_bytes_max), 1, 64 << 20)?;
        in_range("batch_records_max", u64::from(self.batch_records_max), 1, 1 << 24)?;
        in_range("commit_bytes_max", u64::from(self.commit_bytes_max), block, 128 << 20)?;
        in_range("outstanding_max", self.outstanding_max as u64, 1, 1 << 20)?;
        in_range("outstanding_bytes_max", self.outstanding_bytes_max as u64, 1, 1 << 40)?;
        in_range("read_bytes_max", u64::from(self.read_bytes_max), 1, 64 << 20)?;
        in_range("arena_bytes", self.arena_bytes as u64, ARENA_BYTES_MIN as u64, 1 << 34)?;
        in_range("manifest_bytes", self.manifest_bytes, 64 << 10, 1 << 30)?;
        multiple_of("manifest_bytes", self.manifest_bytes, 2 * block)?;
        in_range("audit_bytes", self.audit_bytes, 64 << 10, 64 << 20)?;
        multiple_of("audit_bytes", self.audit_bytes, 4 * block)?;
        in_range("host_fields (count)", self.host_fields.len() as u64, 0, HOST_FIELDS_MAX as u64)?;
        for name in &self.host_fields {
            in_range("host_fields (bytes of a name)", name.len() as u64, 1, HOST_FIELD_BYTES_MAX as u64)?;
            if is_own_field(name) || self.host_fields.iter().filter(|other| *other == name).count() > 1 {
                return Err(ConfigError::FieldTaken { name: name.clone() });
            }
        }
        in_range("logs_max", self.logs_max as u64, 1, 1 << 20)?;
        in_range("shards", self.shards as u64, 1, 64)?;
        in_range("commit_depth", self.commit_depth as u64, 1, 32)?;
        in_range("linger (us)", micros(self.linger), 0, 1_000_000)?;
        in_range("gather (us)", micros(self.gather), 0, 10_000)?;
        in_range("flush_interval (us)", micros(self.flush_interval), 100, 3_600_000_000)?;
        in_range("flush_bytes", u64::from(self.flush_bytes), block, 64 << 20)?;
        in_range("spin (us)", micros(self.spin), 0, 10_000)?;
        in_range("tail_cache_bytes", self.tail_cache_bytes as u64, 0, 1 << 36)?;
        in_range("spare_bytes_max", self.spare_bytes_max, 0, 1 << 50)?;
        for (field, bytes) in [("free_soft_bytes", self.free_soft_bytes), ("free_hard_bytes", self.free_hard_bytes)] {
            in_range(field, bytes.unwrap_or(0), 0, 1 << 50)?;
        }
        in_range("reserve_bytes", self.reserve_bytes, 0, 1 << 40)?;
        in_range("removal_batch", self.removal_batch as u64, 1, 128)?;
        in_range("removal_workers", u64::from(self.removal_workers), 1, 8)?;
        in_range("removal_budget (us)", micros(self.removal_budget), 50, 1_000_000)?;
        in_range("removal_bytes_per_second_min", self.removal_bytes_per_second_min, 1 << 20, 1 << 40)?;
        in_range("scrub_bytes_per_second", self.scrub_bytes_per_second, 64 << 10, 1 << 40)?;
        let compaction = self.compaction_bytes_per_second.unwrap_or(1 << 40);
        in_range("compaction_bytes_per_second", compaction, 64 << 10, 1 << 40)?;
        if let Some(age) = self.segment_max_age {
            let age_ms = age.as_millis().try_into().unwrap_or(u64::MAX);
            in_range("segment_max_age (ms)", age_ms, 60_000, u64::MAX / 1_000_000)?;
        }
        self.check_descriptors()?;
        self.check_optional()?;
        let batch = ("batch_bytes_max", u64::from(self.batch_bytes_max));
        let batch_on_disk = (batch.1 + HEADER_BYTES as u64).next_multiple_of(8);
        // The header block of a new segment and the kept part of the tail block go into the same write.
        let commit = ("commit_bytes_max", u64::from(self.commit_bytes_max));
        large_enough(commit, batch_on_disk.next_multiple_of(block) + 2 * block, batch)?;
        large_enough(("segment_bytes", self.segment_bytes), segment_bytes_for(batch_on_disk), batch)?;
        large_enough(("outstanding_bytes_max", self.outstanding_bytes_max as u64), batch.1, batch)?;
        if let (Some(soft), Some(hard)) = (self.free_soft_bytes.filter(|soft| *soft > 0), self.free_hard_bytes) {
            large_enough(("free_soft_bytes", soft), hard, ("free_hard_bytes", hard))?;
        }
        large_enough(("arena_bytes", self.arena_bytes as u64), arena_bytes_for(commit.1), commit)?;
        Ok(CheckedConfig { config: self, write_back_bytes_max: None })
    }

    /// Raises `batch_bytes_max` to at least `bytes`, and the sizes that depend on it.
    pub fn allow_batches_of(&mut self, bytes: u32) {
        self.batch_bytes_max = self.batch_bytes_max.max(bytes);
        // `check` refuses a larger batch.
        let on_disk =
            (u64::from(self.batch_bytes_max.min(64 << 20)) + HEADER_BYTES as u64).next_multiple_of(BLOCK as u64);
        self.commit_bytes_max = self.commit_bytes_max.max(on_disk as u32 + 3 * BLOCK as u32);
        self.segment_bytes = self.segment_bytes.max(segment_bytes_for(on_disk).next_power_of_two());
        self.outstanding_bytes_max = self.outstanding_bytes_max.max(2 * on_disk as usize);
        self.arena_bytes = self.arena_bytes.max(arena_bytes_for(self.commit_bytes_max.into()) as usize);
    }

    fn check_optional(&self) -> Result<(), ConfigError> {
        if let Some(bytes) = self.journal_bytes {
            in_range("journal_bytes", bytes, JOURNAL_BYTES_MIN, 64 << 30)?;
            multiple_of("journal_bytes", bytes, BLOCK as u64)?;
        }
        if let Some(bytes) = self.write_back_bytes {
            in_range("write_back_bytes", bytes as u64, 16 << 10, 64 << 30)?;
        }
        in_range("io_threads_max", self.io_threads_max.unwrap_or(1) as u64, 1, 1 << 16)?;
        in_range("block_cache_bytes", self.block_cache_bytes.unwrap_or(0) as u64, 0, 1 << 40)?;
        in_range("spare_max_age (s)", self.spare_max_age.as_secs(), 1, 366 * 86_400)?;
        in_range("erase_within (s)", self.erase_within.map_or(1, |time| time.as_secs()), 1, 366 * 86_400)
    }

    fn check_descriptors(&self) -> Result<(), ConfigError> {
        let idle_ms = self.idle_close_after.map_or(1, |after| after.as_millis().try_into().unwrap_or(u64::MAX));
        in_range("idle_close_after (ms)", idle_ms, 1, u64::MAX / 1_000_000)?;
        let Some(most) = self.descriptors_max.map(|most| most as u64) else { return Ok(()) };
        in_range("descriptors_max", most, DESCRIPTORS_MIN as u64, 1 << 20)?;
        large_enough(("descriptors_max", most), (self.shards * DESCRIPTORS_MIN) as u64, ("shards", self.shards as u64))
    }
}

/// The size class for `segment_bytes`: the next power of two, at least 64 KiB. Files in a class are interchangeable.
#[must_use]
pub fn grade(segment_bytes: u64) -> u64 {
    segment_bytes.max(SEGMENT_BYTES_MIN).next_power_of_two()
}

impl CheckedConfig {
    /// Validates per-log options.
    ///
    /// # Errors
    /// As [`Config::check`].
    pub fn check_log(&self, options: &LogOptions) -> Result<(), ConfigError> {
        let segment_bytes = options.segment_bytes.unwrap_or(self.segment_bytes);
        let segment_max_age = options.segment_max_age.unwrap_or(self.segment_max_age);
        in_range("begins_at", options.begins_at.0, 0, OFFSET_MAX.0)?;
        if segment_bytes == self.segment_bytes && segment_max_age == self.segment_max_age {
            return Ok(());
        }
        Config { segment_bytes, segment_max_age, ..self.config.clone() }.check().map(drop)
    }

    /// The largest payload that fits a commit and the queue. It is at least `batch_bytes_max`.
    pub(crate) fn stored_batch_bytes_max(&self) -> u32 {
        let commit = self.commit_bytes_max as usize / BLOCK * BLOCK - 2 * BLOCK - HEADER_BYTES;
        commit.min(self.outstanding_bytes_max).min(crate::format::batch::PAYLOAD_BYTES_MAX as usize) as u32
    }

    /// The smallest segment size that fits the largest batch, in bytes.
    #[must_use]
    pub fn segment_bytes_min(&self) -> u64 {
        let batch = (u64::from(self.batch_bytes_max) + HEADER_BYTES as u64).next_multiple_of(8);
        segment_bytes_for(batch)
    }

    /// The maximum bytes past a log's durable end at a crash: two maximum-size commits, the unflushed data and one
    /// shared block. This also limits in-flight commits, regardless of `commit_depth`.
    #[must_use]
    pub fn look_ahead(&self) -> u64 {
        let in_flight = 2 * u64::from(self.commit_bytes_max) + u64::from(self.flush_bytes);
        in_flight.next_multiple_of(BLOCK as u64) + BLOCK as u64
    }

    /// The minimum size to which the arena may shrink under tight system limits, in bytes.
    #[must_use]
    pub fn arena_bytes_min(&self) -> usize {
        (arena_bytes_for(u64::from(self.commit_bytes_max)) as usize).max(ARENA_BYTES_MIN)
    }

    /// Replaces the memory settings, to fit a memory limit.
    pub(crate) fn with_memory(
        self,
        arena_bytes: usize,
        tail_cache_bytes: usize,
        outstanding_bytes_max: usize,
        write_back_bytes: usize,
    ) -> CheckedConfig {
        let write_back_bytes = Some(write_back_bytes);
        let config = Config { arena_bytes, tail_cache_bytes, outstanding_bytes_max, write_back_bytes, ..self.config };
        CheckedConfig { config, ..self }
    }

    /// The file descriptor budget of one shard.
    #[must_use]
    pub fn descriptors_of_a_shard(&self) -> usize {
        self.descriptors_max.map_or(usize::MAX, |most| (most / self.shards).saturating_add(DESCRIPTORS_OF_ITS_OWN))
    }

    /// A copy with the descriptor budget that was computed at open.
    pub(crate) fn with_descriptors(&self, most: usize) -> CheckedConfig {
        CheckedConfig { config: Config { descriptors_max: Some(most), ..self.config.clone() }, ..*self }
    }

    /// The configured journal size, or `None` if the store sizes the journal itself.
    #[must_use]
    pub fn journal_bytes(&self) -> Option<u64> {
        self.journal_bytes
    }

    /// The size of a shard's write-back buffer.
    #[must_use]
    pub fn write_back_bytes(&self) -> usize {
        self.write_back_bytes.unwrap_or((2 * self.arena_bytes).min(64 << 20))
    }

    /// The write-back buffer's size while `backlogs` logs use it. The default grows, so that writes stay large enough.
    pub(crate) fn write_back_bytes_for(&self, backlogs: usize) -> usize {
        let least = self.write_back_bytes();
        let most = self.write_back_bytes_max.or(self.write_back_bytes).unwrap_or(3 * least);
        let unspilled = backlogs.saturating_mul(UNSPILLED_BYTES_PER_LOG).min(least / 8 * 13);
        backlogs.saturating_mul(WRITE_BACK_BYTES_PER_LOG).max(unspilled).min(most).max(least)
    }

    pub(crate) fn with_write_back_bytes_max(mut self, bytes: usize) -> CheckedConfig {
        self.write_back_bytes_max = Some(bytes);
        self
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring
    }

    /// How many stores, one per drive, share the process's resources.
    pub(crate) fn drives(&self) -> usize {
        self.drives.max(1)
    }

    /// The most parts of segments that are uploaded at once.
    pub(crate) fn upload_parts_max(&self) -> usize {
        (self.block_cache_bytes() >> 24).clamp(UPLOAD_PARTS_MIN, 128)
    }

    /// The bytes of free write-back pages that a shard keeps for reuse.
    pub(crate) fn page_pool_bytes(&self) -> usize {
        self.write_back_bytes() / 16
    }

    /// The size of all shards' block caches together. Opening a store decides the default.
    #[must_use]
    pub fn block_cache_bytes(&self) -> usize {
        let share = self.block_cache_bytes.unwrap_or(self.shards * self.arena_bytes) / self.shards;
        share.checked_ilog2().map_or(0, |bits| self.shards << bits)
    }

    /// The block cache size if the user configured one, and otherwise 0.
    pub(crate) fn chosen_block_cache_bytes(&self) -> usize {
        self.block_cache_bytes.map_or(0, |_| self.block_cache_bytes())
    }

    /// Sizes the block cache for a process that may use `memory_bytes`. If that is a hard limit (`is_limit`), a
    /// configured size is capped too.
    pub(crate) fn with_block_cache_for(mut self, memory_bytes: u64, is_limit: bool) -> CheckedConfig {
        let (default, most) = ((memory_bytes / 32).min(4 << 30), if is_limit { memory_bytes / 4 } else { u64::MAX });
        let bytes = self.block_cache_bytes.map_or(default, |bytes| most.min(bytes as u64));
        self.config.block_cache_bytes = Some(bytes as usize);
        self
    }

    /// The deadline for erasing deleted records, if set.
    #[must_use]
    pub fn erase_within(&self) -> Option<Duration> {
        self.erase_within
    }

    /// The bucket for tiered storage, if set.
    #[must_use]
    pub fn bucket(&self) -> Option<&std::sync::Arc<dyn crate::remote::Bucket>> {
        self.remote.as_ref().map(|bucket| &bucket.0)
    }

    /// The source of the master keys, if set.
    #[must_use]
    pub fn key_provider(&self) -> Option<&std::sync::Arc<dyn crate::encryption::KeyProvider>> {
        self.encryption.as_ref().map(|keys| &keys.0)
    }

    /// How long a spare file is kept.
    #[must_use]
    pub fn spare_max_age(&self) -> Duration {
        if self.erase_step().is_some() { Duration::ZERO } else { self.spare_max_age }
    }

    pub(crate) fn default_retention(&self) -> crate::policy::DefaultRetention {
        self.default_retention
    }

    /// A quarter of `erase_within`. Erasure waits for at most two such steps, which leaves half the time for its I/O.
    pub(crate) fn erase_step(&self) -> Option<Duration> {
        self.erase_within.map(|delay| delay / 4)
    }

    /// The incarnation that names a saved copy of a torn tail, or `None` if no copies are kept.
    pub(crate) fn torn_copy(
        &self,
        store_incarnation: crate::id::StoreIncarnation,
    ) -> Option<crate::id::StoreIncarnation> {
        self.erase_step().is_none().then_some(store_incarnation)
    }

    /// Whether the settings call for a journal. Without preallocation, nothing would reserve the space for write-back
    /// before the acknowledgement.
    pub(crate) fn wants_journal(&self) -> bool {
        self.sync == SyncMode::Auto && self.preallocate != Preallocate::Off
    }

    /// Whether a journal starts small, and is replaced by a larger one when the store gets busy.
    pub(crate) fn grows_journal(&self) -> bool {
        self.journal_bytes().is_none() && self.erase_step().is_none()
    }

    /// How appends reach their segments.
    #[must_use]
    pub fn write_route(&self) -> WriteRoute {
        self.write_route
    }

    /// Whether the detection of the drive's write cache is overridden.
    #[must_use]
    pub fn write_cache(&self) -> WriteCache {
        self.write_cache
    }

    /// The process's budget of I/O workers, if this store sets it.
    #[must_use]
    pub fn io_threads_max(&self) -> Option<usize> {
        self.io_threads_max
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn route_changes(&self) -> Option<u64> {
        self.route_changes
    }

    /// Whether changes stay in memory, and are dropped when the store closes.
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// Once this many logs await write-back, a shard may move small backlogs from memory to its spill file. With
    /// `erase_within` it never does.
    pub(crate) fn spill_from(&self) -> usize {
        let backlogs = (self.write_back_bytes() / SPILL_BELOW_BYTES).max(SPILL_FROM_MIN);
        #[cfg(feature = "simulation")]
        let backlogs = self.spill_from.unwrap_or(backlogs);
        if self.erase_step().is_some() { usize::MAX } else { backlogs }
    }

    /// The clocks that the store reads.
    pub(crate) fn host_clock(&self) -> HostClock {
        #[cfg(feature = "simulation")]
        return self.clock.clone();
        #[cfg(not(feature = "simulation"))]
        HostClock::default()
    }

    /// Whether this defect is injected.
    #[cfg(feature = "simulation")]
    pub(crate) fn sabotaged(&self, sabotage: super::Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }
}

/// The smallest segment that holds its header, a batch of this size, a durable marker (an empty batch), the index and
/// the footer. The space reserved for the index grows with the segment, hence the loop.
fn segment_bytes_for(batch_on_disk: u64) -> u64 {
    let mut bytes = 0;
    loop {
        let content = BLOCK as u64 + batch_on_disk + HEADER_BYTES as u64 + index::reserve_bytes(bytes);
        let needed = content.next_multiple_of(BLOCK as u64);
        if needed <= bytes {
            return bytes;
        }
        bytes = needed;
    }
}

fn in_range(field: &'static str, value: u64, low: u64, high: u64) -> Result<(), ConfigError> {
    if (low..=high).contains(&value) { Ok(()) } else { Err(ConfigError::OutOfRange { field, value, low, high }) }
}

/// Saturates, so that a huge duration does not wrap into its range.
fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

fn multiple_of(field: &'static str, value: u64, unit: u64) -> Result<(), ConfigError> {
    if value.is_multiple_of(unit) { Ok(()) } else { Err(ConfigError::NotAMultiple { field, value, unit }) }
}

fn large_enough(larger: (&'static str, u64), needed: u64, smaller: (&'static str, u64)) -> Result<(), ConfigError> {
    if larger.1 >= needed {
        return Ok(());
    }
    Err(ConfigError::TooSmallFor {
        larger: larger.0,
        larger_value: larger.1,
        needed,
        smaller: smaller.0,
        smaller_value: smaller.1,
    })
}

/// An invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A value is outside its range.
    #[error("{field} = {value} is out of range: set it from {low} to {high}")]
    OutOfRange {
        /// The field.
        field: &'static str,
        /// Its value.
        value: u64,
        /// The smallest legal value.
        low: u64,
        /// The largest legal value.
        high: u64,
    },
    /// A value is not a multiple of its required unit.
    #[error("{field} = {value} must be a multiple of {unit}")]
    NotAMultiple {
        /// The field.
        field: &'static str,
        /// Its value.
        value: u64,
        /// The unit.
        unit: u64,
    },
    /// A name in `host_fields` is a duplicate or a built-in policy field.
    #[error("host_fields entry {name:?} is a duplicate or a built-in field: choose a unique name")]
    FieldTaken {
        /// The name.
        name: String,
    },
    /// Two fields contradict each other.
    #[error(
        "{larger} = {larger_value} must be at least {needed} for {smaller} = {smaller_value}: raise {larger} or lower {smaller}"
    )]
    TooSmallFor {
        /// The field that is too small.
        larger: &'static str,
        /// Its value.
        larger_value: u64,
        /// The minimum value required.
        needed: u64,
        /// The field that imposes the minimum.
        smaller: &'static str,
        /// Its value.
        smaller_value: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_can_work() {
        Config::new("x").check().expect("defaults");
    }

    #[test]
    fn a_refusal_names_the_field_and_the_value() {
        let refuse = |change: &dyn Fn(&mut Config)| {
            let mut config = Config::new("x");
            change(&mut config);
            config.check().expect_err("a refusal").to_string()
        };
        assert_eq!(
            refuse(&|c| c.segment_bytes = 4096),
            "segment_bytes = 4096 is out of range: set it from 65536 to 4294967296"
        );
        assert_eq!(refuse(&|c| c.manifest_bytes += 1), "manifest_bytes = 8388609 must be a multiple of 8192");
        assert!(refuse(&|c| c.commit_bytes_max = 1 << 20).contains("for batch_bytes_max = 1048576"));
        assert!(refuse(&|c| c.removal_budget = Duration::from_secs(18_446_744_073_710)).contains("removal_budget"));
        assert!(refuse(&|c| c.segment_bytes = 1 << 20).contains("for batch_bytes_max"));
        assert!(refuse(&|c| c.arena_bytes = 1 << 20).contains("for commit_bytes_max"));
        assert!(
            refuse(&|c| (c.free_soft_bytes, c.free_hard_bytes) = (Some(5), Some(6)))
                .contains("free_soft_bytes = 5 must be at least 6 for free_hard_bytes = 6")
        );
        assert!(refuse(&|c| c.outstanding_max = 0).contains("outstanding_max = 0"));
    }
}
