//! The table of settings. A test checks docs/reference/settings.md against it.

use super::Settings;
use super::knob::Knob;
use super::value::{
    Absent, Bytes, BytesOrAuto, BytesOrOff, Count, CountOrAuto, Millis, MillisOrOff, Names, Switch, Time, TimeOrOff,
    Word,
};

/// A knob: its name, how its value is written, where it is kept, and what it is.
macro_rules! knob {
    ($name:literal, $kind:ident, $($place:ident).+, $about:literal) => {
        Knob {
            name: $name,
            about: $about,
            set: |settings: &mut Settings, text: &str| {
                settings.$($place).+ = $kind::read(text)?;
                Ok(())
            },
            get: |settings: &Settings| $kind::show(&settings.$($place).+),
        }
    };
}

/// All settings: the store's, then the sweeper's.
pub const KNOBS: &[Knob] = &[
    knob!("segment_bytes", Bytes, config.segment_bytes, "size of a segment's file"),
    knob!("segment_max_age", TimeOrOff, config.segment_max_age, "age at which a segment is rolled"),
    knob!("preallocate", Word, config.preallocate, "how a segment's blocks are prepared"),
    knob!("direct", Word, config.direct, "whether data goes past the page cache"),
    knob!("backend", Word, config.backend, "a ring, or plain system calls"),
    knob!("batch_bytes_max", Bytes, config.batch_bytes_max, "largest payload of a batch"),
    knob!("batch_records_max", Count, config.batch_records_max, "most records in a batch"),
    knob!("commit_bytes_max", Bytes, config.commit_bytes_max, "largest write"),
    knob!("commit_depth", Count, config.commit_depth, "most commits of a log in flight"),
    knob!("outstanding_max", Count, config.outstanding_max, "most operations waiting or in work"),
    knob!("outstanding_bytes_max", Bytes, config.outstanding_bytes_max, "most payload bytes waiting or in work"),
    knob!("read_bytes_max", Bytes, config.read_bytes_max, "most bytes that a read returns"),
    knob!("arena_bytes", Bytes, config.arena_bytes, "registered memory of a shard"),
    knob!("manifest_bytes", Bytes, config.manifest_bytes, "size of each copy of a new manifest"),
    knob!("logs_max", Count, config.logs_max, "most logs"),
    knob!("shards", Count, config.shards, "threads that serve logs"),
    knob!("sync", Word, config.sync, "how what was written is made durable"),
    knob!("linger", Time, config.linger, "how long a commit waits for more appends"),
    knob!("gather", Time, config.gather, "how long callers have to come back before the next commit"),
    knob!("small_commits", Word, config.small_commits, "what becomes of a partly filled last block"),
    knob!("flush_interval", Time, config.flush_interval, "after how long what was only written is made durable"),
    knob!("flush_bytes", Bytes, config.flush_bytes, "after how many bytes that is done at once"),
    knob!("spin", Time, config.spin, "how long a busy shard looks for work before it sleeps"),
    knob!("tail_cache_bytes", Bytes, config.tail_cache_bytes, "memory of a shard for what was appended last"),
    knob!("idle_mark_after", Time, config.idle_mark_after, "rest after which a log is marked as durable"),
    knob!("idle_clean_after", Time, config.idle_clean_after, "rest after which the manifest knows where a log ends"),
    knob!("idle_close_after", TimeOrOff, config.idle_close_after, "rest after which a log keeps no file open"),
    knob!("descriptors_max", CountOrAuto, config.descriptors_max, "most descriptors for segments"),
    knob!("lock_wait", Time, config.lock_wait, "how long an open waits for another process to let go"),
    knob!("spare_bytes_max", Bytes, config.spare_bytes_max, "most bytes of files that wait to be used again"),
    knob!("spare_files_min", Count, config.spare_files_min, "files of each size that are made ahead"),
    knob!("free_soft_bytes", BytesOrAuto, config.free_soft_bytes, "free bytes below which removal goes faster"),
    knob!("free_hard_bytes", BytesOrAuto, config.free_hard_bytes, "free bytes below which appends are refused"),
    knob!("reserve_bytes", Bytes, config.reserve_bytes, "bytes that are kept for removal on a full disk"),
    knob!("removal", Word, config.removal, "whether removal heeds appends"),
    knob!("removal_batch", Count, config.removal_batch, "most files that are unlinked at once"),
    knob!("removal_workers", Count, config.removal_workers, "kernel threads for removal"),
    knob!("removal_budget", Time, config.removal_budget, "p99 that commits may have beside removal"),
    knob!(
        "removal_bytes_per_second_min",
        Bytes,
        config.removal_bytes_per_second_min,
        "bytes freed a second, whatever appends say"
    ),
    knob!("scrub_bytes_per_second", Bytes, config.scrub_bytes_per_second, "bytes read again a second, at most"),
    knob!(
        "compaction_bytes_per_second",
        BytesOrOff,
        config.compaction_bytes_per_second,
        "bytes that compaction moves a second, at most"
    ),
    knob!("pin_bytes_max", Bytes, config.pin_bytes_max, "most bytes that a pin of the engine holds back"),
    knob!("audit_bytes", Bytes, config.audit_bytes, "size of the audit log"),
    knob!("host_fields", Names, config.host_fields, "fields of policies that the host gives a meaning"),
    knob!("adopt_unknown", Switch, config.adopt_unknown, "opens beside data that the manifest does not know"),
    knob!("retention.interval", Time, passes.schedule.retention.interval, "from one retention pass to the next"),
    knob!(
        "retention.segments_per_pass",
        Count,
        passes.schedule.retention.limits.caps.segments_per_pass,
        "most segments that a pass expires"
    ),
    knob!(
        "retention.segments_per_log",
        Count,
        passes.schedule.retention.limits.caps.segments_per_log,
        "the same, of one log"
    ),
    knob!(
        "retention.backstop_max_age",
        MillisOrOff,
        passes.schedule.retention.limits.backstop_max_age_ms,
        "age at which topics of undefined policies expire"
    ),
    knob!(
        "retention.pin_bytes_max",
        Bytes,
        passes.schedule.retention.limits.pin_bytes_max,
        "most due bytes that a pin of the host holds back in a log"
    ),
    knob!(
        "retention.deadline",
        Time,
        passes.schedule.retention.limits.deadline,
        "how long a host may take for an answer"
    ),
    knob!("retention.dry_run", Switch, passes.schedule.retention.limits.dry_run, "passes only tell what they would do"),
    knob!("orphans.mode", Word, passes.schedule.orphans.limits.review.mode, "delete, report or off"),
    knob!("orphans.interval", Time, passes.schedule.orphans.interval, "from one orphan sweep to the next"),
    knob!("orphans.age_min", Millis, passes.schedule.orphans.limits.age_min_ms, "how old an orphan is at least"),
    knob!("orphans.hold", Millis, passes.schedule.orphans.limits.hold_ms, "how long an orphan waits in the trash"),
    knob!(
        "orphans.sightings",
        Count,
        passes.schedule.orphans.limits.review.sightings,
        "passes in a row in which it is unexplained"
    ),
    knob!(
        "orphans.removals_per_pass",
        Count,
        passes.schedule.orphans.limits.review.removals_per_pass,
        "most that a pass gives up"
    ),
    knob!("orphans.tracked_max", Count, passes.schedule.orphans.limits.review.tracked_max, "most that are tracked"),
    knob!("orphans.mass_confirmed", Switch, passes.schedule.orphans.limits.review.mass_confirmed, "there is no brake"),
    knob!("orphans.deadline", Time, passes.schedule.orphans.limits.deadline, "how long a host may take for an answer"),
    knob!(
        "orphans.asked_at_once",
        Count,
        passes.schedule.orphans.limits.asked_at_once,
        "segments that a host is asked about at once"
    ),
    knob!("scrub.enabled", Switch, passes.scrubs, "sealed segments are read again"),
    knob!("scrub.interval", Time, passes.scrub.interval, "how often is looked whether a round is due"),
    knob!("scrub.round", Time, passes.scrub.limits.round, "from one round to the next"),
    knob!("compaction.enabled", Switch, passes.compacts, "compacted topics are compacted"),
    knob!("compaction.interval", Time, passes.compaction.interval, "from one pass of compaction to the next"),
    knob!("compaction.map_bytes", Bytes, passes.compaction.limits.map_bytes, "memory for the map of keys"),
    knob!(
        "compaction.pin_bytes_max",
        Bytes,
        passes.compaction.limits.pin_bytes_max,
        "most bytes that a pin of the host holds back in a log"
    ),
    knob!("compaction.deadline", Time, passes.compaction.limits.deadline, "how long a host may take for an answer"),
    knob!("compaction.dry_run", Switch, passes.compaction.limits.dry_run, "passes only tell what they would do"),
];
