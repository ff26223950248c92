//! Sizes segments by their log's retention limit, since retention deletes only whole sealed segments.

use crate::config::{SEGMENT_BYTES_DEFAULT, grade};
use crate::id::Seq;
use crate::log::Log;
use crate::shard::context::Context;
use crate::shard::protocol::Admitted;
use std::sync::atomic::Ordering;

/// The smallest size at which a limit rolls a segment, and how often a growing segment looks its limit up.
const ROLL_BYTES_MIN: u64 = 256 << 10;

/// The log's `max_bytes`, if the application asked to follow it.
fn max_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<u64> {
    let defaults = *cx.siblings.enforcement.defaults();
    cx.siblings.policies.as_ref().filter(|_| defaults.follows_max_bytes)?.read().max_bytes(&log.id.topic, defaults)
}

/// The same for its local size limit.
fn local_max_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<u64> {
    let defaults = *cx.siblings.enforcement.defaults();
    let policies =
        cx.siblings.policies.as_ref().filter(|_| defaults.follows_max_bytes && cx.config.bucket().is_some())?;
    Some(policies.read().tiering(&log.id.topic, defaults)).filter(|tiering| tiering.is_enabled)?.local_max_bytes
}

/// Half the lower limit, rounded down to a power of two. `None` if the user chose a segment size.
fn roll_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<u64> {
    let is_default = log.options.segment_bytes.is_none() && cx.config.segment_bytes == SEGMENT_BYTES_DEFAULT;
    // A local limit of 0 asks for eviction after the upload, not for tiny objects.
    let limit = max_bytes(cx, log).into_iter().chain(local_max_bytes(cx, log).filter(|bytes| *bytes > 0)).min();
    Some(1 << (limit.filter(|_| is_default)? / 2).max(ROLL_BYTES_MIN).ilog2())
}

/// The file size of a log's next segment, which always fits the largest batch.
pub fn next_segment_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> u64 {
    let derived = roll_bytes(cx, log).map_or(u64::MAX, |bytes| grade(bytes.max(cx.config.segment_bytes_min())));
    log.next_segment_bytes(&cx.config).min(derived)
}

/// Whether the active segment must roll before it takes `length` more bytes.
#[inline]
pub fn is_reached<D>(cx: &Context<D>, log: &mut Log<Admitted>, length: usize) -> bool {
    if log.segments.active().is_none_or(|active| active.staged_end().plus(length) <= active.next_size_check) {
        return false;
    }
    let (roll_bytes, end) = (roll_bytes(cx, log), log.appends.staged_end());
    log.segments.active_mut().is_some_and(|active| {
        // A shorter first segment keeps logs that grow evenly out of step from then on.
        let staggered = |bytes| if active.id.seq == Seq::default() { active.staggered(bytes) } else { bytes };
        active.roll_bytes = roll_bytes.map_or(active.size, |bytes| staggered(bytes).min(active.size));
        active.next_size_check.0 = active.roll_bytes.min(active.staged_end().0 + ROLL_BYTES_MIN);
        active.staged_end().plus(length).0 > active.roll_bytes && active.base < end
    })
}

/// After a seal: tells the sweeper if the log is over its limit.
pub fn note_seal<D>(cx: &Context<D>, log: &Log<Admitted>) {
    let closed = log.segments.closed().iter().map(|closed| closed.logical_bytes);
    let bytes = closed.chain(log.segments.active().map(|active| active.logical_bytes()));
    if max_bytes(cx, log).is_some_and(|most| bytes.sum::<u64>() > most) {
        cx.siblings.enforcement.overruns.fetch_add(1, Ordering::Relaxed);
    }
}
