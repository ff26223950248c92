//! Declares, lists and deletes the consumer groups of topics.

use super::Node;
use super::offsets::Change;
use crate::node::claims::Claim;
use crate::node::controller::Joining;
use crate::node::drive::{Committed, Drive};
use crate::node::error::{NodeError, Reason, Result};
use crate::node::members::{self, OWN_NO_OFFSET, Roster};
use crate::node::replication::Confirmation;
use crate::node::topic::{check_leader, no_such_topic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline::outlined::boxed_send;
use strandline::pending::block_on;
use strandline::policy::LOST_OFFSETS;
use strandline::{Log, Topic};

impl Node {
    /// Durably makes groups members of a topic. That needs no role, no replica and no particular drive.
    pub fn declare_groups(&self, topic: &Topic, groups: &[String]) -> Result<()> {
        groups.iter().try_for_each(|group| self.check_cluster_group(group, topic))?;
        self.add_declared_groups(topic, groups)
    }

    pub(super) fn add_declared_groups(&self, topic: &Topic, groups: &[String]) -> Result<()> {
        self.check_groups(groups)?;
        let logs = self.controller.logs_of(topic)?;
        let log = logs.first().ok_or_else(|| no_such_topic(topic))?;
        let joining = Joining { log: log.clone(), groups: groups.to_vec(), is_declared: true };
        block_on(self.controller.add_members(joining))?;
        if Roster::of(&self.stored_policies(), topic) == Roster::Absent {
            self.adopt_groups_of([topic.clone()]);
        }
        // The call that added them may still be waiting for this.
        block_on(self.controller.await_passes());
        Ok(())
    }

    /// Like [`Node::declare_groups`] for one group, and returns what the replicas have to confirm.
    pub fn register_group(&self, group: &str, topic: &Topic) -> Result<Confirmation> {
        let mut logs = self.controller.logs_of(topic)?;
        let groups = [group.to_owned()];
        let mut confirmation = self.replication().confirmation();
        for log in logs.iter().filter(|log| log.check_leader().is_ok()) {
            confirmation.add(log)?;
        }
        self.declare_groups(topic, &groups)?;
        // An application that replicates a log without roles copies only the rows.
        logs.retain(|log| log.stored_role().is_none() && log.high_watermark().is_some());
        self.controller.add_rows(&groups, &logs)?;
        Ok(confirmation.of_new_commits())
    }

    /// Declares a group in the queues among a consumer's partitions, so that it outlasts its consumers.
    pub async fn register_assignment(&self, group: &str, logs: Vec<Log>) -> Result<()> {
        let groups = vec![group.to_owned()];
        self.check_groups(&groups)?;
        let mut result = Ok(());
        for (topic, log) in BTreeMap::from_iter(logs.iter().map(|log| (&log.id().topic, log))) {
            self.check_cluster_group(group, topic)?;
            if self.stored_policies().is_queue(topic) {
                let joining = Joining { log: log.clone(), groups: groups.clone(), is_declared: true };
                let added = self.controller.add_members(joining).await;
                // A member through its commits can do without the declaration.
                if !members::contains(&self.stored_policies(), topic, group) {
                    result = result.and(added);
                }
            }
        }
        result
    }

    /// Makes the caller a group's reader of one partition or of all, and fences the earlier ones. Does not block.
    #[must_use]
    pub fn claim(&self, group: &str, topic: &Topic, only: Option<u32>) -> Arc<Claim> {
        self.controller.claims.add(group, topic, only)
    }

    /// Whether a topic keeps its records for a group. Does not block.
    #[must_use]
    pub fn is_member(&self, group: &str, topic: &Topic) -> bool {
        members::contains(&self.stored_policies(), topic, group)
    }

    /// Call it after a commit.
    pub(super) async fn join_by_commit(&self, group: &str, log: &Log) -> Result<()> {
        let topic = &log.id().topic;
        let must_join =
            |policies| members::follow_commits(policies, topic) && !members::contains(policies, topic, group);
        if group == LOST_OFFSETS || !must_join(&self.stored_policies()) {
            return Ok(());
        }
        let joining = Joining { log: log.clone(), groups: vec![group.to_owned()], is_declared: false };
        let Err(error) = boxed_send(self.controller.add_members(joining)).await else { return Ok(()) };
        // Its row holds the queue until the background work adopts it, unless other drives could go on without that row.
        if self.controller.relies_on_roster(topic) && !log.is_deleted() {
            return Err(Reason::Unconfirmed.because(format!("group {group:?} cannot join queue {topic} ({error})")));
        }
        Ok(())
    }

    /// Call it after a commit. A member leaves with its last offset, and a declared one with those of all partitions.
    pub(super) async fn leave_by_deletion(&self, group: &str, changes: &[Change]) -> Result<()> {
        let mut deleted = BTreeMap::<&Topic, BTreeMap<_, _>>::new();
        for (log, _) in changes.iter().filter(|(_, new)| new.is_none()) {
            deleted.entry(&log.id().topic).or_default().insert(log.id().partition, log);
        }
        for (topic, deleted) in deleted {
            let Some(member) = members::get(&self.stored_policies(), topic, group) else { continue };
            let logs = self.partitions_of(topic).await?;
            let has_none = |log: &Log| {
                log.is_available() && self.has_offsets_of(log.id()) && self.committed(group, log.id()).is_none()
            };
            if logs.iter().all(has_none)
                && (!member.is_declared || deleted.len() == logs.len())
                && let Some(log) = deleted.values().next()
            {
                self.controller.remove_member(log, group).await?;
            }
        }
        Ok(())
    }

    /// Call it when topics may have become queues. The background work repeats what fails.
    pub(super) fn adopt_groups_of(&self, topics: impl IntoIterator<Item = Topic>) {
        let queues = topics.into_iter().filter(|topic| self.stored_policies().is_queue(topic));
        if let Err(error) = self.controller.adopt_groups(queues) {
            tracing::debug!(%error, "cannot adopt the groups of a queue; retrying");
        }
    }

    pub(super) fn adopt_all_groups(&self) {
        if let Err(error) = self.controller.adopt_all_groups() {
            tracing::debug!(%error, "cannot adopt the groups of the queues; retrying");
        }
    }

    /// Whether a group has offsets, or is a member of a topic. Does not block.
    #[must_use]
    pub fn has_group(&self, group: &str) -> bool {
        !self.committed_by(group).is_empty() || members::topics_of(&self.stored_policies(), group).next().is_some()
    }

    /// Each group with the topics in which it has offsets or is a member. Does not block.
    #[must_use]
    pub fn topics_by_group(&self) -> BTreeMap<String, BTreeSet<Topic>> {
        let mut all = BTreeMap::<String, BTreeSet<Topic>>::new();
        for (group, topic) in members::all(&self.stored_policies()) {
            all.entry(group).or_default().insert(topic);
        }
        for group in self.groups() {
            for (log, _) in self.committed_by(&group) {
                all.entry(group.clone()).or_default().insert(log.id().topic.clone());
            }
        }
        all
    }

    /// Durably removes a group from its topics, and deletes its offsets except in the partitions that another node
    /// leads. It fails if another node leads all of them. Leaders wait for their replicas.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        for topic in members::topics_of(&self.stored_policies(), group) {
            self.check_removable(group, &topic)?;
        }
        let drives = self.controller.drives();
        if let Some(drive) = drives.iter().find(|drive| !drive.store.is_available()) {
            return Err(drive.offline());
        }
        if drives.iter().any(|drive| !drive.has_offsets() || drive.store.has_replicas()) {
            self.unblock(move || drives.iter().try_for_each(|drive| drive.call(Drive::require_offsets))).await?;
        }
        self.remove_group(group, None).await.map(drop)
    }

    /// Durably removes a group and its offsets from one topic. Returns the number of partitions that had it.
    pub async fn delete_offsets(&self, group: &str, topic: &Topic) -> Result<usize> {
        self.check_removable(group, topic)?;
        self.remove_from_topic(group, topic).await
    }

    pub(super) async fn remove_from_topic(&self, group: &str, topic: &Topic) -> Result<usize> {
        let node = self.clone();
        let name = topic.clone();
        let load = move || {
            let entry = node.topic(&name)?.ok_or_else(|| no_such_topic(&name))?;
            entry.partitions.values().try_for_each(|log| node.require_offsets_of(log.id()))
        };
        self.unblock(load).await?;
        let deleted = self.remove_group(group, Some(topic)).await?;
        self.forget_expired(group, topic);
        Ok(deleted)
    }

    /// Removes a group from one topic or all, and returns the number of partitions that had it.
    async fn remove_group(&self, group: &str, only: Option<&Topic>) -> Result<usize> {
        self.replication().after_all_commits(group).wait().await?;
        for drive in self.controller.drives().iter().filter(|drive| drive.store.is_available()) {
            drive.await_commits().await?;
        }
        let is_wanted = |topic: &Topic| only.is_none_or(|only| only == topic);
        let mut rows = self.committed_by(group);
        rows.retain(|(log, _)| is_wanted(&log.id().topic));
        let (led, others): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(log, _)| log.check_leader().is_ok());
        // A replica adds these rows by itself, so no leader would delete them.
        let is_own = |(_, row): &(Log, Committed)| group == LOST_OFFSETS || row.offset == OWN_NO_OFFSET;
        let (own, copies): (Vec<_>, Vec<_>) = others.into_iter().partition(is_own);

        let mut affected = BTreeMap::from_iter(led.iter().chain(&own).map(|(log, _)| (log.id().clone(), log.clone())));
        let mut leaving = Vec::new();
        // Rows count too, since the background work may be adopting the group.
        let mut topics = BTreeSet::from_iter(members::topics_of(&self.stored_policies(), group).filter(is_wanted));
        topics.extend(affected.keys().map(|id| id.topic.clone()));
        for topic in topics {
            let policies = self.stored_policies();
            let member = members::get(&policies, &topic, group);
            if member.is_none() && !members::follow_commits(&policies, &topic) {
                continue;
            }
            drop(policies);
            let logs = self.partitions_of(&topic).await?;
            let leads = logs.iter().any(|log| log.check_leader().is_ok());
            if leads || copies.iter().all(|(log, _)| log.id().topic != topic) {
                leaving.extend(logs.first().cloned());
                if member.is_some_and(|member| member.is_declared) {
                    affected.extend(logs.into_iter().map(|log| (log.id().clone(), log)));
                }
            }
        }
        if let (true, Some((log, _))) = (affected.is_empty() && leaving.is_empty(), copies.first()) {
            check_leader(log)?;
        }

        for topic in self.controller.claims.topics().iter().filter(|topic| is_wanted(topic)) {
            self.controller.claims.note_deletion(group, topic, None);
        }
        let mut confirmation = self.replication().confirmation();
        let mut has_led = false;
        for log in affected.values().filter(|log| log.check_leader().is_ok()) {
            confirmation.add(log)?;
            has_led = true;
        }
        for (log, _) in &own {
            self.controller.drive_of(log.id())?.change_groups(log, vec![(group.to_owned(), None)]).await?;
        }
        // The rows go first, or the group would be adopted again.
        self.commit_in_chunks(group, &Vec::from_iter(led.into_iter().map(|(log, _)| (log, None)))).await?;
        for log in &leaving {
            self.delete_jobs(group, &log.id().topic).await?;
            self.controller.remove_member(log, group).await?;
        }
        // Otherwise the group may have committed on a later leader of any partition.
        let confirmation = if has_led { confirmation.of_commits() } else { self.replication().confirm_all_terms() };
        confirmation.wait().await?;
        Ok(affected.len().max(leaving.len()))
    }

    async fn commit_in_chunks(&self, group: &str, changes: &[Change]) -> Result<()> {
        let mut rest = changes;
        let mut count = 256;
        while !rest.is_empty() {
            let (chunk, later) = rest.split_at(count.min(rest.len()));
            match self.store_commit(group, chunk).await {
                Err(NodeError::Record(_)) if chunk.len() > 1 => count = chunk.len() / 2,
                result => rest = result.map(|()| later)?,
            }
        }
        Ok(())
    }

    async fn partitions_of(&self, topic: &Topic) -> Result<Vec<Log>> {
        let node = self.without_workers();
        let topic = topic.clone();
        self.unblock(move || node.controller.logs_of(&topic)).await
    }
}
