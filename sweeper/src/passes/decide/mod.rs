//! The sweeper's rules as pure functions: the caller passes in the time, and nothing does I/O.
//!
//! Retention resolves a policy with [`effective()`], plans each log with [`KeptLog::plan`], and takes one pass's share
//! of those plans from [`DueLogs`]. [`explain_log`] describes the decisions.
//!
//! The orphan sweep runs [`candidates()`], [`explain`], [`check_authority`] and [`review()`] in that order.
//!
//! Compaction selects logs with [`choose`], builds a [`Mapping`] and filters records with [`Survivors`].
//!
//! All age-based rules pause while [`ClockGuard`] distrusts the wall clock.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::arithmetic_side_effects))]

mod announced;
mod attempts;
mod authority;
mod backoff;
mod candidates;
mod cleanable;
mod clock;
mod compaction;
mod deletion_policy;
mod due;
mod effective;
mod entry;
mod expired;
mod grouping;
mod guard;
mod kept_log;
mod key_map;
mod key_scan;
mod lifetime;
mod log_plan;
#[cfg(test)]
mod log_plan_tests;
mod mapping;
mod mode;
mod plan;
mod review;
mod roll;
mod segment;
mod segment_decision;
mod survivors;
mod tiering;
mod trimmed;
mod warning;

pub use attempts::Attempts;
pub use authority::{
    Aborted, AuthorityError, Explained, LookupRequest, LookupResponses, Standing, Unexplained, explain,
};
pub use backoff::{Gain, LogBackoff, LogBackoffs};
pub use candidates::{AGE_MIN_MS, Authority, Candidate, Candidates, Reported, ScanContext, TRACKED_MAX, candidates};
pub use cleanable::{CleanablePrefix, StopReason};
pub use clock::{CLOCK_TOLERANCE_MS, ClockGuard, ClockReading, Hold, Now, RESTART_GAP_MS, RESTART_GRACE_MS};
pub use compaction::{Choice, Chosen, Due, NotDue, Share, choose, judge};
pub(crate) use deletion_policy::DeletionPolicy;
pub use due::DueLogs;
pub use effective::{Effective, Global, Origin, Policies, Resolution, Setting, effective, unresolved_policies};
pub use entry::{DirectoryName, Entry, Evidence, FileHeader, Kind, is_segment_directory};
pub use expired::{AgeReason, Reasons, SizeReason};
pub use grouping::{GROUP_SEGMENTS_MAX, Group, GroupLimits, first_group};
pub use guard::{LiveSet, Skipped, check_authority};
pub use kept_log::{Basis, Consumed, Holder, KeptLog};
pub use key_map::{HashedKey, KeyMap, MapIsFull};
pub use key_scan::Prediction;
pub use lifetime::{
    LogExplained, Schedule, SegmentExplained, Window, explain_compaction, explain_log, is_consumer_hold,
    record_lives_at_most_ms,
};
pub use log_plan::LogPlan;
pub use mapping::Mapping;
pub use mode::{Mode, ModeError};
pub use plan::{Caps, Deletion, Findings, Held, HeldBy, Planned, Turn};
pub use review::{
    Brake, HeldOrphan, READY_MAX, Ready, Review, ReviewLimits, SHARE_READY_MIN, Sighting, Sightings, WhyHeld, review,
};
pub(crate) use review::{Pace, review_paced};
pub use roll::{
    Roll, RollReason, SEGMENT_MAX_AGE_FLOOR_MS, STAMP_AHEAD_MAX_MS, StampAhead, roll_timer_ms, rolls_by_age,
    stamp_ahead,
};
pub use segment::{Pin, Segment, State};
pub use segment_decision::{Fate, Stay, fates};
pub use strandline::Cleanup;
pub use survivors::{BatchSpan, Survivors, Terms, Verdict};
pub(crate) use tiering::{Leftover, LeftoverSightings, TieredLog, TieredSegment};
pub use trimmed::History;
pub(crate) use warning::SEGMENTS_A_DAY_MAX;
pub use warning::{Warning, WriteRate, warnings};
