//! Tiered storage: which segments to upload and to evict, and which leftover objects to delete.

use super::clock::Now;
use super::mode::Mode;
use super::review::{Brake, ReviewLimits, brake};
use super::roll::SEGMENT_MAX_AGE_FLOOR_MS;
use std::collections::BTreeMap;
use strandline::Offset;
use strandline::policy::Tiering;
use strandline::remote::Location;

/// A sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TieredSegment {
    pub location: Location,
    pub end: Offset,
    pub bytes: u64,
    pub sealed_at_ms: u64,
    /// Whether the bucket's catalog lists it, or the segment of which it is a rewrite.
    pub is_cataloged: bool,
}

/// In a compacted log that is uploaded, the age at which the active segment is sealed grows by this step per sealed
/// segment, within the bounds below.
const COPY_AGE_STEP_MS: u64 = 1_000;
const COPY_AGE_MIN_MS: u64 = 10_000;
const COPY_AGE_MAX_MS: u64 = 600_000;
/// Any other active segment is sealed at this age, so that its records are in the bucket within an hour.
const UPLOAD_AGE_MS: u64 = 45 * 60_000;

#[derive(Clone, Debug)]
pub(crate) struct TieredLog {
    /// Oldest first, up to the first that is not sealed.
    pub segments: Vec<TieredSegment>,
    /// When the active segment received its first record.
    pub active_since_ms: Option<u64>,
    pub tiering: Tiering,
    /// The topic is compacted or its policy is undefined, so rewritten segments are not uploaded while tiering is off.
    pub skips_rewrites: bool,
    /// It is compacted, and uploaded without being evicted.
    pub is_copied: bool,
    /// The user has chosen the age at which its segments roll, or that they never do.
    pub has_roll_age: bool,
}

impl TieredLog {
    /// The indexes of the segments that belong in the bucket and are not there.
    pub(crate) fn backlog(&self) -> impl Iterator<Item = usize> {
        // With tiering off, a rewritten segment is still uploaded to replace the one in the catalog.
        let is_needed = |segment: &TieredSegment| segment.location == Location::Remote || segment.is_cataloged;
        let count = if self.tiering.is_enabled || self.is_copied {
            self.segments.len()
        } else {
            self.segments
                .iter()
                .rposition(is_needed)
                .filter(|_| !self.skips_rewrites)
                .map_or(0, |last| last.saturating_add(1))
        };
        let wanted = self.segments.iter().take(count).enumerate();
        wanted.filter(|(_, segment)| !segment.location.is_uploaded()).map(|(index, _)| index)
    }

    /// The indexes of the segments to evict. Only segments that a restore would find are evicted.
    pub(crate) fn evictions(&self, now: &Now, is_short_of_space: bool) -> Vec<usize> {
        let Tiering { is_enabled, local_max_age_ms, local_max_bytes, .. } = self.tiering;
        let (mut due, mut local_bytes) = (Vec::new(), 0_u64);
        for (index, segment) in self.segments.iter().enumerate().rev() {
            if segment.location == Location::Remote || !is_enabled {
                continue;
            }
            local_bytes = local_bytes.saturating_add(segment.bytes);
            let is_large = local_max_bytes.is_some_and(|max| max == 0 || local_bytes > max);
            let is_old = local_max_age_ms.is_some_and(|max| max == 0 || now.age_ms(segment.sealed_at_ms) > Some(max));
            if segment.location == Location::Both && segment.is_cataloged && (is_large || is_old || is_short_of_space) {
                due.push(index);
            }
        }
        due.reverse();
        due
    }

    /// Whether the active segment is too old. A quiet log would otherwise never be uploaded.
    pub(crate) fn needs_seal(&self, now: &Now) -> bool {
        self.seal_in_ms(now) == Some(0)
    }

    /// The time until the active segment must be sealed.
    pub(crate) fn seal_in_ms(&self, now: &Now) -> Option<u64> {
        let max_ms = if self.is_copied {
            // Small segments pile up until the log is next compacted, so each makes the next one wait longer.
            (self.segments.len() as u64).saturating_mul(COPY_AGE_STEP_MS).clamp(COPY_AGE_MIN_MS, COPY_AGE_MAX_MS)
        } else if self.tiering.is_enabled {
            let local_ms = self.tiering.local_max_age_ms.map(|age_ms| age_ms.max(SEGMENT_MAX_AGE_FLOOR_MS));
            local_ms.into_iter().chain((!self.has_roll_age).then_some(UPLOAD_AGE_MS)).min()?
        } else {
            return None;
        };
        Some(max_ms.saturating_add(1).saturating_sub(now.age_ms(self.active_since_ms?)?))
    }
}

/// The objects of one segment that is not in the manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leftover {
    pub keys: Vec<String>,
    pub modified_ms: u64,
}

/// How many consecutive listings of the bucket have found each leftover, by name.
#[derive(Debug, Default)]
pub(crate) struct LeftoverSightings(BTreeMap<String, Sighting>);

#[derive(Debug)]
struct Sighting {
    count: u32,
    first_boot_ms: u64,
    leftover: Leftover,
}

impl LeftoverSightings {
    /// Counts a sighting of each leftover that is `age_min_ms` old. Returns the keys to delete, unless the circuit
    /// breaker trips.
    ///
    /// Objects cannot be quarantined, so they stay for `hold_ms` after their first sighting instead.
    pub(crate) fn review(
        &mut self,
        (found, known): (BTreeMap<String, Leftover>, usize),
        (now, boot_ms): (&Now, u64),
        (limits, age_min_ms, hold_ms): (&ReviewLimits, u64, u64),
    ) -> Result<Vec<String>, Brake> {
        let (total, mut before) = (known.saturating_add(found.len()), std::mem::take(&mut self.0));
        let old = found.into_iter().filter(|(_, leftover)| now.age_ms(leftover.modified_ms) >= Some(age_min_ms));
        for (name, leftover) in old.take(limits.tracked_max) {
            let same = before.remove(&name).filter(|seen| seen.leftover == leftover);
            let (count, first_boot_ms) =
                same.map_or((1, boot_ms), |seen| (seen.count.saturating_add(1), seen.first_boot_ms));
            self.0.insert(name, Sighting { count, first_boot_ms, leftover });
        }
        let is_seen = |seen: &&Sighting| seen.count >= limits.sightings;
        // Count before applying the hold time and the removal limit, which would hide a mass deletion.
        match brake(self.0.values().filter(is_seen).count(), total).filter(|_| !limits.mass_confirmed) {
            _ if limits.mode != Mode::Delete => Ok(Vec::new()),
            Some(brake) => Err(brake),
            None => {
                let due = self
                    .0
                    .values()
                    .filter(is_seen)
                    .filter(|seen| boot_ms.saturating_sub(seen.first_boot_ms) >= hold_ms);
                Ok(due.take(limits.removals_per_pass).flat_map(|seen| seen.leftover.keys.clone()).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Location::{Both, Local, Remote, Uploading};

    /// Segments of 10 bytes, sealed a second apart.
    fn log(locations: &[Location], change: impl FnOnce(&mut Tiering)) -> TieredLog {
        let segment = |(index, &location): (u64, _)| TieredSegment {
            location,
            end: Offset(index + 1),
            bytes: 10,
            sealed_at_ms: 1_000 * (index + 1),
            is_cataloged: location >= Both,
        };
        let (segments, mut tiering) = ((0..).zip(locations).map(segment).collect(), Tiering::default());
        change(&mut tiering);
        TieredLog {
            segments,
            active_since_ms: Some(5_000),
            tiering,
            skips_rewrites: false,
            is_copied: false,
            has_roll_age: false,
        }
    }

    #[test]
    fn a_quiet_log_is_sealed_within_an_hour_unless_the_user_has_set_a_roll_age() {
        let later = Now::trusted(5_000 + 50 * 60_000);
        assert!(log(&[], |_| {}).needs_seal(&later) && !log(&[], |_| {}).needs_seal(&Now::trusted(5_000 + 60_000)));
        assert!(log(&[], |tiering| tiering.local_max_age_ms = Some(86_400_000)).needs_seal(&later));
        assert!(!log(&[], |tiering| tiering.is_enabled = false).needs_seal(&later));
        assert!(!TieredLog { has_roll_age: true, ..log(&[], |_| {}) }.needs_seal(&later));
    }

    #[test]
    fn only_cataloged_segments_over_a_limit_are_evicted() {
        let (all, now) = ([Remote, Both, Both, Uploading, Local], Now::trusted(5_000));
        assert_eq!(log(&all, |_| {}).evictions(&now, false), [0; 0]);
        assert_eq!(log(&all, |_| {}).evictions(&now, true), [1, 2]);
        assert_eq!(log(&all, |tiering| tiering.is_enabled = false).evictions(&now, true), [0; 0]);
        assert_eq!(log(&all, |tiering| tiering.local_max_bytes = Some(30)).evictions(&now, false), [1]);
        assert_eq!(log(&all, |tiering| tiering.local_max_age_ms = Some(2_000)).evictions(&now, false), [1]);
        let mut unlisted = log(&all, |tiering| tiering.local_max_bytes = Some(0));
        unlisted.segments[2].is_cataloged = false;
        assert_eq!(unlisted.evictions(&now, false), [1]);
    }

    #[test]
    fn with_tiering_off_only_holes_before_evicted_segments_are_uploaded() {
        let all = [Local, Remote, Uploading, Local];
        assert_eq!(Vec::from_iter(log(&all, |_| {}).backlog()), [0, 2, 3]);
        assert_eq!(Vec::from_iter(log(&all, |tiering| tiering.is_enabled = false).backlog()), [0]);
    }

    #[test]
    fn leftover_deletion_respects_age_sightings_hold_breaker_and_cap() {
        let found = |count: usize, modified_ms| {
            BTreeMap::from_iter(
                (0..count).map(|name| (name.to_string(), Leftover { keys: vec![name.to_string()], modified_ms })),
            )
        };
        let limits = ReviewLimits { mode: Mode::Delete, removals_per_pass: 2, ..ReviewLimits::default() };
        let mut sightings = LeftoverSightings::default();
        let mut review = |found, boot_ms, limits: &ReviewLimits| {
            sightings.review((found, 1_000), (&Now::trusted(1_000), boot_ms), (limits, 100, 10)).map(|keys| keys.len())
        };
        assert_eq!([0, 20].map(|boot_ms| review(found(3, 950), boot_ms, &limits)), [Ok(0); 2], "too young");
        assert_eq!([30, 35, 40].map(|boot_ms| review(found(3, 1), boot_ms, &limits)), [Ok(0), Ok(0), Ok(2)]);
        assert_eq!(review(found(3, 1), 50, &ReviewLimits::default()), Ok(0), "it only reports");
        assert_eq!(
            [60, 70].map(|boot_ms| review(found(51, 2), boot_ms, &limits)),
            [Ok(0), Err(Brake::Count { ready: 51 })]
        );
    }
}
