//! Opens the logs that a pass has listed, and never their successors of the same name.

use std::collections::BTreeSet;
use strandline::{Log, LogId, OperationError, Store, Topic};

#[derive(Clone, Copy)]
pub(super) struct Listed<'a> {
    pub store: &'a Store,
    log_changes: u64,
}

impl<'a> Listed<'a> {
    /// Call it before listing the logs.
    pub fn now(store: &'a Store) -> Listed<'a> {
        Listed { store, log_changes: store.log_changes() }
    }

    /// Other jobs share the queue's capacity.
    pub fn logs_at_once(self) -> usize {
        (self.store.config().outstanding_max / 4).clamp(1, 256)
    }

    /// Whether a log that was just opened is certain to be the listed one.
    pub fn has(self, log: &Log) -> bool {
        log.changes_when_added() <= self.log_changes
    }

    /// The topics that are known to have changed since, which is none after very many changes. Use it only for work that does
    /// a successor no harm.
    pub fn changed_topics(self) -> BTreeSet<Topic> {
        let [changes, _] = self.store.topic_changes();
        changes.since(self.log_changes).unwrap_or_default()
    }

    pub async fn find(self, id: &LogId) -> Result<Option<Log>, OperationError> {
        Ok(self.store.find_for_reading(&id.topic, id.range).await?.filter(|log| self.has(log)))
    }
}
