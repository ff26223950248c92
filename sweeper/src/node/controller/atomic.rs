//! Connects atomic writes to the node's drives.

use super::Controller;
use crate::node::atomic::{Drives, Participant, Write};
use crate::node::drive::Drive;
use crate::node::error::Result;
use std::sync::Weak;

impl Drives for Weak<Controller> {
    fn list(&self) -> Vec<Participant> {
        let drives = self.upgrade().map(|controller| controller.drives()).unwrap_or_default();
        let participant = |drive: &Drive| Participant {
            number: drive.number,
            store: drive.store.clone(),
            intents: drive.intents().clone(),
        };
        drives.iter().map(participant).collect()
    }

    fn is_retired(&self, number: usize) -> bool {
        self.upgrade().is_some_and(|controller| {
            controller.only().is_some()
                || controller.layout.lock().drives.get(number).is_none_or(|drive| drive.is_retired)
        })
    }

    fn note_applied(&self, number: usize) {
        // After an error, the drive's own thread reads them.
        _ = self.upgrade().map(|controller| controller.drive(number)?.offsets_position());
    }
}

impl Controller {
    pub(crate) fn write_atomically(&self, write: Write) -> Result<()> {
        Ok(self.atomic.submit(self.own.clone(), write)?)
    }

    pub(super) fn recover_atomic_writes(&self) {
        if let Err(error) = self.atomic.recover(self.own.clone()) {
            tracing::warn!(%error, "an interrupted atomic write is not retried until the next one starts");
        }
    }

    /// Blocks the logs of a drive's unfinished writes, before it takes appends.
    pub(super) fn load_atomic_writes(&self, drive: &Drive) -> std::io::Result<()> {
        let has_work = drive.intents().load(&drive.store).map_err(std::io::Error::other)?;
        if has_work { self.atomic.recover_soon(self.own.clone()) } else { Ok(()) }
    }
}
