//! How much of a segment file is allocated. Space follows a log's traffic, from 128 KiB up to whole segments.

use super::Log;
use crate::id::Generation;

/// Recent segments considered, so that one early seal does not shrink the next.
const RECENT_SEGMENTS: usize = 2;
/// Large steps keep the number of extents per file low.
const GROWTH: u64 = 4;
const BYTES_MIN: u64 = 128 << 10;

/// A shard's logs allocate about this much ahead of their data, and each at least `STEP_BYTES_MIN`.
const AHEAD_BYTES: u64 = 1 << 30;
const STEP_BYTES_MIN: u64 = 8 << 20;

/// How far ahead of its data one of `logs` may allocate.
pub fn step_max(logs: usize) -> u64 {
    (AHEAD_BYTES / logs.max(1) as u64).max(STEP_BYTES_MIN).next_multiple_of(BYTES_MIN)
}

/// The allocation for a file of `size` bytes that is expected to hold `used`.
pub fn for_usage(used: u64, size: u64) -> u64 {
    let mut bytes = BYTES_MIN;
    while bytes < size && is_nearly_used(used, bytes) {
        bytes = bytes.saturating_mul(GROWTH);
    }
    bytes.min(size)
}

/// Whether an allocation should grow.
pub fn is_nearly_used(used: u64, allocated: u64) -> bool {
    used > allocated / 4 * 3
}

/// The allocation for a log's next file, from the usage of its recent segments and the appends that wait for it.
pub fn for_next_segment<A>(log: &Log<A>, size: u64) -> u64 {
    // Rewritten segments understate usage.
    let closed = log.segments.closed().iter().rev().filter(|closed| closed.generation == Generation(0));
    let used = closed.take(RECENT_SEGMENTS).map(|closed| closed.logical_bytes);
    let active = log.segments.active().map(|active| active.staged_end().0);
    for_usage(used.chain(active).fold(log.appends.queued_bytes() as u64, u64::max), size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_stays_ahead_of_usage_and_within_the_segment() {
        let kib = |used: u64| for_usage(used << 10, 64 << 20) >> 10;
        assert_eq!([0, 96, 97, 3_000, 32_768, 1 << 40].map(kib), [128, 128, 512, 8_192, 65_536, 65_536]);
        assert_eq!(for_usage(0, 64 << 10), 64 << 10);
    }

    #[test]
    fn many_logs_share_one_budget_for_allocating_ahead() {
        assert_eq!([1, 16, 128, 10_000].map(step_max), [1 << 30, 64 << 20, 8 << 20, 8 << 20]);
    }
}
