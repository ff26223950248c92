//! Makes the store's topics, policies and groups those of the metadata.

use super::Member;
use crate::error::invalid;
use crate::metadata::{Metadata, Topic, parse_stored_name, stored_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::policy::Policies;
use strandline::{PolicyName, TopicPolicy};
use strandline_embed::{Bound, Cleanup, Log, Policy, Result, RetentionRules, Table};
use strandline_sweeper::node::endangering_field;
use tokio::time::timeout;

const RECEIPTS_SUFFIX: &str = ".producers";
const GROUPS_INTERVAL: Duration = Duration::from_secs(1);
/// Removing a group waits for the replicas, which the controller may have to evict first.
const GROUPS_TIMEOUT: Duration = Duration::from_millis(500);

/// What is open in the store.
#[derive(Default)]
pub(crate) struct Logs {
    /// The partitions of each topic, by its ID.
    topics: BTreeMap<u64, Vec<Log>>,
    /// The table of each placement group's receipts, by its name in the store.
    receipts: BTreeMap<String, Table>,
}

fn receipts_name(metadata: &Metadata, placement: &str) -> Option<String> {
    Some(stored_name(placement, metadata.groups.get(placement)?.id) + RECEIPTS_SUFFIX)
}

impl Logs {
    pub(crate) fn partition(&self, topic: &Topic, partition: u32) -> Option<&Log> {
        self.topics.get(&topic.id)?.get(partition as usize)
    }

    pub(crate) fn receipts(&self, metadata: &Metadata, placement: &str) -> Option<&Table> {
        self.receipts.get(&receipts_name(metadata, placement)?)
    }

    /// The partitions of each placement group that has all of them open.
    pub(crate) fn by_placement<'a>(&self, metadata: &'a Metadata) -> BTreeMap<&'a str, Vec<Log>> {
        let mut all = BTreeMap::<_, Vec<Log>>::new();
        for topic in metadata.topics.values() {
            all.entry(topic.placement.as_str())
                .or_default()
                .extend(self.topics.get(&topic.id).into_iter().flatten().cloned());
        }
        let weights = metadata.weights();
        all.retain(|placement, logs| logs.len() == weights[placement] as usize);
        all.retain(|placement, logs| self.receipts(metadata, placement).map(|table| logs.push(table.log())).is_some());
        all
    }
}

/// A policy that inherits nothing by which a member's own settings could delete or refuse records. While
/// another member holds back retention, it has no age or size limit, since a leader's deletions reach every copy.
fn stored_policy(topic: &Topic, is_held: bool) -> Policy {
    let mut policy = topic.policy.clone().with_expires_consumed(!topic.groups.is_empty());
    for bound in [&mut policy.max_age_ms, &mut policy.max_bytes] {
        if *bound == Bound::Inherit || is_held {
            *bound = Bound::Off;
        }
    }
    if policy.backlog_max_bytes() == Bound::Inherit {
        policy = policy.without_backlog_max_bytes();
    }
    policy.cleanup.get_or_insert(Cleanup::Delete);
    if policy.rules().is_none() {
        policy = policy.with_rules(RetentionRules::default());
    }
    policy
}

/// Refuses a policy that endangers a topic's records by a field that it omits.
pub(super) fn check_replacement(name: &str, topic: &Topic, policy: &Policy) -> Result<()> {
    let id = strandline::Topic::new(name).map_err(|error| invalid(error.to_string()))?;
    let with_policy = |policy: &Policy| TopicPolicy {
        topic: id.clone(),
        policy: PolicyName::new(name).ok(),
        undefined: false,
        fields: stored_policy(&Topic { policy: policy.clone(), ..topic.clone() }, false),
        global: Policy::default(),
    };
    match endangering_field(&with_policy(&topic.policy), &with_policy(policy), policy, Default::default()) {
        Some(field) => Err(invalid(format!(
            "the policy omits {field}, whose default would endanger the records of topic {name}: set that field"
        ))),
        None => Ok(()),
    }
}

#[derive(Default)]
pub(crate) struct Topics {
    /// What the store was given, by topic ID.
    given: BTreeMap<u64, (Topic, Policy)>,
    /// The index of the metadata that was last applied without an error.
    index: u64,
    /// The store's policies when they were last compared. An operator can change them on one member.
    policies: Arc<Policies>,
    is_held: bool,
    groups_checked_at: Option<Instant>,
}

impl Topics {
    /// One topic's error does not hold up the others.
    pub(crate) async fn apply(&mut self, member: &Member, metadata: &Metadata) -> Result<()> {
        let policies = member.store.node()?.policies()?;
        let is_compared = Arc::ptr_eq(&policies, &self.policies);
        let is_held = member.peers.has_hold();
        if self.index == metadata.index && is_compared && self.is_held == is_held {
            self.remove_groups(member, metadata).await;
            return Ok(());
        }
        let mut result = self.delete_others(member, metadata).await;
        for (name, topic) in &metadata.topics {
            let wanted = (topic.clone(), stored_policy(topic, is_held));
            if !is_compared || self.given.get(&topic.id) != Some(&wanted) {
                result = result.and(self.open(member, &stored_name(name, topic.id), wanted).await);
            }
        }
        for name in metadata.placements.keys().filter_map(|placement| receipts_name(metadata, placement)) {
            if !member.logs.borrow().receipts.contains_key(&name) {
                let opened = member.store.table_async(&name).await;
                result = result
                    .and(opened.map(|table| member.logs.send_modify(|logs| _ = logs.receipts.insert(name, table))));
            }
        }
        result?;
        self.index = metadata.index;
        self.policies = policies;
        self.is_held = is_held;
        Ok(())
    }

    async fn open(&mut self, member: &Member, name: &str, (topic, policy): (Topic, Policy)) -> Result<()> {
        let store = &member.store;
        // An existing queue has to be one before its groups are declared.
        let is_known = self.given.contains_key(&topic.id) || store.existing_log_async(name, 0).await.is_ok();
        if is_known && store.policy_async(name).await? != policy {
            store.force_policy_async(name, &policy).await?;
        }
        if self.given.get(&topic.id).is_none_or(|(given, _)| *given != topic) {
            let groups = Vec::from_iter(topic.groups.iter().map(String::as_str));
            let logs = if groups.is_empty() {
                store.create_topic_async(name, topic.partitions, &policy).await?
            } else {
                store.create_queue_async(name, topic.partitions, &policy, &groups).await?
            };
            member.logs.send_modify(|open| _ = open.topics.insert(topic.id, logs));
        }
        self.given.insert(topic.id, (topic, policy));
        Ok(())
    }

    /// A failover can bring a removed group back, so this is repeated.
    async fn remove_groups(&mut self, member: &Member, metadata: &Metadata) {
        if self.groups_checked_at.is_some_and(|at| at.elapsed() < GROUPS_INTERVAL) {
            return;
        }
        self.groups_checked_at = Some(Instant::now());
        let mut removed = Vec::new();
        for (name, topic) in &metadata.topics {
            for group in &topic.removed_groups {
                removed.push((group, stored_name(name, topic.id)));
            }
        }
        if removed.is_empty() {
            return;
        }
        let remove = async {
            let present = member.store.consumer_groups_async().await?;
            for (group, topic) in removed {
                if present.get(group).is_some_and(|topics| topics.contains(&topic)) {
                    member.store.unregister_consumer_group_async(group, &topic).await?;
                }
            }
            Result::<()>::Ok(())
        };
        _ = timeout(GROUPS_TIMEOUT, remove).await;
    }

    /// The application's own topics stay, since they have no role.
    async fn delete_others(&mut self, member: &Member, metadata: &Metadata) -> Result<()> {
        let replicated = BTreeSet::from_iter(member.store.replication_status()?.into_iter().map(|status| status.topic));
        for stored in member.store.topics_async().await?.into_keys() {
            let placement = stored.strip_suffix(RECEIPTS_SUFFIX);
            let Some((name, id)) = parse_stored_name(placement.unwrap_or(&stored)) else { continue };
            let current = match placement {
                Some(_) => metadata.groups.get(name).map(|group| group.id),
                None => metadata.topics.get(name).map(|topic| topic.id),
            };
            let is_open = match placement {
                Some(_) => member.logs.borrow().receipts.contains_key(&stored),
                None => member.logs.borrow().topics.get(&id).is_some_and(|logs| logs[0].topic() == stored),
            };
            // Only metadata that has seen a topic's creation can say that it is deleted.
            if id > metadata.index || current == Some(id) || !(is_open || replicated.contains(&stored)) {
                continue;
            }
            member.store.delete_topic_async(&stored).await?;
            if placement.is_some() {
                member.logs.send_modify(|logs| _ = logs.receipts.remove(&stored));
            } else if is_open {
                member.logs.send_modify(|logs| _ = logs.topics.remove(&id));
                self.given.remove(&id);
            }
        }
        Ok(())
    }
}
