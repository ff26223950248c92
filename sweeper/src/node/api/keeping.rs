//! Keeps records from retention, compaction and trims, until a cluster has saved the receipts that they carry.

use super::Node;
use crate::node::clock;
use crate::node::error::{Reason, Result};
use crate::passes::decide::Pin;
use crate::passes::inputs::pins::PIN_BYTES_MAX;
use std::time::Duration;
use strandline::{Log, Offset, Stage};

const HOLDER: &str = "unsaved receipts";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Node {
    /// Whether it is safe to rely on [`Node::keep_from`] for new records. Each copy compacts by itself, and a disk that is
    /// filling up may soon have to delete records before it can save anything. Only a result from while the records are
    /// kept is certain, since replicas then do not begin to compact.
    #[must_use]
    pub fn can_keep(&self, log: &Log) -> bool {
        self.common.pins.get().is_some()
            && !self.stored_policies().cleanup(&log.id().topic).compacts()
            && self.controller.drive_of(log.id()).is_ok_and(|drive| drive.store.pressure().stage == Stage::Calm)
    }

    /// Keeps this copy's records from an offset on, or stops keeping any. This is not stored. Does not block.
    pub fn keep_from(&self, log: &Log, from: Option<Offset>) {
        // A later topic may have the name of a deleted one.
        let Some(pins) = self.common.pins.get().filter(|_| !log.is_deleted()) else { return };
        match from {
            Some(from) => {
                pins.hold(log.id(), Pin { holder: HOLDER.to_owned(), from, bytes_max: PIN_BYTES_MAX });
                self.replication().note_unsaved_receipts(log);
            }
            None => {
                pins.let_go(log.id(), HOLDER);
                self.replication().note_saved_receipts(log);
            }
        }
        // Producers may be waiting for the release of what is consumed.
        if self.stored_policies().is_queue(&log.id().topic)
            && let Ok(drive) = self.controller.drive_of(log.id())
        {
            drive.note_consumption(log);
        }
    }

    /// Waits until no record below `before` is kept, at most for the node's timeout.
    pub(super) async fn until_trimmable(&self, log: &Log, before: Offset) -> Result<()> {
        let Some(pins) = self.common.pins.get() else { return Ok(()) };
        let is_kept = |pin: &Pin| pin.holder == HOLDER && pin.from < before.min(log.latest());
        let started = clock::now();
        while pins.of(log.id(), 0).iter().any(is_kept) {
            if clock::since(started) > self.replication().timeout() {
                let why = format!("log {} cannot be trimmed until its replicas confirm its receipts", log.id());
                return Err(Reason::Unconfirmed.because(why));
            }
            self.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
