//! Finds the part of a log that can be compacted.

use super::clock::{Hold, Now};
use super::kept_log::KeptLog;
use super::segment::{Segment, State};
use super::segment_decision::widest_pin;
use std::fmt;
use strandline::Offset;

/// The prefix of a log that is eligible for compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanablePrefix {
    /// The segments, oldest first.
    pub segments: Vec<Segment>,
    /// Logical bytes of those that were compacted before.
    pub clean_bytes: u64,
    /// Logical bytes of the others.
    pub dirty_bytes: u64,
    /// When the oldest dirty record was written, in Unix ms, if known.
    pub dirty_since_ms: Option<u64>,
    /// Why the next segment, if any, is not eligible.
    pub bar: Option<StopReason>,
}

/// Why compaction stops before a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It is not sealed.
    NotSealed(State),
    /// It was sealed too recently.
    Young {
        /// Time since it was sealed.
        age_ms: u64,
        /// The minimum lag.
        min_compaction_lag_ms: u64,
    },
    /// A minimum lag is set and the seal time is unknown.
    SealTimeUnknown,
    /// A minimum lag is set and the clock is untrusted.
    ClockHeld(Hold),
    /// A [`Pin`](super::Pin) covers it.
    Pinned {
        /// The pin's holder.
        holder: String,
    },
    /// A [`strandline::Pin`] at this offset covers it.
    Held(Offset),
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StopReason::NotSealed(state) => {
                write!(f, "the next segment is {state}, and only sealed ones are compacted")
            }
            StopReason::Young { age_ms, min_compaction_lag_ms } => write!(
                f,
                "the next segment was sealed {age_ms} ms ago, less than min_compaction_lag_ms {min_compaction_lag_ms}"
            ),
            StopReason::SealTimeUnknown => f.write_str("the next segment's seal time is unknown"),
            StopReason::ClockHeld(hold) => hold.fmt(f),
            StopReason::Pinned { holder } => write!(f, "the next segment is pinned by {holder}"),
            StopReason::Held(from) => {
                write!(f, "the next segment is pinned by Log::pin from offset {from}")
            }
        }
    }
}

impl CleanablePrefix {
    /// Finds the eligible prefix of a log.
    #[must_use]
    pub fn of(log: &KeptLog, min_compaction_lag_ms: u64, now: &Now) -> CleanablePrefix {
        let is_done = |segment: &&Segment| matches!(segment.state, State::Sealed | State::Damaged);
        let sealed = log.segments.iter().take_while(is_done);
        let sealed: Vec<&Segment> = sealed.collect();
        let pin = widest_pin(&log.pins, &sealed);
        let pinned_from = pin.as_ref().map_or(usize::MAX, |pin| pin.start);
        let mut reach =
            CleanablePrefix { segments: Vec::new(), clean_bytes: 0, dirty_bytes: 0, dirty_since_ms: None, bar: None };
        for (at, segment) in log.segments.iter().enumerate() {
            let is_dirty = segment.end > log.cleaned.to;
            let held_from = log.info.pinned.filter(|from| *from < segment.end);
            reach.bar = match (segment.state, &pin) {
                (State::Sealed | State::Damaged, _) if held_from.is_some() => held_from.map(StopReason::Held),
                (State::Sealed | State::Damaged, Some(pin)) if at >= pinned_from => {
                    Some(StopReason::Pinned { holder: pin.pin.holder.clone() })
                }
                (State::Sealed, _) if is_dirty => young(segment, min_compaction_lag_ms, now),
                (State::Sealed | State::Damaged, _) => None,
                (other, _) => Some(StopReason::NotSealed(other)),
            };
            if reach.bar.is_some() {
                break;
            }
            reach.add(segment, is_dirty);
        }
        // Damaged segments are never rewritten, so trailing ones affect no other segment.
        while reach.segments.last().is_some_and(|last| last.state == State::Damaged) {
            reach.segments.pop();
        }
        reach
    }

    /// One past the last offset that can be compacted.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.segments.last().map(|segment| segment.end).unwrap_or_default()
    }

    /// Clean plus dirty bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.clean_bytes.saturating_add(self.dirty_bytes)
    }

    /// Panics unless the log's policy and pins let these segments be rewritten.
    pub(crate) fn assert_allowed(&self, log: &KeptLog, now: &Now) {
        let id = &log.id;
        assert!(log.effective.cleanup.value.compacts(), "{id} has a policy that compacts");
        let lag_ms = log.effective.min_compaction_lag_ms.value.unwrap_or_default();
        let log_bytes: u128 = log.segments.iter().map(|segment| u128::from(segment.byte_size)).sum();
        // Damaged segments are skipped.
        for segment in self.segments.iter().filter(|segment| segment.state != State::Damaged) {
            let Segment { seq, state, end, .. } = *segment;
            assert_eq!(state, State::Sealed, "segment {seq} of {id} is sealed");
            assert!(log.info.pinned.is_none_or(|from| end <= from), "segment {seq} of {id} is not held by Log::pin");
            // A named pin gives way only beyond its byte limit.
            for pin in log.pins.iter().filter(|pin| u128::from(pin.bytes_max) >= log_bytes) {
                assert!(end <= pin.from, "segment {seq} of {id} is not held by {}", pin.holder);
            }
            if lag_ms > 0 && end > log.cleaned.to {
                let age_ms = segment.known_sealed_at_ms().and_then(|ms| now.age_ms(ms));
                assert!(age_ms >= Some(lag_ms), "segment {seq} of {id} has reached min_compaction_lag_ms");
            }
        }
    }

    fn add(&mut self, segment: &Segment, is_dirty: bool) {
        if segment.state == State::Damaged {
            return self.segments.push(segment.clone()); // It is skipped, so it counts as neither clean nor dirty.
        }
        let bytes = if is_dirty { &mut self.dirty_bytes } else { &mut self.clean_bytes };
        *bytes = bytes.saturating_add(segment.byte_size);
        if is_dirty && self.dirty_since_ms.is_none() {
            self.dirty_since_ms = segment.known_opened_at_ms();
        }
        self.segments.push(segment.clone());
    }
}

fn young(segment: &Segment, min_compaction_lag_ms: u64, now: &Now) -> Option<StopReason> {
    if min_compaction_lag_ms == 0 {
        return None; // Without a minimum lag, the age is irrelevant.
    }
    let Some(sealed_at_ms) = segment.known_sealed_at_ms() else { return Some(StopReason::SealTimeUnknown) };
    match (now.held, now.age_ms(sealed_at_ms)) {
        (Some(hold), _) => Some(StopReason::ClockHeld(hold)),
        (None, Some(age_ms)) if age_ms < min_compaction_lag_ms => {
            Some(StopReason::Young { age_ms, min_compaction_lag_ms })
        }
        (None, _) => None,
    }
}
