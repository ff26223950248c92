//! Shows the state of a node's cluster among the node's own problems and metrics.

use super::Node;
use crate::node::problem::Problem;
use crate::passes::series;

/// A cluster, as one of its members sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// Whether the metadata can be changed.
    pub has_quorum: bool,
    /// The number of members.
    pub members: u64,
    /// How many of them are down.
    pub members_down: u64,
    /// The copies of partitions that are not in sync.
    pub copies_missing: u64,
    /// The groups of partitions that cannot be served.
    pub groups_unavailable: u64,
    /// Each with its code.
    pub problems: Vec<(&'static str, String)>,
}

impl Node {
    /// Sets what the node's health and metrics report about its cluster.
    pub fn set_cluster_state(&self, state: Option<ClusterState>) {
        *self.common.cluster.lock() = state;
    }

    pub(super) fn cluster_problems(&self) -> Vec<Problem> {
        let state = self.common.cluster.lock().clone().unwrap_or_default();
        Vec::from_iter(state.problems.into_iter().map(|(code, message)| Problem { code, message }))
    }

    pub(super) fn publish_cluster(&self) {
        let Some(state) = self.common.cluster.lock().clone() else { return };
        series::CLUSTER_QUORUM.set(state.has_quorum.into(), &[]);
        series::CLUSTER_MEMBERS.set(state.members, &[]);
        series::CLUSTER_MEMBERS_DOWN.set(state.members_down, &[]);
        series::CLUSTER_COPIES_MISSING.set(state.copies_missing, &[]);
        series::CLUSTER_UNAVAILABLE.set(state.groups_unavailable, &[]);
    }
}
