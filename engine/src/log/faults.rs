//! The reads and appends that have failed for a lasting reason, for health reports.

use super::SharedLog;
use super::health::Health;
use crate::error::{AppendError, ReadError};
use crate::id::{LogId, Offset, SegmentId};
use crate::pending::Observer;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use strandline_disk::{DiskError, Errno};

/// Whether a failed log resumes without a reopening of the store.
type IsResumable = bool;

/// The most failed reads that a shard remembers.
const READS_MAX: usize = 256;

#[derive(Debug)]
struct FailedAppend {
    log: Arc<SharedLog>,
    end: Offset,
    error: AppendError,
}

#[derive(Debug)]
struct FailedLog {
    log: Weak<SharedLog>,
    cause: DiskError,
    is_resumable: IsResumable,
}

/// The faults of one shard.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    reads: Mutex<BTreeMap<SegmentId, (Offset, ReadError)>>,
    /// The segments in which a read or a scrub has found corruption, each with the offset after it.
    corruptions: Mutex<BTreeMap<SegmentId, Offset>>,
    appends: Mutex<BTreeMap<LogId, FailedAppend>>,
    logs: Mutex<BTreeMap<LogId, FailedLog>>,
    /// Replicas that were accepted without comparing their contents, and up to which offset.
    unverified: Mutex<BTreeMap<LogId, (Weak<SharedLog>, Offset)>>,
}

impl Faults {
    /// Forgets the failures of writes, before a recovery.
    pub(crate) fn clear(&self) {
        self.appends.lock().clear();
        self.logs.lock().clear();
    }
    /// Remembers the error, unless it is the caller's fault or disk pressure already reports it.
    #[cold]
    pub(crate) fn note_append(&self, log: &Arc<SharedLog>, error: &AppendError) {
        use AppendError::*;
        if matches!(
            error,
            Failed { .. }
                | Latched { .. }
                | DiskFull { .. }
                | Prepare { .. }
                | Host { .. }
                | Reopen { .. }
                | TooManyOpen { .. }
                | Exhausted { .. }
        ) {
            let failed = FailedAppend { log: log.clone(), end: log.bounds().written_end, error: error.clone() };
            self.appends.lock().insert(log.id.clone(), failed);
        }
    }

    /// The last error of each log that has stored nothing since.
    pub(crate) fn appends(&self) -> Vec<AppendError> {
        let mut appends = self.appends.lock();
        appends.retain(|_, failed| failed.log.is_open() && failed.log.bounds().written_end <= failed.end);
        appends.values().map(|failed| failed.error.clone()).collect()
    }

    /// Records why a log rejects appends, or that it has recovered.
    #[cold]
    pub(crate) fn set_health(&self, log: &Arc<SharedLog>, health: &Health) {
        match health.failure() {
            Some(failure) => {
                let (cause, is_resumable) = (failure.source.clone(), health.is_resumable());
                self.logs.lock().insert(log.id.clone(), FailedLog { log: Arc::downgrade(log), cause, is_resumable })
            }
            None => self.logs.lock().remove(&log.id),
        };
    }

    /// The logs that reject appends, whether or not one was tried.
    pub(crate) fn logs(&self) -> Vec<(LogId, DiskError, IsResumable)> {
        let mut logs = self.logs.lock();
        logs.retain(|_, failed| failed.log.upgrade().is_some_and(|log| log.is_open()));
        logs.iter().map(|(id, failed)| (id.clone(), failed.cause.clone(), failed.is_resumable)).collect()
    }

    pub(crate) fn note_unverified(&self, log: &Arc<SharedLog>, end: Offset) {
        self.unverified.lock().insert(log.id.clone(), (Arc::downgrade(log), end));
    }

    /// The replicas that still have records which could not be compared with their leader's.
    pub(crate) fn unverified(&self) -> Vec<LogId> {
        let mut logs = self.unverified.lock();
        logs.retain(|_, (log, end)| log.upgrade().is_some_and(|log| log.is_open() && log.bounds().start < *end));
        logs.keys().cloned().collect()
    }

    pub(crate) fn forget_unverified(&self, log: &LogId) {
        self.unverified.lock().remove(log);
    }

    /// The last failed read of each segment.
    pub(crate) fn reads(&self) -> BTreeMap<SegmentId, (Offset, ReadError)> {
        self.reads.lock().clone()
    }

    pub(crate) fn forget_read(&self, segment: &SegmentId) {
        self.reads.lock().remove(segment);
    }

    #[cold]
    pub(crate) fn note_corruption(&self, segment: &SegmentId, end: Offset) {
        let mut corruptions = self.corruptions.lock();
        if corruptions.len() >= READS_MAX {
            corruptions.pop_first();
        }
        let known = corruptions.entry(segment.clone()).or_insert(end);
        *known = end.max(*known);
    }

    pub(crate) fn corruptions(&self) -> BTreeMap<SegmentId, Offset> {
        self.corruptions.lock().clone()
    }

    pub(crate) fn forget_corruption(&self, segment: &SegmentId) {
        self.corruptions.lock().remove(segment);
        self.forget_read(segment);
    }
}

impl<T> Observer<Result<T, ReadError>> for Faults {
    fn observe(&self, offset: u64, result: &Result<T, ReadError>) {
        let Err(error) = result else { return };
        if let ReadError::Corrupt { segment, .. } | ReadError::Disk { segment, .. } | ReadError::Key { segment, .. } =
            error
        {
            match error {
                ReadError::Corrupt { to, .. } => self.note_corruption(segment, *to),
                ReadError::Disk { source, .. } if source.errno == Errno::IO => {
                    self.note_corruption(segment, Offset(offset.saturating_add(1)));
                }
                _ => {}
            }
            let mut reads = self.reads.lock();
            if reads.len() < READS_MAX || reads.contains_key(segment) {
                reads.insert(segment.clone(), (Offset(offset), error.clone()));
            }
        }
    }
}
