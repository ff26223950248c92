//! Estimates the bytes between two offsets of the shared log, without keeping the size of every record.

use std::collections::VecDeque;
use strandline::Offset;

/// The least distance between two marks, and so the error of one estimate.
const MARK_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes {
    total: u64,
    /// Offsets with the bytes before them, in ascending order.
    marks: VecDeque<(Offset, u64)>,
}

impl Sizes {
    /// Counts the record at `offset`, which is the newest.
    pub(crate) fn add(&mut self, offset: Offset, bytes: usize) {
        self.total += bytes as u64;
        if self.total - self.marks.back().map_or(0, |(_, before)| *before) >= MARK_BYTES {
            self.marks.push_back((offset.plus(1), self.total));
        }
    }

    pub(crate) fn between(&self, from: Offset, to: Offset) -> u64 {
        self.before(to) - self.before(from)
    }

    /// Drops the marks that no offset from `start` on needs.
    pub(crate) fn trim(&mut self, start: Offset) {
        self.marks.drain(..self.marks_through(start).saturating_sub(1));
    }

    fn before(&self, offset: Offset) -> u64 {
        self.marks_through(offset).checked_sub(1).map_or(0, |last| self.marks[last].1)
    }

    fn marks_through(&self, offset: Offset) -> usize {
        self.marks.partition_point(|(at, _)| *at <= offset)
    }
}
