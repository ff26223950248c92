//! Error types, one per kind of operation. Messages name the cause and, where possible, the fix.

mod manifest;
mod operation;
mod orphan;
mod policy;
mod read;
mod replication;
mod snapshot;

pub(crate) use manifest::FULL_REMEDY;
pub use manifest::ManifestError;
pub use operation::OperationError;
pub use orphan::OrphanError;
pub use policy::PolicyError;
pub use read::ReadError;
pub use replication::ReplicationError;
pub use snapshot::SnapshotError;

use crate::batch::Batch;
use crate::encryption::KeyError;
use crate::id::{LogId, Offset, SegmentId, StoreId};
use crate::pending::NoResponse;
use crate::policy::Cleanup;
use crate::role::StoredRole;
use std::path::PathBuf;
use strandline_disk::host::SetupError;
use strandline_disk::{DiskError, Position};

/// An error opening a store.
#[derive(Clone, Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] crate::config::ConfigError),
    /// The I/O backend or the root directory could not be set up.
    #[error(transparent)]
    Setup(#[from] std::sync::Arc<SetupError>),
    /// The directory is neither empty nor a store.
    #[error("{} is not a store: it contains {entry:?} but no strandline.format. Use an empty directory", root.display())]
    NotAStore {
        /// The directory.
        root: PathBuf,
        /// The first unexpected entry.
        entry: String,
    },
    /// The store was not closed cleanly, and a journal that may hold its latest records is gone or damaged.
    #[error(
        "{} was not closed cleanly, and {what}, so its latest records may be lost: put the file back, or run \
         `strandline repair --apply --accept-journal-loss`, after which their offsets are assigned again; nothing was \
         changed",
        root.display()
    )]
    JournalLost {
        /// The store's directory.
        root: PathBuf,
        /// The file and its damage.
        what: String,
    },
    /// There is no store yet, and its bucket is not known to be unused.
    #[error("{} has no store, and none is created, because {url} {reason}", root.display())]
    BucketInUse {
        /// The directory.
        root: PathBuf,
        /// The bucket.
        url: String,
        /// What was found there, and what to do.
        reason: String,
    },
    /// Segment directories exist but the manifest lists none of them: it is new, or belongs to another store.
    #[error(
        "{} contains {directory:?} from store {of}, but the manifest of store {store} lists none of the directories there: restore the matching manifest/ and strandline.id, or set adopt_unknown to open anyway and leave them untouched; nothing was changed", root.display()
    )]
    UnknownData {
        /// The store's directory.
        root: PathBuf,
        /// One of the unlisted directories.
        directory: String,
        /// The store named in its segment header.
        of: StoreId,
        /// The store whose manifest was read.
        store: StoreId,
    },
    /// The store's identity file or format marker is invalid.
    #[error("{file} is invalid ({reason}): restore it from a copy of the store; nothing was changed")]
    Identity {
        /// The file.
        file: &'static str,
        /// The check that failed.
        reason: String,
    },
    /// The manifest is damaged in both copies at the same place.
    #[error(
        "both copies of the manifest are damaged at {position}, with valid edits after that: restore one copy; nothing was changed"
    )]
    ManifestDamaged {
        /// The position in the current region.
        position: Position,
    },
    /// The header of the newest page (a checkpoint and its edits) is damaged in both manifest copies.
    #[error(
        "both copies of the manifest have a damaged header for checkpoint {sequence}, which holds the newest valid edits: restore one copy; nothing was changed"
    )]
    ManifestHeadersDamaged {
        /// The page's sequence number.
        sequence: u64,
    },
    /// The manifest is inconsistent.
    #[error("the manifest is inconsistent: {0}; nothing was changed")]
    ManifestContradiction(String),
    /// The store was fully created, but neither manifest copy is readable.
    #[error("neither copy of the manifest has a valid region: restore manifest/a or manifest/b; nothing was changed")]
    ManifestLost,
    /// A dry run cannot recover the store within its limit on memory.
    #[error("{} needs a recovery that does not fit in memory: run `strandline upgrade` first; nothing was changed", root.display())]
    NeedsUpgrade {
        /// The store's directory.
        root: PathBuf,
    },
    /// The manifest has outgrown its files.
    #[error("the manifest is full: it needs {needed} bytes but a region holds {room}; {FULL_REMEDY}")]
    ManifestFull {
        /// The checkpoint size in bytes.
        needed: u64,
        /// The region size in bytes.
        room: u64,
    },
    /// The limit on open files leaves too few descriptors for the store.
    #[error(
        "the open file limit (RLIMIT_NOFILE) is {limit} but the store needs at least {least}: raise the soft limit (ulimit -n, LimitNOFILE=) or lower shards; allow a few more per active log to avoid constant reopening"
    )]
    TooFewDescriptors {
        /// The soft limit.
        limit: u64,
        /// The minimum required limit.
        least: u64,
    },
    /// Recovery ran out of file descriptors. No data was lost.
    #[error(
        "out of file descriptors ({source}): a shard holds {held} of its budget of {budget}, and this process may open {limit} files (RLIMIT_NOFILE); raise the soft limit (ulimit -n, LimitNOFILE=), lower descriptors_max or close other files, then open the store again; nothing was lost",
        limit = limit.map_or_else(|| "any number of".to_owned(), |limit| limit.to_string())
    )]
    TooManyOpen {
        /// Descriptors held by the shard.
        held: usize,
        /// The shard's descriptor budget.
        budget: usize,
        /// The process's soft limit, or `None` if unlimited.
        limit: Option<u64>,
        /// The underlying I/O error.
        source: DiskError,
    },
    /// The cgroup memory limit is too low to run the store without risking an OOM kill.
    #[error(
        "the memory limit of the control group is {limit_bytes} bytes, and this configuration needs {needed_bytes}: raise it (memory.max, MemoryMax=, the container's limit), or lower shards, commit_bytes_max or batch_bytes_max; nothing was changed"
    )]
    MemoryLimit {
        /// The minimum this configuration needs.
        needed_bytes: u64,
        /// The limit.
        limit_bytes: u64,
    },
    /// An I/O operation failed.
    #[error("opening the store failed: {0}; {remedy}", remedy = .0.remedy())]
    Disk(#[from] DiskError),
    /// The master keys are unavailable or wrong.
    #[error("opening the store failed: {0}; check encryption.key_file")]
    Key(#[from] KeyError),
    /// The shard's thread could not be started.
    #[error("a thread could not be started: {0}; raise the limit on threads (`ulimit -u`, pids.max, TasksMax=)")]
    Thread(String),
    /// A shard thread panicked during the open.
    #[error("a shard thread exited while opening the store: {0}")]
    ShardGone(String),
}

/// The I/O failure that stopped a log. Appends resume after a reopen or, if the disk was full, once space is freed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFailure {
    /// The segment whose write or sync failed.
    pub segment: SegmentId,
    /// The position in the segment file.
    pub position: Position,
    /// The underlying I/O error.
    pub source: DiskError,
}

impl LogFailure {
    /// Describes the remedy, and when appends resume.
    fn ends_when(&self) -> String {
        let until = match self.source.is_without_room() {
            true => "appends resume when space is freed or the store is reopened",
            false if self.source.is_out_of_descriptors() => {
                "retry the append, and reopen the store if it keeps failing"
            }
            false => "the log rejects appends until the store is reopened",
        };
        format!("{}; {until}", self.source.remedy())
    }
}

/// The request queue is full. The batch was not queued and is returned to the caller.
#[derive(Debug, thiserror::Error)]
#[error(
    "store overloaded: {outstanding} operations ({bytes} bytes) outstanding, with outstanding_max = {limit} and outstanding_bytes_max = {bytes_limit}; try again, or await `append_when_room`"
)]
pub struct Overloaded {
    /// The batch, unchanged.
    pub batch: Batch,
    /// Operations outstanding.
    pub outstanding: usize,
    /// The operation limit.
    pub limit: usize,
    /// Payload bytes outstanding.
    pub bytes: usize,
    /// The byte limit.
    pub bytes_limit: usize,
}

/// An append error. An unacknowledged batch may or may not be present after a crash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The batch exceeds `batch_bytes_max`.
    #[error("a batch of {bytes} bytes exceeds batch_bytes_max = {limit}: use smaller batches or raise it")]
    BatchTooLarge {
        /// The payload size.
        bytes: usize,
        /// The limit.
        limit: u32,
    },
    /// The batch exceeds `batch_records_max`.
    #[error("a batch of {records} records exceeds batch_records_max = {limit}: use smaller batches or raise it")]
    TooManyRecords {
        /// The record count.
        records: u32,
        /// The limit.
        limit: u32,
    },
    /// The write failed and may or may not be on disk. The log now rejects appends; see [`LogFailure`].
    #[error("log {log}: writing segment {} at {} failed: {}; {}", failure.segment, failure.position, failure.source, failure.ends_when())]
    Failed {
        /// The log.
        log: LogId,
        /// The failure.
        failure: Box<LogFailure>,
    },
    /// An earlier write failed; this append did not touch the disk.
    #[error("log {log} is read-only because segment {} failed at {} ({}): {}", failure.segment, failure.position, failure.source, failure.ends_when())]
    Latched {
        /// The log.
        log: LogId,
        /// The earlier failure.
        failure: Box<LogFailure>,
    },
    /// There is no space to create or extend a segment. Appends resume automatically once there is.
    #[error("log {log}: no space for the next segment ({source}): {}; appends resume automatically", source.remedy())]
    DiskFull {
        /// The log.
        log: LogId,
        /// The underlying I/O error.
        source: DiskError,
    },
    /// Free space is below `free_hard_bytes`, so no write was attempted. Appends resume automatically above it.
    #[error(
        "log {log}: disk almost full, {free} bytes free is below free_hard_bytes = {mark}: free space, expire or trim records, or lower free_hard_bytes; appends resume automatically"
    )]
    DiskAlmostFull {
        /// The log.
        log: LogId,
        /// Free bytes.
        free: u64,
        /// The threshold in bytes.
        mark: u64,
    },
    /// The next segment could not be prepared.
    #[error("log {log}: preparing the next segment failed: {source}: {}; the next append retries", source.remedy())]
    Prepare {
        /// The log.
        log: LogId,
        /// The underlying I/O error.
        source: DiskError,
    },
    /// The batch could not be encrypted, because the topic's key or its master key is unavailable. Nothing was stored.
    #[error("log {log}: {source}")]
    Key {
        /// The log.
        log: LogId,
        /// Which key is missing, and why.
        source: KeyError,
    },
    /// The log has reached the policy field `backlog.max_bytes`. Nothing was stored, and the append can be retried.
    #[error(
        "log {log}: the backlog is full: it has {bytes} bytes, and backlog.max_bytes is {limit}; retry once records were consumed or trimmed"
    )]
    BacklogFull {
        /// The log.
        log: LogId,
        /// The backlog's size in bytes.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// The log belongs to an internal topic, which does not allow this append.
    #[error("log {log} is internal: {reason}")]
    Internal {
        /// The log.
        log: LogId,
        /// What the log holds.
        reason: &'static str,
    },
    /// The append was queued behind a change of the leader epoch or high watermark that failed. Nothing was stored.
    #[error("log {log}: {source}")]
    Replication {
        /// The log.
        log: LogId,
        /// Why the change failed.
        source: Box<ReplicationError>,
    },
    /// A record has no key, and the topic is compacted.
    #[error(
        "log {log} is compacted (cleanup = {cleanup}), and the batch has a record without a key: give every record a key, or set cleanup = delete for the topic"
    )]
    Keyless {
        /// The log.
        log: LogId,
        /// The topic's cleanup policy.
        cleanup: Cleanup,
    },
    /// The request queue is full.
    #[error("store overloaded: {outstanding} operations outstanding, with outstanding_max = {limit}; try again")]
    Overloaded {
        /// Operations outstanding.
        outstanding: usize,
        /// The limit.
        limit: usize,
    },
    /// The application fenced the log.
    #[error("log {log} {}", describe_fence(*until))]
    Fenced {
        /// The log.
        log: LogId,
        /// The offset up to which repairs are accepted.
        until: Offset,
    },
    /// A replicated batch does not start where the log ends.
    #[error("log {log} ends at {end}, and the batch starts at {expected}: {}", if expected < end { "truncate the log first" } else { "send the missing records first" })]
    OutOfSync {
        /// The log.
        log: LogId,
        /// The batch's first offset.
        expected: Offset,
        /// The log's end offset.
        end: Offset,
    },
    /// An earlier append was rejected, so accepting this one would reorder them.
    #[error("log {log} rejected an earlier append, so this one would be out of order: resend the earlier one first")]
    Overtaking {
        /// The log.
        log: LogId,
    },
    /// A truncation is in progress.
    #[error("log {log} is being truncated: try again when the truncation completes")]
    Truncating {
        /// The log.
        log: LogId,
    },
    /// The log was deleted.
    #[error("log {log} was deleted")]
    Deleted {
        /// The log.
        log: LogId,
    },
    /// The application refused to register the next segment.
    #[error("log {log}: the application refused to register the next segment: {reason}")]
    Host {
        /// The log.
        log: LogId,
        /// The application's reason.
        reason: String,
    },
    /// The batch was accepted but could not be written. Batches queued after it were rejected too.
    #[error("log {log}: the append at offset {first} and later ones were accepted but then lost: resend them")]
    Lost {
        /// The log.
        log: LogId,
        /// The batch's first offset, which may since have been reassigned.
        first: Offset,
    },
    /// An idle log could not be reopened for writing, because of a segment or manifest error.
    #[error("cannot reopen idle log {log}: {source}; the next append retries")]
    Reopen {
        /// The log.
        log: LogId,
        /// The underlying I/O error.
        source: DiskError,
    },
    /// No file descriptor was available and none could be evicted.
    #[error(
        "log {log}: out of file descriptors ({source}; the shard holds {held} and may hold {budget}): raise the limit on open files (RLIMIT_NOFILE) or descriptors_max; the next append retries"
    )]
    TooManyOpen {
        /// The log.
        log: LogId,
        /// Descriptors held by the shard.
        held: usize,
        /// The shard's descriptor budget.
        budget: usize,
        /// The I/O error, synthesized if the shard's own budget ran out.
        source: DiskError,
    },
    /// The log has used up its offsets or segment numbers.
    #[error("log {log} has no {what} left: use another range")]
    Exhausted {
        /// The log.
        log: LogId,
        /// The exhausted resource.
        what: &'static str,
    },
    /// The store is closed or closing.
    #[error("the store is closed")]
    Closed,
    /// The shard's thread died; open the store again.
    #[error("the drive is offline or the shard thread exited: retry, or without a node open the store again")]
    ShardGone,
}

impl AppendError {
    /// Whether the disk is full, so that the append can succeed once space is freed.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        match self {
            AppendError::DiskFull { .. } | AppendError::DiskAlmostFull { .. } => true,
            AppendError::Latched { failure, .. } => failure.source.is_full(),
            _ => false,
        }
    }

    /// Whether this is [`AppendError::BacklogFull`].
    #[must_use]
    pub fn is_backlog_full(&self) -> bool {
        matches!(self, AppendError::BacklogFull { .. })
    }
}

/// An error opening or creating a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The store has reached `logs_max`.
    #[error("the store has reached its limit of {limit} logs: raise logs_max")]
    TooManyLogs {
        /// The limit.
        limit: usize,
    },
    /// The log options are invalid.
    #[error("invalid log options: {0}")]
    Options(crate::config::ConfigError),
    /// The log exists on another drive of the node than the one that was asked for it.
    #[error("log {log} is on drive {drive} of this node: open it through `Strandline::with_drive_of`")]
    OtherDrive {
        /// The log.
        log: LogId,
        /// The number of its drive.
        drive: usize,
    },
    /// More than 2^31 partitions were requested.
    #[error("a topic has at most 2^31 ranges, not {partitions}")]
    TooManyPartitions {
        /// The requested count.
        partitions: u32,
    },
    /// The manifest could not be written.
    #[error("the manifest could not be written: {0}; {remedy}, and open the store again", remedy = .0.remedy())]
    Manifest(DiskError),
    /// The manifest has outgrown its files.
    #[error("the manifest is full: it needs {needed} bytes but a region holds {room}; {FULL_REMEDY}")]
    ManifestFull {
        /// The checkpoint size in bytes.
        needed: u64,
        /// The region size in bytes.
        room: u64,
    },
    /// The request queue is full.
    #[error("store overloaded: {outstanding} operations outstanding, with outstanding_max = {limit}; try again")]
    Overloaded {
        /// Operations outstanding.
        outstanding: usize,
        /// The limit.
        limit: usize,
    },
    /// The store is closed or closing.
    #[error("the store is closed")]
    Closed,
    /// The shard's thread died; open the store again.
    #[error("the drive is offline or the shard thread exited: retry, or without a node open the store again")]
    ShardGone,
}

/// An error closing a store. Data acknowledged as durable is safe regardless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    /// Some logs could not be sealed or have their durable end recorded.
    #[error("{logs} log(s) did not close cleanly (first error: {first}): the next open will recover them")]
    Unclean {
        /// The number of affected logs.
        logs: usize,
        /// The first error.
        first: DiskError,
    },
    /// The shard's thread died.
    #[error("the shard thread panicked")]
    ShardGone,
}

fn describe_fence(until: Offset) -> String {
    match StoredRole::from_fence(until) {
        Some(StoredRole { epoch, is_replica: true }) => format!("is a replica in epoch {epoch}: write to its leader"),
        Some(StoredRole { epoch, .. }) => format!("no longer leads epoch {epoch}: write to its leader, or promote it"),
        None => format!("is fenced and accepts only repairs up to {until}: unfence it or append elsewhere"),
    }
}

impl<T> NoResponse for Result<T, AppendError> {
    fn no_response() -> Self {
        Err(AppendError::ShardGone)
    }
}

impl<T> NoResponse for Result<T, ReadError> {
    fn no_response() -> Self {
        Err(ReadError::ShardGone)
    }
}

impl<T> NoResponse for Result<T, LogError> {
    fn no_response() -> Self {
        Err(LogError::ShardGone)
    }
}

impl NoResponse for Result<(), CloseError> {
    fn no_response() -> Self {
        Err(CloseError::ShardGone)
    }
}
