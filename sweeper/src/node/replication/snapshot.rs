//! Makes a snapshot of replicated partitions as consistent as a crash would leave them.
//!
//! A replica gets the parts of an atomic write separately. If a snapshot had each log from another time, it could hold a
//! commit without its output. So it ends while no update is applied, and links again what has changed since it began.
//!
//! A leader could likewise have a producer's receipt without its batch. Receipts are saved by atomic writes, so the
//! partitions of such batches are linked again while those are paused.

use super::Replication;
use super::partition::Receipts;
use std::collections::{HashMap, HashSet};
use strandline::pending::block_on;
use strandline::{LogId, Offset, outlined};

/// The history and the end of each log that a snapshot may have to link again.
pub(in crate::node) struct Ends(HashMap<LogId, ([u64; 2], Offset)>);

impl Replication {
    pub(in crate::node) fn ends(&self) -> Ends {
        let mut ends = HashMap::new();
        for partition in self.open_partitions() {
            let state = partition.state();
            let counts = state.following.is_some() || state.receipts != Receipts::Never;
            drop(state);
            if counts {
                ends.insert(partition.log.id().clone(), (partition.log.history(), partition.log.latest()));
            }
        }
        Ends(ends)
    }

    /// Call it while the replicas and the atomic writes are paused.
    pub(in crate::node) fn changed_since(&self, before: &Ends) -> HashSet<LogId> {
        self.ends().0.into_iter().filter(|(log, end)| before.0.get(log) != Some(end)).map(|(log, _)| log).collect()
    }

    /// Runs `finish` while no replica changes. Hold no other lock, since an update that is being applied may need it.
    pub(in crate::node) fn with_replicas_paused<T>(&self, finish: impl FnOnce() -> T) -> T {
        let mut replicas = self.open_partitions();
        replicas.retain(|partition| partition.state().following.is_some());
        // A promotion takes the same locks in this order.
        outlined::sort_by(&mut replicas, |one, other| one.log.id().cmp(other.log.id()));
        let _locks = Vec::from_iter(replicas.iter().map(|partition| block_on(partition.changing.lock())));
        finish()
    }
}
