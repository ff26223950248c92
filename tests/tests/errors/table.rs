//! Maps each error variant to the test that reaches it. A variant in the source without a test fails here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The files whose errors callers see.
const FILES: [&str; 16] = [
    "engine/src/error/mod.rs",
    "engine/src/error/orphan.rs",
    "engine/src/error/policy.rs",
    "engine/src/error/read.rs",
    "engine/src/error/snapshot.rs",
    "engine/src/error/operation.rs",
    "engine/src/host.rs",
    "engine/src/policy/fields.rs",
    "engine/src/policy/named.rs",
    "engine/src/config/checked.rs",
    "engine/src/batch/mod.rs",
    "engine/src/id.rs",
    "engine/src/format/record.rs",
    "engine/disk/src/host/setup_error.rs",
    "engine/disk/src/name.rs",
    "engine/disk/src/error.rs",
];

const WAITING: &str = "tests/tests/real_ring/waiting.rs";
const APPEND: &str = "tests/tests/real_ring/append.rs";
const DESCRIPTORS: &str = "tests/tests/simulated/descriptors.rs";
const SHORTAGES: &str = "tests/tests/simulated/shortages.rs";
const REAL_DESCRIPTORS: &str = "tests/tests/real_ring/descriptors.rs";
const DAMAGE: &str = "tests/tests/real_ring/damage.rs";
const OPEN: &str = "tests/tests/real_ring/open.rs";
const READ: &str = "tests/tests/real_ring/read.rs";
const BACKPRESSURE: &str = "tests/tests/real_ring/backpressure.rs";
const CONFIG: &str = "tests/tests/errors/config.rs";
const MANIFEST: &str = "tests/tests/errors/manifest.rs";
const CORRUPTION: &str = "tests/tests/simulated/corruption.rs";
const SIMULATED: &str = "tests/tests/errors/simulated.rs";
const BATCH_UNIT: &str = "engine/src/batch/builder.rs";
const STORED_UNIT: &str = "engine/src/batch/stored.rs";
const FOREIGN_UNIT: &str = "engine/src/batch/foreign.rs";
const CODEC_UNIT: &str = "engine/src/format/codec.rs";
const OPERATIONS: &str = "tests/tests/errors/operations.rs";
const OPERATIONS_SIMULATED: &str = "tests/tests/errors/operations_simulated.rs";
const ID_UNIT: &str = "engine/src/id.rs";
const RECORD_UNIT: &str = "engine/src/format/record.rs";
const SETUP_UNIT: &str = "engine/disk/src/host/setup_error.rs";
const FIELDS_UNIT: &str = "engine/src/policy/fields.rs";
const NAMED_UNIT: &str = "engine/src/policy/named.rs";
const POLICY_REFUSALS: &str = "tests/tests/policies/refusals.rs";
const POLICY_CRASHES: &str = "tests/tests/policies/crashes.rs";
const POLICY_KEYS: &str = "tests/tests/policies/keys.rs";
const POLICY_SURFACES: &str = "tests/tests/policies/surfaces.rs";
const SNAPSHOTS: &str = "tests/tests/simulated/snapshots.rs";
const ORPHANS: &str = "sweeper/tests/passes/orphans.rs";
const CLOCK: &str = "tests/tests/simulated/clock.rs";
const COMPACTION: &str = "sweeper/tests/passes/compaction.rs";
const HOSTS: &str = "sweeper/tests/passes/hosts.rs";
const PRESSURE: &str = "tests/tests/simulated/pressure.rs";
const ROOT: &str = "engine/disk/tests/real/root.rs";
const REAL_LIMITS: &str = "tests/tests/real_ring/limits.rs";
const READ_ONLY: &str = "tests/tests/real_ring/read_only.rs";
const LIMITS: &str = "engine/disk/tests/real/limits.rs";

/// Variant, file, test. The test names the variant.
const REACHED: &[(&str, &str, &str)] = &[
    ("OpenError::Key", OPERATIONS, "a_missing_or_wrong_master_key_is_a_key_error"),
    ("ReadError::Key", OPERATIONS, "a_missing_or_wrong_master_key_is_a_key_error"),
    ("OperationError::Key", OPERATIONS, "a_missing_or_wrong_master_key_is_a_key_error"),
    (
        "AppendError::Key",
        "tests/tests/journal/encryption.rs",
        "appends_wait_for_a_key_that_cannot_be_stored_and_never_fall_back_to_plaintext",
    ),
    ("AppendError::BacklogFull", OPERATIONS, "a_full_backlog_reports_its_limit"),
    ("AppendError::Internal", OPERATIONS, "the_log_of_atomic_writes_refuses_other_appends"),
    ("LogError::OtherDrive", "tests/tests/raft/drives.rs", "a_raft_log_is_not_created_again_while_its_drive_is_away"),
    ("OpenError::Config", OPEN, "an_invalid_configuration_is_rejected_before_anything_is_created"),
    ("OpenError::Setup", OPEN, "a_second_opener_is_refused_and_admitted_after_the_first_has_closed"),
    ("OpenError::NotAStore", OPEN, "a_directory_with_other_things_in_it_is_refused_and_left_alone"),
    ("OpenError::Identity", DAMAGE, "a_lost_identity_or_manifest_fails_the_open_with_a_specific_error"),
    ("OpenError::ManifestDamaged", DAMAGE, "a_lost_identity_or_manifest_fails_the_open_with_a_specific_error"),
    (
        "OpenError::ManifestHeadersDamaged",
        CORRUPTION,
        "a_manifest_that_lost_both_headers_of_its_newest_page_is_refused_and_the_page_before_it_is_not_used",
    ),
    ("OpenError::ManifestLost", DAMAGE, "a_lost_identity_or_manifest_fails_the_open_with_a_specific_error"),
    ("OpenError::ManifestContradiction", MANIFEST, "a_manifest_that_contradicts_itself_is_refused"),
    (
        "OpenError::ManifestFull",
        MANIFEST,
        "a_manifest_that_its_files_cannot_hold_is_refused_with_the_bytes_that_it_needs",
    ),
    ("OpenError::MemoryLimit", REAL_LIMITS, "a_memory_limit_below_what_the_configuration_needs_refuses_the_open"),
    ("OpenError::Disk", SIMULATED, "a_disk_error_during_open_is_reported"),
    ("OpenError::ShardGone", SIMULATED, "a_panic_while_opening_is_an_error_of_opening"),
    (
        "OpenError::UnknownData",
        ORPHANS,
        "os_07_a_root_whose_data_the_manifest_does_not_know_is_refused_and_nothing_of_another_store_is_removed",
    ),
    (
        "OpenError::JournalLost",
        "sweeper/ops/tests/ops/journal.rs",
        "a_store_that_lost_its_journal_opens_only_once_the_loss_is_accepted",
    ),
    (
        "OpenError::BucketInUse",
        "sweeper/ops/tests/ops/evicted.rs",
        "no_store_is_created_beside_a_bucket_that_has_an_owner",
    ),
    ("SnapshotError::Name", OPERATIONS, "a_snapshot_name_must_be_valid_and_unique"),
    ("SnapshotError::Taken", OPERATIONS, "a_snapshot_name_must_be_valid_and_unique"),
    ("SnapshotError::Operation", SNAPSHOTS, "a_snapshot_that_fails_at_any_step_is_invalid_and_its_name_stays_in_use"),
    ("OrphanError::Known", ORPHANS, "os_02_an_orphan_is_compared_with_its_scan_before_removal"),
    ("OrphanError::Changed", ORPHANS, "os_02_an_orphan_is_compared_with_its_scan_before_removal"),
    ("OrphanError::Foreign", ORPHANS, "os_02_an_orphan_is_compared_with_its_scan_before_removal"),
    ("OrphanError::LiveUid", ORPHANS, "an_older_file_beside_one_that_is_in_use_keeps_its_directory"),
    ("OrphanError::Copy", ORPHANS, "a_second_directory_with_a_quarantined_uid_is_a_copy_and_is_kept"),
    (
        "OrphanError::NotHeld",
        ORPHANS,
        "os_05_a_quarantined_orphan_can_be_restored_and_is_deleted_when_its_hold_expires",
    ),
    ("OrphanError::Taken", ORPHANS, "os_05_a_quarantined_orphan_can_be_restored_and_is_deleted_when_its_hold_expires"),
    ("OrphanError::Pinned", HOSTS, "a_segment_that_is_pinned_or_not_the_oldest_is_kept"),
    ("OrphanError::Operation", HOSTS, "a_segment_that_is_pinned_or_not_the_oldest_is_kept"),
    ("LookupFailed", HOSTS, "a_failed_late_or_incomplete_host_response_stops_the_pass"),
    ("ForgetFailed", HOSTS, "the_host_deregisters_expired_segments_first_and_those_it_keeps_are_retained"),
    ("Overloaded", BACKPRESSURE, "too_many_appends_are_refused_at_once_and_the_batch_comes_back"),
    ("AppendError::BatchTooLarge", APPEND, "a_batch_at_each_limit_is_accepted_and_one_past_it_is_rejected"),
    ("AppendError::TooManyRecords", APPEND, "a_batch_at_each_limit_is_accepted_and_one_past_it_is_rejected"),
    ("AppendError::Failed", SIMULATED, "a_failed_write_fails_only_its_log_and_close_reports_it"),
    ("AppendError::Latched", SIMULATED, "a_failed_write_fails_only_its_log_and_close_reports_it"),
    ("AppendError::Lost", SIMULATED, "an_accepted_append_that_cannot_be_written_is_reported_as_lost"),
    ("AppendError::Overloaded", BACKPRESSURE, "a_wait_for_durability_is_refused_when_too_much_is_outstanding"),
    ("AppendError::Overtaking", SIMULATED, "a_small_append_does_not_overtake_a_large_one_that_ran_out_of_space"),
    ("AppendError::DiskFull", SIMULATED, "a_failed_segment_preparation_reports_its_cause_and_is_retried"),
    ("AppendError::DiskAlmostFull", PRESSURE, "below_the_hard_watermark_only_appends_are_rejected"),
    ("AppendError::Prepare", SIMULATED, "a_failed_segment_preparation_reports_its_cause_and_is_retried"),
    ("AppendError::Exhausted", MANIFEST, "exhausted_offsets_or_segment_numbers_affect_only_that_log"),
    ("AppendError::Closed", BACKPRESSURE, "closing_ends_waits_for_capacity"),
    ("AppendError::ShardGone", WAITING, "a_panic_on_the_shards_thread_fails_every_waiter"),
    ("ReadError::OutOfRange", READ, "an_offset_outside_the_log_is_rejected_with_the_valid_range"),
    ("ReadError::Corrupt", DAMAGE, "assert_only_lost"),
    ("ReadError::Disk", SIMULATED, "a_failed_read_reports_a_disk_error_and_harms_nothing"),
    ("ReadError::Overloaded", BACKPRESSURE, "reads_and_new_logs_have_limits_of_their_own"),
    ("ReadError::Closed", WAITING, "a_panic_on_the_shards_thread_fails_every_waiter"),
    ("ReadError::ShardGone", WAITING, "a_panic_on_the_shards_thread_fails_every_waiter"),
    ("LogError::TooManyLogs", OPEN, "opening_a_log_repeatedly_returns_the_same_log"),
    ("LogError::Manifest", SIMULATED, "a_manifest_write_error_fails_log_creation"),
    ("LogError::ManifestFull", OPEN, "a_full_manifest_is_reported"),
    ("LogError::Overloaded", BACKPRESSURE, "reads_and_new_logs_have_limits_of_their_own"),
    ("LogError::Closed", WAITING, "a_panic_on_the_shards_thread_fails_every_waiter"),
    ("LogError::ShardGone", SIMULATED, "a_dead_shard_fails_pending_log_opens"),
    (
        "OpenError::TooFewDescriptors",
        REAL_DESCRIPTORS,
        "sc_04_too_low_a_limit_is_rejected_and_the_reported_minimum_works",
    ),
    ("OpenError::TooManyOpen", SHORTAGES, "an_open_without_descriptors_fails_with_the_segment_name_and_loses_nothing"),
    (
        "AppendError::TooManyOpen",
        DESCRIPTORS,
        "appends_and_reads_report_descriptor_exhaustion_and_recover_without_failing_the_log",
    ),
    (
        "ReadError::TooManyOpen",
        DESCRIPTORS,
        "appends_and_reads_report_descriptor_exhaustion_and_recover_without_failing_the_log",
    ),
    (
        "OperationError::TooManyOpen",
        DESCRIPTORS,
        "appends_and_reads_report_descriptor_exhaustion_and_recover_without_failing_the_log",
    ),
    ("AppendError::Keyless", POLICY_KEYS, "a_compacted_topic_rejects_records_without_a_key_and_explains_why"),
    ("AppendError::Deleted", OPERATIONS, "handles_of_a_deleted_log_report_the_deletion"),
    ("AppendError::Fenced", OPERATIONS, "a_fenced_log_accepts_only_copies_at_its_end_and_up_to_the_fence"),
    ("AppendError::OutOfSync", OPERATIONS, "a_fenced_log_accepts_only_copies_at_its_end_and_up_to_the_fence"),
    ("AppendError::Host", OPERATIONS, "a_segment_that_the_host_rejects_is_not_created"),
    ("Refusal", OPERATIONS, "a_segment_that_the_host_rejects_is_not_created"),
    (
        "AppendError::Reopen",
        OPERATIONS_SIMULATED,
        "a_failed_reopen_of_an_idle_log_is_reported_and_retried_by_the_next_append",
    ),
    (
        "AppendError::Truncating",
        OPERATIONS_SIMULATED,
        "an_append_is_rejected_during_a_truncation_and_accepted_after_it",
    ),
    ("ReadError::Deleted", OPERATIONS, "handles_of_a_deleted_log_report_the_deletion"),
    ("LogError::Options", OPERATIONS, "options_that_cannot_work_are_refused_and_name_the_field"),
    ("LogError::TooManyPartitions", OPERATIONS, "options_that_cannot_work_are_refused_and_name_the_field"),
    ("OperationError::NoSuchLog", OPERATIONS, "handles_of_a_deleted_log_report_the_deletion"),
    (
        "OperationError::NoSuchSegment",
        OPERATIONS,
        "only_the_oldest_sealed_segment_is_deleted_and_one_that_is_gone_is_no_error",
    ),
    ("OperationError::SealTimeNotAhead", CLOCK, "an_invalid_restamp_is_rejected_with_the_seal_time_and_advice"),
    ("OperationError::ClockHeld", CLOCK, "an_invalid_restamp_is_rejected_with_the_seal_time_and_advice"),
    (
        "OperationError::SegmentChanged",
        OPERATIONS,
        "only_the_oldest_sealed_segment_is_deleted_and_one_that_is_gone_is_no_error",
    ),
    (
        "OperationError::NotOldest",
        OPERATIONS,
        "only_the_oldest_sealed_segment_is_deleted_and_one_that_is_gone_is_no_error",
    ),
    (
        "OperationError::NotSealed",
        OPERATIONS,
        "only_the_oldest_sealed_segment_is_deleted_and_one_that_is_gone_is_no_error",
    ),
    ("OperationError::OutOfRange", OPERATIONS, "every_operation_rejects_an_offset_outside_the_log"),
    ("OperationError::Host", OPERATIONS, "a_sealed_segment_that_the_host_has_dropped_is_not_rewritten"),
    (
        "OperationError::FilterPanicked",
        COMPACTION,
        "a_panicking_compaction_filter_changes_nothing_and_removal_continues",
    ),
    ("OperationError::Known", OPERATIONS, "a_directory_with_a_live_segment_or_foreign_files_is_not_deleted"),
    ("OperationError::Foreign", OPERATIONS, "a_directory_with_a_live_segment_or_foreign_files_is_not_deleted"),
    ("OperationError::PinTooLarge", OPERATIONS, "a_pin_is_limited_in_size_and_keeps_its_segments_until_dropped"),
    (
        "OperationError::SegmentMaxAgeTooShort",
        OPERATIONS,
        "a_segment_age_under_a_minute_or_for_a_missing_log_is_rejected",
    ),
    ("OperationError::Overloaded", OPERATIONS, "a_closed_or_overloaded_store_rejects_operations"),
    ("OperationError::Closed", OPERATIONS, "a_closed_or_overloaded_store_rejects_operations"),
    ("OperationError::LogFailed", OPERATIONS_SIMULATED, "a_failed_log_rejects_every_change_but_deletion"),
    (
        "OperationError::Disk",
        OPERATIONS_SIMULATED,
        "operations_report_disk_errors_and_a_corrupt_segment_is_not_reindexed",
    ),
    (
        "OperationError::Damaged",
        OPERATIONS_SIMULATED,
        "operations_report_disk_errors_and_a_corrupt_segment_is_not_reindexed",
    ),
    ("OperationError::Manifest", OPERATIONS_SIMULATED, "a_manifest_write_error_fails_the_operation"),
    ("OperationError::ShardGone", OPERATIONS_SIMULATED, "a_dead_shard_fails_pending_operations"),
    ("PolicyError::Name", POLICY_REFUSALS, "rejected_changes_give_a_reason_change_nothing_and_are_audited"),
    ("PolicyError::Field", POLICY_REFUSALS, "rejected_changes_give_a_reason_change_nothing_and_are_audited"),
    ("PolicyError::NoSuchPolicy", POLICY_REFUSALS, "rejected_changes_give_a_reason_change_nothing_and_are_audited"),
    ("PolicyError::NoSuchTopic", POLICY_REFUSALS, "rejected_changes_give_a_reason_change_nothing_and_are_audited"),
    ("PolicyError::InUse", POLICY_REFUSALS, "rejected_changes_give_a_reason_change_nothing_and_are_audited"),
    (
        "PolicyError::BindingsUnavailable",
        POLICY_REFUSALS,
        "host_bindings_are_read_only_and_block_policy_deletion_while_unavailable",
    ),
    (
        "PolicyError::HostKeepsBindings",
        POLICY_REFUSALS,
        "host_bindings_are_read_only_and_block_policy_deletion_while_unavailable",
    ),
    ("BindingsUnavailable", POLICY_REFUSALS, "host_bindings_are_read_only_and_block_policy_deletion_while_unavailable"),
    (
        "PolicyError::TooManyPolicies",
        POLICY_REFUSALS,
        "policies_beyond_the_limit_or_the_manifests_capacity_are_rejected",
    ),
    ("PolicyError::Manifest", POLICY_REFUSALS, "a_manifest_that_cannot_be_written_changes_no_policy"),
    ("PolicyError::Overloaded", POLICY_SURFACES, "an_overloaded_or_closed_store_rejects_changes"),
    ("PolicyError::Closed", POLICY_SURFACES, "an_overloaded_or_closed_store_rejects_changes"),
    ("PolicyError::ShardGone", POLICY_CRASHES, "a_dead_shard_fails_pending_policy_changes"),
    ("FieldError::Unknown", FIELDS_UNIT, "an_unknown_or_duplicate_field_is_rejected_by_name"),
    ("FieldError::Duplicate", FIELDS_UNIT, "an_unknown_or_duplicate_field_is_rejected_by_name"),
    ("FieldError::NotANumber", FIELDS_UNIT, "a_non_numeric_value_is_rejected_with_the_field_and_the_value"),
    ("FieldError::NotACleanup", FIELDS_UNIT, "an_unknown_cleanup_policy_is_rejected_with_the_three_choices"),
    ("FieldError::NotARatio", FIELDS_UNIT, "a_ratio_is_parsed_from_text_or_a_number_and_normalized"),
    ("FieldError::Crossed", FIELDS_UNIT, "a_minimum_lag_above_the_maximum_is_rejected_with_both_fields"),
    ("FieldError::Host", POLICY_SURFACES, "a_host_validates_the_values_of_its_fields"),
    ("FieldError::NotAText", FIELDS_UNIT, "a_non_text_value_is_rejected_with_the_field_and_the_value"),
    ("FieldError::TooLong", FIELDS_UNIT, "a_non_text_value_is_rejected_with_the_field_and_the_value"),
    ("FieldError::BelowFloor", FIELDS_UNIT, "the_roll_age_is_accepted_at_its_minimum_and_rejected_below_it"),
    (
        "PolicyNameError::Empty",
        NAMED_UNIT,
        "a_name_is_accepted_at_its_limit_and_rejected_if_empty_too_long_or_unprintable",
    ),
    (
        "PolicyNameError::TooLong",
        NAMED_UNIT,
        "a_name_is_accepted_at_its_limit_and_rejected_if_empty_too_long_or_unprintable",
    ),
    (
        "PolicyNameError::Unprintable",
        NAMED_UNIT,
        "a_name_is_accepted_at_its_limit_and_rejected_if_empty_too_long_or_unprintable",
    ),
    ("ConfigError::FieldTaken", CONFIG, "host_policy_fields_need_unique_names_of_valid_length"),
    ("CloseError::Unclean", SIMULATED, "a_failed_write_fails_only_its_log_and_close_reports_it"),
    ("CloseError::ShardGone", WAITING, "a_panic_on_the_shards_thread_fails_every_waiter"),
    ("ConfigError::OutOfRange", CONFIG, "each_field_is_accepted_at_its_limits_and_rejected_past_them"),
    ("ConfigError::NotAMultiple", CONFIG, "sizes_that_must_be_whole_blocks_are_refused_between_them"),
    ("ConfigError::TooSmallFor", CONFIG, "contradiction"),
    ("BatchError::TooManyRecords", APPEND, "a_batch_at_each_limit_is_accepted_and_one_past_it_is_rejected"),
    ("BatchError::TooLarge", APPEND, "a_batch_at_each_limit_is_accepted_and_one_past_it_is_rejected"),
    ("BatchError::Timestamp", BATCH_UNIT, "the_sentinel_timestamp_is_rejected"),
    ("BatchError::Empty", BATCH_UNIT, "the_sentinel_timestamp_is_rejected"),
    ("TopicError::Readable", ID_UNIT, "a_topic_is_accepted_at_its_limit_and_rejected_one_past_it"),
    ("TopicError::Encoded", ID_UNIT, "a_topic_is_accepted_at_its_limit_and_rejected_one_past_it"),
    ("BatchError::NotOurs", BATCH_UNIT, "foreign_codecs_are_rejected"),
    ("BatchError::NoPayload", FOREIGN_UNIT, "an_invalid_batch_is_rejected_with_a_reason"),
    ("BatchError::Uncompressed", FOREIGN_UNIT, "an_invalid_batch_is_rejected_with_a_reason"),
    ("DecodeError::Stated", CODEC_UNIT, "decompression_stops_at_the_maximum_payload_size"),
    ("DecodeError::Foreign", STORED_UNIT, "a_foreign_payload_is_returned_unchanged_and_is_not_decoded"),
    ("DecodeError::Unpack", STORED_UNIT, "a_wrong_length_yields_an_error_and_no_records"),
    ("DecodeError::Field", RECORD_UNIT, "unsupported_fields_are_rejected_by_name"),
    ("DecodeError::Count", RECORD_UNIT, "a_truncated_or_overlong_payload_is_an_error_at_every_byte"),
    ("SetupError::BlockedByPolicy", SETUP_UNIT, "ur_02_ur_04_a_refusal_names_its_cause"),
    ("SetupError::BlockedBySysctl", SETUP_UNIT, "ur_02_ur_04_a_refusal_names_its_cause"),
    ("SetupError::KernelTooOld", SETUP_UNIT, "ur_02_ur_04_a_refusal_names_its_cause"),
    ("SetupError::NoMemory", LIMITS, "ur_01_where_not_even_the_ring_may_be_locked_the_error_names_limit_and_need"),
    (
        "SetupError::FileSizeLimit",
        REAL_LIMITS,
        "files_above_the_size_limit_fail_the_open_with_details_and_without_a_signal",
    ),
    (
        "SetupError::ReadOnly",
        READ_ONLY,
        "a_store_on_a_read_only_file_system_is_refused_as_such_and_opens_when_it_is_writable_again",
    ),
    ("SetupError::UnknownBackend", LIMITS, "ur_13_a_backend_that_does_not_exist_is_refused_by_its_name"),
    ("SetupError::LockHeld", ROOT, "a_second_opener_is_rejected_until_the_first_is_dropped"),
    ("SetupError::NotADirectory", ROOT, "a_root_that_is_not_safe_is_refused"),
    ("SetupError::NotOurs", ROOT, "a_root_that_is_not_safe_is_refused"),
    ("SetupError::WorldWritable", ROOT, "a_root_that_is_not_safe_is_refused"),
    ("SetupError::OddLockFile", ROOT, "a_root_that_is_not_safe_is_refused"),
    ("SetupError::Disk", ROOT, "a_root_that_is_not_safe_is_refused"),
    ("NameError", "engine/disk/src/name.rs", "a_name_cannot_leave_its_directory"),
    ("DiskError", SIMULATED, "a_failed_read_reports_a_disk_error_and_harms_nothing"),
];

/// Variants that no test can reach on one machine, each with the reason why it exists.
const NOT_REACHED: &[(&str, &str)] = &[
    ("AppendError::Replication", "an append must be queued behind a change of the epoch at the moment that it fails"),
    ("ReadError::Internal", "it needs a node with several drives whose offsets are copied without roles"),
    ("OperationError::Read", "a read must fail while a lost key file is restored from the bucket"),
    (
        "SetupError::NotDurable",
        "test builds accept such file systems; the CLI's tests of warnings reach it in a child process",
    ),
    ("OpenError::NeedsUpgrade", "the journals must hold over 1 GiB; the disk's tests reach a lower limit"),
    ("OpenError::Thread", "the host must be out of threads, for which a test would have to use them up"),
];

fn root() -> PathBuf {
    let from = std::env::current_dir().expect("a current directory");
    let is_root =
        |directory: &&Path| directory.join("engine/disk/src").is_dir() && directory.join("Cargo.lock").is_file();
    from.ancestors().find(is_root).expect("cargo runs tests in their package's directory").to_owned()
}

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The errors of a file: `Enum::Variant` for each, or the name of a struct.
fn errors_of(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut lines = text.lines().skip_while(|line| !is_error(line));
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("pub struct ") {
            found.insert(name.trim_end_matches([' ', '{', ';']).to_owned());
        }
        if let Some(name) = line.strip_prefix("pub enum ").and_then(|rest| rest.strip_suffix(" {")) {
            let body = lines.by_ref().take_while(|line| *line != "}");
            let variants =
                body.filter_map(|line| line.strip_prefix("    ").filter(|rest| rest.starts_with(char::is_uppercase)));
            found.extend(variants.map(|variant| {
                format!("{name}::{}", variant.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default())
            }));
        }
        if line.starts_with('}') || line.starts_with("pub enum") {
            for line in lines.by_ref() {
                if is_error(line) {
                    break;
                }
            }
        }
    }
    found
}

fn is_error(line: &str) -> bool {
    line.starts_with("#[derive(") && line.contains("thiserror::Error")
}

/// The text of a function.
fn body<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let start = text.find(&format!("fn {name}("))?;
    let line_start = text[..start].rfind('\n').map_or(0, |at| at + 1);
    let indent = text[line_start..].len() - text[line_start..].trim_start().len();
    let end = text[start..].find(&format!("\n{}}}", " ".repeat(indent)))?;
    text.get(start..start + end)
}

#[test]
fn every_variant_of_every_error_is_reached_by_a_test_or_excused() {
    let known: BTreeSet<String> = FILES.iter().flat_map(|file| errors_of(&read(file))).collect();
    assert!(known.len() > 50, "the errors were found: {known:?}");
    let listed: BTreeSet<String> =
        REACHED.iter().map(|row| row.0).chain(NOT_REACHED.iter().map(|row| row.0)).map(str::to_owned).collect();
    assert_eq!(listed.len(), REACHED.len() + NOT_REACHED.len(), "each is listed once");
    let missing: Vec<_> = known.difference(&listed).collect();
    let gone: Vec<_> = listed.difference(&known).collect();
    assert!(
        missing.is_empty() && gone.is_empty(),
        "without a test: {missing:?}; in the table and not in the source: {gone:?}"
    );
    assert!(NOT_REACHED.iter().all(|(_, why)| !why.is_empty()));
}

#[test]
fn the_tests_in_the_table_exist_and_name_their_variant() {
    let mut texts = BTreeMap::new();
    for (error, file, test) in REACHED {
        let text = texts.entry(file).or_insert_with(|| read(file));
        let body = body(text, test).unwrap_or_else(|| panic!("{error}: there is no test {test} in {file}"));
        let name = error.rsplit("::").next().unwrap_or(error);
        let names_variant = body.contains(name) || !error.contains("::");
        assert!(names_variant, "{error}: {test} in {file} does not name it");
    }
}

#[test]
fn errors_are_found_in_the_source() {
    let text = "#[derive(Debug, thiserror::Error)]\n#[error(\"x\")]\npub struct One {\n    field: u8,\n}\n\
                #[derive(Debug)]\npub enum No {\n    Not,\n}\n\
                #[derive(thiserror::Error)]\npub enum Two {\n    /// A.\n    #[error(\"a\")]\n    A {\n        /// F.\n        f: u8,\n    },\n    B(u8),\n    C,\n}\n";
    assert_eq!(errors_of(text).into_iter().collect::<Vec<_>>(), ["One", "Two::A", "Two::B", "Two::C"]);
}
