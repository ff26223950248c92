//! Applies the store's plan to a log: the journal, or a write straight to the segment.

use super::encode::PIPELINE_BYTES;
use crate::format::batch::{HEADER_BYTES, total_length};
use crate::log::{Level, Log};
use crate::route::{Candidate, Flush, Load, Plan};
use crate::shard::protocol::{Admitted, LogNumber};
use strandline_disk::File;

/// A log counts as the shard's sole writer after this many writes in a row.
const SOLE_WRITES: u32 = 32;
/// The backlog that a direct write of any size may take along, or this fraction (1/n) of what callers have in flight.
const CARRY_BYTES: usize = 64 << 10;
const CARRY_FRACTION: usize = 16;
/// A backlog can force a direct write into the journal. Once in this many such detours, it is written back instead.
const DETOURS_MAX: u32 = 8;
/// How far diverted writes may run ahead of the plan's share, or behind it.
const CREDIT_BYTES_MAX: i64 = 64 << 10;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Route {
    Journal,
    /// Straight to the segment, together with the log's backlog.
    Direct,
    /// As `Direct`, to save bandwidth.
    Diverted,
    /// As `Direct`, once the backlog is written back.
    AfterWriteBack,
}

#[derive(Default)]
pub(crate) struct Router {
    pub plan: Plan,
    last: Option<LogNumber>,
    writes_until_sole: u32,
    detours: u32,
    /// The most payload bytes that callers lately had in flight.
    outstanding: usize,
    /// The bytes that the plan's share allows to be diverted now.
    credit: i64,
    /// The file system's block size.
    pub block_bytes: usize,
    /// What makes a write durable that barriers do not cover, and whether overwrites bypass the drive's cache.
    pub own_flush: Flush,
    pub has_fua: bool,
}

impl Router {
    /// Whether a direct write can take the log's backlog along, without adding much to the queue that callers see.
    pub(crate) fn may_carry(&self, log: &Log<Admitted>) -> bool {
        let least = if self.plan.saves_bandwidth() { 3 * CARRY_BYTES } else { CARRY_BYTES };
        let bytes_max = least.max(log.appends.queued_bytes()).max(self.outstanding / CARRY_FRACTION);
        log.backlog.bytes() <= bytes_max || log.has_direct_writes()
    }

    /// Whether another log may be diverted, while `waiting_bytes` are about to be.
    #[inline]
    pub(crate) fn may_divert(&self, waiting_bytes: usize) -> bool {
        let share = self.plan.direct_share;
        share > 0.0 && self.credit >= ((1.0 - share) * waiting_bytes as f64) as i64
    }

    /// Balances the bytes that took each route against the plan's share.
    #[inline]
    pub(crate) fn charge(&mut self, route: Route, bytes: usize, waiting_bytes: usize) {
        let share = self.plan.direct_share;
        let earned = match route {
            Route::Journal => share,
            Route::Diverted => share - 1.0,
            Route::Direct | Route::AfterWriteBack => 0.0,
        };
        let reserved = ((1.0 - share) * waiting_bytes as f64) as i64;
        self.credit =
            (self.credit + (earned * bytes as f64) as i64).clamp(-CREDIT_BYTES_MAX, reserved + CREDIT_BYTES_MAX);
    }

    #[inline]
    pub(crate) fn candidate(&self, log: &Log<Admitted>) -> Candidate {
        let active = log.segments.active();
        let is_unwritten = active.is_none_or(|active| !active.prewritten);
        let flush = match self.own_flush {
            Flush::None => Flush::None,
            _ if log.active_file().is_some_and(File::uses_barriers) => Flush::Shared,
            _ if self.has_fua && !is_unwritten => Flush::None,
            own => own,
        };
        Candidate {
            bytes: log.appends.queued_bytes() + HEADER_BYTES * log.appends.queued().len(),
            backlog: log.backlog.bytes(),
            is_closed: active.is_some_and(|active| active.file.is_none()),
            is_unwritten,
            flush,
            outstanding: self.outstanding,
            block_bytes: self.block_bytes,
        }
    }

    pub(crate) fn has_sole_log(&self) -> bool {
        self.writes_until_sole == 0
    }

    pub(crate) fn is_sole(&self, number: LogNumber) -> bool {
        self.has_sole_log() && self.last.is_none_or(|last| last == number)
    }

    pub(crate) fn note_outstanding(&mut self, bytes: usize) {
        self.outstanding = bytes.max(self.outstanding - self.outstanding / 32);
    }

    pub(crate) fn outstanding(&self) -> usize {
        self.outstanding
    }

    pub(crate) fn note_write(&mut self, number: LogNumber) {
        self.writes_until_sole = match self.last.replace(number) {
            Some(other) if other != number => SOLE_WRITES,
            _ => self.writes_until_sole.saturating_sub(1),
        };
    }

    /// Routes a log's queued batches. `entry_max` is the largest batch that the journal takes now, and `carry_max`
    /// the largest direct write that may include the backlog.
    pub(crate) fn choose(
        &mut self,
        log: &Log<Admitted>,
        number: LogNumber,
        may_divert: bool,
        entry_max: usize,
        carry_max: impl FnOnce() -> usize,
    ) -> Route {
        let Some(first) = log.appends.queued().front() else { return Route::Direct };
        let length = total_length(first.batch.payload().len());
        let write = self.candidate(log);
        // An overwrite of a recycled file is as fast as the journal, and a write without a flush is faster.
        let is_cheap = || first.receipt.level < Level::Durable || !write.is_unwritten;
        let bypasses = length > entry_max
            || self.plan.prefers_direct(write)
            || (self.is_sole(number) && self.plan.allows_direct() && is_cheap());
        let is_diverted = may_divert && self.plan.direct_share > 0.0 && write.bytes >= self.plan.break_even(write);
        if !bypasses && !is_diverted {
            return Route::Journal;
        }
        if write.backlog == 0
            || log.has_direct_writes()
            || (self.may_carry(log) && log.active_file().is_some() && write.backlog + length <= carry_max())
        {
            return if is_diverted && (!bypasses || self.plan.saves_bandwidth()) {
                Route::Diverted
            } else {
                Route::Direct
            };
        }
        if !bypasses {
            return Route::Journal;
        }
        self.detours = (self.detours + 1) % DETOURS_MAX;
        // A saturated drive would never catch up with a log whose detours keep adding to its backlog.
        let is_stuck = self.plan.load == Load::Saturated && write.bytes >= PIPELINE_BYTES;
        if length > entry_max || self.detours == 0 || is_stuck { Route::AfterWriteBack } else { Route::Journal }
    }
}
