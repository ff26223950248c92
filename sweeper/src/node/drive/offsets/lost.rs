//! Holds a drive's queues after it has lost consumer offsets, since a whole group may be among them.
//!
//! The loss is recorded in the manifest as it happens, and the drive's offsets count as unknown from then on. Once they can
//! be written, each queue gets a group that stands in for the lost ones until an operator deletes it.

use super::{Committed, GroupChange};
use crate::internal::{self, OFFSETS_TOPIC};
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::node::members::NO_OFFSET;
use futures_util::future::try_join_all;
use strandline::format::manifest::PolicyEdit;
use strandline::pending::block_on;
use strandline::policy::{LOST_OFFSETS, Policies};
use strandline::{Log, PolicyName, Store, Topic};

/// Call it before a store loses offsets, or is served again after it has.
pub(in crate::node) fn record_lost_offsets(store: &Store) -> Result<()> {
    let Some(name) = store.policies().stored().loss_marker(&internal::topic(OFFSETS_TOPIC)) else { return Ok(()) };
    Ok(store.edit_policies([PolicyEdit::Defined { name, policy: Default::default() }])?)
}

/// An undefined policy may turn out to be that of a queue.
pub(in crate::node) fn may_be_queue(policies: &Policies, topic: &Topic) -> bool {
    policies.is_queue(topic) || policies.get(topic).undefined
}

fn hold() -> GroupChange {
    (LOST_OFFSETS.to_owned(), Some(Committed::new(NO_OFFSET)))
}

impl Drive {
    pub(in crate::node) fn has_lost_offsets(&self) -> bool {
        self.store.policies().stored().definitions.contains_key(LOST_OFFSETS)
    }

    /// The row that a partition is about to get, if the drive has lost offsets.
    pub(in crate::node) fn pending_hold(&self, log: &Log) -> Option<GroupChange> {
        (self.has_lost_offsets() && may_be_queue(&self.store.policies().stored(), &log.id().topic)).then(hold)
    }

    fn queues(&self) -> Result<Vec<Log>> {
        let policies = self.store.policies().list()?;
        let mut queues = Vec::new();
        for (topic, entry) in self.catalog()?.topics() {
            if may_be_queue(&policies, topic) {
                queues.extend(entry.partitions.values().cloned());
            }
        }
        Ok(queues)
    }

    /// Replaces the record of a loss by a group in each queue.
    pub(in crate::node) fn hold_queues(&self) -> Result<()> {
        // A suspended drive may lack the latest policies.
        if !self.has_lost_offsets() || self.store.passes_suspended() {
            return Ok(());
        }
        // The group would be lost with a topic of offsets that is still being deleted.
        let offsets = internal::topic(OFFSETS_TOPIC);
        self.await_deletion(&offsets);
        self.exclusive().settle(&offsets)?;
        self.exclusive().load_offsets()?;
        let queues = self.queues()?;
        let add_hold = async |log: &Log| self.change_groups(log, vec![hold()]).await;
        for some in queues.chunks(self.requests_at_once()) {
            block_on(try_join_all(some.iter().map(add_hold)))?;
        }
        let _exclusive = self.exclusive();
        // A partition or a policy that has arrived meanwhile needs another round.
        if self.has_lost_offsets() && self.queues()?.iter().all(|log| self.committed(LOST_OFFSETS, log.id()).is_some())
        {
            let name = PolicyName::new(LOST_OFFSETS).expect("a valid name");
            self.store.edit_policies([PolicyEdit::Deleted { name }])?;
        }
        Ok(())
    }
}
