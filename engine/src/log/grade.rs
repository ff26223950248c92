//! Grade: how large the next segment of a log is made when its caller left that to the store. Plain decisions.
//!
//! A file is allocated whole, so ten thousand logs of a few records would hold ten thousand large files that nobody fills. Worked example, with
//! segments of 64 MiB and batches of up to 1 MiB: a new log begins with 4 MiB, and when it is busy goes on with 4, 16, 16 and 64 MiB. One that holds
//! 300 KiB when its segment is rolled for its age gets one of 2 MiB, the least that takes such a batch. When it becomes busy the next ones have 2, 8, 8,
//! 32, 32 and 64 MiB, since each is made while the one before it is begun: some rolls once, and then no more than it had before.

use super::Log;
use crate::config::{CheckedConfig, grade};
use crate::id::Generation;

/// How many of the last segments count: one that was sealed early, because somebody asked for it, is no habit yet.
const LAST: usize = 2;

/// For how many times of what the last segments held the next one has room. Less would have a log whose use varies roll before its time.
const ROOM: u64 = 4;

/// A log of which nothing is known begins with so much at most, in bytes: a busy one outgrows it within a moment, and of small ones a disk holds many.
const FIRST_BYTES: u64 = 4 << 20;

/// The size of the next segment of a log, in bytes: what its caller said, or else what its last segments ask for.
#[must_use]
pub fn next_size<A>(log: &Log<A>, config: &CheckedConfig) -> u64 {
    if let Some(bytes) = log.options.segment_bytes {
        return grade(bytes);
    }
    // One that was rewritten holds less than it did when it was full.
    let closed = log.segments.closed().iter().rev().filter(|closed| closed.generation == Generation(0));
    let held = closed.take(LAST).map(|closed| closed.logical_bytes);
    let active = log.segments.active().map_or(0, |active| active.staged_end().0);
    size_by_use(held, active, grade(config.segment_bytes_min()), grade(config.segment_bytes))
}

/// The size of a segment behind closed ones that held `closed` bytes, and an active one that holds `active` so far: from `least` to `most`,
/// which are grades.
fn size_by_use(closed: impl IntoIterator<Item = u64>, active: u64, least: u64, most: u64) -> u64 {
    let held = closed.into_iter().max();
    let least = if held.is_none() { least.max(FIRST_BYTES.min(most)) } else { least };
    grade(held.unwrap_or_default().max(active).saturating_mul(ROOM).min(most)).clamp(least, most)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    fn size(closed: &[u64], active: u64) -> u64 {
        size_by_use(closed.iter().copied(), active, 2 * MIB, 64 * MIB)
    }

    #[test]
    fn a_log_whose_last_segments_held_little_gets_a_small_one_and_one_that_is_busy_does_not() {
        assert_eq!((size(&[], 0), size(&[], 70 * KIB), size(&[], 3 * MIB)), (4 * MIB, 4 * MIB, 16 * MIB), "it is new");
        assert_eq!(size_by_use([], 0, MIB, 2 * MIB), 2 * MIB, "as large as it may be");
        assert_eq!(size(&[300 * KIB, 5], 0), 2 * MIB, "the least that takes a batch");
        assert_eq!(size(&[3 * MIB, 2 * MIB], 0), 16 * MIB);
        assert_eq!(size(&[60 * MIB, 61 * MIB], 0), 64 * MIB);
        assert_eq!(size(&[10, 60 * MIB], 0), 64 * MIB, "one that was sealed early is no habit");
        assert_eq!(size(&[10, 10], 17 * MIB), 64 * MIB, "it is busy by now");
        assert_eq!(size(&[u64::MAX], 0), 64 * MIB);
    }

    #[test]
    fn a_log_that_becomes_busy_is_back_at_the_largest_grade_after_a_few_rolls() {
        for (mut closed, first, most) in [(vec![100, 100], 2 * MIB, 6), (vec![], 4 * MIB, 4)] {
            let (mut active, mut next, mut rolls) = (first, first, 0);
            while active < 64 * MIB {
                closed.push(active - active / 50);
                active = next;
                next = size(&closed[closed.len().saturating_sub(LAST)..], 0);
                rolls += 1;
            }
            assert!(rolls <= most, "{rolls} rolls from {first} on");
        }
    }

    #[test]
    fn a_log_whose_use_stays_the_same_keeps_its_grade() {
        for held in [1, 100 * KIB, MIB, 5 * MIB, 30 * MIB] {
            let made = size(&[held, held], 0);
            assert!(held * 2 <= made, "{held} bytes fill more than half of {made}");
            assert_eq!(size(&[held, held], held), made);
        }
    }
}
