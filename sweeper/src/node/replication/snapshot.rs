//! Makes a snapshot of replicas as consistent as a crash would leave them.
//!
//! A replica gets the parts of an atomic write separately. If a snapshot had each log from another time, it could hold a
//! commit without its output. So it ends while no update is applied, and links again what has changed since it began.

use super::Replication;
use super::partition::Partition;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use strandline::pending::block_on;
use strandline::{LogId, Offset, outlined};

/// The history and the end of each log that was a replica when the snapshot began.
pub(in crate::node) struct ReplicaEnds(HashMap<LogId, ([u64; 2], Offset)>);

impl Replication {
    /// Sorted like the partitions of a promotion, which takes the same locks.
    fn replicas(&self) -> Vec<Arc<Partition>> {
        let mut all = self.open_partitions();
        all.retain(|partition| partition.state().following.is_some());
        outlined::sort_by(&mut all, |one, other| one.log.id().cmp(other.log.id()));
        all
    }

    pub(in crate::node) fn replica_ends(&self) -> ReplicaEnds {
        let mut ends = HashMap::new();
        for partition in self.replicas() {
            ends.insert(partition.log.id().clone(), (partition.log.history(), partition.log.latest()));
        }
        ReplicaEnds(ends)
    }

    /// Runs `finish` while no replica changes, with those that have changed since `before`. Hold no other lock, since
    /// an update that is being applied may need it.
    pub(in crate::node) fn with_replicas_paused<T>(
        &self,
        before: &ReplicaEnds,
        finish: impl FnOnce(HashSet<LogId>) -> T,
    ) -> T {
        let replicas = self.replicas();
        let mut locks = Vec::new();
        let mut changed = HashSet::new();
        for partition in &replicas {
            locks.push(block_on(partition.changing.lock()));
            let log = &partition.log;
            if before.0.get(log.id()) != Some(&(log.history(), log.latest())) {
                changed.insert(log.id().clone());
            }
        }
        finish(changed)
    }
}
