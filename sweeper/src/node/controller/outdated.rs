//! Remembers the partitions whose last leader kept more than this node's policy does.
//!
//! Such a policy is known to be outdated, so it deletes nothing when this node is elected. That lasts until a leader
//! sends a policy that it is safe under, or until someone sets those fields on this node while it leads.

use super::Controller;
use crate::node::endangering::deletion_policy;
use crate::node::error::Result;
use crate::node::markers;
use crate::passes::decide::DeletionPolicy;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use strandline::{LogId, Topic};

/// Other changes to topics wait for no more than these.
const PARTITIONS_PER_SESSION: usize = 128;

#[derive(Debug, Default)]
pub(super) struct LeadersPolicies {
    /// The changes that are not stored yet. They apply at once, even if the disk is full.
    unsaved: Mutex<BTreeMap<LogId, Option<DeletionPolicy>>>,
    pub changes: AtomicU64,
}

impl Controller {
    /// What a topic's policy deletes once no hold applies. `None` if the application keeps the bindings. Does not block.
    pub(crate) fn deletion_policy(&self, topic: &Topic) -> Option<DeletionPolicy> {
        let drive = self.drives().first().filter(|drive| drive.store.config().host.is_none())?.clone();
        Some(deletion_policy(&self.stored_policies().get(topic), drive.store.policies().default_retention()))
    }

    fn leaders_policy(&self, log: &LogId) -> Option<DeletionPolicy> {
        let unsaved = self.leaders.unsaved.lock().get(log).copied();
        unsaved.unwrap_or_else(|| markers::leaders_policy(&self.stored_policies(), log))
    }

    /// The first field by which this node's policy endangers what `leaders` keeps.
    fn risk(&self, topic: &Topic, leaders: &DeletionPolicy) -> Option<&'static str> {
        leaders.risks(&self.deletion_policy(topic)?).next()
    }

    /// The policy of the partition's last leader and the field in which this node's is outdated. Does not block.
    pub(super) fn outdated(&self, log: &LogId) -> Option<(DeletionPolicy, &'static str)> {
        let leaders = self.leaders_policy(log)?;
        Some((leaders, self.risk(&log.topic, &leaders)?))
    }

    /// Returns whether that is a change.
    fn set_leaders_policy(&self, log: &LogId, policy: Option<DeletionPolicy>) -> bool {
        let is_change = self.leaders_policy(log) != policy;
        if is_change {
            self.leaders.unsaved.lock().insert(log.clone(), policy);
            self.leaders.changes.fetch_add(1, SeqCst);
        }
        is_change
    }

    /// Notes the policies that leaders have sent, and starts to store those that matter. Does not block.
    pub(super) fn note_leaders_policies(&self, sent: Vec<(LogId, DeletionPolicy)>) {
        let mut has_changed = false;
        for (log, policy) in sent {
            has_changed |= self.set_leaders_policy(&log, self.risk(&log.topic, &policy).map(|_| policy));
        }
        if has_changed {
            let controller = self.shared();
            // Without a thread, the node's monitor stores them.
            drop(self.member_changes.try_run(move || controller.save_leaders_policies()));
        }
    }

    /// Lets these topics delete by the fields that someone has just chosen. On a replica, the leader's policy still counts.
    pub(crate) fn trust_fields(&self, topics: &[Topic], is_chosen: impl Fn(&str) -> bool) {
        for topic in topics {
            let mut logs = markers::with_leaders_policy(&self.stored_policies(), topic);
            logs.extend(self.leaders.unsaved.lock().keys().filter(|log| log.topic == *topic).cloned());
            for log in self.find_all(logs).unwrap_or_default() {
                if !log.is_replica()
                    && let Some((leaders, own)) = self.leaders_policy(log.id()).zip(self.deletion_policy(topic))
                {
                    let leaders = leaders.adopting(&own, &is_chosen);
                    self.set_leaders_policy(log.id(), self.risk(topic, &leaders).map(|_| leaders));
                }
            }
        }
        self.save_leaders_policies();
    }

    /// Stores what is unsaved. The node's monitor repeats this after a failure.
    pub(crate) fn save_leaders_policies(&self) {
        let logs = Vec::from_iter(self.leaders.unsaved.lock().keys().cloned());
        if let Err(error) = logs.chunks(PARTITIONS_PER_SESSION).try_for_each(|some| self.save_some(some)) {
            tracing::debug!(%error, "cannot store the policies of the leaders yet");
        }
    }

    fn save_some(&self, logs: &[LogId]) -> Result<()> {
        let mut session = self.session();
        // The edits must follow from the latest layout.
        session.sync();
        let mut edits = Vec::new();
        let mut saved = Vec::new();
        for log in logs {
            let Some(policy) = self.leaders.unsaved.lock().get(log).copied() else { continue };
            saved.push((log, policy));
            // A topic's deletion removes its markers.
            if session.is_reserved(&log.topic) {
                continue;
            }
            session.include(&log.topic)?;
            if !session.partitions(&log.topic)?.is_empty() {
                edits.extend(markers::set_leaders_policy(&session.stored_policies(), log, policy));
            }
        }
        session.edit_members(edits)?;
        let mut unsaved = self.leaders.unsaved.lock();
        for (log, policy) in saved {
            if unsaved.get(log) == Some(&policy) {
                unsaved.remove(log);
            }
        }
        Ok(())
    }
}
