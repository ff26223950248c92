//! Chooses between the journal and a write straight to the segment.

use crate::format::batch::total_length;
use crate::log::{Level, Log};
use crate::shard::protocol::{Admitted, LogNumber};

// What a direct write costs, as the bytes that the journal would write a second time for as much.
/// The request and its flush.
const WRITE_COST: usize = 40 << 10;
/// Converting unwritten extents. Concurrent writes share the file system's commit.
const METADATA_COST: usize = 152 << 10;
/// Reopening the file and reading its last block.
const REOPEN_COST: usize = 152 << 10;
/// A log is the only one after this many writes in a row.
const SOLE_WRITES: u32 = 32;
/// The backlog that a direct write of any size may take along.
const CARRY_BYTES: usize = 64 << 10;
/// Every this many writes that a backlog has kept from bypassing the journal, the backlog is written back.
const DETOURS_MAX: u32 = 8;

#[derive(Clone, Copy, PartialEq)]
pub enum Route {
    Journal,
    /// Straight to the segment, together with the log's backlog.
    Direct,
    /// As `Direct`, once the backlog is written back.
    AfterWriteBack,
}

#[derive(Default)]
pub struct Router {
    last: Option<LogNumber>,
    writes_until_sole: u32,
    detours: u32,
    /// The most payload bytes that callers lately had in flight.
    outstanding: usize,
}

impl Router {
    pub fn has_sole_log(&self) -> bool {
        self.writes_until_sole == 0
    }

    pub fn is_sole(&self, number: LogNumber) -> bool {
        self.has_sole_log() && self.last.is_none_or(|last| last == number)
    }

    pub fn note_outstanding(&mut self, bytes: usize) {
        self.outstanding = bytes.max(self.outstanding - self.outstanding / 32);
    }

    pub fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// Whether a write of its own costs less than writing the log's queued batches twice.
    fn is_direct_cheaper(&self, log: &Log<Admitted>) -> bool {
        let queued = log.appends.queued_bytes();
        let active = log.segments.active();
        let extra = || {
            let writes = (self.outstanding / queued).max(1);
            let metadata = if active.is_some_and(|active| active.prewritten) { 0 } else { METADATA_COST / writes };
            let reopen = if active.is_some_and(|active| active.file.is_none()) { REOPEN_COST } else { 0 };
            // A backlog has to be written first. This also keeps a log near the threshold from changing sides.
            metadata.max(reopen).max(log.backlog.bytes().min(CARRY_BYTES))
        };
        queued >= WRITE_COST && queued >= WRITE_COST + extra()
    }

    pub fn note_write(&mut self, number: LogNumber) {
        self.writes_until_sole = match self.last.replace(number) {
            Some(other) if other != number => SOLE_WRITES,
            _ => self.writes_until_sole.saturating_sub(1),
        };
    }

    /// Routes a log's queued batches. `entry_max` is the largest batch that the journal takes now, and `carry_max`
    /// the largest direct write that may include the backlog.
    pub fn choose(
        &mut self,
        log: &Log<Admitted>,
        number: LogNumber,
        entry_max: usize,
        carry_max: impl FnOnce() -> usize,
    ) -> Route {
        let Some(first) = log.appends.queued().front() else { return Route::Direct };
        let (length, queued, backlog) =
            (total_length(first.batch.payload().len()), log.appends.queued_bytes(), log.backlog.bytes());
        // An overwrite of a recycled file is as fast as the journal, and a write without a flush is faster.
        let is_cheap =
            || first.receipt.level < Level::Durable || log.segments.active().is_some_and(|active| active.prewritten);
        let bypasses = self.is_direct_cheaper(log) || (self.is_sole(number) && is_cheap());
        if length <= entry_max && !bypasses {
            return Route::Journal;
        }
        if backlog == 0
            || log.has_direct_writes()
            || (backlog <= CARRY_BYTES.max(queued) && log.active_file().is_some() && backlog + length <= carry_max())
        {
            return Route::Direct;
        }
        self.detours = (self.detours + 1) % DETOURS_MAX;
        if length > entry_max || self.detours == 0 { Route::AfterWriteBack } else { Route::Journal }
    }
}
