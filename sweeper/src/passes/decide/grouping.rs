//! Groups segments for merging, so that compaction does not leave many tiny files.

use super::segment::Segment;

/// Maximum segments per merge. All are open at once.
pub const GROUP_SEGMENTS_MAX: usize = 64;

/// Limits on a merged segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    /// Maximum logical bytes.
    pub bytes_max: u64,
    /// Maximum input segments.
    pub segments_max: usize,
    /// Maximum time from the first record to the last seal, or `None` if nothing expires by age. A segment expires by
    /// its seal time, so unlimited merging would postpone expiry forever.
    pub lasts_at_most_ms: Option<u64>,
}

/// The first segments of a list, to be rewritten as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The number of segments.
    pub segments: usize,
    /// Whether to merge even if no record is removed. True if no segment holds more than half of the bytes. Such a
    /// merge at least doubles the size of each record's file, which bounds how often a record is copied.
    pub merges: bool,
}

/// The longest prefix of `segments` within the limits. It always includes the first segment.
#[must_use]
pub fn first_group(segments: &[Segment], limits: &GroupLimits) -> Group {
    let Some(first) = segments.first() else { return Group { segments: 0, merges: false } };
    let (mut last, mut bytes, mut largest) = (first, first.byte_size, first.byte_size);
    let mut group = Group { segments: 1, merges: false };
    for segment in segments.iter().take(limits.segments_max).skip(1) {
        let with_it = bytes.saturating_add(segment.byte_size);
        let fits = with_it <= limits.bytes_max && segment.end.since(first.base) <= u32::MAX.into();
        if !fits || segment.base != last.end || !spans_at_most(first, segment, limits.lasts_at_most_ms) {
            break;
        }
        (last, bytes, largest) = (segment, with_it, largest.max(segment.byte_size));
        group.segments = group.segments.saturating_add(1);
    }
    group.merges = group.segments > 1 && largest <= bytes.saturating_sub(largest);
    group
}

fn spans_at_most(first: &Segment, last: &Segment, max_ms: Option<u64>) -> bool {
    let Some(max_ms) = max_ms else { return true };
    let span = first.known_opened_at_ms().zip(last.known_sealed_at_ms());
    span.is_some_and(|(opened_at_ms, sealed_at_ms)| sealed_at_ms.saturating_sub(opened_at_ms) <= max_ms)
}
