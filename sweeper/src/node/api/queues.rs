//! Registers consumer groups, and orders their commits with retention by consumption.

use super::{AtomicChanges, Node};
use crate::defect::Defect;
use crate::node::clock;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::replication::Confirmation;
use crate::node::topic::check_leader;
use crate::passes::inputs::node_link::NodeLink;
use crate::sync::lock;
use futures_util::future::join_all;
use std::time::Duration;
use strandline::{Log, Topic};

/// The offset of a group that has read nothing, as in Kafka.
const NO_OFFSET: i64 = -1;

/// What a commit means for a topic with retention by consumption.
pub(super) struct QueueEffect {
    topic: Topic,
    /// Its group is new, or moves back.
    holds: bool,
}

impl Node {
    /// Call it before the commit. `offset` is `None` for a deletion.
    pub(super) fn queue_effect(&self, group: &str, log: &Log, offset: Option<i64>) -> QueueEffect {
        let old = self.controller.drive_of(log.id()).ok().and_then(|drive| drive.committed(group, log.id()));
        let holds = offset.is_some_and(|new| old.is_none_or(|old| new < old.offset));
        QueueEffect { topic: log.id().topic.clone(), holds }
    }

    /// Call it after the commit, since its topic may have become a queue meanwhile. When it returns, no pass acts on
    /// the offsets from before.
    pub(super) async fn apply_queue_effects(&self, mut effects: Vec<QueueEffect>) {
        // The store does not know the bindings that an application keeps.
        if !effects.is_empty() && self.store().config().host.is_none() {
            let policies = self.stored_policies();
            effects.retain(|effect| policies.is_queue(&effect.topic));
        }
        if effects.is_empty() {
            return;
        }
        for drive in self.controller.drives().iter() {
            drive.store.scheduler().sweeps.note_consumption();
            if effects.iter().any(|effect| effect.holds) {
                drive.store.unless_offline(NodeLink::of(&drive.store).await_passes()).await;
            }
        }
    }

    /// Durably gives groups a row without an offset in a partition, all at once, unless they have committed there.
    #[doc(hidden)]
    pub async fn register_groups(&self, groups: &[String], log: &Log) -> Result<Confirmation> {
        check_leader(log)?;
        loop {
            let mut changes = AtomicChanges::default();
            for group in groups.iter().filter(|group| self.committed(group, log.id()).is_none()) {
                changes.commits.push((group.clone(), log.clone(), NO_OFFSET));
                // Conditional, so that it cannot undo the commit of another member.
                changes.expected_commits.push((group.clone(), log.clone(), None));
            }
            if changes.commits.is_empty() {
                break;
            }
            match self.write(changes).await? {
                (Ok(_), confirmation) => return Ok(confirmation),
                (Err(NodeError::Refused(Reason::Conflict, _)), confirmation) => confirmation.wait().await?,
                (Err(error), _) => return Err(error),
            }
        }
        // The call that stored them may have been cancelled, or may still wait.
        self.apply_queue_effects(vec![QueueEffect { topic: log.id().topic.clone(), holds: true }]).await;
        let mut confirmation = self.replication().confirmation();
        confirmation.add(log)?;
        Ok(confirmation.of_everything())
    }

    /// Registers a group in those of a member's partitions that belong to queues, so that it outlasts its members.
    #[doc(hidden)]
    pub async fn register_assignment(&self, group: &str, logs: Vec<Log>) -> Result<()> {
        let groups = [group.to_owned()];
        let is_new =
            |log: &&Log| self.stored_policies().is_queue(&log.id().topic) && self.committed(group, log.id()).is_none();
        let new = Vec::from_iter(logs.iter().filter(is_new).cloned());
        let mut result = Ok(());
        for some in new.chunks(256) {
            let calls = Vec::from_iter(some.iter().map(|log| self.register_groups(&groups, log)));
            // One partition is enough to make it a group of the topic, so a failure stops no other.
            for registered in join_all(calls).await {
                result = result.and(registered.map(drop));
            }
        }
        result
    }

    /// Registers the groups whose topics have become queues since their assignment, or whose registration has failed.
    pub(super) fn register_assigned(&self) {
        let policies = self.stored_policies();
        let mut assigned = Vec::new();
        for (group, topics) in &*lock(&self.controller.assigned) {
            assigned.extend(
                topics.iter().filter(|topic| policies.is_queue(topic)).map(|topic| (group.clone(), topic.clone())),
            );
        }
        drop(policies);
        for (group, topic) in assigned {
            let Some(entry) = self.catalog().ok().and_then(|catalog| catalog.get(&topic).cloned()) else { continue };
            if entry.partitions.values().all(|log| self.committed(&group, log.id()).is_none()) {
                let registration = self.register_assignment(&group, entry.partitions.values().cloned().collect());
                // The next call repeats what fails or takes long.
                if clock::block_for(registration, Duration::from_secs(1)).is_none() {
                    return;
                }
            }
        }
    }

    /// Adds the group that holds a drive's queues, if it has lost offsets. The background work does that too.
    #[doc(hidden)]
    pub fn hold_queues(&self) -> Result<()> {
        self.try_each(crate::node::drive::Drive::hold_queues)
    }

    /// Whether a group reads a topic with retention by consumption, and so must not expire. Does not block.
    #[must_use]
    pub fn holds_queue(&self, group: &str) -> bool {
        let mut policies = self.stored_policies();
        if Defect::ExpireIdleGroups.is_injected() {
            std::sync::Arc::make_mut(&mut policies).levels = crate::node::layout::policies::LEVELS;
        }
        self.committed_by(group).iter().any(|(log, _)| {
            let topic = &log.id().topic;
            // An undefined policy may be that of a queue.
            policies.is_queue(topic) || policies.get(topic).undefined
        })
    }
}
