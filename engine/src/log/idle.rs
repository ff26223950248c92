//! When a log counts as idle. An idle log writes a durable marker (an empty batch that records its durable end), then
//! closes its file, and is recorded as clean in the manifest so that recovery need not scan it.
//!
//! Each of these conditions includes the one before: *settled* (all staged writes are durable), *drained* (healthy,
//! with nothing queued), *quiet* (written back, with no operation running) and *idle* (the durable marker is written).

use super::segments::IdleSegment;
use super::state::Log;
use super::successor::Successor;
use crate::format::manifest::Edit;
use crate::segment::active::Active;
use crate::segment::closed::Closed;
use strandline_disk::File;

impl<A> Log<A> {
    /// Whether the log is healthy and everything it accepted is durable.
    fn is_drained(&self) -> bool {
        !self.appends.has_queued() && self.is_settled() && !self.health.is_failed()
    }

    /// Whether it is drained, has nothing left to write back, and no operation is using it.
    pub(crate) fn is_quiet(&self) -> bool {
        let busy = self.gate.is_exclusive() || self.gate.has_truncation() || self.segments.is_reopening();
        self.is_drained() && !self.has_backlog() && !busy && !self.meta.is_deleted()
    }

    /// Whether it is quiet and its durable end is recorded on disk, so that its files may be closed.
    pub(crate) fn is_idle(&self) -> bool {
        (self.segments.active().is_some() || self.segments.idle().is_some())
            && self.is_quiet()
            && self.appends.is_marked()
    }

    /// Whether a durable marker should be written now.
    pub(crate) fn needs_mark(&self) -> bool {
        // An exclusive operation may be truncating the place where the marker would go.
        self.is_drained() && !self.gate.is_exclusive() && self.segments.active().is_some() && !self.appends.is_marked()
    }

    /// Whether its file was closed without a durable marker, as recovery does when descriptors are scarce.
    pub(crate) fn needs_reopen_for_mark(&self) -> bool {
        self.segments.idle().is_some()
            && !self.segments.is_reopening()
            && !self.health.is_failed()
            && !self.appends.is_marked()
    }

    /// The active segment, once it has been written to and the manifest edit that makes it live was submitted.
    pub(crate) fn active_in_manifest(&self) -> Option<&Active> {
        self.segments.active().filter(|active| active.announced && !active.is_new())
    }

    pub(crate) fn active_file(&self) -> Option<&File> {
        self.segments.active()?.file.as_ref()
    }

    /// Closes the active segment's file while appends continue through the journal.
    pub(crate) fn drop_active_file(&mut self) {
        if !self.has_direct_writes()
            && let Some(active) = self.segments.active_mut().filter(|active| !active.is_new())
        {
            active.file = None;
        }
    }

    /// Whether its active or next segment is open.
    pub(crate) fn has_open_files(&self) -> bool {
        self.active_file().is_some() || matches!(self.next.state(), Successor::Ready(_) | Successor::Preparing)
    }

    /// Closes the active segment's file. Everything staged must be written back.
    pub(crate) fn close_active_file(&mut self) {
        if self.active_in_manifest().is_some()
            && let Some(active) = self.segments.take_active()
        {
            let (seq, end_position, last_store_time_ms) =
                (active.id.seq, active.durable_end(), self.appends.last_store_time_ms());
            let closed = Closed::from_active(active, self.appends.durable_end());
            self.segments.push_idle(closed, IdleSegment { seq, end_position, last_store_time_ms });
            self.appends.shrink_to_fit();
        }
    }

    /// The edit that records the log as clean, if it is drained, written back and has its durable marker.
    pub(crate) fn clean_edit(&self) -> Option<Edit> {
        if !self.is_drained() || self.has_backlog() || !self.appends.is_marked() {
            return None;
        }
        let active = self.active_in_manifest().map(|active| (active.id.clone(), active.durable_end()));
        let (segment, end_position) =
            active.or(self.segments.idle().map(|idle| (self.segment_id(idle.seq), idle.end_position)))?;
        Some(Edit::Clean {
            segment,
            end: self.appends.end(),
            end_position,
            last_store_time_ms: self.appends.last_store_time_ms(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Generation, LogId, Offset, RangeNumber, SegmentId, Seq, Topic, Uid};
    use crate::segment::unopened::Unopened;
    use strandline_disk::{DiskError, Errno, OperationKind, Position};

    #[test]
    fn a_closed_file_is_reopened_for_its_mark_unless_the_log_has_failed_or_is_reopening() {
        let id = LogId { topic: Topic::new("t").expect("a topic"), partition: RangeNumber::default() };
        let (mut log, seq) = (Log::<()>::new(id.clone(), Default::default(), None), Seq::default());
        let id = SegmentId { log: id, seq };
        let file = Unopened {
            id: id.clone(),
            uid: Uid(1),
            generation: Generation(0),
            size: 1 << 20,
            look_ahead: 4_096,
            prewritten: true,
        };
        let closed = Closed::empty(&file, Offset(0), 0);
        log.segments.push_idle(closed, IdleSegment { seq, end_position: Position(8_192), last_store_time_ms: 1 });
        log.appends.reset_to(Offset(3));
        assert!(log.needs_reopen_for_mark());
        log.segments.set_reopening(true);
        assert!(!log.needs_reopen_for_mark());
        log.segments.set_reopening(false);
        log.health.fail_unreadable(&id, DiskError::new(OperationKind::Sync, "x", Errno::IO));
        assert!(!log.needs_reopen_for_mark(), "its timer would never end");
        log.health.resume();
        log.appends.set_marked_end(Offset(3));
        assert!(!log.needs_reopen_for_mark());
    }
}
