//! A segment that has rolled while some of its batches are only in the journal.
//!
//! Appends continue in the next segment meanwhile. Until write-back has made those batches durable in the file, the
//! segment is read like an active one, and is not sealed. So replay still covers it.

use super::Log;
use super::backlog::Backlog;
use crate::id::Offset;
use crate::segment::active::Active;

pub(crate) struct Rolled {
    /// The segment as it was at the roll. The log also lists it as closed.
    pub segment: Active,
    pub end: Offset,
    /// It is never empty, and never spilled.
    pub backlog: Backlog,
}

impl<A> Log<A> {
    /// Whether any of its batches awaits write-back.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty() || self.rolled.is_some()
    }

    /// The backlog that is written back first. The journal frames that it keeps include those of the other.
    pub(crate) fn oldest_backlog(&self) -> &Backlog {
        self.rolled.as_ref().map_or(&self.backlog, |rolled| &rolled.backlog)
    }

    pub(crate) fn oldest_backlog_mut(&mut self) -> &mut Backlog {
        self.rolled.as_mut().map_or(&mut self.backlog, |rolled| &mut rolled.backlog)
    }

    /// The memory of both backlogs.
    pub(crate) fn backlog_memory(&self) -> usize {
        self.backlog.memory() + self.rolled.as_ref().map_or(0, |rolled| rolled.backlog.memory())
    }

    /// The rolled segment, if `offset` is in it.
    pub(crate) fn rolled_at(&self, offset: Offset) -> Option<&Rolled> {
        self.rolled.as_deref().filter(|rolled| (rolled.segment.base..rolled.end).contains(&offset))
    }

    /// The backlog and the end of the active or the rolled segment, given the log's `end`.
    pub(crate) fn backlog_of(&self, segment: &Active, end: Offset) -> (&Backlog, Offset) {
        match self.rolled.as_deref() {
            Some(rolled) if rolled.segment.uid == segment.uid => (&rolled.backlog, rolled.end),
            _ => (&self.backlog, end),
        }
    }
}
