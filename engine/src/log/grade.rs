//! Sizes a log's next segment from recent usage, so that many small logs do not each preallocate a large file.
//!
//! With 64 MiB segments and 1 MiB batches, a busy new log uses 4, 4, 16, 16 and then 64 MiB. Sizes repeat because each
//! file is prepared as its predecessor starts. A log that rolls by age at 300 KiB gets the minimum, 2 MiB.

use super::Log;
use crate::config::{CheckedConfig, grade};
use crate::id::Generation;

/// Recent segments considered, so that one early seal does not shrink the next.
const LAST: usize = 2;

/// Headroom over recent usage, so that a varying load does not roll early.
const ROOM: u64 = 4;

/// The maximum size of a new log's first segment.
const FIRST_BYTES: u64 = 4 << 20;

/// The per-log segment size if set, otherwise one based on recent usage.
#[must_use]
pub fn next_size<A>(log: &Log<A>, config: &CheckedConfig) -> u64 {
    if let Some(bytes) = log.options.segment_bytes {
        return grade(bytes);
    }
    // Rewritten segments understate usage.
    let closed = log.segments.closed().iter().rev().filter(|closed| closed.generation == Generation(0));
    let held = closed.take(LAST).map(|closed| closed.logical_bytes);
    let active = log.segments.active().map_or(0, |active| active.staged_end().0);
    size_by_use(held, active, grade(config.segment_bytes_min()), grade(config.segment_bytes))
}

/// The size class from `least` to `most` for the given closed and active segment usage.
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
