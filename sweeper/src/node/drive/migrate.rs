//! Takes over what a drive's internal topics kept in earlier formats, after the engine has migrated its store.
//!
//! Each step finds its work in the data and not in a format number, and can be repeated. So a crash or a full disk only
//! delays it, and it also covers a drive that returns later and a restore of an old backup or bucket.
//!
//! The rest of a node needs no step. Every drive layout decodes as it is, and the groups of a queue of format 6 become
//! its members like any others that have offsets.

use super::Drive;
use super::backup::is_uploaded;
use super::lifecycle::Exclusive;
use crate::internal::{self, BACKUP_TOPIC, OFFSETS_TOPIC, STATE_TOPIC};
use crate::node::error::Result;
use crate::node::rows::{RawRows, Row, append_rows};
use strandline::{Log, Offset, Rows, StoredRecord};

/// The key that is set before a copy and deleted after it.
const COPYING: &[u8] = b"copying";

fn append_copy(log: &Log, rows: impl IntoIterator<Item = Row>) -> Result<()> {
    let start = (COPYING.to_vec(), Some(Vec::new()));
    append_rows(log, &Vec::from_iter([start].into_iter().chain(rows).chain([(COPYING.to_vec(), None)])))
}

#[derive(Default)]
struct Copies {
    partial: Option<RawRows>,
    last_complete: RawRows,
}

impl Rows for Copies {
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>) {
        match &mut self.partial {
            partial if key == COPYING => *partial = Some(RawRows::new()),
            Some(rows) => rows.put(key, record),
            None => {}
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(rows) = self.partial.take_if(|_| key == COPYING) {
            self.last_complete = rows;
        }
    }
}

fn read_copies(log: &Log) -> Result<Copies> {
    let mut copies = Copies::default();
    log.table().catch_up(&mut copies)?;
    Ok(copies)
}

/// Format 3 uploaded no compacted topic, so it wrote full copies of the consumer offsets into an ordinary one.
pub(super) fn has_offset_copies(drive: &Drive) -> Result<bool> {
    Ok(drive.find_internal(BACKUP_TOPIC)?.is_some())
}

/// Fills the offsets' log from the last copy if it is empty, as after a restore, or if that was interrupted.
pub(super) fn import_offset_copies(drive: &Exclusive<'_>, offsets: &Log) -> Result<()> {
    let Some(copies) = drive.find_internal(BACKUP_TOPIC)? else { return Ok(()) };
    let is_missing = offsets.earliest() == offsets.latest() || read_copies(offsets)?.partial.is_some();
    // A read-only restore is fenced.
    if !is_missing || offsets.stats().wait()?.fence.is_some() {
        return Ok(());
    }
    append_copy(offsets, read_copies(&copies)?.last_complete.into_iter().map(|(key, value)| (key, Some(value))))
}

/// Deletes the copies once the bucket has the offsets' own topic.
pub(super) fn discard_offset_copies(drive: &Drive) -> Result<()> {
    let topic = internal::topic(BACKUP_TOPIC);
    // Offsets that are not loaded may be an unfinished import.
    if drive.store.policies().stored().bindings.contains_key(&topic)
        && drive.store.config().bucket().is_some()
        && drive.offsets_position()? > Offset(0)
        && let Some(offsets) = drive.find_internal(OFFSETS_TOPIC)?
        && is_uploaded(drive, &offsets)?
    {
        drive.exclusive().discard(&topic)?;
    }
    Ok(())
}

/// Whether a commit without a stamp is later than the record with which a restored log continues at `restored_end`.
/// Releases before format 4 wrote no stamps, even when they ran on a store that a later one had restored.
pub(super) fn was_committed_after_restore(log: &Log, restored_end: Offset, committed_at_ms: u64) -> bool {
    let Ok(read) = log.read(restored_end, 1).wait() else { return false };
    read.batches.first().is_some_and(|batch| batch.store_time_ms() < committed_at_ms)
}

impl Drive {
    /// Gives existing topics with internal names their policy, which an earlier release may have left out.
    pub(in crate::node) fn protect_internal_topics(&self) -> Result<()> {
        for name in [OFFSETS_TOPIC, STATE_TOPIC] {
            if self.find_internal(name)?.is_some() {
                self.exclusive().internal_log(name)?;
            }
        }
        Ok(())
    }
}
