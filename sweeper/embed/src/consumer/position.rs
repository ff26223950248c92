//! Where a consumer is in one partition.

use super::resumable::Resumable;
use super::state::State;
use crate::{Log, Result, Role, Strandline};
use std::sync::Arc;
use strandline::{LogInfo, OperationError};

/// The state of a log for which a position holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Basis {
    role: Option<Role>,
    cuts: u64,
}

impl Basis {
    pub(crate) fn of(log: &Log) -> Basis {
        Basis { role: log.role(), cuts: log.inner.cuts() }
    }
}

pub(super) struct Position {
    pub log: Arc<Log>,
    /// Only `Consumer::set_state` changes it.
    pub state: State,
    /// `None` until the group's commit was read.
    basis: Option<Basis>,
    /// The group's commit when it was last read or made.
    pub committed: Option<u64>,
    /// Where the group continues after a restart.
    start: u64,
    /// Whether the log's start was known when the consumer opened.
    has_start: bool,
    /// The offset after the last record that was delivered.
    pub next: u64,
    /// The offset of a commit without output whose outcome is unknown.
    pub attempted: Option<u64>,
    /// Loads the offsets of its drive.
    pub loading: Resumable<Basis, Result<()>>,
    /// The group needs no tombstone below this offset. `None` until it begins to read.
    pub clean_end: Option<u64>,
    /// Finds out how far the log is compacted.
    pub inspecting: Resumable<(), std::result::Result<LogInfo, OperationError>>,
}

impl Position {
    /// All records of a partition that `is_added` after the consumer has opened are unread.
    pub(crate) fn new(log: Log, is_added: bool) -> Position {
        let start = if is_added { 0 } else { log.offsets().start };
        Position {
            has_start: log.inner.is_available(),
            log: Arc::new(log),
            state: State::Paused,
            basis: None,
            committed: None,
            start,
            next: start,
            attempted: None,
            loading: Resumable::default(),
            clean_end: None,
            inspecting: Resumable::default(),
        }
    }

    /// Whether the log has kept its role and its records since the position was last checked.
    pub(crate) fn is_current(&self) -> bool {
        self.basis == Some(Basis::of(&self.log))
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        self.next != self.start
    }

    /// Whether a commit of `offset` is that which it knows, or covers only records that it has delivered since.
    pub(crate) fn has_passed(&self, offset: i64) -> bool {
        u64::try_from(offset).is_ok_and(|offset| (self.start..=self.next).contains(&offset))
    }

    pub(crate) fn tombstone_floor(&self) -> u64 {
        self.log.inner.provenance().tombstone_floor.0
    }

    /// Whether compaction has dropped an unread tombstone whose key the group may have. The floor rises before a tombstone
    /// goes, so this covers the reads before it. A floor of 1 only says that the log was compacted.
    pub(crate) fn has_missed_tombstones(&self) -> bool {
        self.clean_end.is_some_and(|clean_end| self.tombstone_floor() > clean_end.max(self.next).max(1))
            && self.is_compacted()
    }

    /// Replication also gives a floor to a log whose trimmed segments were rewritten.
    fn is_compacted(&self) -> bool {
        let node = self.log.store().and_then(Strandline::node);
        node.is_ok_and(|node| node.stored_policies().cleanup(&self.log.inner.id().topic).compacts())
    }

    pub(crate) fn rewind(&mut self) {
        self.next = self.start;
    }

    pub(crate) fn note_committed(&mut self) {
        self.committed = Some(self.next);
        self.start = self.next;
        self.attempted = None;
    }

    /// Adjusts to the group's commit, which was read after `basis`, and to the truncations. A group without a commit has
    /// to read from `first_unread`, if that is known. `clean_end` is that of the commit. Returns whether this voids records
    /// that were delivered.
    pub(crate) fn resume(
        &mut self,
        basis: Basis,
        committed: Option<u64>,
        first_unread: Option<u64>,
        clean_end: Option<u64>,
    ) -> bool {
        let log = &self.log.inner;
        let had_uncommitted = self.has_uncommitted();
        let attempted = self.attempted.take();
        let is_unchanged =
            self.basis.is_some() && (committed == self.committed || (attempted.is_some() && committed == attempted));
        let cut = self.basis.and_then(|old| log.lowest_cut_since(old.cuts)).map_or(u64::MAX, |cut| cut.0);
        self.start = match committed.or(first_unread) {
            Some(offset) => offset,
            None if self.committed.is_some() || !self.has_start => log.earliest().0,
            None => self.start.min(cut),
        };
        let next = if is_unchanged { self.next.min(cut).max(self.start) } else { self.start };
        let has_moved = !is_unchanged || next != self.next;
        if !is_unchanged {
            self.clean_end = clean_end;
        }
        self.has_start = true;
        self.next = next;
        self.committed = committed;
        self.basis = Some(basis);
        had_uncommitted && has_moved
    }
}
