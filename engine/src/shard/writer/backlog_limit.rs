//! Refuses appends to a log whose readable bytes have reached the policy field `backlog.max_bytes`.

use crate::error::AppendError;
use crate::format::segment::DATA_START;
use crate::id::Offset;
use crate::log::Log;
use crate::segment::index::SegmentIndex;
use crate::shard::context::Context;
use crate::shard::protocol::Admitted;
use std::ops::Range;
use std::sync::atomic::Ordering;

#[inline]
pub(crate) fn check<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<AppendError> {
    let changes = cx.common.policies.as_ref()?.changes();
    let (seen, until_bytes) = log.next_limit_check.get();
    if seen == changes && log.appends.accepted_bytes() < until_bytes {
        return None;
    }
    let (bytes, limit) = measure(cx, log)?;
    (bytes >= limit).then(|| AppendError::BacklogFull { log: log.id.clone(), bytes, limit })
}

/// The log's backlog and its limit, if it has one.
#[inline(never)]
pub(crate) fn measure<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<(u64, u64)> {
    let changes = cx.common.policies.as_ref()?.changes();
    if log.next_limit_check.get() == (changes, u64::MAX) {
        return None;
    }
    let Some(limit) = cx.common.policies.as_ref()?.read().backlog_max_bytes(&log.id.topic) else {
        log.next_limit_check.set((changes, u64::MAX));
        return None;
    };
    let bytes = readable_bytes(log) + log.appends.queued_bytes() as u64;
    // A pass releases what was consumed before, and the later commits release the rest.
    let is_long = bytes >= limit / 2;
    if !log.shared.access.has_long_backlog.swap(is_long, Ordering::SeqCst) && is_long {
        cx.common.services.scheduler.sweeps.request_pass_for(&log.id);
    }
    // Padding and markers take space too, so it looks again well before the limit.
    log.next_limit_check.set((changes, log.appends.accepted_bytes().saturating_add(limit.saturating_sub(bytes) / 4)));
    Some((bytes, limit))
}

fn readable_bytes(log: &Log<Admitted>) -> u64 {
    let start = log.meta.start();
    let mut bytes = 0;
    for closed in log.segments.closed() {
        let index =
            closed.known.as_ref().map(|known| &*known.index).or(closed.loaded.as_ref().map(|loaded| &*loaded.index));
        let idle = log.segments.idle().filter(|idle| idle.seq == closed.id.seq);
        let size = idle.map_or(closed.logical_bytes, |idle| idle.end_position.since(DATA_START));
        bytes += bytes_from(start, closed.base..closed.end, size, index);
    }
    if let Some(active) = log.segments.active() {
        let size = active.staged_end().since(DATA_START);
        bytes += bytes_from(start, active.base..log.appends.staged_end(), size, Some(&active.index));
    }
    bytes
}

/// The part of a segment's `size` from `start` on. Between two index entries, records are taken to have one size.
fn bytes_from(start: Offset, mut offsets: Range<Offset>, size: u64, index: Option<&SegmentIndex>) -> u64 {
    if start >= offsets.end {
        return 0;
    }
    if start <= offsets.start {
        return size;
    }
    let entries = index.map_or(&[][..], |index| index.entries());
    let (before, after) = entries.split_at(entries.partition_point(|entry| entry.first_offset <= start));
    let mut span = 0..size;
    if let Some(entry) = before.last() {
        offsets.start = entry.first_offset;
        span.start = entry.position.since(DATA_START);
    }
    if let Some(entry) = after.first() {
        offsets.end = entry.first_offset;
        span.end = entry.position.since(DATA_START);
    }
    let share = start.since(offsets.start) as f64 / offsets.end.since(offsets.start) as f64;
    size.saturating_sub(span.start + (share * span.end.saturating_sub(span.start) as f64) as u64)
}
