//! Applies the age and size limits. `segment_decision` decides which of the results can be deleted.

use super::clock::Now;
use super::effective::{Effective, Origin, Setting};
use super::segment::{Segment, State};
use std::fmt;
use strandline::id::Seq;
use strandline::outlined;
use strandline::policy::RetentionRules;

/// A segment is too old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AgeReason {
    /// How long ago it was sealed, in milliseconds.
    pub age_ms: u64,
    /// The limit it exceeds.
    pub max_age_ms: u64,
    /// Where the limit came from.
    pub origin: Origin,
}

impl fmt::Display for AgeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sealed {} ms ago, more than max_age_ms {} ({})", self.age_ms, self.max_age_ms, self.origin)
    }
}

/// The log exceeds its size limit while it includes the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SizeReason {
    /// Total size of this and all later sealed segments.
    pub sealed_bytes: u128,
    /// The limit they exceed.
    pub max_bytes: u64,
    /// Where the limit came from.
    pub origin: Origin,
}

impl fmt::Display for SizeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.max_bytes {
            0 => write!(f, "max_bytes 0 ({}) keeps no sealed segment", self.origin),
            max_bytes if self.sealed_bytes <= max_bytes.into() => {
                write!(f, "later segments hold at least max_bytes {max_bytes} ({})", self.origin)
            }
            max_bytes => write!(
                f,
                "{} bytes in this and later sealed segments, more than max_bytes {max_bytes} ({})",
                self.sealed_bytes, self.origin
            ),
        }
    }
}

/// Why a segment expires. With neither reason, it was consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reasons {
    /// By age.
    pub age: Option<AgeReason>,
    /// By size.
    pub size: Option<SizeReason>,
}

impl Reasons {
    /// The value of the `reason` metric label. Age goes before size.
    pub(crate) fn label(&self) -> &'static str {
        match (self.age, self.size) {
            (Some(_), _) => "age",
            (None, Some(_)) => "size",
            (None, None) => "consumed",
        }
    }
}

impl fmt::Display for Reasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.age, self.size) {
            (Some(age), Some(size)) => write!(f, "{age}; {size}"),
            (Some(age), None) => age.fmt(f),
            (None, Some(size)) => size.fmt(f),
            (None, None) => f.write_str("every consumer group has committed past it"),
        }
    }
}

/// A segment that exceeds a retention limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    /// Its sequence number.
    pub seq: Seq,
    /// Its logical bytes.
    pub byte_size: u64,
    /// The limits it exceeds.
    pub reasons: Reasons,
}

/// The sealed segments that exceed a retention limit, oldest first.
pub(super) fn expired_under(
    rules: RetentionRules,
    segments: &[Segment],
    now: &Now,
    effective: &Effective,
) -> Vec<Expiry> {
    if !effective.cleanup.value.deletes() {
        return Vec::new();
    }
    let mut sealed: Vec<&Segment> = segments.iter().filter(|segment| segment.state == State::Sealed).collect();
    outlined::sort_by_key(&mut sealed, |segment| segment.seq);
    // A `u128` cannot overflow for any number of segments that fits in memory.
    let mut left: u128 = sealed.iter().fold(0, |sum: u128, segment| sum.saturating_add(segment.byte_size.into()));
    let unsealed: u128 = segments
        .iter()
        .filter(|segment| segment.state != State::Sealed)
        .map(|segment| u128::from(segment.byte_size))
        .sum();
    let mut found = Vec::new();
    for segment in sealed {
        let age = too_old(segment, now, effective.max_age_ms);
        let later = left.saturating_sub(segment.byte_size.into());
        let size = match rules {
            RetentionRules::Kafka => too_big_for_kafka(left, later.saturating_add(unsealed), effective.max_bytes),
            _ => too_big(left, effective.max_bytes),
        };
        left = later;
        if age.is_some() || size.is_some() {
            found.push(Expiry { seq: segment.seq, byte_size: segment.byte_size, reasons: Reasons { age, size } });
        }
    }
    found
}

/// Applies the age limit, which must be strictly exceeded. A segment with an unknown seal time has no age.
fn too_old(segment: &Segment, now: &Now, max_age: Setting) -> Option<AgeReason> {
    let (max_age_ms, age_ms) = (max_age.value?, now.age_ms(segment.known_sealed_at_ms()?)?);
    (age_ms > max_age_ms).then_some(AgeReason { age_ms, max_age_ms, origin: max_age.origin })
}

/// Applies the size limit to the `left` bytes in this and later sealed segments. A limit of 0 is a special case,
/// because it also expires empty segments.
fn too_big(left: u128, max_bytes: Setting) -> Option<SizeReason> {
    let bound = max_bytes.value?;
    let is_over = bound == 0 || left > u128::from(bound);
    is_over.then_some(SizeReason { sealed_bytes: left, max_bytes: bound, origin: max_bytes.origin })
}

/// Applies Kafka's size rule, under which the `remaining` bytes must still reach the limit.
fn too_big_for_kafka(sealed_bytes: u128, remaining: u128, limit: Setting) -> Option<SizeReason> {
    let max_bytes = limit.value.filter(|max| remaining >= u128::from(*max))?;
    Some(SizeReason { sealed_bytes, max_bytes, origin: limit.origin })
}
