//! Lets only a partition's current leader delete by its policy, unless that is outdated, and reports replicas that
//! have another.

use super::Replication;
use super::partition::{Partition, Receipts};
use crate::node::problem::{Problem, Problems, listed};
use crate::passes::decide::DeletionPolicy;
use crate::passes::inputs::node_link::Leadership;
use crate::topic_text::show;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use strandline::{Log, LogId, Store};

impl Partition {
    /// `None` unless it is a replica that has received one.
    fn leaders_policy(&self) -> Option<DeletionPolicy> {
        self.state().following.as_ref()?.policy.map(|(_, policy)| policy)
    }
}

impl Replication {
    /// Says that the application gives a node the latest policies before it elects that node. They are then never
    /// outdated, whatever the last leader has sent.
    pub fn set_policies_agreed(&self) {
        self.has_agreed_policies.store(true, Relaxed);
    }

    pub(super) fn note_leaders_policies(&self, sent: Vec<(LogId, DeletionPolicy)>) {
        if !sent.is_empty() && !self.has_agreed_policies.load(Relaxed) {
            self.host().note_leaders_policies(sent);
        }
    }

    /// Compares the policies of the leaders with this node's again, after those have changed. Does not block.
    pub(in crate::node) fn compare_policies(&self) {
        let mut sent = Vec::new();
        for partition in &self.open_partitions() {
            sent.extend(partition.leaders_policy().map(|policy| (partition.log.id().clone(), policy)));
        }
        self.note_leaders_policies(sent);
    }

    /// A leader whose own policy is outdated passes its predecessor's on, so that the next failover is safe too.
    pub(super) fn policy_for_replicas(&self, log: &LogId) -> Option<DeletionPolicy> {
        let policy =
            self.host().outdated(log).map(|(leaders, _)| leaders).or_else(|| self.host().policy_of(&log.topic))?;
        // A writer checks these two in the opposite order. A successor would look for the receipts in its own copy.
        let partition = self.partitions.lock().get(log).cloned();
        let has_unsaved = partition.is_some_and(|partition| partition.state().receipts == Receipts::Unsaved);
        Some(if policy.compacts() && has_unsaved { policy.suspended() } else { policy })
    }

    /// Changes whenever a result of [`Replication::policy_for_replicas`] has to be sent again.
    pub(super) fn policy_version(&self) -> [u64; 2] {
        let [changes, base] = self.host().policy_version();
        [changes + self.resumed_policies.load(SeqCst), base]
    }

    /// Replicas do not begin to compact the partition until [`Replication::note_saved_receipts`]. Does not block.
    pub(in crate::node) fn note_unsaved_receipts(&self, log: &Log) {
        self.partition(log).state().receipts = Receipts::Unsaved;
    }

    /// Does not block.
    pub(in crate::node) fn note_saved_receipts(&self, log: &Log) {
        let Some(partition) = self.partitions.lock().get(log.id()).cloned() else { return };
        let mut state = partition.state();
        if state.receipts != Receipts::Unsaved {
            return;
        }
        state.receipts = Receipts::Saved;
        drop(state);
        if self.host().policy_of(&log.id().topic).is_some_and(|policy| policy.compacts()) {
            self.resumed_policies.fetch_add(1, SeqCst);
        }
    }

    /// Does not block.
    pub(in crate::node) fn leadership(&self, store: &Store, log: &LogId) -> Leadership {
        let partition = self.partitions.lock().get(log).cloned();
        // Another drive may have a stale copy.
        let Some(partition) = partition.filter(|own| store.owns(&own.log)) else { return Leadership::Unknown };
        let term = partition.state().term.clone();
        // Only a replica of the in-sync set can succeed it, and would then stop fetching the partition.
        let replicas = term.and_then(|term| term.reporting_in_sync());
        if replicas.is_some_and(|nodes| nodes.into_iter().all(|node| self.is_fetching(node))) {
            return if self.host().outdated(log).is_some() { Leadership::Outdated } else { Leadership::Leads };
        }
        let has_heard = partition.state().following.as_ref().is_some_and(|following| following.incarnation.is_some());
        let agrees = partition.leaders_policy().is_none_or(|leaders| self.differing_field(log, &leaders).is_none());
        if has_heard && agrees { Leadership::Follows } else { Leadership::Unknown }
    }

    fn differing_field(&self, log: &LogId, leaders: &DeletionPolicy) -> Option<&'static str> {
        self.host().policy_of(&log.topic)?.difference(leaders)
    }

    /// Does not block.
    pub(in crate::node) fn policy_problems(&self) -> Vec<Problem> {
        let mut fields = BTreeMap::new();
        let mut outdated = BTreeMap::new();
        for partition in &self.open_partitions() {
            let log = partition.log.id();
            if let Some(leaders) = partition.leaders_policy().filter(|leaders| !leaders.is_suspended())
                && let Some(field) = self.differing_field(log, &leaders)
            {
                fields.insert(show(&log.topic), field);
            }
            let leads = partition.state().term.is_some();
            if leads && let Some((_, field)) = self.host().outdated(log) {
                outdated.insert(show(&log.topic), field);
            }
        }
        let list = |fields: BTreeMap<_, _>| listed(fields.iter().map(|(topic, field)| format!("{topic} ({field})")));
        let mut problems = Problems::default();
        problems.add("replica_policy", list(fields).map(|topics| {
            format!("The policies of these topics differ from their leader's: {topics}. This node does not compact them. Compare `strandline policy get TOPIC` on both nodes, and make them equal.")
        }));
        problems.add("policy_outdated", list(outdated).map(|topics| {
            format!("The last leader of these topics kept more than this node's policy does, so nothing is deleted from them: {topics}. Set that field on this node, with set_policy or `strandline topic set`.")
        }));
        problems.0
    }
}
