//! Lets only a partition's current leader delete by its policy, and reports replicas that have another.

use super::Replication;
use super::partition::Partition;
use crate::node::problem::{Problem, Problems, listed};
use crate::passes::inputs::node_link::Leadership;
use crate::topic_text::show;
use std::collections::BTreeMap;
use strandline::{LogId, Store};

impl Replication {
    /// Does not block.
    pub(in crate::node) fn leadership(&self, store: &Store, log: &LogId) -> Leadership {
        let partition = self.partitions.lock().get(log).cloned();
        // Another drive may have a stale copy.
        let Some(partition) = partition.filter(|own| store.owns(&own.log)) else { return Leadership::Unknown };
        let term = partition.state().term.clone();
        // Only a replica of the in-sync set can succeed it, and would then stop fetching the partition.
        let replicas = term.and_then(|term| term.reporting_in_sync());
        if replicas.is_some_and(|nodes| nodes.into_iter().all(|node| self.is_fetching(node))) {
            return Leadership::Leads;
        }
        let has_heard = partition.state().following.as_ref().is_some_and(|following| following.incarnation.is_some());
        if has_heard && self.differing_field(&partition).is_none() { Leadership::Follows } else { Leadership::Unknown }
    }

    /// `None` too if the leader is of a release that sends no policy.
    fn differing_field(&self, partition: &Partition) -> Option<&'static str> {
        let (_, leaders) = partition.state().following.as_ref()?.policy?;
        self.host().policy_of(&partition.log.id().topic)?.difference(&leaders)
    }

    /// Does not block.
    pub(in crate::node) fn policy_problems(&self) -> Vec<Problem> {
        let mut fields = BTreeMap::new();
        for partition in &self.open_partitions() {
            if let Some(field) = self.differing_field(partition) {
                fields.insert(show(&partition.log.id().topic), field);
            }
        }
        let topics = listed(fields.iter().map(|(topic, field)| format!("{topic} ({field})")));
        let mut problems = Problems::default();
        problems.add("replica_policy", topics.map(|topics| {
            format!("The policies of these topics differ from their leader's: {topics}. This node does not compact them, and would delete by its own policy if it were elected. Compare `strandline policy get TOPIC` on both nodes, and make them equal.")
        }));
        problems.0
    }
}
