//! Finds the offset at which a group starts in a partition for which it has no commit, so that its lag is known.
//!
//! Only the client knows its `auto.offset.reset`, and a Fetch names no group. So this uses the first fetch of that
//! partition on a connection with the member's client ID.

use antidote::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use strandline::{Log, LogId, Offset};
use strandline_sweeper::node::Node;

/// The table is cleared at this many client IDs, since members that never fetch leave their entries behind.
const CLIENTS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Starts {
    has_any: AtomicBool,
    /// The groups whose start offset is still unknown, by client ID and partition.
    awaited: Mutex<HashMap<String, HashMap<LogId, BTreeSet<String>>>>,
}

impl Starts {
    /// Registers the partitions in a member's assignment that have no committed offset.
    pub(crate) fn expect(
        &self,
        node: &Node,
        exists: impl Fn(&LogId) -> bool,
        (group, client): (&str, &str),
        assignment: &[u8],
    ) {
        let logs = super::assignment::partitions(assignment).filter(exists);
        let logs = Vec::from_iter(logs.filter(|log| node.committed(group, log).is_none()));
        let mut awaited = self.awaited.lock();
        if awaited.len() >= CLIENTS_MAX {
            awaited.clear();
        }
        for log in logs {
            awaited.entry(client.to_owned()).or_default().entry(log).or_default().insert(group.to_owned());
        }
        self.has_any.store(!awaited.is_empty(), Ordering::Release);
    }

    /// Records the offset at which a connection has begun to read a partition.
    pub(crate) fn note(&self, node: &Node, client: &str, log: &Log, offset: Offset) {
        if !self.has_any.load(Ordering::Acquire) {
            return;
        }
        let mut awaited = self.awaited.lock();
        let Some(own) = awaited.get_mut(client) else { return };
        own.remove(log.id()).iter().flatten().for_each(|group| node.set_start(group, log, offset.0));
        if own.is_empty() {
            awaited.remove(client);
        }
        self.has_any.store(!awaited.is_empty(), Ordering::Release);
    }
}
