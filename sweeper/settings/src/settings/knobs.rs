//! The table of settings. A test checks docs/reference/settings.md against it.

use super::Settings;
use super::knob::Knob;
use super::value::AgeOrOff;
use super::value::{
    Bytes, BytesOrAuto, BytesOrOff, Count, CountOrAuto, File, Keyword, Millis, MillisOrOff, Names, Optional, Paths,
    Switch, Text, Time, TimeOrOff, Url,
};

/// Defines a setting from its name, value syntax, field path in `Settings` and description.
macro_rules! knob {
    ($name:literal, $kind:ident, $($field:ident).+, $about:literal) => {
        Knob {
            name: $name,
            about: $about,
            set: |settings: &mut Settings, text: &str| {
                settings.$($field).+ = $kind::read(text)?;
                Ok(())
            },
            get: |settings: &Settings| $kind::show(&settings.$($field).+),
            copy: |to: &mut Settings, from: &Settings| to.$($field).+.clone_from(&from.$($field).+),
        }
    };
}

/// All settings: the store's, then the sweeper's.
pub const KNOBS: &[Knob] = &[
    knob!("segment_bytes", Bytes, config.segment_bytes, "maximum segment size, rounded up to a power of two"),
    knob!("segment_max_age", TimeOrOff, config.segment_max_age, "age at which the active segment rolls"),
    knob!("preallocate", Keyword, config.preallocate, "whether disk space is reserved ahead of appends"),
    knob!("direct", Keyword, config.direct, "use direct I/O where supported"),
    knob!("backend", Keyword, config.backend, "io_uring or POSIX I/O"),
    knob!("batch_bytes_max", Bytes, config.batch_bytes_max, "maximum batch payload"),
    knob!("batch_records_max", Count, config.batch_records_max, "maximum records per batch"),
    knob!("commit_bytes_max", Bytes, config.commit_bytes_max, "maximum size of one write"),
    knob!("commit_depth", Count, config.commit_depth, "maximum in-flight commits per log"),
    knob!(
        "outstanding_max",
        Count,
        config.outstanding_max,
        "maximum pending appends; also that of reads, and of operations"
    ),
    knob!("outstanding_bytes_max", Bytes, config.outstanding_bytes_max, "maximum pending payload bytes"),
    knob!("read_bytes_max", Bytes, config.read_bytes_max, "maximum bytes per read"),
    knob!("arena_bytes", Bytes, config.arena_bytes, "registered I/O memory per shard"),
    knob!("manifest_bytes", Bytes, config.manifest_bytes, "initial size of each manifest copy"),
    knob!("logs_max", Count, config.logs_max, "maximum number of logs"),
    knob!("drives", Paths, drives, "data directories, one for each drive"),
    knob!("shards", Count, config.shards, "number of I/O threads"),
    knob!("io_threads_max", CountOrAuto, io_threads_max, "maximum I/O workers of the whole process"),
    knob!("sync", Keyword, config.sync, "how writes are made durable"),
    knob!("write_route", Keyword, write_route, "how appends reach their segments"),
    knob!("write_cache", Keyword, write_cache, "whether the drive is taken to have a volatile write cache"),
    knob!("journal_bytes", BytesOrAuto, journal_bytes, "journal size per shard"),
    knob!("write_back_bytes", BytesOrAuto, write_back_bytes, "memory per shard for batches awaiting write-back"),
    knob!("block_cache_bytes", BytesOrAuto, block_cache_bytes, "memory for data read from disk; 0 disables it"),
    knob!("linger", Time, config.linger, "time a commit waits for more appends"),
    knob!("gather", Time, config.gather, "time a commit waits for producers just acknowledged"),
    knob!("small_commits", Keyword, config.small_commits, "handling of a partly filled last block"),
    knob!("flush_interval", Time, config.flush_interval, "maximum delay before non-durable appends are flushed"),
    knob!("flush_bytes", Bytes, config.flush_bytes, "unflushed bytes per log that trigger a flush"),
    knob!("spin", Time, config.spin, "busy-poll time before a shard sleeps"),
    knob!("tail_cache_bytes", Bytes, config.tail_cache_bytes, "cache of recent appends per shard"),
    knob!("idle_mark_after", Time, config.idle_mark_after, "idle time before a log writes a durability marker"),
    knob!("idle_clean_after", Time, config.idle_clean_after, "idle time before the manifest records a log's end"),
    knob!("idle_close_after", TimeOrOff, config.idle_close_after, "idle time before a log's files are closed"),
    knob!("descriptors_max", CountOrAuto, config.descriptors_max, "maximum file descriptors for segments"),
    knob!("lock_wait", Time, config.lock_wait, "time to wait for the store lock"),
    knob!("spare_bytes_max", Bytes, config.spare_bytes_max, "maximum size of the pool of reusable files"),
    knob!("spare_max_age", Time, spare_max_age, "time after which an unused spare file is deleted"),
    knob!("erase_within", TimeOrOff, erase_within, "deadline for removing deleted records from all files"),
    knob!("free_soft_bytes", BytesOrAuto, config.free_soft_bytes, "free space below which deletion accelerates"),
    knob!("free_hard_bytes", BytesOrAuto, config.free_hard_bytes, "free space below which appends are rejected"),
    knob!("reserve_bytes", Bytes, config.reserve_bytes, "space reserved so that deletion works on a full disk"),
    knob!("removal", Keyword, config.removal, "whether deletion is throttled to protect appends"),
    knob!("removal_batch", Count, config.removal_batch, "maximum files unlinked at once"),
    knob!("removal_workers", Count, config.removal_workers, "kernel threads for deletion"),
    knob!("removal_budget", Time, config.removal_budget, "latency budget of background I/O"),
    knob!(
        "removal_bytes_per_second_min",
        Bytes,
        config.removal_bytes_per_second_min,
        "minimum deletion rate when throttled"
    ),
    knob!("scrub_bytes_per_second", Bytes, config.scrub_bytes_per_second, "maximum scrub read rate"),
    knob!("compaction_bytes_per_second", BytesOrOff, config.compaction_bytes_per_second, "maximum compaction I/O rate"),
    knob!("pin_bytes_max", Bytes, config.pin_bytes_max, "maximum bytes retained by a log pin"),
    knob!("audit_bytes", Bytes, config.audit_bytes, "audit log size"),
    knob!("host_fields", Names, config.host_fields, "policy fields defined by the application"),
    knob!("spread_by", Text, spread_by, "global value of the policy field spread_by"),
    knob!("adopt_unknown", Switch, config.adopt_unknown, "open even if the manifest knows none of the data"),
    knob!("accept_volatile", Switch, config.accept_volatile, "open even on a file system that ignores syncs"),
    knob!("retention.max_age_ms", AgeOrOff, retention.max_age_ms, "default retention time"),
    knob!("retention.max_bytes", BytesOrOff, retention.max_bytes, "default retention size per log"),
    knob!("retention.rules", Keyword, retention.rules, "how age and size limits are applied by default"),
    knob!("retention.interval", Time, passes.schedule.retention.interval, "time between retention passes"),
    knob!(
        "retention.segments_per_pass",
        Count,
        passes.schedule.retention.limits.caps.segments_per_pass,
        "maximum segments expired, and logs trimmed or rolled, per pass"
    ),
    knob!(
        "retention.segments_per_log",
        Count,
        passes.schedule.retention.limits.caps.segments_per_log,
        "maximum segments expired per log per pass"
    ),
    knob!(
        "retention.backstop_max_age",
        MillisOrOff,
        passes.schedule.retention.limits.backstop_max_age_ms,
        "retention time for topics with an undefined policy"
    ),
    knob!(
        "retention.pin_bytes_max",
        Bytes,
        passes.schedule.retention.limits.pin_bytes_max,
        "maximum expired bytes per log that a sweeper pin retains"
    ),
    knob!("retention.deadline", Time, passes.schedule.retention.limits.deadline, "timeout for application callbacks"),
    knob!("retention.dry_run", Switch, passes.schedule.retention.limits.dry_run, "background retention only reports"),
    knob!("orphans.mode", Keyword, passes.schedule.orphans.limits.review.mode, "action taken on orphan directories"),
    knob!("orphans.interval", Time, passes.schedule.orphans.interval, "time between orphan sweeps"),
    knob!("orphans.age_min", Millis, passes.schedule.orphans.limits.age_min_ms, "minimum age of an orphan"),
    knob!("orphans.hold", Millis, passes.schedule.orphans.limits.hold_ms, "time in quarantine before deletion"),
    knob!(
        "orphans.sightings",
        Count,
        passes.schedule.orphans.limits.review.sightings,
        "consecutive sightings required, at most one per interval"
    ),
    knob!(
        "orphans.removals_per_pass",
        Count,
        passes.schedule.orphans.limits.review.removals_per_pass,
        "maximum orphans quarantined per interval"
    ),
    knob!(
        "orphans.tracked_max",
        Count,
        passes.schedule.orphans.limits.review.tracked_max,
        "maximum candidates tracked"
    ),
    knob!(
        "orphans.mass_confirmed",
        Switch,
        passes.schedule.orphans.limits.review.mass_confirmed,
        "disable the circuit breaker"
    ),
    knob!("orphans.deadline", Time, passes.schedule.orphans.limits.deadline, "timeout for application callbacks"),
    knob!(
        "orphans.asked_at_once",
        Count,
        passes.schedule.orphans.limits.asked_at_once,
        "segments per application lookup"
    ),
    knob!("scrub.enabled", Switch, passes.scrubs, "verify segments in the background"),
    knob!("scrub.interval", Time, passes.scrub.interval, "time between checks for a due scrub"),
    knob!("scrub.round", Time, passes.scrub.limits.round, "time between full scrubs"),
    knob!("compaction.enabled", Switch, passes.compacts, "run background compaction"),
    knob!("compaction.interval", Time, passes.compaction.interval, "time between compaction passes"),
    knob!("compaction.map_bytes", Bytes, passes.compaction.limits.map_bytes, "memory for the key map"),
    knob!(
        "compaction.pin_bytes_max",
        Bytes,
        passes.compaction.limits.pin_bytes_max,
        "maximum bytes per log that a sweeper pin protects"
    ),
    knob!("compaction.deadline", Time, passes.compaction.limits.deadline, "timeout for application callbacks"),
    knob!("compaction.dry_run", Switch, passes.compaction.limits.dry_run, "background compaction only reports"),
    knob!("encryption.key_file", File, key_file, "file with the master key; encrypts new appends"),
    knob!("remote.url", Url, remote.url, "bucket for tiered storage: s3://BUCKET/PREFIX or file:///PATH"),
    knob!("remote.endpoint", Url, remote.endpoint, "address of an S3 server other than AWS"),
    knob!("remote.credentials_file", File, remote.credentials_file, "file with the S3 keys; read again on reload"),
    knob!("remote.instance_role", Switch, remote.instance_role, "without keys, use the instance's or container's role"),
    knob!("remote.timeout", Time, remote.timeout, "deadline of a request to the bucket, with retries"),
    knob!("remote.enabled", Switch, retention.tiering.is_enabled, "whether topics are uploaded by default"),
    knob!("remote.local_max_age_ms", AgeOrOff, retention.tiering.local_max_age_ms, "default time on the local disk"),
    knob!("remote.local_max_bytes", BytesOrOff, retention.tiering.local_max_bytes, "default local size per log"),
];
