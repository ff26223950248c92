//! Connects replication to the node's drives.

use super::Controller;
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::node::replication::Host;
use std::sync::Weak;
use strandline::policy::FORMAT_6_LEVEL;
use strandline::{Log, LogId, OperationError};

impl Host for Weak<Controller> {
    fn drive_of(&self, log: &LogId) -> Result<Drive> {
        self.upgrade().ok_or(OperationError::Closed)?.drive_of(log)
    }

    fn find(&self, log: &LogId) -> Result<Option<Log>> {
        Ok(self.upgrade().ok_or(OperationError::Closed)?.find_all([log.clone()])?.pop())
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
