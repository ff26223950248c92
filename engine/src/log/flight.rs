//! The stages of an append: queued, staged into a write, and in flight.

use super::acks::Ticket;
use super::backlog::Cursor;
use crate::batch::Batch;
use crate::error::AppendError;
use crate::id::Offset;
use crate::pending::Answer;
use crate::scheduler::observer::Arrival;
use serde::Serialize;
use strandline_disk::Position;

/// The durability level at which an append is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// In memory, with offsets assigned. A process crash loses it, and a full disk may. An overloaded drive delays the
    /// acknowledgement until the batch can be durable within `flush_interval`.
    Accepted,
    /// Its write has completed. A power failure may lose it.
    Written,
    /// On stable storage: a flush that started after the write has completed.
    #[default]
    Durable,
}

/// The constraint on an append's position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppendPosition {
    /// After the previous append.
    #[default]
    Next,
    /// Like `Next`, but only if the log's rejection count still has this value.
    Behind(u64),
    /// At this offset, assigned by another replica.
    At(Offset),
    /// Both `At` and `Behind`, so that the rest of an update cannot follow a part that was rejected.
    Copy {
        /// Its first offset.
        offset: Offset,
        /// The low bits of the rejection count, which keeps commands small.
        refusals: u32,
        /// The leader's append time, or 0 for a gap.
        store_time_ms: u64,
        /// Whether a queue's commit waits for it, so that it may use the workers' share of a full disk.
        is_for_worker: bool,
    },
    /// Like `Next`, but only in this leader epoch.
    Epoch(u64),
    /// Like `Next`, but only if the log ends at this offset.
    Expected(Offset),
    /// Both `Expected` and `Behind`.
    ExpectedBehind(Offset, u64),
    /// At this offset, which an atomic write has reserved.
    Reserved(Offset, Order),
}

/// How an append of an atomic write depends on the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// It depends on none.
    Free,
    /// It goes to the journal at once if it can, so that others can follow it.
    Leads,
    /// It is durable only if the shard's last leading append is. If it cannot follow that one into the journal at once,
    /// it is refused with [`AppendError::Overtaking`].
    Follows,
}

impl AppendPosition {
    /// The offset that another replica or an atomic write has assigned.
    pub(crate) fn offset(self) -> Option<Offset> {
        match self {
            AppendPosition::At(offset) | AppendPosition::Copy { offset, .. } | AppendPosition::Reserved(offset, _) => {
                Some(offset)
            }
            _ => None,
        }
    }
}

/// The acknowledgement of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The offset of its first record.
    pub first: Offset,
    /// One past the offset of its last record.
    pub end: Offset,
    /// The append time in Unix milliseconds.
    pub store_time_ms: u64,
    /// The durability level reached at acknowledgement.
    pub level: Level,
    /// How often the log had dropped accepted batches when this append was accepted.
    pub(crate) losses: u32,
}

/// An accepted batch waiting to be staged.
pub(crate) struct Queued {
    pub batch: Batch,
    pub receipt: Receipt,
    pub arrival: Arrival,
    /// The boot time at acceptance, or a later one under back-pressure.
    pub start_ns: u64,
    /// It arrived while the disk was almost full, or its segment could not be allocated.
    pub awaits_space: bool,
    /// The previous batch's append time.
    pub previous_store_time_ms: u64,
    /// A replicated batch, which a fence may allow.
    pub repairs: bool,
    /// It belongs to an atomic write that was admitted, or is the admitted copy of a worker's output.
    pub is_reserved: bool,
    /// `None` once acknowledged at `Level::Accepted`.
    pub ticket: Option<Ticket>,
}

impl Queued {
    /// Whether only its write can acknowledge it.
    #[must_use]
    pub(crate) fn awaits_write(&self) -> bool {
        self.receipt.level > Level::Accepted || self.awaits_space
    }

    /// Whether the batch must start a new segment because append time went backwards.
    #[must_use]
    pub(crate) fn rolls(&self) -> bool {
        self.receipt.store_time_ms < self.previous_store_time_ms
    }
}

/// A batch in a write. It holds queue capacity until it reaches its level, or at least is written.
pub(crate) struct Staged {
    /// Its `level` is the one that the caller requested.
    pub receipt: Receipt,
    pub arrival: Arrival,
    pub payload_bytes: u32,
    pub ticket: Option<Ticket>,
}

/// An in-flight write of batches, or of a durable marker (an empty batch).
pub(crate) struct Flight {
    pub staged: Vec<Staged>,
    /// Where it starts, if it is an entry of a journal frame.
    pub entry: Option<Cursor>,
    pub end_offset: Offset,
    pub end: Position,
    /// The durable end recorded in its batch headers.
    pub durable_to: Offset,
    /// The write needs no separate flush.
    pub durable: bool,
    pub completed: bool,
}

impl Flight {
    /// The strongest level that its batches wait for.
    pub(crate) fn level(&self) -> Option<Level> {
        self.staged.iter().map(|staged| staged.receipt.level).max()
    }
}

/// A request waiting for an append to become durable.
pub(crate) struct Waiting<A> {
    pub receipt: Receipt,
    pub reply: Answer<Result<(), AppendError>>,
    pub admitted: A,
}
