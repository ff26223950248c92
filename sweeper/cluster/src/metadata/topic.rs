//! What describes a topic.

use crate::error::invalid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::num::{NonZeroU32, NonZeroU64};
use strandline::{PolicyName, TopicPolicy};
use strandline_embed::{Bound, Cleanup, Error, Policy, RetentionRules};
use strandline_sweeper::node::{INTERNAL_TOPICS, check_group_name};

pub(crate) const PARTITIONS_MAX: u32 = 10_000;
pub(crate) const GROUPS_MAX: usize = 100;
/// The topics in which a member keeps the metadata, and the receipts of a placement group.
pub(crate) const METADATA_TOPIC: &str = "cluster.metadata";
pub(super) const RECEIPTS_PREFIX: &str = "cluster.producers.";

/// The settings of a topic in a cluster.
///
/// ```
/// # use strandline_cluster::TopicConfig;
/// # use strandline_embed::Policy;
/// let limit = Policy::default().with_backlog_max_bytes(1 << 30);
/// let jobs = TopicConfig::new(4).with_groups(["workers"]).with_policy(limit).with_copies(3);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicConfig {
    /// The number of partitions.
    pub partitions: u32,
    /// The placement group, by default one with the topic's name. A group's partitions have one leader, and so can
    /// share atomic writes.
    pub placement: Option<String>,
    /// The placement group's number of copies. By default, a new group gets as many as the cluster had members when
    /// it formed, but at most seven, and at least three if it has that many now.
    pub copies: Option<usize>,
    /// With any, the topic is a queue, which keeps each record until these consumer groups have read it.
    pub groups: Vec<String>,
    /// Its retention and compaction. A limit that is not set does not apply, whatever a member's settings say.
    pub policy: Policy,
}

impl TopicConfig {
    /// A topic that keeps its records for ever.
    #[must_use]
    pub fn new(partitions: u32) -> TopicConfig {
        TopicConfig { partitions, placement: None, copies: None, groups: Vec::new(), policy: Policy::default() }
    }

    /// Sets the [placement group](TopicConfig::placement).
    #[must_use]
    pub fn with_placement(self, placement: &str) -> TopicConfig {
        TopicConfig { placement: Some(placement.to_owned()), ..self }
    }

    /// Sets the number of [copies](TopicConfig::copies).
    #[must_use]
    pub fn with_copies(self, copies: usize) -> TopicConfig {
        TopicConfig { copies: Some(copies), ..self }
    }

    /// Makes it a queue for these [groups](TopicConfig::groups).
    #[must_use]
    pub fn with_groups<'a>(self, groups: impl IntoIterator<Item = &'a str>) -> TopicConfig {
        TopicConfig { groups: groups.into_iter().map(str::to_owned).collect(), ..self }
    }

    /// Sets the [policy](TopicConfig::policy).
    #[must_use]
    pub fn with_policy(self, policy: Policy) -> TopicConfig {
        TopicConfig { policy, ..self }
    }

    pub(crate) fn placement_or<'a>(&'a self, name: &'a str) -> &'a str {
        self.placement.as_deref().unwrap_or(name)
    }

    pub(super) fn check(&self, name: &str) -> Result<(), Error> {
        check_name("topic", name)?;
        if INTERNAL_TOPICS.contains(&name) || name == METADATA_TOPIC || name.starts_with(RECEIPTS_PREFIX) {
            return Err(invalid(format!("the name {name} is reserved for an internal topic")));
        }
        check_name("placement group", self.placement_or(name))?;
        check_size(self.partitions, &self.groups)?;
        check_policy(&self.policy, !self.groups.is_empty())
    }
}

impl From<TopicSpec> for TopicConfig {
    fn from(TopicSpec { partitions, placement, groups, limits }: TopicSpec) -> TopicConfig {
        let policy = limits.apply_to(Policy::default());
        TopicConfig { partitions, placement: Some(placement), copies: None, groups, policy }
    }
}

/// The usual fields of a policy, as flags of a command line. A limit that is not set does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct Limits {
    /// Delete records after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    pub max_age: Option<NonZeroU32>,
    /// Delete the oldest records of a partition beyond this size.
    #[arg(long, value_name = "BYTES")]
    pub max_bytes: Option<NonZeroU64>,
    /// Refuse appends while a partition has this size.
    #[arg(long, value_name = "BYTES")]
    pub backlog_bytes: Option<NonZeroU64>,
}

/// The usual fields of a [`TopicConfig`], as flags of a command line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct TopicSpec {
    /// The number of partitions.
    #[arg(long, default_value_t = 1)]
    pub partitions: u32,
    /// The placement group. Its topics have one leader, and so can share atomic writes.
    #[arg(long, default_value = "default")]
    pub placement: String,
    /// Make it a queue, which keeps each record until these consumer groups have read it.
    #[arg(long = "group", value_name = "GROUP")]
    pub groups: Vec<String>,
    /// Its policy.
    #[command(flatten)]
    pub limits: Limits,
}

/// A topic that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topic {
    /// The index of the Raft entry that has created it.
    pub id: u64,
    pub partitions: u32,
    pub placement: String,
    pub groups: Vec<String>,
    /// The groups that every member has to remove from its store.
    pub removed_groups: BTreeSet<String>,
    pub policy: Policy,
    /// Whether the stores have it under its own name. See [`stored_name`](super::migrate::stored_name).
    pub has_own_name: bool,
    /// The member whose own topic it was, with its records.
    pub origin: Option<String>,
    /// What the application has last passed for it, as far as that was applied.
    pub declared: Option<TopicConfig>,
}

impl Topic {
    pub(crate) fn new(name: &str, id: u64, config: TopicConfig) -> Topic {
        Topic {
            id,
            partitions: config.partitions,
            placement: config.placement_or(name).to_owned(),
            groups: config.groups,
            removed_groups: BTreeSet::new(),
            policy: config.policy,
            has_own_name: false,
            origin: None,
            declared: None,
        }
    }

    /// The policy for the stores. It inherits nothing by which a member's own settings could delete or refuse records.
    pub(crate) fn stored_policy(&self, name: &str, policy: &Policy) -> Result<TopicPolicy, Error> {
        let mut fields = policy.clone().with_expires_consumed(!self.groups.is_empty());
        for bound in [&mut fields.max_age_ms, &mut fields.max_bytes] {
            if *bound == Bound::Inherit {
                *bound = Bound::Off;
            }
        }
        if fields.backlog_max_bytes() == Bound::Inherit {
            fields = fields.without_backlog_max_bytes();
        }
        fields.cleanup.get_or_insert(Cleanup::Delete);
        if fields.rules().is_none() {
            fields = fields.with_rules(RetentionRules::default());
        }
        let topic = strandline::Topic::new(name).map_err(invalid)?;
        Ok(TopicPolicy {
            topic,
            policy: PolicyName::new("own").ok(),
            undefined: false,
            fields,
            global: Policy::default(),
        })
    }

    /// Has only the [`Limits`] of the policy.
    pub(crate) fn spec(&self) -> TopicSpec {
        TopicSpec {
            partitions: self.partitions,
            placement: self.placement.clone(),
            groups: self.groups.clone(),
            limits: Limits::of(&self.policy),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum TopicChange {
    Policy(Policy),
    Groups(Vec<String>),
    Partitions(u32),
    /// What follows from a [declaration](super::declaration).
    Declared {
        config: Box<TopicConfig>,
        declared: Box<TopicConfig>,
    },
}

/// A cluster takes the names that one store does.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    if name.is_empty() {
        return Err(invalid(format!("the name of a {kind} is empty")));
    }
    strandline::Topic::new(name).map(drop).map_err(|error| invalid(format!("invalid {kind}: {error}")))
}

pub(crate) fn check_size(partitions: u32, groups: &[String]) -> Result<(), Error> {
    if !(1..=PARTITIONS_MAX).contains(&partitions) || groups.len() > GROUPS_MAX {
        return Err(invalid(format!("a topic has 1 to {PARTITIONS_MAX} partitions, and up to {GROUPS_MAX} groups")));
    }
    Ok(groups.iter().try_for_each(|group| check_group_name(group))?)
}

/// The checks that need no store.
pub(crate) fn check_policy(policy: &Policy, is_queue: bool) -> Result<(), Error> {
    if is_queue && policy.cleanup.is_some_and(|cleanup| cleanup.compacts()) {
        return Err(invalid("a queue cannot be compacted"));
    }
    if policy.expires_consumed().is_some_and(|expires| expires != is_queue) {
        return Err(invalid("a topic is a queue if it was created with groups, so leave retention.consumed unset"));
    }
    Limits::of(policy).check()
}

impl Limits {
    /// An age is rounded up to seconds.
    fn of(policy: &Policy) -> Limits {
        let value = |bound| if let Bound::Is(value) = bound { value } else { 0 };
        let seconds = value(policy.max_age_ms).div_ceil(1_000).try_into().unwrap_or(u32::MAX);
        Limits {
            max_age: NonZeroU32::new(seconds),
            max_bytes: NonZeroU64::new(value(policy.max_bytes)),
            backlog_bytes: NonZeroU64::new(value(policy.backlog_max_bytes())),
        }
    }

    /// Replaces a policy's limits.
    pub(super) fn apply_to(&self, policy: Policy) -> Policy {
        let policy = Policy {
            max_age_ms: self.max_age.map_or(Bound::Inherit, |seconds| Bound::Is(u64::from(seconds.get()) * 1_000)),
            max_bytes: self.max_bytes.map_or(Bound::Inherit, |bytes| Bound::Is(bytes.get())),
            ..policy
        };
        match self.backlog_bytes {
            Some(bytes) => policy.with_backlog_max_bytes(bytes.get()),
            None if policy.backlog_max_bytes() == Bound::Inherit => policy,
            None => policy.without_backlog_max_bytes(),
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        if self.max_bytes.max(self.backlog_bytes).is_some_and(|bytes| bytes.get() > 1 << 60) {
            return Err(invalid("a size limit is at most 2^60 bytes"));
        }
        Ok(())
    }
}
