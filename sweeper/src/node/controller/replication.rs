//! Connects replication to the node's drives.

use super::{Controller, Joining};
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::node::replication::Host;
use crate::passes::decide::DeletionPolicy;
use crate::passes::inputs::policy::{deletion_policy, in_force};
use futures_util::future::BoxFuture;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use strandline::outlined::boxed_send;
use strandline::{Log, LogId, OperationError, Policies, Topic};

impl Host for Weak<Controller> {
    fn drive_of(&self, log: &LogId) -> Result<Drive> {
        self.upgrade().ok_or(OperationError::Closed)?.drive_of(log)
    }

    fn find(&self, log: &LogId) -> Result<Option<Log>> {
        Ok(self.upgrade().ok_or(OperationError::Closed)?.find_all([log.clone()])?.pop())
    }

    fn policy_of(&self, topic: &Topic) -> Option<DeletionPolicy> {
        let controller = self.upgrade()?;
        // Asking for the bindings that an application keeps would block.
        let drive = controller.drives().first().filter(|drive| drive.store.config().host.is_none())?.clone();
        let policies = controller.stored_policies();
        Some(deletion_policy(&drive.store, &policies, topic, &in_force(&policies, topic, drive.defaults(), None)))
    }

    fn policy_version(&self) -> [u64; 2] {
        let Some(controller) = self.upgrade() else { return [0; 2] };
        let [changes, base] = controller.version();
        [changes + controller.leaders.changes.load(SeqCst), base]
    }

    fn note_leaders_policies(&self, sent: Vec<(LogId, DeletionPolicy)>) {
        if let Some(controller) = self.upgrade() {
            controller.note_leaders_policies(sent);
        }
    }

    fn outdated(&self, log: &LogId) -> Option<(DeletionPolicy, &'static str)> {
        self.upgrade()?.outdated(log)
    }

    fn policies(&self) -> Arc<Policies> {
        self.upgrade().map(|controller| controller.stored_policies()).unwrap_or_default()
    }

    fn add_members(&self, log: &Log, groups: Vec<String>) -> BoxFuture<'static, Result<()>> {
        let controller = self.upgrade();
        let joining = Joining { log: log.clone(), groups, is_declared: false };
        boxed_send(async move { controller.ok_or(OperationError::Closed)?.add_members(joining).await })
    }

    fn remove_member(&self, log: &Log, group: &str) -> BoxFuture<'static, Result<()>> {
        let controller = self.upgrade();
        let log = log.clone();
        let group = group.to_owned();
        boxed_send(async move { controller.ok_or(OperationError::Closed)?.remove_member(&log, &group).await })
    }

    fn note_promotion(&self, log: &Log) {
        if let Some(controller) = self.upgrade() {
            controller.claims.note_move(None, log, crate::node::claims::Move::Promotion);
        }
    }

    fn note_deletion(&self, log: &Log, group: &str) {
        if let Some(controller) = self.upgrade() {
            controller.claims.note_deletion(group, &log.id().topic, Some(log.id().partition.get()));
        }
    }

    fn between_rounds(&self, work: &mut dyn FnMut()) {
        if let Some(controller) = self.upgrade() {
            let _paused = controller.atomic.pause(self);
            work();
        }
    }
}
