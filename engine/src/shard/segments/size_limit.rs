//! Sizes segments by their log's retention limit, since retention deletes only whole sealed segments.

use crate::claimant::Claimant;
use crate::config::{SEGMENT_BYTES_DEFAULT, grade};
use crate::format::batch::{HEADER_BYTES, total_length};
use crate::format::segment::DATA_START;
use crate::id::Seq;
use crate::log::Log;
use crate::removal::workers::remover::NAME_BYTES;
use crate::segment::active::batch_limit;
use crate::shard::context::Context;
use crate::shard::protocol::Admitted;
use std::sync::atomic::Ordering;
use strandline_disk::Disk;

const FILE_BYTES_MIN: u64 = 64 << 10;
/// The minimum roll size in the cases where smaller segments would not retain more data.
const ROLL_BYTES_MIN: u64 = 256 << 10;
/// How often a growing segment looks up the default limits, whose changes are not counted.
const LOOKUP_BYTES: u64 = 256 << 10;
/// With this many logs and segments of this size, rolls that coincide would flood the drive with write-back.
const SPREAD_FROM_LOGS: usize = 32;
const SPREAD_FROM_BYTES: u64 = 2 << 20;

/// The log's `max_bytes`, if the application has enabled `follows_max_bytes`.
fn max_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<u64> {
    let defaults = *cx.common.enforcement.defaults();
    cx.common.policies.as_ref().filter(|_| defaults.follows_max_bytes)?.read().max_bytes(&log.id.topic, defaults)
}

/// The same for its local size limit.
fn local_max_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<u64> {
    let defaults = *cx.common.enforcement.defaults();
    let policies =
        cx.common.policies.as_ref().filter(|_| defaults.follows_max_bytes && cx.config.bucket().is_some())?;
    Some(policies.read().tiering(&log.id.topic, defaults)).filter(|tiering| tiering.is_enabled)?.local_max_bytes
}

/// On a full disk, a queue's partly consumed segment is freed by copying its rest. That copy has to fit the space that
/// the queue's workers must leave.
fn queue_roll_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> Option<u64> {
    let hard = cx.common.services.gauge.read().marks.hard;
    let applies = hard > 0 && cx.common.enforcement.defaults().follows_max_bytes;
    if !applies || !cx.common.policies.as_ref()?.read().is_queue(&log.id.topic) {
        return None;
    }
    Some(1 << (Claimant::Worker.least_free(hard) / 4).max(ROLL_BYTES_MIN).ilog2())
}

/// The position at which a log's limits roll a segment, if its next batch has `length` bytes.
///
/// Retention can undershoot the limit by one segment. Segments of at most half the limit keep at least half of it.
fn roll_bytes<D>(cx: &Context<D>, log: &Log<Admitted>, length: usize) -> u64 {
    let half = |limit: u64, least: u64| 1_u64 << (limit / 2).max(least).ilog2();
    let retained = max_bytes(cx, log).map(|limit| match length as u64 > limit {
        true => half(limit, ROLL_BYTES_MIN), // No segment size would keep this batch.
        false => half(limit, FILE_BYTES_MIN).min(DATA_START.0 + limit / 2),
    });
    // Eviction loses nothing, so a configured size wins. A local limit of 0 must not cause tiny objects.
    let is_default = log.options.segment_bytes.is_none() && cx.config.segment_bytes == SEGMENT_BYTES_DEFAULT;
    let local =
        local_max_bytes(cx, log).filter(|bytes| is_default && *bytes > 0).map(|limit| half(limit, ROLL_BYTES_MIN));
    retained.into_iter().chain(local).chain(queue_roll_bytes(cx, log)).min().unwrap_or(u64::MAX)
}

/// The segment size, if `follows_max_bytes` applies it to the active segment too.
fn size_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> u64 {
    if cx.common.enforcement.defaults().follows_max_bytes { log.next_segment_bytes(&cx.config) } else { u64::MAX }
}

/// The log's segment size, or twice that if only encryption keeps its next batch from fitting.
pub(crate) fn largest_segment_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> u64 {
    let size = log.next_segment_bytes(&cx.config);
    let fits = |payload_bytes| DATA_START.plus(total_length(payload_bytes)) <= batch_limit(size);
    match log.appends.queued().front() {
        Some(first) if !fits(first.batch.payload().len()) && fits(first.batch.plaintext_bytes()) => 2 * size,
        // A part of a committed atomic write cannot be refused.
        Some(first)
            if !fits(first.batch.payload().len()) && log.shared.access.reservation() != crate::Reservation::None =>
        {
            (2 * total_length(first.batch.payload().len()) as u64).next_multiple_of(size)
        }
        _ => size,
    }
}

/// The file size of a log's next segment. It matches the roll size, so that the file fills up and can be recycled, but
/// fits the batch that waits for it.
pub(crate) fn next_segment_bytes<D>(cx: &Context<D>, log: &Log<Admitted>) -> u64 {
    let most = largest_segment_bytes(cx, log);
    let waiting = log.appends.queued().front().map_or(0, |first| total_length(first.batch.payload().len()));
    // A batch that exceeded the roll size by itself is likely to be followed by another.
    let oversized = log.segments.active().filter(|active| active.staged_end().0 > active.roll_bytes);
    let previous =
        oversized.map_or(0, |active| active.staged_end().since(DATA_START).min(cx.config.batch_bytes_max.into()));
    let length = waiting.max(previous as usize).max(HEADER_BYTES);
    let mut size = grade(roll_bytes(cx, log, length).max(FILE_BYTES_MIN).min(most));
    while size < most && batch_limit(size) < DATA_START.plus(length) {
        size *= 2;
    }
    size
}

/// Whether the active segment of one of a shard's `logs` must roll before it takes `length` more bytes. Updates its
/// roll size.
#[inline]
pub(crate) fn is_reached<D>(cx: &Context<D>, log: &mut Log<Admitted>, length: usize, logs: usize) -> bool {
    let changes = cx.common.policies.as_ref().map_or(0, |policies| policies.changes());
    let Some(active) = log.segments.active() else { return false };
    let end = active.staged_end().plus(length);
    if end <= active.next_size_check && active.policy_changes == changes {
        return false;
    }
    let limit = match roll_bytes(cx, log, length) {
        // A shorter first segment keeps logs that grow evenly out of step from then on.
        bytes if active.id.seq != Seq::default() => bytes,
        bytes if logs >= SPREAD_FROM_LOGS && bytes.min(active.size) >= SPREAD_FROM_BYTES => {
            active.spread(bytes.min(active.size))
        }
        bytes if bytes < 2 * active.size => active.staggered(bytes),
        bytes => bytes,
    };
    let roll_bytes = limit.min(size_bytes(cx, log)).min(active.size);
    let is_only_for_this_batch = max_bytes(cx, log).is_some_and(|limit| length as u64 > limit);
    let has_batches = active.base < log.appends.staged_end();
    if let Some(active) = log.segments.active_mut() {
        active.roll_bytes = roll_bytes;
        active.policy_changes = changes;
        active.next_size_check.0 = if is_only_for_this_batch { 0 } else { roll_bytes.min(end.0 + LOOKUP_BYTES) };
    }
    end.0 > roll_bytes && has_batches
}

/// Whether the log's own segment size was lowered below what the active or idle segment holds.
pub(crate) fn exceeds_segment_size<D>(cx: &Context<D>, log: &Log<Admitted>) -> bool {
    let active = log.segments.active().map(|active| active.staged_end());
    let end = active.or(log.segments.idle().map(|idle| idle.end_position));
    log.options.segment_bytes.is_some() && end.is_some_and(|end| end.0 > size_bytes(cx, log))
}

/// Reports the background work that a sealed segment causes to the sweeper and the scheduler.
pub(crate) fn note_seal<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, sealed_bytes: u64, file_bytes: u64) {
    let closed = log.segments.closed().iter().map(|closed| closed.logical_bytes);
    let bytes = closed.chain(log.segments.active().map(|active| active.logical_bytes()));
    let is_over_limit = max_bytes(cx, log).is_some_and(|most| bytes.sum::<u64>() > most);
    cx.common.services.scheduler.sweeps.note_growth(&log.id, sealed_bytes, is_over_limit);
    if is_over_limit {
        cx.common.enforcement.overruns.fetch_add(1, Ordering::Relaxed);
    }
    let policies = cx.common.policies.as_ref();
    let is_compacted = policies.is_some_and(|policies| policies.read().cleanup(&log.id.topic).compacts());
    cx.common.services.scheduler.note_seal(sealed_bytes, NAME_BYTES, is_compacted, cx.now().boot_ns);
    let defaults = *cx.common.enforcement.defaults();
    let tiering = policies.map(|policies| policies.read().tiering(&log.id.topic, defaults));
    if tiering
        .is_some_and(|tiering| tiering.is_enabled && tiering.local_max_bytes.or(tiering.local_max_age_ms).is_some())
    {
        cx.common.services.scheduler.note_awaited_upload(sealed_bytes, cx.now().boot_ns);
    }
    cx.common.services.scheduler.note_overhead(file_bytes.saturating_sub(sealed_bytes.max(NAME_BYTES)));
}
