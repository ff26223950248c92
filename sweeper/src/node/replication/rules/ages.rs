//! Decides what a leader reports about the age of its records, so that a late copy does not restart it.
//!
//! Records age from the seal of their segment. The leader sends how long ago that was, and never a time, so neither the
//! timestamps of producers nor a difference between the two clocks can make a copy expire early.

use std::ops::Range;
use strandline::{Offset, SealAge};

/// An update has at most this many ages. The replica's earlier segments take the first.
const AGES_MAX: usize = 64;

/// Whether a replica gets a batch so late that the leader may have sealed its segment long before.
pub(crate) fn is_late(store_time_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(store_time_ms) > SealAge::TOLERANCE_MS
}

/// Where an update with these offsets has to end, so that the replica can seal where the leader did.
pub(crate) fn update_end(ages: &[SealAge], offsets: Range<Offset>) -> Offset {
    let next = ages.iter().find(|age| age.end > offsets.start && age.age_ms > SealAge::TOLERANCE_MS);
    next.map_or(offsets.end, |age| age.end.min(offsets.end))
}

/// The ages to send with an update. A replica that joins also gets those of the records that it has, since it may have
/// sealed them after an absence.
pub(crate) fn to_send(ages: &[SealAge], offsets: Range<Offset>, is_joining: bool) -> Vec<SealAge> {
    let end = ages.partition_point(|age| age.end <= offsets.end);
    let start = if is_joining { 0 } else { ages.partition_point(|age| age.end < offsets.start) };
    ages[start.clamp(end.saturating_sub(AGES_MAX), end)..end].to_vec()
}
