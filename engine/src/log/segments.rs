//! The segments of a log that hold records. A *closed* segment has been rolled and accepts no appends, whether or not
//! its file descriptor is open.

use crate::id::{Seq, Uid};
use crate::segment::active::Active;
use crate::segment::closed::Closed;
use std::collections::VecDeque;
use strandline_disk::{DiskError, Position};

/// An active segment whose file descriptor was closed. For reads it is listed as the last closed segment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, reason = "the simulation uses it"))]
pub struct IdleSegment {
    pub seq: Seq,
    /// The position after its last batch, including empty marker batches.
    pub end_position: Position,
    /// The store time of its last batch in ms, or 0.
    pub last_store_time_ms: u64,
}

/// The state of changing the active segment's allocation.
#[derive(Default)]
pub(crate) enum Growth {
    #[default]
    None,
    Running,
    /// The error, and its time in ns since boot.
    Failed(Box<DiskError>, u64),
}

#[derive(Default)]
pub(crate) struct SegmentList {
    closed: VecDeque<Closed>,
    active: Option<Box<Active>>,
    idle: Option<Box<IdleSegment>>,
    clean: bool,
    reopening: bool,
    growth: Growth,
    /// Files that compaction is reading. They are not recycled if they are released meanwhile.
    compacting: Vec<Uid>,
}

impl SegmentList {
    /// The rolled segments, oldest first, followed by the idle one if there is one.
    pub(crate) fn closed(&self) -> &VecDeque<Closed> {
        &self.closed
    }

    pub(crate) fn closed_mut(&mut self) -> impl Iterator<Item = &mut Closed> {
        self.closed.iter_mut()
    }

    pub(crate) fn get(&self, seq: Seq) -> Option<&Closed> {
        self.closed.get(self.index_of(seq)?)
    }

    /// A segment's index among the closed ones.
    pub(crate) fn index_of(&self, seq: Seq) -> Option<usize> {
        self.closed.binary_search_by_key(&seq, |closed| closed.id.seq).ok()
    }

    pub(crate) fn get_mut(&mut self, seq: Seq) -> Option<&mut Closed> {
        self.index_of(seq).map(|index| &mut self.closed[index])
    }

    pub(crate) fn active(&self) -> Option<&Active> {
        self.active.as_deref()
    }

    pub(crate) fn active_mut(&mut self) -> Option<&mut Active> {
        self.active.as_deref_mut()
    }

    pub(crate) fn idle(&self) -> Option<&IdleSegment> {
        self.idle.as_deref()
    }

    /// The idle segment's entry among the closed ones.
    pub(crate) fn idle_entry(&self) -> Option<&Closed> {
        self.closed.back().filter(|last| self.is_idle(last.id.seq))
    }

    pub(crate) fn is_active(&self, seq: Seq) -> bool {
        self.active().is_some_and(|active| active.id.seq == seq)
    }

    pub(crate) fn is_idle(&self, seq: Seq) -> bool {
        self.idle().is_some_and(|idle| idle.seq == seq)
    }

    /// Whether the manifest records the log's end. It must record the log as dirty before the next write.
    pub(crate) fn is_clean(&self) -> bool {
        self.clean
    }

    pub(crate) fn needs_reopen(&self) -> bool {
        self.clean || self.idle.is_some()
    }

    pub(crate) fn is_reopening(&self) -> bool {
        self.reopening
    }

    pub(crate) fn is_compacting(&self, uid: Uid) -> bool {
        self.compacting.contains(&uid)
    }

    pub(crate) fn growth(&self) -> &Growth {
        &self.growth
    }

    pub(crate) fn set_growth(&mut self, growth: Growth) {
        self.growth = growth;
    }

    /// Records the allocation of the active or idle segment, if it is this file.
    pub(crate) fn set_allocated(&mut self, uid: Uid, bytes: u64) {
        match (&mut self.active, self.closed.back_mut()) {
            (Some(active), _) if active.uid == uid => active.set_allocated(bytes),
            (_, Some(last)) if last.uid == uid => last.allocated = bytes,
            _ => {}
        }
    }

    pub(crate) fn set_clean(&mut self, clean: bool) {
        self.clean = clean;
    }

    pub(crate) fn set_reopening(&mut self, reopening: bool) {
        self.reopening = reopening;
    }

    pub(crate) fn set_compacting(&mut self, files: Vec<Uid>) {
        self.compacting = files;
    }

    pub(crate) fn reserve(&mut self, count: usize) {
        self.closed.reserve_exact(count);
    }

    pub(crate) fn push(&mut self, closed: Closed) {
        // Doubling would waste up to half of a large store's memory.
        if self.closed.len() == self.closed.capacity() {
            self.reserve(self.closed.len() / 8 + 1);
        }
        self.closed.push_back(closed);
    }

    pub(crate) fn push_front(&mut self, closed: Closed) {
        self.closed.push_front(closed);
    }

    pub(crate) fn push_idle(&mut self, closed: Closed, idle: IdleSegment) {
        self.push(closed);
        self.idle = Some(Box::new(idle));
    }

    /// Installs the active segment, in place of the idle one if there is one.
    pub(crate) fn activate(&mut self, active: Active) {
        if let Some(idle) = self.idle.take() {
            self.index_of(idle.seq).and_then(|index| self.closed.remove(index));
            if self.closed.is_empty() {
                self.closed.shrink_to_fit();
            }
        }
        self.active = Some(Box::new(active));
    }

    pub(crate) fn take_active(&mut self) -> Option<Active> {
        self.active.take().map(|active| *active)
    }

    /// Replaces the closed or idle segment with the same number by a closed one.
    pub(crate) fn replace(&mut self, next: Closed) {
        self.idle.take_if(|idle| idle.seq == next.id.seq);
        if let Some(closed) = self.get_mut(next.id.seq) {
            *closed = next;
        }
    }

    /// Removes segments. The uid must match too, since a rewritten segment keeps its number.
    pub(crate) fn remove(&mut self, files: impl IntoIterator<Item = (Seq, Uid)>) {
        for (seq, uid) in files {
            self.active.take_if(|active| active.uid == uid);
            if let Some(index) = self.index_of(seq).filter(|index| self.closed[*index].uid == uid) {
                self.idle.take_if(|idle| idle.seq == seq);
                self.closed.remove(index);
            }
        }
        if self.closed.len() < self.closed.capacity() / 2 {
            self.closed.shrink_to_fit();
        }
    }

    pub(crate) fn clear(&mut self) {
        (self.active, self.idle, self.closed) = Default::default();
    }

    /// The store time of the newest batch, if it is known.
    pub(super) fn last_store_time_ms(&self) -> Option<u64> {
        let active = self.active().map(|active| Some(active.index.store_times_ms().1));
        let closed = self.closed.iter().rev().map(Closed::last_store_time_ms);
        active.into_iter().chain(closed).find(|last_ms| *last_ms != Some(0)).flatten()
    }
}
