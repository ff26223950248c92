//! The commands that a shard accepts.

use super::catalog::{AuditRequest, OrphanRequest, PolicyRequest, SnapshotRequest};
use super::operation::{LogInfo, Operation, OperationResult};
use super::queue::Admitted;
use super::read::{RawResponse, SeekResponse};
use super::{Proposal, Room};
use crate::batch::Batch;
use crate::config::LogOptions;
use crate::error::{AppendError, CloseError, LogError};
use crate::format::manifest::Edit;
use crate::format::manifest::ScrubCursor;
use crate::id::{LogId, Offset, SegmentId, StoreId};
use crate::log::access::{ChangeNumber, Reservation};
use crate::log::acks::Ticket;
use crate::log::{AppendPosition, Level, Receipt, SharedLog};
use crate::manifest::state::State;
use crate::pending::{Answer, Pending};
use crate::segment::time::Time;
use std::sync::Arc;
use std::time::Duration;

const SLOT_BITS: u32 = 28;

/// The number of a log in its shard. Never reused while the store is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogNumber(pub usize);

impl LogNumber {
    /// Its index in the shard's table. The higher bits count the earlier logs in that slot.
    #[inline]
    pub fn slot(self) -> usize {
        self.0 & ((1 << SLOT_BITS) - 1)
    }

    /// The number of the next log in its slot.
    pub(crate) fn successor(self) -> Option<LogNumber> {
        self.0.checked_add(1 << SLOT_BITS).map(LogNumber)
    }
}

pub type AppendResponse = Result<Receipt, AppendError>;

pub type LogResponse = Result<OpenedLog, LogError>;

pub type DurableResponse = Result<(), AppendError>;

#[derive(Clone, Debug)]
pub struct OpenedLog {
    pub number: LogNumber,
    pub shared: Arc<SharedLog>,
}

/// Orphan, policy, time, scrub, snapshot and audit commands go to the shard that owns the manifest.
pub enum Command {
    /// An upload is about to start.
    Uploading {
        log: LogId,
        segment: super::Uploaded,
    },
    /// A timer for callers, which need no async runtime.
    Sleep {
        duration: std::time::Duration,
        reply: Answer<OperationResult<()>>,
    },
    Append {
        log: LogNumber,
        batch: Batch,
        level: Level,
        place: AppendPosition,
        ticket: Ticket,
    },
    Read {
        log: LogNumber,
        offset: Offset,
        bytes: usize,
        past_durable: bool,
        reply: Answer<RawResponse>,
        admitted: Admitted,
    },
    UntilDurable {
        log: LogNumber,
        receipt: Receipt,
        now: bool,
        reply: Answer<DurableResponse>,
        admitted: Admitted,
    },
    Operation {
        log: LogNumber,
        operation: Operation,
        admitted: Admitted,
    },
    /// Changes logs' reservations for an atomic write. It needs no admission, since its caller waits for it.
    Reserve {
        logs: Vec<(LogNumber, Reservation)>,
        change: ChangeNumber,
        reply: Answer<OperationResult<Vec<Reserved>>>,
    },
    /// Refuses the next append, which leads an atomic write, unless the proposal holds.
    Confirm(Arc<Proposal>),
    /// Measures what a log can take, without waiting for its appends.
    Room {
        log: LogNumber,
        reply: Answer<OperationResult<Result<Room, AppendError>>>,
    },
    /// Sets the roll age immediately, without waiting for earlier operations.
    SegmentMaxAge {
        log: LogId,
        age: Option<Duration>,
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    Inventory {
        reply: Answer<OperationResult<Vec<LogInfo>>>,
        admitted: Admitted,
    },
    /// Lists those of `logs` that this shard has.
    InventoryOf {
        logs: Arc<[LogId]>,
        reply: Answer<OperationResult<Vec<LogInfo>>>,
        admitted: Admitted,
    },
    /// The largest record timestamps that are known without I/O.
    Timestamps {
        logs: Arc<[LogId]>,
        reply: Answer<OperationResult<Timestamps>>,
        admitted: Admitted,
    },
    ListLogs {
        topic: Option<crate::id::Topic>,
        reply: Answer<OperationResult<Vec<LogId>>>,
        admitted: Admitted,
    },
    /// Opens a log only if it exists.
    FindLog {
        log: LogId,
        reply: Answer<OperationResult<Option<OpenedLog>>>,
        admitted: Admitted,
    },
    /// Checkpoints the manifest.
    Checkpoint {
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    /// Copies the manifest's state, and responds once all of that is durable.
    State {
        /// Copies only this log, the policies and the claim on the bucket.
        only: Option<LogId>,
        reply: Answer<OperationResult<(StoreId, State)>>,
        admitted: Admitted,
    },
    /// Changes key files, and responds with how many. Any shard serves it.
    Keys {
        change: KeyChange,
        reply: Answer<OperationResult<u64>>,
        admitted: Option<Admitted>,
    },
    /// Destroys the keys of a topic if it has no logs. It follows a deletion, so it needs no admission.
    DestroyKeys {
        topic: crate::id::Topic,
        reply: Answer<OperationResult<()>>,
    },
    /// Commits entries that no shard has to know of.
    Commit {
        entries: Vec<Edit>,
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    /// Deletes a directory that belongs to no known segment.
    DeleteDirectory {
        name: String,
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    Orphan {
        request: OrphanRequest,
        admitted: Admitted,
    },
    Policy(PolicyRequest),
    /// Persists a trusted wall time.
    SureTime {
        wall_ms: u64,
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    /// Persists that the wall clock has jumped or is trusted again, unless the manifest has that.
    SaveClock {
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    ScrubCursor {
        cursor: ScrubCursor,
        reply: Answer<OperationResult<()>>,
        admitted: Admitted,
    },
    /// Runs an operation on an existing log, by name.
    OfLog {
        log: LogId,
        operation: Operation,
        admitted: Admitted,
    },
    Snapshot {
        request: SnapshotRequest,
        admitted: Admitted,
    },
    Note(AuditRequest),
    WatermarkRaised {
        log: LogNumber,
    },
    Unpinned {
        log: LogNumber,
        admitted: Admitted,
    },
    /// Opens a log, creating it if missing.
    OpenLog {
        log: LogId,
        options: LogOptions,
        reply: Answer<LogResponse>,
        admitted: Admitted,
    },
    Seek {
        log: LogNumber,
        time: Time,
        from: Offset,
        reply: Answer<SeekResponse>,
        admitted: Admitted,
    },
    /// Completes outstanding work and stops.
    Close {
        reply: Answer<Result<(), CloseError>>,
    },
}

/// The state of a log whose reservation was changed.
pub enum Reserved {
    Ready(Room),
    /// It would reject an append.
    Refused(AppendError),
    /// Earlier appends or operations are running. Retry once this resolves.
    Draining(Pending<OperationResult<u64>>),
}

#[derive(Debug)]
pub enum KeyChange {
    /// Gives the topic a key for its appends, unless it has one.
    Create(crate::id::Topic),
    /// Stores a leader's keys.
    Import(crate::id::Topic, Vec<crate::format::key::WrappedKey>),
    /// Stores a key whose file was lost, unless the store's count of destroyed keys has changed from this one.
    Restore(Box<crate::format::key::KeyRecord>, u64),
    /// Flags the topic's keys before one of its logs is deleted, so that recovery can finish destroying them.
    Mark(crate::id::Topic),
    /// Wraps all keys with the current master key.
    Rewrap,
}

/// The largest record timestamp of each segment.
type Timestamps = Vec<(SegmentId, crate::segment::time::Latest)>;
