//! How far consumer groups are behind, and which records expired before they read them.

use super::{GroupOffset, Node};
use crate::count::count;
use crate::node::problem::{listed, name};
use crate::node::{clock, members};
use crate::passes::series;
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use strandline::outlined;
use strandline::policy::LOST_OFFSETS;
use strandline::{Log, LogId, Topic};

/// How long expired, unread offsets are still reported after their group has moved past them.
const WARNING_TIME: Duration = Duration::from_secs(3_600);

/// The offsets that were deleted before a group had committed them.
#[derive(Debug, Default)]
pub(super) struct Expired {
    total: u64,
    recent: BTreeMap<(String, LogId), Loss>,
    /// The partitions in which a group has not committed, each with its starting offset at the last listing.
    uncommitted: Vec<GroupOffset>,
    /// Where a group has begun to read a partition in which it has not committed, if that is known.
    starts: BTreeMap<(String, LogId), GroupOffset>,
}

#[derive(Debug)]
struct Loss {
    log: Log,
    offsets: u64,
    /// The log's start when they were last counted.
    counted_to: u64,
    seen: Instant,
}

/// A copy that was dropped or is being copied again says nothing about a group's lag.
fn is_whole(log: &Log) -> bool {
    log.provenance().recopy_end.is_none()
}

fn has(sorted: &[GroupOffset], group: &String, log: &Log) -> bool {
    sorted.binary_search_by(|of| (&of.group, of.log.id()).cmp(&(group, log.id()))).is_ok()
}

impl Node {
    /// Counts the offsets from a group's `offset` on that were deleted. Each is counted only once.
    pub(super) fn count_expired(&self, group: &str, log: &Log, offset: i64) {
        let start = log.earliest().0;
        let Some(offset) = u64::try_from(offset).ok().filter(|offset| *offset < start) else { return };
        let key = (group.to_owned(), log.id().clone());
        let mut expired = self.common.expired.lock();
        let known = expired.recent.remove(&key).filter(|loss| loss.log.is_open());
        let (before, counted_to) = known.map_or((0, 0), |loss| (loss.offsets, loss.counted_to));
        let more = start.saturating_sub(offset.max(counted_to));
        expired.total += more;
        let loss =
            Loss { log: log.clone(), offsets: before + more, counted_to: start.max(counted_to), seen: clock::now() };
        expired.recent.insert(key, loss);
    }

    /// The first offset that a group has yet to read: its commit, or else where a leader's queue started when the group
    /// joined it, or else 0 in a partition that was added after the group's first commit in its topic. Does not block.
    #[must_use]
    pub fn first_unread(&self, group: &str, log: &Log) -> Option<u64> {
        if let Some(offset) = self.committed(group, log.id()).and_then(|row| row.offset.try_into().ok()) {
            return Some(offset);
        }
        let member = members::get(&self.stored_policies(), &log.id().topic, group);
        let joined_at = match member.and_then(|member| member.start(log.id().partition.get())) {
            Some(start) => start,
            None if self.controller.drives().iter().any(|drive| drive.precedes(group, log.id())) => 0,
            None => return None,
        };
        // Otherwise the group may have a commit that this node lacks.
        let drive = self.controller.drive_of(log.id()).ok()?;
        let is_known =
            drive.has_offsets() && !drive.has_lost_offsets() && drive.committed(LOST_OFFSETS, log.id()).is_none();
        let begun =
            self.common.expired.lock().starts.get(&(group.to_owned(), log.id().clone())).map(|start| start.offset);
        (is_known && log.check_leader().is_ok()).then(|| joined_at.max(begun.unwrap_or(0)))
    }

    /// [`Node::group_offsets`], and the start of each partition in which a member of its topic has not committed.
    #[must_use]
    pub fn member_offsets(&self) -> Vec<GroupOffset> {
        // The commit of a cancelled caller may be stored, but not applied. It is then in the tail cache, and needs no wait.
        for drive in self.controller.drives().iter() {
            _ = drive.apply_offsets().now_or_never();
        }
        let mut all = self.group_offsets();
        all.extend(self.members_without_commits(&all));
        outlined::sort_by(&mut all, |one, other| (&one.group, one.log.id()).cmp(&(&other.group, other.log.id())));
        all
    }

    fn members_without_commits(&self, offsets: &[GroupOffset]) -> Vec<GroupOffset> {
        let mut groups = self.registered_topics();
        groups.remove(LOST_OFFSETS);
        let catalog = if groups.is_empty() { Default::default() } else { self.catalog().unwrap_or_default() };
        let mut all = Vec::new();
        for (group, topics) in groups {
            let entries = topics.iter().filter_map(|topic| catalog.get(topic));
            for log in entries.flat_map(|entry| entry.partitions.values()) {
                if log.is_available() && is_whole(log) && !has(offsets, &group, log) {
                    all.push(GroupOffset { group: group.clone(), log: log.clone(), offset: log.earliest().0 });
                }
            }
        }
        all
    }

    fn count_all_expired(&self) {
        let offsets = self.group_offsets();
        offsets.iter().for_each(|of| self.count_expired(&of.group, &of.log, of.offset as i64));
        for of in self.members_without_commits(&offsets) {
            if of.log.earliest().0 > 0
                && let Some(unread) = self.first_unread(&of.group, &of.log)
            {
                self.count_expired(&of.group, &of.log, unread as i64);
            }
        }
        self.uncommitted(&offsets);
        let assigned = self.topics_without_commits();
        let Expired { recent, starts, .. } = &mut *self.common.expired.lock();
        let exists =
            |group: &String| assigned.contains_key(group) || offsets.binary_search_by(|of| of.group.cmp(group)).is_ok();
        recent.retain(|(group, _), loss| loss.log.is_open() && clock::since(loss.seen) < WARNING_TIME && exists(group));
        starts.retain(|(group, _), start| start.log.is_open() && exists(group));
    }

    /// Sets the topics that a group's members read, so that it has a lag and holds queues before its first commit.
    pub fn set_assigned(&self, group: &str, topics: BTreeSet<Topic>) {
        let assigned = &mut self.controller.assigned.lock();
        if topics.is_empty() {
            assigned.remove(group)
        } else {
            assigned.insert(group.to_owned(), topics)
        };
    }

    /// For each group, the topics that its consumers read or that it is registered in.
    fn topics_without_commits(&self) -> BTreeMap<String, BTreeSet<Topic>> {
        let mut all = self.registered_topics();
        for (group, topics) in &*self.controller.assigned.lock() {
            all.entry(group.clone()).or_default().extend(topics.iter().cloned());
        }
        all
    }

    /// For each group, the topics that have it as a member, or as a row without an offset.
    fn registered_topics(&self) -> BTreeMap<String, BTreeSet<Topic>> {
        let mut all = BTreeMap::<String, BTreeSet<Topic>>::new();
        for (group, topic) in members::all(&self.stored_policies()) {
            all.entry(group).or_default().insert(topic);
        }
        for group in self.groups() {
            for (log, _) in self.committed_by(&group).into_iter().filter(|(_, row)| row.offset < 0) {
                all.entry(group.clone()).or_default().insert(log.id().topic.clone());
            }
        }
        all
    }

    /// Whether a member of a group reads a topic.
    #[must_use]
    pub fn is_assigned(&self, group: &str, topic: &Topic) -> bool {
        self.controller.assigned.lock().get(group).is_some_and(|topics| topics.contains(topic))
    }

    pub(super) fn forget_expired(&self, group: &str, topic: &Topic) {
        self.common.expired.lock().recent.retain(|(other, log), _| other != group || log.topic != *topic);
    }

    /// Notes where a group has begun to read. Until it commits, it has skipped the records before that on purpose.
    pub fn set_start(&self, group: &str, log: &Log, offset: u64) {
        let start = GroupOffset { group: group.to_owned(), log: log.clone(), offset };
        self.common.expired.lock().starts.insert((group.to_owned(), log.id().clone()), start);
    }

    /// For the topics that each group reads, the non-empty partitions in which it has not committed. The offset is
    /// where the group began, or else the log's start. Also counts the records that expired unread since the last call.
    /// `offsets` are from [`Node::group_offsets`].
    pub fn uncommitted(&self, offsets: &[GroupOffset]) -> Vec<GroupOffset> {
        let assigned = self.topics_without_commits();
        let mut topics: BTreeSet<_> = outlined::collect(offsets.iter().map(|of| (&of.group, &of.log.id().topic)));
        topics.extend(assigned.iter().flat_map(|(group, own)| own.iter().map(move |topic| (group, topic))));
        let catalog = topics.first().and_then(|_| self.catalog().ok()).unwrap_or_default();
        let mut all = Vec::new();
        for (group, topic) in topics {
            let logs = catalog.get(topic).into_iter().flat_map(|entry| entry.partitions.values());
            let start = |log: &Log| {
                let known = self.common.expired.lock().starts.get(&(group.clone(), log.id().clone())).cloned();
                let known = known.filter(|known| known.log.is_same(log)).map_or(0, |known| known.offset);
                GroupOffset { group: group.clone(), log: log.clone(), offset: known.max(log.earliest().0) }
            };
            all.extend(logs.filter(|log| is_whole(log) && !has(offsets, group, log)).map(start));
        }
        let before = std::mem::replace(&mut self.common.expired.lock().uncommitted, all.clone());
        for of in before.iter().filter(|of| of.log.is_open() && has(&all, &of.group, &of.log)) {
            let start = self
                .common
                .expired
                .lock()
                .starts
                .get(&(of.group.clone(), of.log.id().clone()))
                .map(|start| start.offset);
            self.count_expired(&of.group, &of.log, of.offset.max(start.unwrap_or(0)) as i64);
        }
        all.retain(|offset| offset.lag() > 0);
        all
    }

    /// Fails while a drive is offline, when the lag of its partitions is unknown.
    pub fn require_all_drives(&self) -> crate::node::error::Result<()> {
        let offline =
            self.controller.drives().iter().find(|drive| !drive.store.is_available()).map(|drive| drive.offline());
        offline.map_or(Ok(()), Err)
    }

    /// A partition whose lag only its leader knows, since this node has no copy that keeps up.
    pub fn find_outdated_copy(&self) -> crate::node::error::Result<Option<Log>> {
        if !self.replication().is_used() {
            return Ok(None);
        }
        let catalog = self.catalog()?;
        let mut logs = catalog.topics().flat_map(|(_, entry)| entry.partitions.values());
        Ok(logs.find(|log| !self.replication().keeps_up(log)).cloned())
    }

    /// Sends the lag of every group to the current recorder.
    pub fn publish_lag(&self) {
        let mut offsets = self.group_offsets();
        offsets.extend(self.uncommitted(&offsets));
        // An unknown lag must not show as 0.
        offsets.retain(|of| of.log.is_available() && is_whole(&of.log));
        let row = |of: &GroupOffset| {
            (of.group.clone(), of.log.id().topic.as_bytes().to_vec(), of.log.id().partition.get(), of.lag())
        };
        series::publish_consumer_lag(offsets.iter().map(row).collect());
    }

    /// Sends the node's other metrics to the current recorder.
    pub fn publish_metrics(&self) {
        self.count_all_expired();
        series::EXPIRED_UNREAD.set(self.common.expired.lock().total, &[]);
        self.publish_replication();
        self.publish_cluster();
        self.publish_queues();
        self.publish_jobs();
        if let Some(at_ms) = *self.common.certificate_expiry_ms.lock() {
            series::CERTIFICATE_LEFT.set(at_ms.saturating_sub(self.store().now().wall_ms) / 1_000, &[]);
        }
        series::GROUPS.set(self.groups().len() as u64, &[]);
        series::GROUPS_MAX.set(self.groups_max() as u64, &[]);
    }

    pub(super) fn consumer_warnings(&self) -> Vec<String> {
        self.count_all_expired();
        let describe = |((group, log), loss): (&(String, LogId), &Loss)| {
            format!("{group:?} ({} of {})", count(loss.offsets, "offset"), name(log))
        };
        let overtaken = listed(self.common.expired.lock().recent.iter().map(describe)).map(|groups| {
            format!("Records were deleted before these groups read them: {groups}. Lengthen the retention. If a group has left the topic, run `strandline group delete GROUP --topic TOPIC`.")
        });
        let limit = self.groups_max();
        let full = (self.groups().len() >= limit).then(|| {
            format!("The limit of {limit} consumer groups is reached, so a new one is refused or, on the broker, replaces the longest idle one: run `strandline group delete`, or raise the broker's --groups.")
        });
        overtaken.into_iter().chain(full).collect()
    }
}
