//! Rolls segments by age, so that low-traffic topics expire too.

use super::clock::{Hold, Now};
use super::effective::{Effective, Resolution};
use super::segment::{Segment, State};
use std::fmt;
use strandline::Offset;

/// The shortest `segment_max_age_ms`, in milliseconds.
pub const SEGMENT_MAX_AGE_FLOOR_MS: u64 = strandline::policy::SEGMENT_MAX_AGE_MS_MIN;
/// How far in the future a timestamp may be before it is reported.
pub const STAMP_AHEAD_MAX_MS: u64 = 10 * 60 * 1000;

/// The age at which a log's segments roll, or `None` if that is off or the policy is undefined.
///
/// The active segment is never compacted, so `max_compaction_lag_ms` also limits it in compacted topics. The result is
/// at least [`SEGMENT_MAX_AGE_FLOOR_MS`].
#[must_use]
pub fn roll_timer_ms(effective: &Effective) -> Option<u64> {
    match effective.resolution {
        Resolution::Unresolved => None,
        Resolution::None | Resolution::Resolved => {
            let lag_ms = effective.max_compaction_lag_ms.value.filter(|_| effective.cleanup.value.compacts());
            let earliest_ms = effective.segment_max_age_ms.value.into_iter().chain(lag_ms).min();
            earliest_ms.map(|ms| ms.max(SEGMENT_MAX_AGE_FLOOR_MS))
        }
    }
}

/// Like [`roll_timer_ms`], but below the usual minimum if the application rolls that early.
pub(super) fn roll_age_ms(effective: &Effective) -> Option<u64> {
    roll_timer_ms(effective).map(|ms| effective.segment_max_age_ms.value.map_or(ms, |own| own.min(ms)))
}

/// Why retention seals an active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollReason {
    /// It has reached its roll age.
    Age,
    /// The active segment itself exceeds a limit, and can expire once it is sealed.
    Limit,
    /// It is trimmed to its end, which is this offset. Sealing frees it.
    Drained(Offset),
    /// It is mostly trimmed, and space is short.
    Space,
}

/// Whether a segment is rolled by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Roll {
    /// It rolls now.
    Due {
        /// Time since its first record.
        age_ms: u64,
        /// The roll age.
        segment_max_age_ms: u64,
    },
    /// It rolls later.
    NotBefore {
        /// The roll time, in Unix ms.
        at_ms: u64,
    },
    /// It is not the active segment.
    NotActive(State),
    /// It is empty. Idle logs do not accumulate empty segments.
    Empty,
    /// The topic's policy is undefined.
    Unresolved,
    /// Rolling by age is off.
    Off,
    /// The time of its first record is unknown.
    OpenTimeUnknown,
    /// The clock is untrusted, so the seal time could be wrong.
    ClockHeld(Hold),
}

impl fmt::Display for Roll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Roll::Due { age_ms, segment_max_age_ms } => {
                write!(f, "opened {age_ms} ms ago, and segments of the topic roll at {segment_max_age_ms} ms")
            }
            Roll::NotBefore { at_ms } => write!(f, "rolls by age at {at_ms}"),
            Roll::NotActive(state) => write!(f, "{state}, and only the active segment rolls"),
            Roll::Empty => f.write_str("empty, so it does not roll"),
            Roll::Unresolved => f.write_str("the topic's policy is undefined, so segments do not roll by age"),
            Roll::Off => f.write_str("segment_max_age_ms is off"),
            Roll::OpenTimeUnknown => f.write_str("its open time is unknown, so it never rolls by age"),
            Roll::ClockHeld(hold) => hold.fmt(f),
        }
    }
}

/// Decides whether a segment rolls by age. Unlike for expiry, reaching the limit is enough.
#[must_use]
pub fn rolls_by_age(segment: &Segment, now: &Now, effective: &Effective) -> Roll {
    rolls_at(roll_timer_ms(effective), segment, now, effective)
}

/// Like [`rolls_by_age`], for the given roll age.
pub(super) fn rolls_at(roll_ms: Option<u64>, segment: &Segment, now: &Now, effective: &Effective) -> Roll {
    if segment.state != State::Active {
        return Roll::NotActive(segment.state);
    }
    if !segment.holds_data() {
        return Roll::Empty;
    }
    let Some(segment_max_age_ms) = roll_ms else {
        return if effective.resolution == Resolution::Unresolved { Roll::Unresolved } else { Roll::Off };
    };
    let Some(opened_at_ms) = segment.known_opened_at_ms() else { return Roll::OpenTimeUnknown };
    if let Some(hold) = now.held {
        return Roll::ClockHeld(hold);
    }
    let age_ms = now.ms.saturating_sub(opened_at_ms);
    match age_ms >= segment_max_age_ms {
        true => Roll::Due { age_ms, segment_max_age_ms },
        false => Roll::NotBefore { at_ms: opened_at_ms.saturating_add(segment_max_age_ms) },
    }
}

/// A timestamp in the future, which delays the expiry of its segment and all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StampAhead {
    /// The timestamp, in Unix ms.
    pub stamp_ms: u64,
    /// How far ahead of the clock, in milliseconds.
    pub ahead_ms: u64,
}

impl fmt::Display for StampAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StampAhead { stamp_ms, ahead_ms } = self;
        write!(
            f,
            "timestamp {stamp_ms} is {ahead_ms} ms ahead of the clock, which delays expiry by age; \
             reset it with `strandline restamp` or restamp_seal"
        )
    }
}

/// Detects a timestamp more than 10 minutes in the future. Returns `None` while the clock is untrusted.
#[must_use]
pub fn stamp_ahead(stamp_ms: u64, now: &Now) -> Option<StampAhead> {
    let ahead_ms = stamp_ms.saturating_sub(now.ms);
    (now.held.is_none() && ahead_ms > STAMP_AHEAD_MAX_MS).then_some(StampAhead { stamp_ms, ahead_ms })
}
