//! Deletes the consumed records of queues whose producers may be waiting.
//!
//! A commit does that before it returns. The drive's maintenance does it too: just after a commit has taken effect, since
//! its caller may be gone, and on each tick, for every other cause.

use crate::node::drive::Drive;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::outlined::boxed_send;
use strandline::{Log, LogId, Stage};

/// The partitions whose commits maintenance has yet to look at.
pub(super) type Committing = Mutex<BTreeMap<LogId, Log>>;

impl Drive {
    fn may_refuse_producers(&self, log: &Log) -> bool {
        log.has_long_backlog() || self.store.pressure().stage != Stage::Calm
    }

    /// Returns what to call once a commit in these partitions has taken effect, if anything. That call does not block.
    pub(in crate::node) fn release_later<'a>(
        &self,
        logs: impl Iterator<Item = &'a Log>,
    ) -> Option<Box<dyn FnOnce() + Send>> {
        let logs = Vec::from_iter(logs.filter(|log| self.may_refuse_producers(log)).cloned());
        if logs.is_empty() || !self.is_started() {
            return None;
        }
        let state = Arc::downgrade(&self.state);
        Some(Box::new(move || {
            let Some(state) = state.upgrade() else { return };
            let mut committing = state.offsets.committing.lock();
            let is_first = committing.is_empty();
            committing.extend(logs.into_iter().map(|log| (log.id().clone(), log)));
            drop(committing);
            if is_first {
                state.workers.lock().wake();
            }
        }))
    }

    pub(in crate::node::drive) fn has_commits_to_release(&self) -> bool {
        !self.state.offsets.committing.lock().is_empty()
    }

    pub(in crate::node::drive) fn release_commits(&self) {
        let logs = std::mem::take(&mut *self.state.offsets.committing.lock());
        self.release_own(logs.into_values().collect());
    }

    /// Releases every queue that may be refusing producers.
    pub(in crate::node::drive) fn release_all(&self) {
        let is_short_of_space = self.store.pressure().stage != Stage::Calm;
        let state = self.state.offsets.state.lock();
        let logs = state.logs.values().flatten().filter(|log| is_short_of_space || log.has_long_backlog());
        let logs = Vec::from_iter(logs.cloned());
        drop(state);
        self.release_own(logs);
    }

    fn release_own(&self, mut logs: Vec<Log>) {
        // The store does not know the bindings that an application keeps.
        let is_known = self.store.config().host.is_none();
        let policies = self.store.policies().stored();
        logs.retain(|log| {
            let may_be_queue =
                if is_known { policies.expires_consumed(&log.id().topic) } else { log.has_long_backlog() };
            may_be_queue && log.is_open() && log.check_leader().is_ok()
        });
        drop(policies);
        if !logs.is_empty() && self.has_current_offsets() {
            self.release_now(&logs);
        }
    }

    /// Releases queues after a commit in them. Once polled, it finishes even if the future is dropped.
    pub(in crate::node) async fn release(&self, logs: Vec<Log>) {
        if logs.iter().any(|log| self.is_urgent(log)) {
            let release = move |drive: &Drive| {
                drive.release_now(&logs);
                Ok(())
            };
            // The commit has succeeded, even if the drive goes offline now.
            _ = boxed_send(self.call_async(release)).await;
            return;
        }
        for log in &logs {
            self.note_consumption(log);
        }
    }

    fn release_now(&self, logs: &[Log]) {
        let urgent = Vec::from_iter(logs.iter().filter(|log| self.is_urgent(log)).map(|log| log.id().clone()));
        if let Some(sweeper) = self.sweeper() {
            sweeper.delete_from(&urgent);
        }
        for log in logs {
            self.note_consumption(log);
        }
    }

    /// A small share is left to a pass, so that not every commit of a long backlog waits for a trim.
    fn is_urgent(&self, log: &Log) -> bool {
        log.has_long_backlog() && self.consumed_records(log) > log.latest().0.saturating_sub(log.earliest().0) / 8
    }
}
