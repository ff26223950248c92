//! What a front end needs to build an atomic write.

use super::Node;
use super::offsets::Change;
use crate::atomic::Write;
use crate::node::drive::{Author, Drive};
use crate::node::error::{Reason, Result};
use crate::node::rows::Row;
use strandline::Log;
use strandline::policy::FORMAT_5_LEVEL;

#[doc(hidden)]
impl Node {
    /// The drive of a log, which must be of this node and have format 5.
    pub fn drive_in_format_5(&self, log: &Log) -> Result<Drive> {
        let drive = self.controller.drives().iter().find(|drive| drive.store.owns(log)).cloned();
        let drive = drive.ok_or_else(|| match log.is_available() {
            true => Reason::NoSuchTopic.because(format!("partition {} is not of this store: open it again", log.id())),
            false => Reason::DriveOffline.because(format!("the drive of partition {} is offline", log.id())),
        })?;
        if !drive.store.is_available() {
            return Err(drive.offline());
        }
        if drive.store.policies().stored().levels.fields < FORMAT_5_LEVEL {
            return Err(Reason::NotFinalized
                .because("atomic writes and roles need format 5: run `strandline upgrade --finalize`"));
        }
        Ok(drive)
    }

    /// Checks a commit. Returns its drive, that drive's log of offsets, and the row to append there.
    pub async fn prepare_commit(&self, group: &str, change: &Change) -> Result<(Drive, Log, Row)> {
        let changes = std::slice::from_ref(change);
        let (_, (drive, _)) = self.check_commit(group, changes)?.pop_first().expect("one change has one drive");
        loop {
            if let Some(log) = drive.offsets_log(changes)? {
                let row = drive.offset_row(group, change, Author::Consumer);
                return Ok((drive, log, row));
            }
            drive.store.unless_offline(drive.prepare_offsets_async()).await.ok_or_else(|| drive.offline())??;
        }
    }

    /// Queues a write. The first write on a drive creates that drive's intent log.
    pub async fn write_atomically(&self, write: Write) -> Result<()> {
        let mut checked: Vec<Drive> = Vec::new();
        for log in &write.logs {
            if !checked.iter().any(|drive| drive.store.owns(log)) {
                checked.push(self.drive_in_format_5(log)?);
            }
        }
        for drive in checked.iter().filter(|drive| !drive.intents().is_open()) {
            drive.call_in_order(Drive::create_intent_log).await?;
        }
        self.controller.write_atomically(write)
    }
}
