//! Applies the store's plan to a log: the journal, or a write straight to the segment.

use crate::format::batch::{HEADER_BYTES, total_length};
use crate::log::{Level, Log};
use crate::route::{Candidate, Plan};
use crate::shard::protocol::{Admitted, LogNumber};

/// A log counts as the shard's sole writer after this many writes in a row.
const SOLE_WRITES: u32 = 32;
/// The backlog that a direct write of any size may take along.
const CARRY_BYTES: usize = 64 << 10;
/// A backlog can force a direct write into the journal. Once in this many such detours, it is written back instead.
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
    pub plan: Plan,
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

    /// Whether the log's batches wait for its turn among other logs.
    pub fn gathers(&self, number: LogNumber) -> bool {
        self.plan.gathers && !self.is_sole(number)
    }

    pub fn note_outstanding(&mut self, bytes: usize) {
        self.outstanding = bytes.max(self.outstanding - self.outstanding / 32);
    }

    pub fn outstanding(&self) -> usize {
        self.outstanding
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
        let active = log.segments.active();
        // An overwrite of a recycled file is as fast as the journal, and a write without a flush is faster.
        let is_cheap = || first.receipt.level < Level::Durable || active.is_some_and(|active| active.prewritten);
        let bypasses = self.plan.prefers_direct(Candidate {
            bytes: queued + HEADER_BYTES * log.appends.queued().len(),
            backlog,
            is_closed: active.is_some_and(|active| active.file.is_none()),
            is_unwritten: active.is_none_or(|active| !active.prewritten),
            outstanding: self.outstanding,
        }) || (self.is_sole(number) && self.plan.allows_direct() && is_cheap());
        if length <= entry_max && !bypasses {
            return Route::Journal;
        }
        let may_carry = self.plan.gathers || backlog <= CARRY_BYTES.max(queued);
        if backlog == 0
            || log.has_direct_writes()
            || (may_carry && log.active_file().is_some() && backlog + length <= carry_max())
        {
            return Route::Direct;
        }
        self.detours = (self.detours + 1) % DETOURS_MAX;
        if length > entry_max || self.detours == 0 { Route::AfterWriteBack } else { Route::Journal }
    }
}
