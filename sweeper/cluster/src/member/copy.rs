//! This member's copy of one partition.

use super::repair::corrupt_logs;

use std::collections::HashMap;
use strandline::LogId;
use strandline_embed::{Log, PartitionRole, ReplicaStatus, ReplicationStatus};
use strandline_sweeper::node::{CopyFault, Faults, Node};

/// A replica is taken back once it is at most this far behind in every partition.
const JOIN_LAG_MS: u64 = 500;
const JOIN_LAG_OFFSETS: u64 = 10_000;

pub(crate) struct LocalCopy {
    pub log: Log,
    /// `None` before its first role.
    pub status: Option<ReplicationStatus>,
    /// Whether a read has found corruption in it.
    pub is_corrupt: bool,
    pub fault: Option<CopyFault>,
}

/// What is wrong in a store.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Troubles {
    faults: Faults,
    corrupt: HashMap<LogId, u64>,
}

impl Troubles {
    pub(crate) fn of(node: &Node) -> Troubles {
        Troubles { faults: node.faults(), corrupt: corrupt_logs(node) }
    }

    /// Adds its state to a partition.
    pub(crate) fn inspect(&self, node: &Node, log: &Log) -> LocalCopy {
        LocalCopy {
            log: log.clone(),
            status: node.replication().status_of(log.engine()),
            is_corrupt: self.corrupt.get(log.engine().id()).is_some_and(|end| *end > log.offsets().start),
            fault: node.fault_of(&self.faults, log.engine()),
        }
    }
}

impl LocalCopy {
    pub(crate) fn has_role(&self, role: PartitionRole, epoch: u64) -> bool {
        self.status.as_ref().is_some_and(|status| status.role == role && status.epoch == epoch)
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.status.iter().flat_map(|status| &status.replicas)
    }

    /// Whether it refuses to follow its leader.
    pub(crate) fn is_in_conflict(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.role == PartitionRole::Replica && status.in_conflict)
    }

    /// Whether it was emptied or has lost records in a repair. The store refuses to lead such a one.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.recopying)
    }

    /// Whether it is read-only, empty, and follows no leader.
    pub(crate) fn is_dropped(&self) -> bool {
        let is_idle = |status: &ReplicationStatus| status.role == PartitionRole::Unassigned && status.end == 0;
        self.is_incomplete() && self.status.as_ref().is_some_and(is_idle)
    }

    /// Whether dropping it deletes nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_dropped() || (self.status.is_none() && self.log.offsets().end == 0)
    }

    /// On the leader: whether a replica has almost everything.
    pub(crate) fn is_near(&self, node: u64) -> bool {
        self.replicas().any(|replica| replica.node == node && replica.lag_ms <= JOIN_LAG_MS)
            && self.log.replica_lag().is_ok_and(|lag| lag.get(&node).is_some_and(|lag| *lag <= JOIN_LAG_OFFSETS))
    }
}
