//! The steps of a test history, as plain data.

use strandline::Level;
use strandline_disk::sim::Loss;

/// An offset relative to a log's bounds, resolved when its step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// In thousandths of what lies between its start and its end.
    PerMille(u64),
    /// This many offsets before its end.
    Back(u64),
    /// This many offsets past its end.
    Past(u64),
    /// Its start.
    Start,
}

/// An operation other than an append or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOp {
    /// Drops everything at or past an offset.
    Truncate(At),
    /// Deletes everything before an offset.
    Trim(At),
    /// Seals the active segment.
    Seal,
    /// Truncates, fences and seals.
    SealAt(At),
    /// Rejects further appends, except repairs up to the end or to an offset.
    Fence(Option<At>),
    /// Accepts appends again.
    Unfence,
    /// Deletes the log.
    Delete,
    /// Requests the log's statistics.
    Stats,
    /// Reads and verifies the whole log.
    Verify,
}

/// One step of a history.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// Opens a log, creating it if needed.
    OpenLog(usize),
    /// Submits durable appends, without waiting.
    Append {
        /// The log.
        log: usize,
        /// How many batches.
        batches: usize,
        /// Records per batch.
        records: usize,
        /// Approximate bytes per batch.
        bytes: usize,
    },
    /// As `Append`, with a chosen acknowledgement level.
    AppendAt {
        /// The log.
        log: usize,
        /// How many batches.
        batches: usize,
        /// Records per batch.
        records: usize,
        /// Approximate bytes per batch.
        bytes: usize,
        /// The acknowledgement level.
        level: Level,
    },
    /// Submits a batch with a preassigned offset, as a follower would, without waiting.
    Follow {
        /// The log.
        log: usize,
        /// Its records.
        records: usize,
        /// About how many bytes it has.
        bytes: usize,
        /// The distance of its first offset from the log's end. Only 0 is correct.
        off: i64,
    },
    /// Submits an operation, without waiting.
    Operation {
        /// The log.
        log: usize,
        /// The operation.
        op: LogOp,
    },
    /// Deletes a segment, and waits. This succeeds only for the oldest segment, once it is sealed.
    DeleteSegment {
        /// The log.
        log: usize,
        /// The segment's index, counted from the oldest.
        place: usize,
    },
    /// Rebuilds a segment's index, and waits.
    RebuildIndex {
        /// The log.
        log: usize,
        /// The segment, counted from the oldest.
        place: usize,
    },
    /// Merges adjacent sealed segments, without waiting.
    Merge {
        /// The log.
        log: usize,
        /// The first segment, counted from the oldest.
        place: usize,
        /// How many segments.
        count: usize,
    },
    /// Submits a wait for a log's last acknowledged batch to become durable. The step itself does not block.
    UntilDurable {
        /// The log.
        log: usize,
        /// Whether to flush immediately.
        now: bool,
    },
    /// Submits a read, without waiting.
    Read {
        /// The log.
        log: usize,
        /// The offset, in thousandths of the log's length.
        per_mille: u64,
        /// How many bytes.
        bytes: usize,
    },
    /// As `Read`, but from the durable end, and including data that is not durable yet.
    ReadPastDurable {
        /// The log.
        log: usize,
    },
    /// Runs this many event loop iterations ("turns").
    Turn(usize),
    /// Runs the event loops until every request has a response.
    Respond,
    /// As `Respond`, then until background work is done: writing durable markers, preallocating and sealing segments.
    Idle,
    /// Moves the wall clock by this many milliseconds.
    Jump(i64),
    /// Advances both clocks by this many milliseconds.
    LetPass(u64),
    /// Closes the store and opens it again.
    Reopen,
    /// The process dies; the store is opened again.
    Kill {
        /// Kills it again after this many turns of recovery.
        again_after: Option<usize>,
    },
    /// The machine loses power; the store is opened again.
    PowerFailure {
        /// Which unflushed changes survive.
        loss: Loss,
        /// Cuts the power again after this many turns of recovery.
        again_after: Option<usize>,
    },
}
