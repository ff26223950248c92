//! Shows the state of a node's cluster among the node's own problems and metrics.

use super::Node;
use crate::node::problem::Problem;
use crate::passes::series;
use crate::sync::lock;

/// A cluster, as one of its members sees it.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    pub has_quorum: bool,
    pub members: u64,
    pub members_down: u64,
    pub copies_missing: u64,
    pub groups_unavailable: u64,
    /// Each with its code.
    pub problems: Vec<(&'static str, String)>,
}

impl Node {
    #[doc(hidden)]
    pub fn set_cluster_state(&self, state: Option<ClusterState>) {
        *lock(&self.common.cluster) = state;
    }

    pub(super) fn cluster_problems(&self) -> Vec<Problem> {
        let state = lock(&self.common.cluster).clone().unwrap_or_default();
        Vec::from_iter(state.problems.into_iter().map(|(code, message)| Problem { code, message }))
    }

    pub(super) fn publish_cluster(&self) {
        let Some(state) = lock(&self.common.cluster).clone() else { return };
        series::CLUSTER_QUORUM.set(state.has_quorum.into(), &[]);
        series::CLUSTER_MEMBERS.set(state.members, &[]);
        series::CLUSTER_MEMBERS_DOWN.set(state.members_down, &[]);
        series::CLUSTER_COPIES_MISSING.set(state.copies_missing, &[]);
        series::CLUSTER_UNAVAILABLE.set(state.groups_unavailable, &[]);
    }
}
