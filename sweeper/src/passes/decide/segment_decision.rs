//! The retention decision for each segment, shared by the pass and `explain`.

use super::clock::{Hold, Now};
use super::effective::Resolution;
use super::expired::{Expiry, Reasons, expired_under};
use super::kept_log::KeptLog;
use super::segment::{Pin, Segment, State};
use std::fmt;
use strandline::Offset;
use strandline::cooperate::yield_every;
use strandline::id::Seq;
use strandline::outlined;

/// The retention decision for a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It expires, subject to the per-pass limits.
    Expire(Reasons),
    /// It is due, but an older segment is kept and a log cannot have holes.
    HeldBehind {
        /// The oldest segment that is not due.
        by: Seq,
        /// Why it is due.
        reasons: Reasons,
    },
    /// It is due, but pinned.
    Pinned {
        /// The pin's holder.
        holder: String,
        /// Bytes of due segments that the pin retains.
        bytes: u128,
        /// The pin's limit.
        bytes_max: u64,
        /// Why it is due.
        reasons: Reasons,
    },
    /// It is not due.
    Stays(Stay),
}

/// Why a segment is not due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stay {
    /// Only sealed segments expire.
    NotSealed(State),
    /// The cleanup policy is `compact`.
    CompactOnly,
    /// The topic's policy is undefined and no fallback age limit (`backstop_max_age_ms`) is set.
    Unresolved,
    /// The age and size limits are both off.
    RulesOff,
    /// The clock is untrusted, and the size limit is not exceeded.
    ClockHeld(Hold),
    /// Its seal time is unknown, and the size limit is not exceeded.
    SealTimeUnknown,
    /// It is within the limits.
    WithinBounds,
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fate::Expire(reasons) => write!(f, "due: {reasons}"),
            Fate::HeldBehind { by, reasons } => write!(f, "blocked by older segment {by}; due: {reasons}"),
            Fate::Pinned { holder, bytes, bytes_max: u64::MAX, reasons } => {
                write!(f, "pinned by {holder}, retaining {bytes} bytes; due: {reasons}")
            }
            Fate::Pinned { holder, bytes, bytes_max, reasons } => {
                write!(f, "pinned by {holder}, retaining {bytes} of at most {bytes_max} bytes; due: {reasons}")
            }
            Fate::Stays(stay) => stay.fmt(f),
        }
    }
}

impl fmt::Display for Stay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stay::NotSealed(state) => write!(f, "{state}, and only sealed segments expire"),
            Stay::CompactOnly => f.write_str("cleanup is compact, so segments do not expire"),
            Stay::Unresolved => f.write_str("the topic's policy is undefined, so its data will not expire"),
            Stay::RulesOff => f.write_str("max_age_ms and max_bytes are off"),
            Stay::ClockHeld(hold) => write!(f, "{hold}"),
            Stay::SealTimeUnknown => f.write_str("its seal time is unknown, so it never expires by age"),
            Stay::WithinBounds => f.write_str("within max_age_ms and max_bytes"),
        }
    }
}

/// The decision for each segment, oldest first. A log's plan and `explain` are both built from it.
#[must_use]
pub fn fates<'a>(log: &'a KeptLog, now: &Now) -> Vec<(&'a Segment, Fate)> {
    let mut segments: Vec<&Segment> = log.segments.iter().collect();
    outlined::sort_by_key(&mut segments, |segment| segment.seq);
    let mut due = expired_under(log.rules, &log.segments, now, &log.effective);
    let shortened = log.shortened();
    due.retain(|expiry| Some(expiry.seq) != shortened || expiry.reasons.age.is_some());
    if log.consumed_end() > Offset(0) {
        let consumed =
            segments.iter().filter(|segment| segment.state == State::Sealed && segment.end <= log.consumed_end());
        let others = consumed.filter(|segment| due.binary_search_by_key(&segment.seq, |expiry| expiry.seq).is_err());
        let others = Vec::from_iter(others.map(|segment| Expiry {
            seq: segment.seq,
            byte_size: segment.byte_size,
            reasons: Reasons { age: None, size: None },
        }));
        due.extend(others);
        outlined::sort_by_key(&mut due, |expiry| expiry.seq);
    }

    let matches = |pair: &(&&Segment, &Expiry)| pair.0.seq == pair.1.seq;
    let prefix = segments.iter().zip(&due).take_while(matches).count();
    let pinned = widest_pin(&log.pins, segments.get(..prefix).unwrap_or_default());
    let first_stays = segments.get(prefix).map(|segment| segment.seq);

    let mut due = due.into_iter().peekable();
    let mut fates = Vec::with_capacity(segments.len());
    for (at, segment) in segments.into_iter().inspect(yield_every(1024)).enumerate() {
        let reasons = due.next_if(|expiry| expiry.seq == segment.seq).map(|expiry| expiry.reasons);
        let fate = match (reasons, first_stays) {
            (None, _) => Fate::Stays(stay(segment, log, now)),
            (Some(reasons), Some(by)) if at >= prefix => Fate::HeldBehind { by, reasons },
            (Some(reasons), _) => match &pinned {
                Some(held) if at >= held.start => held.fate(reasons),
                _ => Fate::Expire(reasons),
            },
        };
        fates.push((segment, fate));
    }
    fates
}

/// The segments that one pin retains.
pub(super) struct PinnedSegments<'a> {
    pub(super) pin: &'a Pin,
    /// The index of the first retained segment.
    pub(super) start: usize,
    bytes: u128,
}

impl PinnedSegments<'_> {
    fn fate(&self, reasons: Reasons) -> Fate {
        let Pin { holder, bytes_max, .. } = self.pin;
        Fate::Pinned { holder: holder.clone(), bytes: self.bytes, bytes_max: *bytes_max, reasons }
    }
}

/// Finds the pin that retains the most segments of `prefix`.
///
/// A pin retains the newest segments up to its byte limit. Beyond the limit, the oldest are released first.
pub(super) fn widest_pin<'a>(pins: &'a [Pin], prefix: &[&Segment]) -> Option<PinnedSegments<'a>> {
    let holds = pins.iter().filter_map(|pin| {
        let (mut start, mut bytes) = (prefix.len(), 0_u128);
        for (at, segment) in prefix.iter().enumerate().rev() {
            let with_it = bytes.saturating_add(segment.byte_size.into());
            if segment.end <= pin.from || with_it > pin.bytes_max.into() {
                break;
            }
            (start, bytes) = (at, with_it);
        }
        (start < prefix.len()).then_some(PinnedSegments { pin, start, bytes })
    });
    holds.min_by_key(|holds| holds.start)
}

fn stay(segment: &Segment, log: &KeptLog, now: &Now) -> Stay {
    let effective = &log.effective;
    let (by_age, by_size) = (effective.max_age_ms.value.is_some(), effective.max_bytes.value.is_some());
    if segment.state != State::Sealed {
        return Stay::NotSealed(segment.state);
    }
    if !effective.cleanup.value.deletes() {
        return Stay::CompactOnly;
    }
    match (by_age, by_size, now.held) {
        (false, false, _) if effective.resolution == Resolution::Unresolved => Stay::Unresolved,
        (false, false, _) => Stay::RulesOff,
        (true, _, Some(hold)) => Stay::ClockHeld(hold),
        (true, _, None) if segment.known_sealed_at_ms().is_none() => Stay::SealTimeUnknown,
        _ => Stay::WithinBounds,
    }
}
