//! Maps free disk space to a pressure level, with pure functions.
//!
//! Below the soft watermark, the spare pool is released. Below the hard one, appends are rejected, which leaves space
//! for the work that frees some. Leaving a level takes 25% more free space than its watermark, to prevent flapping.

use crate::config::{CheckedConfig, grade};
use serde::Serialize;
use strandline_disk::Space;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The default soft watermark is this fraction (1/n) of the disk, capped at `SOFT_MAX`, but at least `SOFT_SEGMENTS`.
const SOFT_FRACTION: u64 = 20;
const SOFT_SEGMENTS: u64 = 3;
const SOFT_MAX: u64 = 4 * GIB;
/// The same for the hard watermark. A segment created just above it leaves space for one compaction output.
const HARD_FRACTION: u64 = 100;
const HARD_SEGMENTS: u64 = 2;
const HARD_MAX: u64 = GIB;
/// A default watermark never exceeds this fraction (1/n) of the disk, however large segments are.
const SOFT_CAP_FRACTION: u64 = 4;
const HARD_CAP_FRACTION: u64 = 8;
/// Leaving a level takes this fraction (1/n) of its watermark in extra free space.
const HYSTERESIS_FRACTION: u64 = 4;

/// The level of disk space pressure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// There is enough free space.
    #[default]
    Calm,
    /// Space is low: the spare pool is released and removal speeds up.
    Soft,
    /// Space is critical: appends are rejected and removal is unthrottled.
    Hard,
}

/// The configured watermarks. One that is unset is derived from the size of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatermarkConfig {
    soft: Option<u64>,
    hard: Option<u64>,
    segment_bytes: u64,
}

impl WatermarkConfig {
    #[must_use]
    pub fn of(config: &CheckedConfig) -> WatermarkConfig {
        let (soft, hard) = (config.free_soft_bytes, config.free_hard_bytes);
        WatermarkConfig { soft, hard, segment_bytes: grade(config.segment_bytes) }
    }

    /// Whether both watermarks are disabled.
    #[must_use]
    pub fn is_off(&self) -> bool {
        (self.soft, self.hard) == (Some(0), Some(0))
    }

    /// The watermarks for a disk of `total` bytes.
    #[must_use]
    pub fn marks(&self, total: u64) -> Marks {
        let by_disk = |fraction: u64, most: u64, segments: u64, cap_fraction: u64| {
            (total / fraction).min(most).max(segments.saturating_mul(self.segment_bytes)).min(total / cap_fraction)
        };
        let hard_by_disk = by_disk(HARD_FRACTION, HARD_MAX, HARD_SEGMENTS, HARD_CAP_FRACTION);
        let soft_by_disk = by_disk(SOFT_FRACTION, SOFT_MAX, SOFT_SEGMENTS, SOFT_CAP_FRACTION);
        match (self.soft, self.hard) {
            (Some(soft), Some(hard)) => Marks { soft, hard },
            // The default is adjusted to the configured watermark.
            (Some(soft), None) => Marks { soft, hard: if soft == 0 { hard_by_disk } else { hard_by_disk.min(soft) } },
            (None, Some(hard)) => Marks { soft: soft_by_disk.max(hard), hard },
            (None, None) => Marks { soft: soft_by_disk, hard: hard_by_disk },
        }
    }
}

/// Free space thresholds in bytes; 0 disables one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Marks {
    /// The threshold for [`Stage::Soft`].
    pub soft: u64,
    /// The threshold for [`Stage::Hard`].
    pub hard: u64,
}

impl Marks {
    /// The next stage given `free` bytes. Leaving a stage takes 25% more free space than its threshold.
    #[must_use]
    pub fn next(&self, stage: Stage, free: u64) -> Stage {
        let is_short = |mark: u64, was: bool| {
            let margin = if was { mark / HYSTERESIS_FRACTION } else { 0 };
            mark > 0 && free < mark.saturating_add(margin)
        };
        if is_short(self.hard, stage == Stage::Hard) {
            Stage::Hard
        } else if is_short(self.soft, stage >= Stage::Soft) {
            Stage::Soft
        } else {
            Stage::Calm
        }
    }
}

/// The minimum removal rate in bytes per second, or `None` for unthrottled. `calm` is the configured minimum.
#[must_use]
pub(crate) fn rate_min(stage: Stage, calm: u64) -> Option<u64> {
    match stage {
        Stage::Calm => Some(calm),
        Stage::Soft => Some(calm.saturating_mul(8).max(256 * MIB)),
        Stage::Hard => None,
    }
}

/// The latest sample of disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Pressure {
    /// The pressure level.
    pub stage: Stage,
    /// Free bytes.
    pub free: u64,
    /// The file system's size in bytes.
    pub total: u64,
    /// The thresholds in effect.
    pub marks: Marks,
    /// How often the level has risen since the store opened. Each rise should trigger a retention pass.
    pub risen: u64,
}

impl Pressure {
    /// The state after a new sample. `refused` reports an out-of-space error, which signals pressure whatever `free`
    /// is.
    #[must_use]
    pub fn after(&self, Space { free, total }: Space, marks: Marks, refused: bool) -> Pressure {
        let least = if refused && marks.soft > 0 { Stage::Soft } else { Stage::Calm };
        let stage = marks.next(self.stage, free).max(least);
        Pressure { stage, free, total, marks, risen: self.risen + u64::from(stage > self.stage) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn by_disk(total: u64, segment_bytes: u64) -> Marks {
        WatermarkConfig { soft: None, hard: None, segment_bytes }.marks(total)
    }

    #[test]
    fn the_marks_of_large_and_of_tiny_disks_make_sense() {
        assert_eq!(by_disk(1_000 * GIB, 64 * MIB), Marks { soft: 4 * GIB, hard: GIB });
        assert_eq!(by_disk(20 * GIB, 64 * MIB), Marks { soft: GIB, hard: 20 * GIB / 100 });
        assert_eq!(by_disk(4 * GIB, 64 * MIB), Marks { soft: 4 * GIB / 20, hard: 128 * MIB });
        assert_eq!(by_disk(64 * MIB, MIB), Marks { soft: 64 * MIB / 20, hard: 2 * MIB });
        assert_eq!(
            by_disk(64 * MIB, 64 * MIB),
            Marks { soft: 16 * MIB, hard: 8 * MIB },
            "segments as large as the disk"
        );
        assert_eq!(by_disk(0, 64 * MIB), Marks { soft: 0, hard: 0 }, "a disk of unknown size has no watermarks");
    }

    #[test]
    fn a_default_watermark_adjusts_to_a_configured_one() {
        let marks = |soft, hard| WatermarkConfig { soft, hard, segment_bytes: 64 * MIB }.marks(100 * GIB);
        assert_eq!(marks(Some(0), Some(0)), Marks { soft: 0, hard: 0 });
        assert_eq!(marks(Some(MIB), None), Marks { soft: MIB, hard: MIB });
        assert_eq!(marks(None, Some(10 * GIB)), Marks { soft: 10 * GIB, hard: 10 * GIB });
        assert_eq!(marks(Some(0), None), Marks { soft: 0, hard: GIB });
    }

    #[test]
    fn an_out_of_space_error_raises_the_stage_despite_reported_free_space() {
        let (calm, space) = (Pressure::default(), Space { free: 5_000, total: 10_000 });
        let after = calm.after(space, Marks { soft: 100, hard: 10 }, true);
        assert_eq!((after.stage, after.risen), (Stage::Soft, 1));
        assert_eq!(after.after(space, after.marks, false).stage, Stage::Calm);
        assert_eq!(calm.after(space, Marks { soft: 0, hard: 10 }, true).stage, Stage::Calm, "0 is off");
    }

    proptest! {
        #[test]
        fn stages_are_monotonic_in_free_space_and_have_hysteresis(
            soft in 0..1_000_u64, hard in 0..1_000_u64, free in 0..2_000_u64, less in 0..2_000_u64, was in 0..3_usize
        ) {
            let (marks, was) = (Marks { soft, hard }, [Stage::Calm, Stage::Soft, Stage::Hard][was]);
            let next = marks.next(was, free);
            prop_assert!(marks.next(was, free.saturating_sub(less)) >= next);
            // Hysteresis never lowers the level.
            prop_assert!(next >= marks.next(Stage::Calm, free));
            prop_assert_eq!(marks.next(next, free), next, "the same free space gives the same stage");
            prop_assert!(hard == 0 || free >= hard || next == Stage::Hard);
            prop_assert!(hard != 0 || next < Stage::Hard, "0 is off");
            prop_assert!(soft != 0 || next != Stage::Soft, "0 is off");
            prop_assert!(was != Stage::Hard || hard == 0 || next == Stage::Hard || free >= hard + hard / 4);
            prop_assert!(free < hard + hard / 4 || free < soft + soft / 4 || next == Stage::Calm, "there is a way out");
        }

        #[test]
        fn default_watermarks_leave_most_of_any_disk_usable(total in 0..1_u64 << 50, exponent in 16..33_u32) {
            let Marks { soft, hard } = by_disk(total, 1 << exponent);
            prop_assert!(hard <= soft && soft <= total / 4 && hard <= total / 8);
            let ample = 9 * GIB;
            let next = Marks { soft, hard }.next(Stage::Hard, ample);
            prop_assert!(next == Stage::Calm || exponent > 31, "{next:?}");
        }

        #[test]
        fn a_stage_that_rises_is_counted(frees in prop::collection::vec(0..2_000_u64, 1..50)) {
            let (marks, mut pressure) = (Marks { soft: 1_000, hard: 300 }, Pressure::default());
            for free in frees {
                let next = pressure.after(Space { free, total: 10_000 }, marks, false);
                prop_assert_eq!(next.risen > pressure.risen, next.stage > pressure.stage);
                pressure = next;
            }
        }
    }
}
