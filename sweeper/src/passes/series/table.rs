//! The definition of every published metric.

use metrics::{Label, Unit};

/// A metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Increases from 0 after the store is opened.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution of durations.
    Histogram,
}

/// The definition of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    /// Its name, which ends in its unit.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// Its help text.
    pub about: &'static str,
}

impl Series {
    /// The unit, derived from the name.
    #[must_use]
    pub fn unit(&self) -> Unit {
        let name = self.name.trim_end_matches("_total");
        match name {
            _ if name.ends_with("_bytes") => Unit::Bytes,
            _ if name.ends_with("_seconds") => Unit::Seconds,
            _ => Unit::Count,
        }
    }

    /// Registers the unit and help text with the recorder.
    pub(super) fn describe(&self) {
        match self.kind {
            Kind::Counter => metrics::describe_counter!(self.name, self.unit(), self.about),
            Kind::Gauge => metrics::describe_gauge!(self.name, self.unit(), self.about),
            Kind::Histogram => metrics::describe_histogram!(self.name, self.unit(), self.about),
        }
    }

    /// Sets a counter or gauge. `labels` has one value per label name.
    pub(crate) fn set(&self, value: u64, labels: &[&str]) {
        self.set_f64(value as f64, labels);
    }

    pub(super) fn send(&self, value: f64, labels: Vec<Label>) {
        match self.kind {
            Kind::Counter => metrics::counter!(self.name, labels).absolute(value as u64),
            Kind::Gauge => metrics::gauge!(self.name, labels).set(value),
            Kind::Histogram => {}
        }
    }

    /// Sets a gauge to a fractional value.
    pub(crate) fn set_f64(&self, value: f64, labels: &[&str]) {
        super::totals::set(self, value, self.with(labels));
    }

    /// Records a histogram sample.
    pub(super) fn record(&self, seconds: f64, labels: &[&str]) {
        metrics::histogram!(self.name, self.with(labels)).record(seconds);
    }

    fn with(&self, values: &[&str]) -> Vec<Label> {
        if strandline_disk::DEBUG_CHECKS {
            assert_eq!(values.len(), self.labels.len(), "a value for each label of {}", self.name);
        }
        self.labels.iter().zip(values).map(|(name, value)| Label::new(*name, (*value).to_owned())).collect()
    }
}

macro_rules! series {
    ($($constant:ident: $kind:ident $name:literal [$($label:literal),*] $about:literal;)*) => {
        $(pub(crate) const $constant: Series =
            Series { name: $name, kind: Kind::$kind, labels: &[$($label),*], about: $about };)*

        /// All metrics, in the order of `docs/reference/metrics.md`.
        pub const SERIES: &[Series] = &[$($constant),*];
    };
}

series! {
    COMMITS: Counter "strandline_commits_total" [] "Writes of batches or markers, each to one log.";
    COMMIT_P50: Gauge "strandline_commit_p50_seconds" [] "Commit latency, p50 over the last 10 s; 0 if idle.";
    COMMIT_P99: Gauge "strandline_commit_p99_seconds" [] "Commit latency, p99 over the last 10 s; 0 if idle.";
    RECORDS: Counter "strandline_appended_records_total" [] "Records acknowledged.";
    APPENDED: Counter "strandline_appended_bytes_total" [] "Payload bytes acknowledged.";
    WRITTEN: Counter "strandline_written_bytes_total" ["destination"] "Bytes written for appends, to the journal, direct, write_back or spill. Divide by the appended bytes for write amplification.";
    WRITE_ROUTE: Gauge "strandline_write_route" ["route"] "Drives on which most of the latest appends took this route: journal, direct or spill.";
    LOST: Counter "strandline_lost_batches_total" [] "Batches accepted but not written. Investigate any increase.";
    FLUSHES: Counter "strandline_flushes_total" [] "Syncs of direct writes, and journal writes shared by several commits.";
    BARRIERS: Counter "strandline_barriers_total" [] "Journal writes shared by several commits.";
    READS: Counter "strandline_disk_reads_total" [] "Reads served from disk.";
    READS_FAILING: Gauge "strandline_segments_unreadable" [] "Segments at which a read has failed and still does.";
    LAG: Gauge "strandline_consumer_lag" ["group", "topic", "partition"] "Offsets that a consumer group has yet to commit in a partition.";
    EXPIRED_UNREAD: Counter "strandline_consumer_expired_offsets_total" [] "Offsets that were deleted before a group had committed them.";
    QUEUE_HELD: Gauge "strandline_queue_held_bytes" ["group", "topic"] "Logical bytes of a queue that wait for its slowest group, for the 1,000 largest.";
    QUEUE_BACKLOG: Gauge "strandline_queue_backlog_percent" ["topic"] "Percentage of backlog.max_bytes that a queue's slowest group has yet to read in its fullest partition, for the 1,000 fullest.";
    JOBS: Gauge "strandline_queue_jobs" ["group", "topic", "state"] "Unfinished jobs of a queue's workers that are `waiting`, `in_flight` or `delayed`, for up to 1,000 groups.";
    OLDEST_JOB: Gauge "strandline_queue_oldest_job_seconds" ["group", "topic"] "The age of the oldest of those jobs, or 0.";
    DEAD_LETTERS: Gauge "strandline_queue_dead_letters" ["topic"] "Dead letters of a queue that were not sent back.";
    GROUPS: Gauge "strandline_consumer_groups" [] "Groups that have committed offsets or belong to a topic.";
    GROUPS_MAX: Gauge "strandline_consumer_groups_max" [] "The limit on consumer groups.";
    ROLE: Gauge "strandline_partition_role" ["topic", "partition"] "1 on the leader, 2 on a replica, and 0 until the role is given again after a restart.";
    EPOCH: Gauge "strandline_partition_leader_epoch" ["topic", "partition"] "The leader epoch of the partition's role.";
    WATERMARK: Gauge "strandline_partition_high_watermark" ["topic", "partition"] "The end of the records that all in-sync replicas have.";
    IN_SYNC: Gauge "strandline_replica_in_sync" ["topic", "partition", "replica"] "1 if the leader's writes wait for this replica.";
    REPLICA_LAG: Gauge "strandline_replica_lag" ["topic", "partition", "replica"] "Offsets that a replica of this leader lacks.";
    REPLICA_LAG_TIME: Gauge "strandline_replica_lag_seconds" ["topic", "partition", "replica"] "For how long that replica has been behind.";
    CONFLICTS: Gauge "strandline_replication_conflicts" [] "Partitions in which a replica refuses to follow its leader.";
    STALLED: Gauge "strandline_replication_stalled" [] "Partitions whose replication has been held up for ten seconds.";
    ROLLS: Counter "strandline_rolls_total" [] "Segment rolls.";
    ROLLS_WAITED: Counter "strandline_rolls_waited_total" [] "Rolls that waited for the next segment to be prepared.";
    ENTERS: Counter "strandline_ring_enters_total" [] "System calls that submitted or waited for I/O.";
    OPERATIONS: Counter "strandline_operations_total" [] "I/O operations submitted to io_uring or the POSIX backend.";
    WITHOUT_RING: Gauge "strandline_threads_without_ring" [] "Threads using the POSIX backend instead of io_uring.";
    SHARDS_GONE: Gauge "strandline_shards_gone" [] "Dead shards. Their logs are unavailable until the store is reopened.";
    MEMORY_MAX: Gauge "strandline_memory_max_bytes" [] "Configured memory bound, excluding buffers held by readers.";
    BUFFERED: Gauge "strandline_buffered" [] "1 if direct I/O is unsupported or disabled, so the page cache is used.";
    DESCRIPTORS: Gauge "strandline_descriptors" [] "Open segment file descriptors.";
    DESCRIPTORS_MAX: Gauge "strandline_descriptors_max" [] "Limit on segment file descriptors.";
    HEADS_LET_GO: Counter "strandline_heads_let_go_total" [] "Idle logs closed to stay within the descriptor limit.";
    DESCRIPTORS_REFUSED: Counter "strandline_descriptors_refused_total" [] "Descriptors refused by the OS while the store was below its own limit.";
    TOPICS: Gauge "strandline_topics" [] "Number of topics.";
    LOGS: Gauge "strandline_logs" [] "Number of logs (partitions).";
    LOGS_FAILED: Gauge "strandline_logs_failed" [] "Logs rejecting appends after a failed write.";
    SEGMENTS: Gauge "strandline_segments" [] "Number of segments.";
    TOPIC_BYTES: Gauge "strandline_topic_bytes" ["topic"] "Logical size, excluding header blocks, preallocation and padding.";
    TOPIC_FILES: Gauge "strandline_topic_file_bytes" ["topic"] "Size of the topic's files.";
    FREE: Gauge "strandline_disk_free_bytes" [] "Free space at the last check.";
    SIZE: Gauge "strandline_disk_size_bytes" [] "File system size.";
    FREE_SOFT: Gauge "strandline_disk_free_soft_bytes" [] "Free space below which spare files are deleted and deletion speeds up; 0 if disabled.";
    FREE_HARD: Gauge "strandline_disk_free_hard_bytes" [] "Free space below which appends are rejected; 0 if disabled.";
    STAGE: Gauge "strandline_disk_stage" [] "Disk pressure: 0 none, 1 soft, 2 hard.";
    DRIVE_ONLINE: Gauge "strandline_drive_online" ["drive"] "1 while the drive serves its partitions.";
    DRIVE_RECOVERIES: Counter "strandline_drive_recoveries_total" ["drive"] "Times the drive was reopened after a failure.";
    DRIVE_PARTITIONS: Gauge "strandline_drive_partitions" ["drive"] "Partitions on the drive.";
    DRIVE_FREE: Gauge "strandline_drive_free_bytes" ["drive"] "Free space of the drive's file system.";
    DRIVE_SIZE: Gauge "strandline_drive_size_bytes" ["drive"] "Size of the drive's file system.";
    DRIVE_APPENDED: Counter "strandline_drive_appended_bytes_total" ["drive"] "Payload acknowledged by the drive.";
    SPARE_FILES: Gauge "strandline_spare_files" [] "Files in the spare pool.";
    SPARE_BYTES: Gauge "strandline_spare_bytes" [] "Size of the spare pool.";
    SPARED: Counter "strandline_spare_returned_total" [] "Expired segment files returned to the spare pool.";
    REUSED: Counter "strandline_spare_reused_total" [] "Spare files used for new segments.";
    REMOVED: Counter "strandline_removed_files_total" [] "Files unlinked.";
    REMOVED_BYTES: Counter "strandline_removed_bytes_total" [] "Bytes returned to the file system.";
    REMOVALS_FAILED: Counter "strandline_removal_failures_total" [] "Failed attempts to delete a file.";
    TO_REMOVE: Gauge "strandline_removal_waiting_files" [] "Files queued for deletion.";
    PENDING_BYTES: Gauge "strandline_removal_pending_bytes" [] "Disk space of expired or deleted data that is not yet freed.";
    PENDING_AGE: Gauge "strandline_removal_pending_age_seconds" [] "How long the oldest of it has waited.";
    APPEND_LIMIT: Gauge "strandline_append_limit_bytes_per_second" [] "The rate to which appends are slowed while reclaiming is behind, or 0.";
    APPEND_DELAY: Counter "strandline_append_delay_seconds_total" [] "Time for which that limit has kept appends waiting.";
    BUDGET_EXCEEDED: Counter "strandline_budget_exceeded_seconds_total" ["work"] "Time in which background work delayed appends by more than removal_budget, by the work most to blame.";
    SURPLUS: Gauge "strandline_budget_surplus_ratio" [] "Share of the time for which each kind of background work may use the disk beyond its need.";
    USUAL_LATENCY: Gauge "strandline_budget_usual_latency_seconds" [] "Latency of appends that meet no background work.";
    REMOVAL_RATE: Gauge "strandline_removal_bytes_per_second" [] "Current or most recent deletion rate.";
    HELD_BACK: Counter "strandline_removal_held_back_total" [] "Times deletion was throttled because of commit latency.";
    PASS: Histogram "strandline_pass_duration_seconds" ["worker"] "Duration of completed passes.";
    PASS_DONE: Gauge "strandline_pass_done_timestamp_seconds" ["worker"] "Unix time of the last completed pass; 0 before the first.";
    SKIPPED: Counter "strandline_passes_skipped_total" ["worker", "cause"] "Passes skipped.";
    PANICKED: Counter "strandline_passes_panicked_total" ["worker"] "Passes that panicked. Indicates a bug.";
    WELL: Gauge "strandline_worker_well" ["worker"] "1 if the worker is alive, not stuck, and completed its last pass or only waits for a trusted clock.";
    EXPIRED: Counter "strandline_expired_segments_total" ["topic"] "Segments expired.";
    DELETED_OFFSETS: Counter "strandline_retention_deleted_offsets_total" ["reason"] "Offsets that retention has expired or trimmed: by age, size or consumed.";
    DELETED_BYTES: Counter "strandline_retention_deleted_bytes_total" ["reason"] "Logical bytes that retention has expired or trimmed: by age, size or consumed.";
    EXPIRED_BYTES: Counter "strandline_expired_bytes_total" ["topic"] "Logical bytes expired.";
    EXPIRY_FAILED: Counter "strandline_expiry_failures_total" ["reply"] "Expiries that failed or were refused.";
    UNRESOLVED_PASSES: Counter "strandline_topic_unresolved_passes_total" ["topic"] "Retention passes that found the topic's policy undefined.";
    UNRESOLVED: Gauge "strandline_topics_unresolved" [] "Topics bound to an undefined policy. Only the backstop expires their data.";
    ROLLED_BY_AGE: Counter "strandline_rolled_by_age_total" [] "Active segments sealed by a retention pass, for their age or to free them.";
    BACKLOG: Gauge "strandline_expiry_backlog_bytes" [] "Bytes due for expiry that the last pass's caps deferred.";
    CLOCK_HELD: Gauge "strandline_clock_held" [] "1 while the wall clock is untrusted and age-based rules are paused.";
    ORPHANS: Gauge "strandline_orphan_directories" ["reason"] "Directories in the last orphan pass, by classification.";
    GIVEN_UP: Counter "strandline_orphans_given_up_total" [] "Orphans quarantined in the trash.";
    ORPHANS_REMOVED: Counter "strandline_orphans_removed_total" [] "Orphans permanently deleted.";
    ORPHANS_FAILED: Counter "strandline_orphan_failures_total" [] "Failed attempts to quarantine an orphan.";
    COMPACTED: Counter "strandline_compacted_logs_total" [] "Log compactions completed.";
    COMPACT_READ: Counter "strandline_compaction_read_bytes_total" [] "Bytes read by compaction.";
    COMPACT_FREED: Counter "strandline_compaction_freed_bytes_total" [] "Logical bytes freed by compaction.";
    COMPACT_FAILED: Gauge "strandline_compaction_failing_logs" [] "Logs whose last compaction failed.";
    SCRUBBED: Counter "strandline_scrubbed_bytes_total" [] "Bytes read by scrubbing.";
    DAMAGED: Counter "strandline_scrub_damaged_total" [] "Corrupt regions found, counted again in each scrub.";
    SCRUB_NEXT: Gauge "strandline_scrub_next_round_timestamp_seconds" [] "Unix time at which the next scrub is due.";
    CERTIFICATE_LEFT: Gauge "strandline_certificate_remaining_seconds" [] "Time until the broker's TLS certificate expires, or 0 after that. Absent without TLS.";
    CLUSTER_QUORUM: Gauge "strandline_cluster_quorum" [] "1 if this member has joined its cluster and reaches a majority of it. Absent outside a cluster, as are the next four.";
    CLUSTER_MEMBERS: Gauge "strandline_cluster_members" [] "Members of the cluster.";
    CLUSTER_MEMBERS_DOWN: Gauge "strandline_cluster_members_down" [] "Members that do not respond to this one.";
    CLUSTER_COPIES_MISSING: Gauge "strandline_cluster_copies_missing" [] "Copies of placement groups that are not in sync on a running member.";
    CLUSTER_UNAVAILABLE: Gauge "strandline_cluster_groups_unavailable" [] "Placement groups that take no writes.";
    BACKUP_AGE: Gauge "strandline_backup_age_seconds" [] "Age of the last complete `strandline backup`, or of the first attempt if there is none. Absent before that.";
    REMOTE_BYTES: Gauge "strandline_remote_bytes" [] "Logical size of the segments in the bucket.";
    REMOTE_ONLY: Gauge "strandline_remote_only_bytes" [] "Logical size of the segments that have no local copy.";
    UPLOAD_BACKLOG: Gauge "strandline_remote_backlog_bytes" [] "Sealed data waiting for upload.";
    UPLOAD_BACKLOG_AGE: Gauge "strandline_remote_backlog_age_seconds" [] "Time since the oldest of it was sealed; 0 if there is none.";
    UPLOADED: Counter "strandline_remote_uploaded_bytes_total" [] "Logical bytes uploaded.";
    EVICTED: Counter "strandline_remote_evicted_segments_total" [] "Uploaded segments whose local files were released.";
    REMOTE_DELETED: Counter "strandline_remote_deleted_segments_total" [] "Segments deleted from the bucket.";
    REMOTE_TO_DELETE: Gauge "strandline_remote_pending_deletions" [] "Removed segments that are still in the bucket.";
    REMOTE_LEFTOVERS: Gauge "strandline_remote_leftovers" [] "Segments in the bucket that the manifest does not list.";
    REMOTE_FAILING: Gauge "strandline_remote_failing" [] "1 if the last tiering pass had an error.";
}
