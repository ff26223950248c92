//! Gets the consumer offsets into the bucket. From format 4 on, their topic is uploaded like any compacted one. Before
//! that, full copies go into an ordinary topic, where earlier releases look for them.

use super::Drive;
use super::lifecycle::Exclusive;
use crate::internal::{self, BACKUP_TOPIC, OFFSETS_TOPIC, STATE_TOPIC};
use crate::node::clock;
use crate::node::error::Result;
use crate::node::rows::{RawRows, Row, append_rows};
use std::time::{Duration, Instant};
use strandline::policy::{FORMAT_3_LEVEL, FORMAT_4_LEVEL};
use strandline::{Bound, Cleanup, Log, LogError, Offset, Policy, Rows, StoredRecord};

const INTERVAL: Duration = Duration::from_secs(10);
/// How long closing waits for the last upload.
const LAST_UPLOAD: Duration = Duration::from_secs(3);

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

impl Exclusive<'_> {
    /// Fills the offsets' log from the backup if it is empty, as after a restore, or if that was interrupted.
    pub fn import_backup(&self, offsets: &Log) -> Result<()> {
        let Some(backup) = self.find_internal(BACKUP_TOPIC)? else { return Ok(()) };
        let is_missing = offsets.earliest() == offsets.latest() || read_copies(offsets)?.partial.is_some();
        // A read-only restore is fenced.
        if !is_missing || offsets.stats().wait()?.fence.is_some() {
            return Ok(());
        }
        append_copy(offsets, read_copies(&backup)?.last_complete.into_iter().map(|(key, value)| (key, Some(value))))
    }
}

/// Whether the bucket has all sealed segments of a log, and there are some.
fn is_uploaded(drive: &Drive, log: &Log) -> Result<bool> {
    let (_, state) = drive.store.tiers().state_of(Some(log.id().clone())).wait()?;
    let mut sealed = state.records().filter(|(_, record)| record.offsets().is_some()).peekable();
    Ok(sealed.peek().is_some() && sealed.all(|(_, record)| record.tier.location.is_uploaded()))
}

/// Deletes the copies of format 3, once the bucket has the offsets' own topic.
fn discard_copies(drive: &Drive) -> Result<()> {
    let topic = internal::topic(BACKUP_TOPIC);
    if drive.store.policies().stored().bindings.contains_key(&topic)
        && let Some(offsets) = drive.find_internal(OFFSETS_TOPIC)?
        && is_uploaded(drive, &offsets)?
    {
        drive.exclusive().discard(&topic)?;
    }
    Ok(())
}

/// Gives the latest offsets a little time to reach the bucket before the store closes.
fn upload_last(drive: &Drive) -> Result<()> {
    let policies = drive.store.policies();
    let is_copied = |log: &Log| policies.stored().is_copied(&log.id().topic, policies.default_retention());
    let Some(log) = drive.find_internal(OFFSETS_TOPIC)?.filter(is_copied) else { return Ok(()) };
    if drive.sweeper().is_none_or(|sweeper| sweeper.tiering().is_none()) {
        return Ok(());
    }
    log.seal().wait()?;
    let timed_out = || std::io::Error::new(std::io::ErrorKind::TimedOut, "their upload has not finished").into();
    await_upload(drive, &log)?.then_some(()).ok_or_else(timed_out)
}

/// Returns whether the log was uploaded in time.
fn await_upload(drive: &Drive, log: &Log) -> Result<bool> {
    let (started, sweeper) = (clock::now(), drive.sweeper());
    while !is_uploaded(drive, log)? {
        let worker = sweeper.as_ref().and_then(|sweeper| sweeper.tiering());
        let Some(worker) = worker.filter(|_| clock::since(started) < LAST_UPLOAD) else { return Ok(false) };
        worker.nudge();
        clock::sleep(LAST_UPLOAD / 60);
    }
    Ok(true)
}

/// The state of the last full copy of the offsets.
#[derive(Default)]
pub(super) struct Backup {
    written: Option<Instant>,
    /// The position of the offsets' log and the store's count of log changes.
    version: (Offset, u64),
    /// Its log and first offset, until it is uploaded.
    uploading: Option<(Log, Offset)>,
}

impl Backup {
    /// Writes a copy if one is due, and drops the earlier ones once it is uploaded.
    pub fn step(&mut self, drive: &Drive, is_last: bool) -> Result<()> {
        let position = drive.offsets_position()?;

        if position == Offset(0)
            || drive.store.counters().shards_gone > 0
            || drive.store.config().bucket().is_none()
            || drive.store.policies().stored().levels.fields < FORMAT_3_LEVEL
        {
            return Ok(());
        }
        if drive.store.policies().stored().levels.fields >= FORMAT_4_LEVEL {
            return if is_last { upload_last(drive) } else { discard_copies(drive) };
        }
        self.trim_if(drive, is_uploaded)?;
        let version = (position, drive.store.log_changes());
        // The offsets of a deleted topic must not wait, or a restore could apply them to its successor.
        let is_due = is_last
            || version.1 != self.version.1
            || (self.uploading.is_none() && self.written.is_none_or(|at| clock::since(at) >= INTERVAL));
        if is_due && version != self.version {
            let policy = Policy { max_age_ms: Bound::Off, max_bytes: Bound::Off, ..Policy::default() };
            // Checked first, since every attempt to create it is audited. A broker needs a log for its producers too.
            let needed = 1 + usize::from(drive.rolls_like_kafka() && drive.find_internal(STATE_TOPIC)?.is_none());
            let limit = drive.store.config().logs_max;
            if drive.find_internal(BACKUP_TOPIC)?.is_none() && drive.store.log_count() + needed > limit {
                return Err(LogError::TooManyLogs { limit }.into());
            }
            let policy = policy.with_cleanup(Cleanup::Delete).with_remote(true);
            let log = drive.exclusive().ensure_internal(BACKUP_TOPIC, policy)?;
            let version = (position, drive.store.log_changes());
            let first = log.latest();
            append_copy(&log, drive.offset_rows())?;
            log.seal().wait()?;
            *self = Backup { written: Some(clock::now()), version, uploading: Some((log, first)) };
        }
        if is_last { self.trim_if(drive, await_upload) } else { Ok(()) }
    }

    fn trim_if(&mut self, drive: &Drive, is_uploaded: fn(&Drive, &Log) -> Result<bool>) -> Result<()> {
        let Some((log, first)) = &self.uploading else { return Ok(()) };
        if is_uploaded(drive, log)? {
            let trimmed = log.trim(*first).wait();
            self.uploading = None;
            trimmed?;
        }
        Ok(())
    }
}
