//! Everything that retention and compaction know about one log, as plain data.

use super::deletion_policy::DeletionPolicy;
use super::effective::Effective;
use super::segment::{Pin, Segment};
use std::fmt;
use strandline::id::Epoch;
use strandline::policy::RetentionRules;
use strandline::{Cleaned, LogId, LogInfo, Offset, Stage};

/// What the rest of a queue waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// Consumer offsets that are not loaded, or on a drive that is offline.
    #[default]
    Unknown,
    /// The topic's first group.
    NoGroup,
    /// The slowest group.
    Group(String),
    /// The replication of commits.
    Replicas,
    /// The groups on the partition's leader.
    Leader,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Unknown => f.write_str("consumer offsets that are unknown"),
            Holder::NoGroup => f.write_str("consumer groups, and the topic has none"),
            Holder::Group(group) => write!(f, "consumer group {group:?}"),
            Holder::Replicas => f.write_str("consumer offsets to reach the replicas"),
            Holder::Leader => f.write_str("consumer groups on its leader"),
        }
    }
}

/// How far a queue is consumed.
#[derive(Clone, Debug, Default)]
pub struct Consumed {
    /// Every group has committed at least this offset.
    pub end: Offset,
    /// What the records from there wait for.
    pub holder: Holder,
}

/// What a plan takes for granted. A change to any of it voids the plan.
#[derive(Clone, Copy, Debug, Default)]
pub struct Basis {
    pub(crate) policy: DeletionPolicy,
    pub(crate) epoch: Epoch,
    /// The store's count of created and deleted logs, which tells a log from a successor of its name.
    pub(crate) log_changes: u64,
    /// The count of named pins that were added or widened.
    pub(crate) pin_changes: u64,
}

/// A log with all inputs to retention and compaction.
#[derive(Clone, Debug)]
pub struct KeptLog {
    /// The log's ID.
    pub id: LogId,
    /// Its segments from its start offset on, oldest first, with the times that its rules go by.
    pub segments: Vec<Segment>,
    /// Its inventory entry, with its bounds and all of its files.
    pub info: LogInfo,
    /// Its policy, from [`super::effective()`].
    pub effective: Effective,
    /// How the limits of that policy are applied.
    pub rules: RetentionRules,
    /// Whether the store sizes segments by their topic's limit.
    pub follows_max_bytes: bool,
    /// The pins to respect. Retention reads only these, so the passes list the engine's pin here too.
    pub pins: Vec<Pin>,
    /// The compaction checkpoint.
    pub cleaned: Cleaned,
    /// `None` unless it is a queue with records.
    pub consumed: Option<Consumed>,
    /// Where to shorten a segment that exceeds a lowered size limit, once the search for that has succeeded.
    pub cut: Option<Offset>,
    /// How full the disk is.
    pub stage: Stage,
    /// What its plan takes for granted.
    pub basis: Basis,
}

impl KeptLog {
    /// A log without pins or consumers, under the default rules, on a disk with free space.
    #[must_use]
    pub fn new(info: LogInfo, effective: Effective) -> KeptLog {
        let start = info.bounds.start;
        let kept = info.segments.iter().filter(|segment| segment.end > start || segment.base >= start);
        let mut segments = Vec::with_capacity(info.segments.len());
        segments.extend(kept.map(Segment::from));
        KeptLog {
            id: info.id.clone(),
            segments,
            effective,
            rules: RetentionRules::default(),
            follows_max_bytes: false,
            pins: Vec::new(),
            cleaned: info.cleaned.unwrap_or_default(),
            consumed: None,
            cut: None,
            stage: Stage::Calm,
            basis: Basis::default(),
            info,
        }
    }

    /// Whether the disk is too full for appends, so that any dirty data is worth compacting.
    pub(crate) fn needs_room(&self) -> bool {
        self.stage == Stage::Hard
    }
}

#[cfg(test)]
pub(super) fn empty_info(topic: &str) -> LogInfo {
    LogInfo {
        id: LogId { topic: strandline::Topic::new(topic).expect("a name"), partition: Default::default() },
        bounds: strandline::Bounds { start: Offset(0), end: Offset(0), written_end: Offset(0) },
        epoch: Epoch::default(),
        fence: None,
        pinned: None,
        failed: None,
        cleaned: None,
        segment_max_age_ms: None,
        segments: Vec::new(),
    }
}
