//! Estimates the bytes between two offsets of the shared log, without keeping the size of every record.

use std::collections::VecDeque;
use strandline::Offset;

/// The minimum number of bytes between two samples, and so the error of one estimate.
const SAMPLE_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes {
    total: u64,
    /// Sampled offsets, each with the total bytes before it, in ascending order.
    samples: VecDeque<(Offset, u64)>,
}

impl Sizes {
    /// Counts the record at `offset`, which is the newest.
    pub(crate) fn add(&mut self, offset: Offset, bytes: usize) {
        self.total += bytes as u64;
        if self.total - self.samples.back().map_or(0, |(_, before)| *before) >= SAMPLE_BYTES {
            self.samples.push_back((offset.plus(1), self.total));
        }
    }

    pub(crate) fn between(&self, from: Offset, to: Offset) -> u64 {
        self.before(to) - self.before(from)
    }

    /// Drops the samples that are not needed for offsets from `start` on.
    pub(crate) fn trim(&mut self, start: Offset) {
        self.samples.drain(..self.samples_through(start).saturating_sub(1));
    }

    fn before(&self, offset: Offset) -> u64 {
        self.samples_through(offset).checked_sub(1).map_or(0, |last| self.samples[last].1)
    }

    fn samples_through(&self, offset: Offset) -> usize {
        self.samples.partition_point(|(at, _)| *at <= offset)
    }
}
