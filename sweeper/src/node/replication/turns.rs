//! The order in which a session's partitions add to a response, so that one that catches up delays no acknowledgement.

use super::messages::Slot;
use std::collections::VecDeque;

/// A partition's share of a response is at least this large, so that few turns drain a backlog.
const SHARE_BYTES_MIN: usize = 64 << 10;
/// The reads in flight of each class may add up to this many responses.
const READ_AHEAD_RESPONSES: usize = 8;
/// A class that was left out of this many responses in a row goes first in the next.
const SKIPS_MAX: u32 = 3;

/// In the order in which they are served. Each has its own reads, so a bucket that hangs holds up no local partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// In the in-sync set, and it has had all that the leader had.
    Current,
    /// In the in-sync set, with a backlog.
    Behind,
    /// Its records have to be downloaded.
    Bucket,
    /// Outside the in-sync set, so no write waits for it.
    Outside,
}

pub(super) const CLASSES: [Class; 4] = [Class::Current, Class::Behind, Class::Bucket, Class::Outside];

#[derive(Default)]
struct Queue {
    slots: VecDeque<Slot>,
    reading_bytes: usize,
    skips: u32,
}

#[derive(Default)]
pub(super) struct Turns([Queue; CLASSES.len()]);

impl Turns {
    pub(crate) fn push(&mut self, class: Class, slot: Slot) {
        self.0[class as usize].slots.push_back(slot);
    }

    pub(crate) fn order(&self) -> [Class; CLASSES.len()] {
        let mut order = CLASSES;
        if let Some(starved) = order.iter().position(|class| self.0[*class as usize].skips >= SKIPS_MAX) {
            order[..=starved].rotate_right(1);
        }
        order
    }

    /// Starts to serve a class, with `free_bytes` left in the response. Returns the bytes that each turn may take.
    pub(crate) fn begin(&mut self, class: Class, free_bytes: usize, max_bytes: usize) -> usize {
        let queue = &mut self.0[class as usize];
        let share = (free_bytes / queue.slots.len().max(1)).max(SHARE_BYTES_MIN.min(max_bytes / 4)).max(1);
        let has_work = !queue.slots.is_empty() || queue.reading_bytes > 0;
        queue.skips = if has_work && share > free_bytes { queue.skips + 1 } else { 0 };
        share
    }

    pub(crate) fn next(&mut self, class: Class, max_bytes: usize) -> Option<Slot> {
        let queue = &mut self.0[class as usize];
        if queue.reading_bytes / READ_AHEAD_RESPONSES < max_bytes { queue.slots.pop_front() } else { None }
    }

    pub(crate) fn begin_read(&mut self, class: Class, bytes: usize) {
        self.0[class as usize].reading_bytes += bytes;
    }

    pub(crate) fn end_read(&mut self, class: Class, bytes: usize) {
        self.0[class as usize].reading_bytes -= bytes;
    }

    /// Whether a partition on a local drive waits for its turn.
    pub(crate) fn has_local(&self) -> bool {
        CLASSES.iter().any(|class| *class != Class::Bucket && !self.0[*class as usize].slots.is_empty())
    }
}
