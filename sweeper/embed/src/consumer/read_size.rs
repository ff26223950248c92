//! Sizes a consumer's reads by its pace.
//!
//! Large reads are throttled while producers append. If every slow consumer of a backlog began with one, most would wait
//! for records that the others do not need yet.

use crate::records::READ_BYTES;
use std::time::{Duration, Instant};

/// The size of the first read. The engine takes much smaller ones for random lookups.
const BYTES_MIN: usize = 32 << 10;
/// A read should last the consumer between these two times.
const LASTS_MIN: Duration = Duration::from_millis(50);
const LASTS_MAX: Duration = Duration::from_millis(400);

pub(super) struct ReadSize {
    bytes: usize,
    /// When the last read ended.
    read_at: Option<Instant>,
}

impl ReadSize {
    pub(super) fn new() -> ReadSize {
        ReadSize { bytes: BYTES_MIN, read_at: None }
    }

    /// The size of a read that begins `now`.
    pub(super) fn next(&mut self, now: Instant) -> usize {
        match self.read_at.take().map(|at| now - at) {
            Some(lasted) if lasted < LASTS_MIN => self.bytes = READ_BYTES.min(self.bytes * 4),
            Some(lasted) if lasted > LASTS_MAX => self.bytes = BYTES_MIN.max(self.bytes / 2),
            _ => {}
        }
        self.bytes
    }

    pub(super) fn note_read(&mut self, now: Instant) {
        self.read_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_grow_for_a_fast_consumer_and_shrink_for_a_slow_one() {
        let mut size = ReadSize::new();
        let mut now = Instant::now();
        let kib = [0, 1, 1, 1, 1, 100, 500, 500, 500, 500, 500, 500].map(|lasted_ms| {
            now += Duration::from_millis(lasted_ms);
            let bytes = size.next(now);
            // The time that a read waits for the drive says nothing about the consumer.
            now += Duration::from_secs(1);
            size.note_read(now);
            bytes >> 10
        });
        assert_eq!(kib, [32, 128, 512, 1024, 1024, 1024, 512, 256, 128, 64, 32, 32]);
    }
}
