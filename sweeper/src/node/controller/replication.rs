//! Connects replication to the node's drives.

use super::Controller;
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::node::replication::Host;
use crate::passes::decide::DeletionPolicy;
use crate::passes::inputs::policy::{deletion_policy, in_force};
use std::sync::Weak;
use strandline::policy::FORMAT_6_LEVEL;
use strandline::{Log, LogId, OperationError, Topic};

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
        self.upgrade().map(|controller| controller.version()).unwrap_or_default()
    }

    fn drives_in_format_6(&self) -> usize {
        let drives = self.upgrade().map(|controller| controller.drives()).unwrap_or_default();
        drives.iter().filter(|drive| drive.store.policies().stored().levels.fields >= FORMAT_6_LEVEL).count()
    }

    fn between_rounds(&self, work: &mut dyn FnMut()) {
        if let Some(controller) = self.upgrade() {
            let _paused = controller.atomic.pause(self);
            work();
        }
    }
}
