//! The commands that a shard accepts.

use super::catalog::{Noted, OrphanAsked, PolicyAsked, SnapshotAsked};
use super::operation::{LogInfo, Operation, Verdict};
use super::queue::Admitted;
use super::read::{RawAnswer, SeekAnswer};
use crate::batch::Batch;
use crate::config::LogOptions;
use crate::error::{AppendError, CloseError, LogError};
use crate::format::manifest::ScrubCursor;
use crate::id::{LogId, Offset};
use crate::log::{Level, Place, Receipt, Shared};
use crate::pending::Answer;
use crate::segment::time::Time;
use std::sync::Arc;
use std::time::Duration;

/// The number of a log in its shard. Never reused while the store is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogNumber(pub usize);

/// What an append is answered.
pub type AppendAnswer = Result<Receipt, AppendError>;

/// What opening a log is answered.
pub type LogAnswer = Result<OpenedLog, LogError>;

/// What a wait for durability is answered.
pub type DurableAnswer = Result<(), AppendError>;

/// A log that was opened: its number in the shard, and what callers see of it.
#[derive(Clone, Debug)]
pub struct OpenedLog {
    /// Its number.
    pub number: LogNumber,
    /// What callers see of it.
    pub shared: Arc<Shared>,
}

/// What callers ask of a shard.
pub enum Command {
    /// Append a batch.
    Append {
        /// The log.
        log: LogNumber,
        /// The batch.
        batch: Batch,
        /// How safe it is to be when it is answered.
        level: Level,
        /// Where it is to stand.
        place: Place,
        /// Who waits for it.
        answer: Answer<AppendAnswer>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Read whole batches.
    Read {
        /// The log.
        log: LogNumber,
        /// The first offset wanted.
        offset: Offset,
        /// About how many bytes.
        bytes: usize,
        /// Also what is written and not durable yet.
        past_durable: bool,
        /// Who waits for it.
        answer: Answer<RawAnswer>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Wait until an append is durable.
    UntilDurable {
        /// The log.
        log: LogNumber,
        /// What the append was answered.
        receipt: Receipt,
        /// Flush now, and not when the interval is over.
        now: bool,
        /// Who waits for it.
        answer: Answer<DurableAnswer>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Anything else about a log.
    Operation {
        /// The log.
        log: LogNumber,
        /// What.
        operation: Operation,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Roll the log's segments at this age. It waits for nothing: no offset and nothing durable changes.
    SegmentMaxAge {
        /// The log.
        log: LogId,
        /// The age; none is off.
        age: Option<Duration>,
        /// Who waits for it.
        answer: Answer<Verdict<()>>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Tell of every log.
    Inventory {
        /// Who waits for it.
        answer: Answer<Verdict<Vec<LogInfo>>>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Remove a directory that belongs to no segment that the store knows.
    DeleteDirectory {
        /// Its name.
        name: String,
        /// Who waits for it.
        answer: Answer<Verdict<()>>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Something about orphans. Asked of the shard that keeps the manifest.
    Orphan {
        /// What.
        asked: OrphanAsked,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Change something about policies. Asked of the shard that keeps the manifest.
    Policy(PolicyAsked),
    /// Keep a wall time that was believed, durably. Asked of the shard that keeps the manifest.
    SureTime {
        /// The time, wall ms.
        wall_ms: u64,
        /// Who waits for it.
        answer: Answer<Verdict<()>>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Keep how far a round of scrubbing has come, durably. Asked of the shard that keeps the manifest.
    ScrubCursor {
        /// How far.
        cursor: ScrubCursor,
        /// Who waits for it.
        answer: Answer<Verdict<()>>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Do a operation to a log by its name: none is made.
    OfLog {
        /// The log.
        log: LogId,
        /// What is to be done.
        operation: Operation,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Make the directory of a snapshot, or end one. Asked of the shard that keeps the manifest.
    Snapshot {
        /// What.
        asked: SnapshotAsked,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Add a line to the audit log. Asked of the shard that keeps the manifest.
    Note(Noted),
    /// A pin was let go of.
    Unpinned {
        /// The log.
        log: LogNumber,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Open a log; make it when it does not exist.
    OpenLog {
        /// The log.
        log: LogId,
        /// How its segments are to be.
        options: LogOptions,
        /// Who waits for it.
        answer: Answer<LogAnswer>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Look for the first offset of a time.
    Seek {
        /// The log.
        log: LogNumber,
        /// The time.
        time: Time,
        /// Who waits for it.
        answer: Answer<SeekAnswer>,
        /// Its share of the limits.
        admitted: Admitted,
    },
    /// Finish everything and stop.
    Close {
        /// Who waits for it.
        answer: Answer<Result<(), CloseError>>,
    },
}
