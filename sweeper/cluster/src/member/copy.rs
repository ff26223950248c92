//! This member's copy of one partition.

use super::repair::corrupt_logs;
use anyhow::Result;
use std::collections::{BTreeMap, HashMap};
use strandline_embed::{Log, PartitionRole, ReplicaStatus, ReplicationStatus, Strandline};

/// A replica is taken back once it is at most this far behind in every partition.
const JOIN_LAG_MS: u64 = 500;
const JOIN_LAG_OFFSETS: u64 = 10_000;

pub(crate) struct LocalCopy {
    pub log: Log,
    /// `None` before its first role.
    pub status: Option<ReplicationStatus>,
    /// Whether a read has found corruption in it.
    pub is_corrupt: bool,
}

/// Adds its state to each partition of each placement group.
pub(crate) fn inspect<'a>(
    store: &Strandline,
    logs: BTreeMap<&'a str, Vec<Log>>,
) -> Result<BTreeMap<&'a str, Vec<LocalCopy>>> {
    let statuses = store.replication_status()?.into_iter();
    let mut statuses = HashMap::<_, _>::from_iter(statuses.map(|own| ((own.topic.clone(), own.partition), own)));
    let corrupt = corrupt_logs(store)?;
    let mut all = BTreeMap::new();
    for (placement, logs) in logs {
        let mut copies = Vec::new();
        for log in logs {
            let status = statuses.remove(&(log.topic(), log.partition()));
            let is_corrupt = corrupt.get(log.engine().id()).is_some_and(|end| *end > log.offsets().start);
            copies.push(LocalCopy { log, status, is_corrupt });
        }
        all.insert(placement, copies);
    }
    Ok(all)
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
