//! What a node and its cluster report to each other about their health.

use super::Node;
use crate::node::problem::Problem;
use crate::passes::series;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline::{Log, LogId, Stage};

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

/// Why a member's copy of a partition takes no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyFault {
    /// Its disk is full. It still serves reads and takes commits.
    Full,
    /// Its drive is offline, or it cannot be written for another reason.
    Failed,
}

/// The drives and logs of a node that take no records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    drives: BTreeMap<usize, CopyFault>,
    logs: BTreeSet<LogId>,
}

impl Node {
    /// Does not block, and its cost does not depend on the number of logs.
    #[must_use]
    pub fn faults(&self) -> Faults {
        let mut faults = Faults::default();
        for drive in self.controller.drives().iter() {
            if !drive.store.is_available() || drive.failure().is_some() {
                faults.drives.insert(drive.number, CopyFault::Failed);
            } else if drive.store.pressure().stage == Stage::Hard {
                faults.drives.insert(drive.number, CopyFault::Full);
            } else {
                faults.logs.extend(drive.store.failed_logs().into_iter().map(|(log, _)| log));
            }
        }
        faults
    }

    /// What the `faults` mean for one partition. Does not block.
    #[must_use]
    pub fn fault_of(&self, faults: &Faults, log: &Log) -> Option<CopyFault> {
        if !log.has_current_bounds() || faults.logs.contains(log.id()) {
            return Some(CopyFault::Failed);
        }
        let is_on = |number: usize| self.controller.drive(number).is_ok_and(|drive| drive.store.owns(log));
        faults.drives.iter().find(|(number, _)| is_on(**number)).map(|(_, fault)| *fault)
    }

    /// Sets the node that leads a placement group, for the errors of the partitions that have no copy here.
    pub fn set_cluster_leader(&self, placement: &str, leader: Option<u64>) {
        let mut leaders = self.common.leaders.lock();
        match leader {
            Some(leader) => leaders.insert(placement.to_owned(), leader),
            None => leaders.remove(placement),
        };
    }

    /// The other node that leads a partition, if this one knows. Does not block.
    #[must_use]
    pub fn leader_of(&self, log: &Log) -> Option<u64> {
        let elected = || {
            let placement = self.cluster_mark(&log.id().topic)?.placement;
            self.common.leaders.lock().get(&placement).copied()
        };
        self.replication().leader_of(log).or_else(elected)
    }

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
