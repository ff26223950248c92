//! Registers consumer groups, and orders their commits with retention by consumption.

use super::{AtomicChanges, Node};
use crate::inputs::consumers::ConsumerLink;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::replication::Confirmation;
use crate::node::topic::check_leader;
use strandline::Log;

/// The offset of a group that has read nothing, as in Kafka.
const NO_OFFSET: i64 = -1;

/// What a commit means for retention by consumption.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueEffect {
    Releases,
    /// Its group is new, or moves back.
    Holds,
}

impl Node {
    /// Call it before the commit. `offset` is `None` for a deletion.
    pub(super) fn queue_effect(&self, group: &str, log: &Log, offset: Option<i64>) -> Option<QueueEffect> {
        let drive = self.controller.drive_of(log.id()).ok()?;
        // The store does not know the bindings that an application keeps.
        if drive.store.config().host.is_none() && !drive.store.policies().stored().is_queue(&log.id().topic) {
            return None;
        }
        let holds = offset.is_some_and(|new| drive.committed(group, log.id()).is_none_or(|old| new < old.offset));
        Some(if holds { QueueEffect::Holds } else { QueueEffect::Releases })
    }

    /// Call it after the commit. When it returns, no pass acts on the offsets from before.
    pub(super) async fn apply_queue_effect(&self, effect: Option<QueueEffect>) {
        let Some(effect) = effect else { return };
        for drive in self.controller.drives().iter() {
            drive.store.scheduler().sweeps.note_consumption();
            if effect == QueueEffect::Holds {
                drive.store.unless_offline(ConsumerLink::of(&drive.store).await_passes()).await;
            }
        }
    }

    /// Durably gives a group a row without an offset in a partition, unless it has committed there.
    #[doc(hidden)]
    pub async fn register_group(&self, group: &str, log: &Log) -> Result<Confirmation> {
        check_leader(log)?;
        // Conditional, so that it cannot undo the commit of another member.
        let changes = AtomicChanges {
            commits: vec![(group.to_owned(), log.clone(), NO_OFFSET)],
            expected_commits: vec![(group.to_owned(), log.clone(), None)],
            ..AtomicChanges::default()
        };
        if self.committed(group, log.id()).is_some() {
            let mut confirmation = self.replication().confirmation();
            confirmation.add(log)?;
            return Ok(confirmation.of_everything());
        }
        match self.write(changes).await? {
            (Ok(_) | Err(NodeError::Refused(Reason::Conflict, _)), confirmation) => Ok(confirmation),
            (Err(error), _) => Err(error),
        }
    }

    /// Whether a group reads a topic with retention by consumption, and so must not expire. Does not block.
    #[must_use]
    pub fn holds_queue(&self, group: &str) -> bool {
        let policies = self.stored_policies();
        self.committed_by(group).iter().any(|(log, _)| {
            let topic = &log.id().topic;
            // An undefined policy may be that of a queue.
            policies.is_queue(topic) || policies.get(topic).undefined
        })
    }
}
