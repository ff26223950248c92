//! How much of a segment file is allocated. A log's unused space stays within half of its data plus 256 KiB.

use super::Log;
use crate::id::Generation;
use strandline_disk::BLOCK;

/// How many rolled segments count as a log's recent data.
const RECENT_SEGMENTS: usize = 3;
/// The bytes that the active and the next segment may each allocate, however little data the log has.
pub(crate) const BYTES_MIN: u64 = 128 << 10;
/// Among `MANY_LOGS`, a log with at most a block of data starts with room for the header, two blocks and the index.
const SMALL_BYTES: u64 = 20 << 10;
const MANY_LOGS: usize = 256;

/// A shard's logs allocate about this much ahead of their data, and each at least `STEP_BYTES_MIN`.
const AHEAD_BYTES: u64 = 1 << 30;
const STEP_BYTES_MIN: u64 = 8 << 20;

/// The logical bytes of a log's recent rolled segments. Rewritten ones would understate its traffic.
fn recent<A>(log: &Log<A>) -> impl Iterator<Item = u64> {
    let closed = log.segments.closed().iter().rev().filter(|closed| closed.generation == Generation(0));
    closed.take(RECENT_SEGMENTS).map(|closed| closed.logical_bytes)
}

fn active_bytes<A>(log: &Log<A>) -> u64 {
    log.segments.active().map_or(0, |active| active.staged_end().0)
}

/// How far one of a shard's `logs` may allocate ahead of its data.
pub(crate) fn headroom<A>(log: &Log<A>, logs: usize) -> u64 {
    let most = (AHEAD_BYTES / logs.max(1) as u64).max(STEP_BYTES_MIN);
    ((recent(log).sum::<u64>() + active_bytes(log)) / 2 + BYTES_MIN).min(most)
}

/// How much a log's next segment is likely to hold, from its recent segments and the appends that wait for it.
pub(crate) fn expected_bytes<A>(log: &Log<A>) -> u64 {
    recent(log).chain([active_bytes(log), log.appends.queued_bytes() as u64]).max().unwrap_or(0)
}

/// The first allocation of a log's next file of `size` bytes.
pub(crate) fn for_next_segment<A>(log: &Log<A>, size: u64, logs: usize) -> u64 {
    if logs > MANY_LOGS && expected_bytes(log) <= BLOCK as u64 {
        return SMALL_BYTES.min(size);
    }
    // The active segment may still use this much of the headroom.
    let unused = log.segments.active().map_or(0, |active| active.size - active.staged_end().0.min(active.size));
    let ahead = headroom(log, logs).saturating_sub(unused).min(expected_bytes(log) / 2 * 3);
    let waiting = log.appends.queued_bytes() as u64 / 4 * 5;
    (ahead.max(waiting) / BLOCK as u64 * BLOCK as u64).max(BYTES_MIN).min(size)
}
