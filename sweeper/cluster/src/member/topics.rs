//! Makes the store's topics, policies and groups those of the metadata. Its work depends only on what has changed.

use super::{Member, unblock};
use crate::error::invalid;
use crate::metadata::{Metadata, Topic, mark_in_name, receipts_name, stored_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::{Bound, Cleanup, Log, Policy, Result, Table};
use strandline_sweeper::node::{Catalog, ClusterMark, ClusterTopic, Node, TopicEntry};
use tokio::time::timeout;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const GROUPS_INTERVAL: Duration = Duration::from_secs(1);
/// Removing a group waits for the replicas, which the controller may have to evict first.
const GROUPS_TIMEOUT: Duration = Duration::from_millis(500);

/// What is open in the store, by placement group.
#[derive(Default)]
pub(crate) struct Logs(BTreeMap<String, GroupLogs>);

#[derive(Default)]
struct GroupLogs {
    /// The partitions of each topic, by its ID.
    topics: BTreeMap<u64, Vec<Log>>,
    receipts: Option<Table>,
}

impl Logs {
    pub(crate) fn partition(&self, topic: &Topic, partition: u32) -> Option<&Log> {
        self.0.get(&topic.placement)?.topics.get(&topic.id)?.get(partition as usize)
    }

    pub(crate) fn receipts(&self, placement: &str) -> Option<&Table> {
        self.0.get(placement)?.receipts.as_ref()
    }

    pub(crate) fn of_group(&self, placement: &str) -> Vec<Log> {
        let Some(group) = self.0.get(placement) else { return Vec::new() };
        group.topics.values().flatten().cloned().chain(group.receipts.as_ref().map(Table::log)).collect()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Log> {
        self.0.keys().flat_map(|placement| self.of_group(placement))
    }

    pub(crate) fn count(&self) -> usize {
        let count = |group: &GroupLogs| {
            group.topics.values().map(Vec::len).sum::<usize>() + usize::from(group.receipts.is_some())
        };
        self.0.values().map(count).sum()
    }

    fn has(&self, mark: &ClusterMark, entry: &TopicEntry) -> bool {
        let open = match mark.name {
            Some(_) => self.0.get(&mark.placement).and_then(|group| group.topics.get(&mark.id)).cloned(),
            None => self.receipts(&mark.placement).map(|table| vec![table.log()]),
        };
        open.is_some_and(|open| {
            open.iter().zip(entry.partitions.values()).all(|(log, listed)| log.engine().is_same(listed))
        })
    }

    fn remove(&mut self, mark: &ClusterMark) {
        let Some(group) = self.0.get_mut(&mark.placement) else { return };
        match mark.name {
            Some(_) => _ = group.topics.remove(&mark.id),
            None => group.receipts = None,
        }
        if group.topics.is_empty() && group.receipts.is_none() {
            self.0.remove(&mark.placement);
        }
    }
}

/// What a topic of the store is to the cluster. The application's own topics have no mark and no role.
pub(crate) fn identify(node: &Node, topic: &strandline::Topic, entry: &TopicEntry) -> Option<ClusterMark> {
    node.cluster_mark(topic).or_else(|| {
        let has_role = entry.partitions.values().any(|log| log.stored_role().is_some());
        mark_in_name(str::from_utf8(topic.as_bytes()).ok().filter(|_| has_role)?)
    })
}

/// Whether the metadata has seen the deletion of what a store has. Only one that has seen its creation can say so.
fn is_deleted(metadata: &Metadata, mark: &ClusterMark) -> bool {
    let current = match &mark.name {
        Some(name) => metadata.topics.get(name).map(|topic| topic.id),
        None => metadata.groups.get(&mark.placement).map(|group| group.id),
    };
    mark.id <= metadata.index && current != Some(mark.id)
}

/// What a store has to have: a topic, or the table of a placement group's receipts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Topic(String),
    Receipts(String),
}

#[derive(Default)]
pub(crate) struct Topics {
    /// The metadata, the store's topics and the state of the hold when they were last compared.
    metadata: Arc<Metadata>,
    catalog: Arc<Catalog>,
    is_held: bool,
    /// The names in the store that are to be compared with the metadata.
    unchecked: BTreeSet<strandline::Topic>,
    /// What could not be applied, by placement group, with the last error.
    failed: BTreeMap<String, (BTreeSet<Item>, String)>,
    retried_at: Option<Instant>,
    groups_checked_at: Option<Instant>,
}

impl Topics {
    /// Why a placement group lacks something in this store.
    pub(crate) fn error_of(&self, placement: &str) -> Option<String> {
        self.failed.get(placement).map(|(_, error)| error.clone())
    }

    /// Returns the placement groups that it has worked on. One topic's error does not hold up the others.
    pub(crate) async fn apply(&mut self, member: &Member, metadata: &Arc<Metadata>) -> Result<BTreeSet<String>> {
        let node = member.store.node()?;
        let is_held = member.peers.has_hold();
        let may_retry = self.retried_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL);
        let mut items = BTreeSet::new();
        if !self.catalog.is_current(&node) {
            self.note_store(&node).await?;
        }
        if !Arc::ptr_eq(&self.metadata, metadata) || self.is_held != is_held {
            items = self.note_metadata(metadata, is_held);
            let has_removed_groups = |item: &Item| match item {
                Item::Topic(name) => metadata.topics.get(name).is_some_and(|topic| !topic.removed_groups.is_empty()),
                Item::Receipts(_) => false,
            };
            // A new removal does not wait for the next repetition.
            self.groups_checked_at.take_if(|_| items.iter().any(has_removed_groups));
        } else if !may_retry && self.unchecked.is_empty() {
            return Ok(BTreeSet::new());
        }
        if may_retry {
            self.retried_at = Some(Instant::now());
            items.extend(self.failed.values().flat_map(|(items, _)| items.iter().cloned()));
        }
        let mut placements = self.check_store(member, &node, &mut items).await;
        for item in items {
            let Some((stored, wanted)) = self.wanted(member, &item)? else { continue };
            let placement = wanted.mark.placement.clone();
            match open(member, &node, stored, wanted).await {
                Ok(()) => _ = self.failed.get_mut(&placement).map(|(items, _)| items.remove(&item)),
                Err(error) => {
                    let (items, cause) = self.failed.entry(placement.clone()).or_default();
                    items.insert(item);
                    *cause = error.to_string();
                }
            }
            placements.insert(placement);
        }
        self.failed.retain(|placement, (items, _)| {
            items.retain(|item| match item {
                Item::Topic(name) => metadata.topics.get(name).is_some_and(|topic| topic.placement == *placement),
                Item::Receipts(_) => metadata.groups.contains_key(placement),
            });
            !items.is_empty()
        });
        self.remove_groups(&node).await;
        Ok(placements)
    }

    /// The engine's own calls can change a topic on one member, and a drive can bring one back.
    async fn note_store(&mut self, node: &Node) -> Result<()> {
        let own = node.clone();
        let catalog = unblock(move || own.catalog()).await?;
        self.unchecked.extend(node.changed_between(&self.catalog, &catalog));
        self.catalog = catalog;
        Ok(())
    }

    /// Returns what is new or has changed.
    fn note_metadata(&mut self, new: &Arc<Metadata>, is_held: bool) -> BTreeSet<Item> {
        let old = std::mem::replace(&mut self.metadata, new.clone());
        let was_held = std::mem::replace(&mut self.is_held, is_held);
        let mut items = BTreeSet::new();
        let mut gone = Vec::new();
        for (name, topic) in &new.topics {
            if was_held != is_held || old.topics.get(name) != Some(topic) {
                items.insert(Item::Topic(name.clone()));
            }
        }
        for (name, topic) in &old.topics {
            if new.topics.get(name).is_none_or(|own| own.id != topic.id) {
                gone.push(stored_name(name, topic));
            }
        }
        for (name, group) in &new.groups {
            if old.groups.get(name).is_none_or(|own| own.id != group.id) {
                items.insert(Item::Receipts(name.clone()));
            }
        }
        for (name, group) in &old.groups {
            if new.groups.get(name).is_none_or(|own| own.id != group.id) {
                gone.push(receipts_name(name, group));
            }
        }
        self.unchecked.extend(gone.into_iter().filter_map(|name| strandline::Topic::new(name).ok()));
        items
    }

    /// Deletes what the cluster has deleted, and adds to `items` what differs in the store. Returns the groups of the former.
    async fn check_store(&mut self, member: &Member, node: &Node, items: &mut BTreeSet<Item>) -> BTreeSet<String> {
        let mut placements = BTreeSet::new();
        for topic in std::mem::take(&mut self.unchecked) {
            let Some(entry) = self.catalog.get(&topic).cloned() else { continue };
            let Some(mark) = identify(node, &topic, &entry) else { continue };
            if is_deleted(&self.metadata, &mark) {
                member.logs.send_modify(|logs| logs.remove(&mark));
                placements.insert(mark.placement);
                let (own, name) = (node.clone(), topic.clone());
                if let Err(error) = unblock(move || own.delete_cluster_topic(&name)).await {
                    tracing::debug!(%error, %topic, "cannot delete a topic yet");
                    self.unchecked.insert(topic);
                }
                continue;
            }
            // A handle can stand in for a partition that its drive had yet to create.
            let is_open = member.logs.borrow().has(&mark, &entry);
            let item = mark.name.map_or(Item::Receipts(mark.placement), Item::Topic);
            if let Ok(Some((_, wanted))) = self.wanted(member, &item)
                && (!is_open || wanted.policy != entry.settings.policy.fields)
            {
                items.insert(item);
            }
        }
        placements
    }

    /// An item's name and state in the store, unless it is deleted.
    fn wanted(&self, member: &Member, item: &Item) -> Result<Option<(String, ClusterTopic)>> {
        Ok(match item {
            Item::Topic(name) => {
                let Some(topic) = self.metadata.topics.get(name) else { return Ok(None) };
                let mut policy = topic.stored_policy(name, &topic.policy)?.fields;
                // While another member holds back retention, nothing expires, since a leader's deletions reach every copy.
                if self.is_held {
                    policy.max_age_ms = Bound::Off;
                    policy.max_bytes = Bound::Off;
                }
                let mark = ClusterMark { id: topic.id, name: Some(name.clone()), placement: topic.placement.clone() };
                let adopts_records = !topic.has_own_name || topic.origin.as_ref() == Some(&member.peers.name);
                let groups = topic.groups.clone();
                Some((
                    stored_name(name, topic),
                    ClusterTopic { mark, partitions: topic.partitions, policy, groups, adopts_records },
                ))
            }
            Item::Receipts(placement) => self.metadata.groups.get(placement).map(|group| {
                let mark = ClusterMark { id: group.id, name: None, placement: placement.clone() };
                let policy = Policy::default().with_cleanup(Cleanup::Compact);
                (
                    receipts_name(placement, group),
                    ClusterTopic { mark, partitions: 1, policy, groups: Vec::new(), adopts_records: true },
                )
            }),
        })
    }

    /// A failover can bring a removed group back, so this is repeated.
    async fn remove_groups(&mut self, node: &Node) {
        if self.groups_checked_at.is_some_and(|at| at.elapsed() < GROUPS_INTERVAL) {
            return;
        }
        self.groups_checked_at = Some(Instant::now());
        let mut removed = Vec::new();
        for (name, topic) in &self.metadata.topics {
            for group in &topic.removed_groups {
                removed.extend(strandline::Topic::new(stored_name(name, topic)).map(|stored| (group, stored)));
            }
        }
        if removed.is_empty() {
            return;
        }
        let present = node.topics_by_group();
        removed.retain(|(group, topic)| present.get(*group).is_some_and(|topics| topics.contains(topic)));
        let removals = removed.iter().map(|(group, topic)| node.remove_cluster_group(group, topic));
        _ = timeout(GROUPS_TIMEOUT, futures_util::future::join_all(removals)).await;
    }
}

async fn open(member: &Member, node: &Node, stored: String, wanted: ClusterTopic) -> Result<()> {
    let topic = strandline::Topic::new(&stored).map_err(invalid)?;
    let ClusterMark { id, name, placement } = wanted.mark.clone();
    let partitions = wanted.partitions;
    let node = node.clone();
    unblock(move || node.apply_cluster_topic(&topic, &wanted)).await?;
    if name.is_none() {
        let table = member.store.table_async(&stored).await?;
        member.logs.send_modify(|logs| logs.0.entry(placement).or_default().receipts = Some(table));
        return Ok(());
    }
    // It opens the partitions, and changes nothing in a topic of the cluster.
    let opened = member.store.create_topic_async(&stored, partitions, &Policy::default()).await?;
    member.logs.send_modify(|logs| _ = logs.0.entry(placement).or_default().topics.insert(id, opened));
    Ok(())
}
