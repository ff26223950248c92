//! Everything that retention knows about one log, as plain data.

use super::effective::Effective;
use super::segment::KeptLog;
use std::fmt;
use strandline::id::Epoch;
use strandline::policy::RetentionRules;
use strandline::{LogInfo, Offset, Stage};

/// What the rest of a queue waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    #[default]
    Unknown,
    NoGroup,
    Group(String),
    Replicas,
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

#[derive(Clone, Debug, Default)]
pub(crate) struct Consumed {
    /// Every group has committed at least this offset.
    pub end: Offset,
    pub holder: Holder,
}

/// The values of the policy fields that let records be deleted. Leaders send them to their replicas in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct DeletionPolicy([Option<u64>; 7]);

impl DeletionPolicy {
    const FIELDS: [&str; 7] = [
        "cleanup",
        "retention.max_age_ms",
        "retention.max_bytes",
        "retention.consumed",
        "retention.rules",
        "min_compaction_lag_ms",
        "delete_retention_ms",
    ];

    pub fn new(effective: &Effective, rules: RetentionRules, expires_consumed: bool) -> DeletionPolicy {
        let deletes = effective.cleanup.value.deletes();
        let compacts = effective.cleanup.value.compacts();
        let applied = |value: Option<u64>, applies: bool| if applies { value } else { None };
        DeletionPolicy([
            Some(u64::from(deletes) | u64::from(compacts) << 1),
            applied(effective.max_age_ms.value, deletes),
            applied(effective.max_bytes.value, deletes),
            Some(expires_consumed.into()),
            Some((rules == RetentionRules::Kafka).into()),
            applied(effective.min_compaction_lag_ms.value.or(Some(0)), compacts),
            applied(effective.delete_retention_ms.value, compacts),
        ])
    }

    /// The first field in which two policies differ.
    pub fn difference(&self, other: &DeletionPolicy) -> Option<&'static str> {
        let index = self.0.iter().zip(&other.0).position(|(own, other)| own != other)?;
        DeletionPolicy::FIELDS.get(index).copied()
    }
}

/// What a plan takes for granted. A change to any of it voids the plan.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Basis {
    pub policy: DeletionPolicy,
    pub epoch: Epoch,
    /// The store's count of created and deleted logs, which tells a log from a successor of its name.
    pub log_changes: u64,
    /// The count of named pins that were added or widened.
    pub pin_changes: u64,
}

#[derive(Debug)]
pub(crate) struct LogInput {
    pub kept: KeptLog,
    pub info: LogInfo,
    pub basis: Basis,
    pub limits: RetentionRules,
    /// `None` unless it is a queue with records.
    pub consumed: Option<Consumed>,
    /// The result of the [search](LogInput::oversized) for where to shorten a segment, once that has succeeded.
    pub cut: Option<Offset>,
    pub stage: Stage,
    /// Whether the store sizes segments by their topic's limit.
    pub follows_max_bytes: bool,
}
