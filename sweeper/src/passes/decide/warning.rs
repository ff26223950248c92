//! Detects likely mistakes in a topic's policy.

use super::SEGMENT_MAX_AGE_FLOOR_MS;
use super::effective::{Effective, Resolution};
use super::roll::roll_timer_ms;
use std::fmt;

/// A log that creates more segments per day causes a warning.
pub(crate) const SEGMENTS_A_DAY_MAX: u64 = 100;
/// A segment should get at least this many appends before it rolls, unless retention is at most this many times the
/// roll age.
const MARGIN_FACTOR: u64 = 10;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// A log's write rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteRate {
    /// Appends in a day.
    pub appends_per_day: u64,
    /// Bytes in a day.
    pub bytes_per_day: u64,
    /// The size at which a segment rolls.
    pub segment_bytes: u64,
}

impl WriteRate {
    /// Estimates the segments created per day, by size or by age.
    #[must_use]
    pub fn segments_per_day(&self, segment_max_age_ms: Option<u64>) -> u64 {
        let filled = self.bytes_per_day.checked_div(self.segment_bytes).unwrap_or_default();
        let rolls = segment_max_age_ms.and_then(|ms| DAY_MS.checked_div(ms)).unwrap_or_default();
        filled.max(rolls.min(self.appends_per_day))
    }
}

/// A likely mistake in a topic's policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warning {
    /// The policy is undefined.
    Unresolved,
    /// Segments roll only by size, so a low-traffic topic may never expire.
    NeverRolls {
        /// The age limit.
        max_age_ms: u64,
    },
    /// The roll age keeps records much longer than `max_age_ms`.
    RollLongAgainstMaxAge {
        /// The roll age.
        segment_max_age_ms: u64,
        /// The age limit.
        max_age_ms: u64,
    },
    /// A segment gets few appends before it rolls.
    RollNearWriteRhythm {
        /// The roll age.
        segment_max_age_ms: u64,
        /// Mean time between appends.
        write_every_ms: u64,
    },
    /// The log creates more than 100 segments a day.
    ManySegments {
        /// Segments per day.
        per_day: u64,
        /// Segments retained at a time, if there is an age limit.
        kept: Option<u64>,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::Unresolved => {
                f.write_str("undefined policy: data will not expire without a backstop; define it or bind another")
            }
            Warning::NeverRolls { max_age_ms } => write!(
                f,
                "max_age_ms is {max_age_ms} and segment_max_age_ms is off: a topic that does not fill its segment never expires"
            ),
            Warning::RollLongAgainstMaxAge { segment_max_age_ms, max_age_ms } => write!(
                f,
                "segment_max_age_ms {segment_max_age_ms} is longer than max_age_ms {max_age_ms}: records can be kept for the sum of both"
            ),
            Warning::RollNearWriteRhythm { segment_max_age_ms, write_every_ms } => write!(
                f,
                "segment_max_age_ms {segment_max_age_ms} is near the {write_every_ms} ms between appends: segments will hold few records"
            ),
            Warning::ManySegments { per_day, kept: Some(kept) } => {
                write!(f, "{per_day} segments a day, {kept} of them kept at a time")
            }
            Warning::ManySegments { per_day, kept: None } => {
                write!(f, "{per_day} segments a day, and max_age_ms is off")
            }
        }
    }
}

/// Checks a policy for likely mistakes, using the write rate if known.
#[must_use]
pub fn warnings(effective: &Effective, write_rate: Option<WriteRate>) -> Vec<Warning> {
    if effective.resolution == Resolution::Unresolved {
        return vec![Warning::Unresolved];
    }
    let (roll, age) = (roll_timer_ms(effective), effective.max_age_ms.value);
    let mut found = Vec::new();
    match (roll, age) {
        (None, Some(max_age_ms)) => found.push(Warning::NeverRolls { max_age_ms }),
        (Some(segment_max_age_ms), Some(max_age_ms))
            if segment_max_age_ms > max_age_ms.max(SEGMENT_MAX_AGE_FLOOR_MS) =>
        {
            found.push(Warning::RollLongAgainstMaxAge { segment_max_age_ms, max_age_ms });
        }
        _ => {}
    }
    found.extend(write_rate.into_iter().flat_map(|write_rate| write_rate_warnings(write_rate, roll, age)));
    found
}

fn write_rate_warnings(write_rate: WriteRate, roll: Option<u64>, age: Option<u64>) -> Vec<Warning> {
    let mut found = Vec::new();
    let write_every_ms = DAY_MS.checked_div(write_rate.appends_per_day);
    if let (Some(segment_max_age_ms), Some(write_every_ms)) = (roll, write_every_ms) {
        // Short retention deletes small segments as fast as they are created.
        let is_short = age.is_some_and(|age| age <= segment_max_age_ms.saturating_mul(MARGIN_FACTOR));
        if segment_max_age_ms < write_every_ms.saturating_mul(MARGIN_FACTOR) && !is_short {
            found.push(Warning::RollNearWriteRhythm { segment_max_age_ms, write_every_ms });
        }
    }
    let per_day = write_rate.segments_per_day(roll);
    if per_day > SEGMENTS_A_DAY_MAX {
        let days = |age_ms: u64| u128::from(age_ms).div_ceil(DAY_MS.into());
        let kept = age.map(|age_ms| u128::from(per_day).saturating_mul(days(age_ms)));
        let kept = kept.map(|kept| u64::try_from(kept).unwrap_or(u64::MAX));
        found.push(Warning::ManySegments { per_day, kept });
    }
    found
}
