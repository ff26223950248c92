//! Store configuration, validated in full before anything is opened.

mod checked;
mod log_options;
mod sabotage;
mod setters;

pub use checked::{CheckedConfig, ConfigError, DESCRIPTORS_MIN, DESCRIPTORS_OF_ITS_OWN, grade};
pub(crate) use checked::{JOURNAL_BYTES_MIN, OFFSET_MAX, SPILL_BELOW_BYTES, UPLOAD_PARTS_MIN};
pub use log_options::LogOptions;
#[cfg(feature = "simulation")]
pub use sabotage::Sabotage;
pub(crate) use sabotage::sabotaged;

use crate::host::{SharedBucket, SharedFieldRule, SharedHost, SharedKeys, SharedLayout};
use crate::policy::DefaultRetention;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;
#[cfg(feature = "simulation")]
use strandline_disk::HostClock;
use strandline_disk::host::Backend;

pub(crate) const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
pub(crate) const COMPACTION_RATE_DEFAULT: u64 = 256 << 20;

/// How a segment file is allocated before its first append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Preallocate {
    /// The same as `Allocated`.
    Written,
    /// Allocate ahead of the appends, from 128 KiB up to the whole segment.
    Allocated,
    /// Not allocated: the file grows as it is written. Turns the journal off.
    Off,
}

/// Whether to bypass the page cache with `O_DIRECT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectIo {
    /// Use direct I/O if a test write and read succeed on open; otherwise warn and use buffered I/O.
    Auto,
    /// Always buffered.
    Off,
}

/// How writes are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncMode {
    /// Commit all logs of a shard with one write to its journal.
    Auto,
    /// A durable write (RWF_DSYNC) for each log, without the journal.
    Dsync,
    /// A write followed by a file sync for each log, without the journal.
    PerFile,
}

/// How a commit treats the partly filled last block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SmallCommits {
    /// The next commit rewrites the block, keeping its contents. Saves space, but serializes the log's commits.
    Rewrite,
    /// Pad the block so that the next commit starts a new one. Costs up to 4 KiB per commit.
    Pad,
}

/// How the space of deleted segments is returned to the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Removal {
    /// Incrementally, throttled to protect append latency.
    Governed,
    /// Immediately, regardless of append latency.
    Unpaced,
}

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

pub(crate) const SEGMENT_MAX_AGE_DEFAULT: Duration = Duration::from_hours(7 * 24);

/// Another name for [`Config`], which the manual uses where it chains the setters.
pub type Options = Config;

/// Store settings. [`Config::new`] supplies the defaults and [`Config::check`] validates them. Set the fields directly,
/// or chain setters such as [`Config::encryption()`].
///
/// ```
/// use strandline::Config;
///
/// let small = Config { segment_bytes: 1 << 20, ..Config::new("/var/lib/broker") };
/// let refused = small.check().expect_err("the largest batch has to fit");
/// assert!(refused.to_string().contains("raise segment_bytes or lower"));
/// ```
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Config {
    /// The store directory, created if missing. Its parent must exist.
    pub root: PathBuf,
    /// Segment file size, 64 KiB to 4 GiB, rounded up to a power of two. Default 64 MiB. Space is allocated as
    /// a log's data grows. [`LogOptions`] can override it.
    pub segment_bytes: u64,
    /// How segment files are preallocated. Default `Written`.
    pub preallocate: Preallocate,
    /// Whether to bypass the page cache. Default `Auto`.
    pub direct: DirectIo,
    /// The I/O backend. The `STRANDLINE_BACKEND` environment variable (`auto`, `uring` or `posix`) overrides it.
    /// Default `Auto`.
    pub backend: Backend,
    /// Maximum payload bytes per batch. Default 1 MiB.
    pub batch_bytes_max: u32,
    /// Maximum records per batch. Default 65,536.
    pub batch_records_max: u32,
    /// Maximum bytes per commit (one write). Must fit the largest batch. Default 2 MiB.
    pub commit_bytes_max: u32,
    /// Maximum queued and in-flight appends per shard; further ones fail with `Overloaded`. Reads, waits for
    /// durability, control operations and maintenance each have the same capacity of their own. While logs delay their
    /// writes to make them larger, up to three times this many appends that were already acknowledged at
    /// `Level::Accepted` may be queued in addition. Default 4,096.
    pub outstanding_max: usize,
    /// Maximum queued and in-flight payload bytes per shard; more fails with `Overloaded`. Default 64 MiB.
    pub outstanding_bytes_max: usize,
    /// Maximum bytes returned by one read. Default 1 MiB.
    pub read_bytes_max: u32,
    /// Registered I/O buffer bytes per shard, halved until they fit the system's limits. Default 32 MiB.
    pub arena_bytes: usize,
    /// Initial size of each manifest copy in bytes: a multiple of 8,192, at least 64 KiB. Default 8 MiB. It
    /// doubles when it is nearly full, up to 1 GiB.
    pub manifest_bytes: u64,
    /// Maximum number of logs. Default 16,384.
    pub logs_max: usize,
    /// Number of I/O threads, each with its own ring and arena. Logs are assigned by name hash. May change between
    /// opens. Default 1.
    pub shards: usize,
    /// How writes are made durable. Default `Auto`.
    pub sync: SyncMode,
    /// Maximum in-flight commits per log. Additional commits start only when enough data is queued. Default 4.
    pub commit_depth: usize,
    /// How long a commit waits for more appends. Default 0: appends arriving during one commit form the next.
    pub linger: Duration,
    /// How long a shard waits after acknowledging several appends, so that their producers' next appends share a
    /// commit. While appends keep arriving it waits up to ten times as long. Default 30 us; 0 disables it.
    pub gather: Duration,
    /// How commits treat a partly filled last block. Default `Rewrite`.
    pub small_commits: SmallCommits,
    /// Maximum delay before flushing appends acknowledged as accepted or written. Default 100 ms.
    pub flush_interval: Duration,
    /// Unflushed bytes per log that trigger an immediate flush. Default 1 MiB.
    pub flush_bytes: u32,
    /// How long a busy shard polls before sleeping, if cores exceed `shards + 1`. If they exceed `shards`, a thread
    /// that blocks on a shard's only append polls five times as long, and one that blocks on a small read of the drive
    /// fifteen times. Default 20 us; 0 disables all polling.
    pub spin: Duration,
    /// Per-shard cache of recent appends for tail readers. Shrinks by 4 KiB per log, down to a quarter. Default 32 MiB;
    /// 0 disables it.
    pub tail_cache_bytes: usize,
    /// Age at which a segment rolls, even without appends. At least 60 s; `None` disables it. Default 7 days.
    pub segment_max_age: Option<Duration>,
    /// Idle time before a log writes a durable marker: an empty batch that records its durable end for recovery. Up to
    /// ten times longer when three quarters of the descriptor budget is in use, and twenty times while logs delay their
    /// writes to make them larger. Default 100 ms.
    pub idle_mark_after: Duration,
    /// Maximum bytes in the spare pool, which recycles deleted segment files to avoid allocation.
    /// Default 1 GiB; 0 disables it.
    pub spare_bytes_max: u64,
    /// Free space below which the spare pool is released and removal speeds up; 0 disables it. The default, `None`, is
    /// 5% of the disk, at least three segments, and at most 4 GiB or a quarter of the disk.
    pub free_soft_bytes: Option<u64>,
    /// Free space below which appends are rejected and removal is unthrottled; 0 disables it. The default, `None`, is
    /// 1% of the disk, at least two segments, and at most 1 GiB or an eighth of the disk.
    pub free_hard_bytes: Option<u64>,
    /// Bytes reserved so that removal can proceed on a full disk. Default 1 MiB; 0 disables it.
    pub reserve_bytes: u64,
    /// How deleted files that are not recycled are freed. Default `Governed`.
    pub removal: Removal,
    /// Maximum files unlinked per batch, 1 to 128. Default 64.
    pub removal_batch: usize,
    /// Maximum kernel worker threads for removal, 1 to 8. Default 2.
    pub removal_workers: u32,
    /// The latency budget of all background I/O. Beyond the rate that it needs to keep up, background I/O is throttled
    /// so that at most 1 % of appends are late. With the default of 1 ms, late means twice as slow as usual. A smaller
    /// budget shrinks the allowed delay in proportion, and a larger one adds its excess.
    pub removal_budget: Duration,
    /// Minimum removal rate, even if commits then exceed `removal_budget`. It rises while removal falls behind
    /// appends. Default 32 MiB/s.
    pub removal_bytes_per_second_min: u64,
    /// Maximum read rate for scrubbing by a sweeper or [`crate::Store::scrub`], 64 KiB/s to 1 TiB/s. Default 8 MiB/s.
    pub scrub_bytes_per_second: u64,
    /// Maximum combined read and write rate for compaction, 64 KiB/s to 1 TiB/s, lower during appends.
    /// `None` disables all throttling. The default, 256 MiB/s, is lifted while compaction falls behind appends.
    pub compaction_bytes_per_second: Option<u64>,
    /// Limit for [`Log::pin`](crate::Log::pin): the most file bytes that a new pin may cover, and the most logical
    /// bytes of expired segments that pins retain per log. Default 16 GiB.
    pub pin_bytes_max: u64,
    /// Idle time before the manifest marks a log clean. Recovery skips clean logs, but the next append costs a manifest
    /// commit. Default 60 s.
    pub idle_clean_after: Duration,
    /// Idle time before a log's files are closed; they reopen on demand. Default 30 s; `None` disables it.
    pub idle_close_after: Option<Duration>,
    /// Maximum segment file descriptors in total, at least 8 per shard. The default, `None`, follows `RLIMIT_NOFILE`.
    pub descriptors_max: Option<usize>,
    /// How long to wait on open for another process to release the store's lock. Default 30 s.
    pub lock_wait: Duration,
    /// The allowed application-defined policy fields: up to 16 names of up to 64 bytes. Default `spread_by`.
    pub host_fields: Vec<String>,
    /// Validates the values of `host_fields` in every policy definition. By default any string up to 255 bytes passes.
    #[serde(skip)]
    pub field_rule: Option<SharedFieldRule>,
    /// Audit log size: a multiple of 16,384 from 64 KiB to 64 MiB. Allocated on first use; when it is full, the oldest
    /// quarter is overwritten. Default 4 MiB.
    pub audit_bytes: u64,
    /// Callbacks for an application that keeps its own segment list. By default the manifest is authoritative.
    #[serde(skip)]
    pub host: Option<SharedHost>,
    /// A parser that lets foreign batches be compacted. By default they are kept whole.
    #[serde(skip)]
    pub layout: Option<SharedLayout>,
    /// Open even if the root has segment directories and the manifest lists none of them; they are left in place.
    /// Default false, because this suggests a lost manifest or the wrong directory.
    pub adopt_unknown: bool,
    /// Opens even on a file system that ignores syncs, such as an overlay that is mounted `volatile`. A power cut can then
    /// lose acknowledged records. Default: false.
    pub accept_volatile: bool,
    /// Opens even if a journal with acknowledged records is gone or damaged, and assigns their offsets again. Only
    /// `strandline repair` sets it, for one open.
    pub accepts_journal_loss: bool,
    /// The size of each shard's journal: a multiple of 4,096 from 64 KiB to 64 GiB. By default it grows with the
    /// number of busy logs, up to four times `write_back_bytes`, but all journals together take at most 1/32 of the
    /// disk and an eighth of its free space.
    pub journal_bytes: Option<u64>,
    /// Memory per shard for batches that are in the journal and not yet synced to their segments, 16 KiB to 64 GiB.
    /// Appends wait when it is full. The default is twice `arena_bytes`, at most 64 MiB, and grows to three times that
    /// with thousands of busy logs.
    pub write_back_bytes: Option<usize>,
    /// Memory for data that was read from disk and for read-ahead, up to 1 TiB; 0 disables both. Each shard's part is
    /// rounded down to a power of two. The default is 1/32 of the machine's memory or of the cgroup limit, at most 4
    /// GiB.
    pub block_cache_bytes: Option<usize>,
    /// How long a deleted segment's file, with its old contents, may wait in the spare pool: 1 s to a year. Default
    /// 5 minutes.
    pub spare_max_age: Duration,
    /// Removes deleted records from every file of the open store, except snapshots, within this time: 1 s to a year.
    /// Off by default.
    ///
    /// This turns recycling off, zeroes old journal frames, rewrites partly trimmed segments, and keeps no copies of
    /// truncated or repaired data, not even earlier ones.
    /// A pin, an I/O error or a disk that cannot keep up delays it. It covers
    /// what is deleted while it is set; a batch that a trim splits stays until all of it is trimmed.
    pub erase_within: Option<Duration>,
    /// How appends reach their segments. By default the store measures its drive, and chooses.
    pub write_route: WriteRoute,
    /// Overrides the detection of the drive's write cache. Default `Auto`.
    pub write_cache: WriteCache,
    /// Passed to [`set_io_threads_max`](crate::set_io_threads_max) when the store opens, so it applies to the whole
    /// process. By default the store does not call it.
    pub io_threads_max: Option<usize>,
    /// The retention of topics for which no stored policy or global value sets one.
    #[serde(skip)]
    pub default_retention: DefaultRetention,
    /// The bucket for tiered storage. The store reads evicted segments from it, and a sweeper uploads and evicts them.
    #[serde(skip)]
    pub remote: Option<SharedBucket>,
    /// The source of the master keys, with which the store encrypts new appends and decrypts reads. See
    /// [`encryption`](crate::encryption).
    #[serde(skip)]
    pub encryption: Option<SharedKeys>,
    /// How many stores, one for each drive, share the process's memory, descriptors and cores. A node sets it.
    /// Default 1.
    pub drives: usize,
    /// Lets the restore that is creating the store open it. Default false.
    pub is_restoring: bool,
    /// Keeps every change in memory, and drops it when the store closes. Only snapshots are written. Recovery and the
    /// migration run as usual, so tools can inspect and back up a store of any format without changing it. Default
    /// false.
    pub is_dry_run: bool,
    /// Lets a shard use its spill file once this many logs await write-back.
    #[cfg(feature = "simulation")]
    pub spill_from: Option<usize>,
    /// Makes a shard switch to the next route after this many appends.
    #[cfg(feature = "simulation")]
    pub route_changes: Option<u64>,
    /// An injected defect, used to check that tests detect it.
    #[cfg(feature = "simulation")]
    pub sabotage: Option<Sabotage>,
    /// The store's clocks, which tests can skew.
    #[cfg(feature = "simulation")]
    #[serde(skip)]
    pub clock: HostClock,
}

impl Config {
    /// The defaults, for a store at the path `root`. Given a `Config` instead of a path, it starts from that.
    pub fn new(root: impl Into<Config>) -> Config {
        root.into()
    }
}

/// The defaults, for a store at this path.
impl<P: Into<PathBuf>> From<P> for Config {
    fn from(root: P) -> Config {
        Config {
            root: root.into(),
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            preallocate: Preallocate::Written,
            direct: DirectIo::Auto,
            backend: Backend::Auto,
            batch_bytes_max: 1 << 20,
            batch_records_max: 65_536,
            commit_bytes_max: 2 << 20,
            outstanding_max: 4_096,
            outstanding_bytes_max: 64 << 20,
            read_bytes_max: 1 << 20,
            arena_bytes: 32 << 20,
            manifest_bytes: 8 << 20,
            logs_max: 16_384,
            shards: 1,
            sync: SyncMode::Auto,
            commit_depth: 4,
            linger: Duration::ZERO,
            gather: Duration::from_micros(30),
            small_commits: SmallCommits::Rewrite,
            flush_interval: Duration::from_millis(100),
            flush_bytes: 1 << 20,
            spin: Duration::from_micros(20),
            tail_cache_bytes: 32 << 20,
            segment_max_age: Some(SEGMENT_MAX_AGE_DEFAULT),
            idle_mark_after: Duration::from_millis(100),
            spare_bytes_max: 1 << 30,
            free_soft_bytes: None,
            free_hard_bytes: None,
            reserve_bytes: 1 << 20,
            removal: Removal::Governed,
            removal_batch: 64,
            removal_workers: 2,
            removal_budget: Duration::from_millis(1),
            removal_bytes_per_second_min: 32 << 20,
            scrub_bytes_per_second: 8 << 20,
            compaction_bytes_per_second: Some(COMPACTION_RATE_DEFAULT),
            pin_bytes_max: 16 << 30,
            idle_clean_after: Duration::from_secs(60),
            idle_close_after: Some(Duration::from_secs(30)),
            descriptors_max: None,
            lock_wait: Duration::from_secs(30),
            host_fields: vec!["spread_by".to_owned()],
            field_rule: None,
            audit_bytes: 4 << 20,
            host: None,
            layout: None,
            adopt_unknown: false,
            accept_volatile: false,
            accepts_journal_loss: false,
            journal_bytes: None,
            write_back_bytes: None,
            block_cache_bytes: None,
            spare_max_age: Duration::from_secs(300),
            erase_within: None,
            write_route: WriteRoute::Auto,
            write_cache: WriteCache::Auto,
            io_threads_max: None,
            default_retention: DefaultRetention::default(),
            remote: None,
            encryption: None,
            drives: 1,
            is_restoring: false,
            is_dry_run: false,
            #[cfg(feature = "simulation")]
            spill_from: None,
            #[cfg(feature = "simulation")]
            route_changes: None,
            #[cfg(feature = "simulation")]
            sabotage: None,
            #[cfg(feature = "simulation")]
            clock: HostClock::default(),
        }
    }
}
