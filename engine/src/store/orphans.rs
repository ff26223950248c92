//! The orphan API, for sweepers and operators. It lists the root directory and the manifest's segments, and
//! quarantines, restores and deletes orphans.

use super::store::Store;
use super::wait::wait_while;
use crate::error::{OperationError, OrphanError};
use crate::host::{Host, HostForgotten, HostStandings};
use crate::id::{SegmentId, StoreId, Uid};
use crate::layout;
use crate::outlined;
use crate::pending::{Answer, NoResponse, Pending, pair};
use crate::removal::reclaim::evidence::{self, Evidence};
use crate::shard::protocol::{
    Class, Command, HeldRecord, ObservedDirectory, Operation, OrphanRequest, OrphanResponse, PurgeReport,
    QuarantineOutcome,
};
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use strandline_disk::cooperate::yield_every;
use strandline_disk::host::RootReader;
use strandline_disk::{DiskError, EntryKind, Name, Stat};

/// Directories quarantined per request, and requests in flight. Concurrent requests share commits and syncs.
const QUARANTINE_BATCH: usize = 128;
const QUARANTINE_DEPTH: usize = 8;
/// Directories per request while appends are running, since renames share workers with the creation of segments.
const PACED_BATCH: usize = 8;

/// Orphans deleted per request, and requests in flight.
const DELETE_BATCH: usize = 1_024;
const DELETE_DEPTH: usize = 4;

/// An entry in the store's root directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootEntry {
    /// The file name, which need not be UTF-8.
    pub name: OsString,
    /// The file type. Symlinks are not followed.
    pub kind: EntryKind,
    /// The ctime in Unix milliseconds, or 0 if unknown.
    pub ctime_ms: u64,
}

/// The segments in the manifest. A segment directory that is not listed may be an orphan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedSegments {
    /// The store's identity.
    pub store: StoreId,
    /// Whether both manifest copies were intact when loaded. Do not remove orphans otherwise.
    pub whole: bool,
    /// Each segment and the uid of its file.
    pub segments: Vec<(SegmentId, Uid)>,
    /// Segments being deleted whose directories still exist.
    pub leaving: Vec<SegmentId>,
    /// Segments being created whose directories already exist.
    pub making: Vec<SegmentId>,
}

/// An orphan quarantined in `trash/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingOrphan {
    /// The uid to pass to [`Store::restore_orphan`].
    pub uid: Uid,
    /// The original directory name.
    pub name: String,
    /// The total size of its files, or `None` if unreadable.
    pub bytes: Option<u64>,
    /// When quarantine began, in Unix milliseconds, or 0 if unknown.
    pub since_ms: u64,
    /// The earliest deletion time, in Unix milliseconds.
    pub until_ms: u64,
}

impl Store {
    /// Lists the root directory on the calling thread, without blocking any shard.
    ///
    /// # Errors
    /// Any file system error.
    pub fn survey_root(&self) -> Result<Vec<RootEntry>, DiskError> {
        let entry = |(name, Stat { kind, ctime_ms, .. })| RootEntry { name, kind, ctime_ms };
        Ok(self.root_reader()?.entries()?.into_iter().map(entry).collect())
    }

    /// Identifies a directory under the root from up to 16 file headers, read on the calling thread. Returns `None` if
    /// it does not exist. Symlinks and mount points are not followed and yield [`Evidence::Unread`].
    #[must_use]
    pub fn evidence_in(&self, name: &OsStr) -> Option<Evidence> {
        let Ok(root_reader) = self.root_reader() else { return Some(Evidence::Unread) };
        let first_block = |file: &Name| root_reader.first_block(&[name, OsStr::new(file.as_str())]).ok();
        match root_reader.list(&[name]) {
            Ok(entries) => Some(evidence::judge(entries, first_block).evidence),
            Err(error) if error.is_absent() => None,
            Err(_) => Some(Evidence::Unread),
        }
    }

    /// Lists the manifest's segments.
    ///
    /// # Errors
    /// [`OrphanError::Operation`].
    pub fn listed_segments(&self) -> Result<ListedSegments, OrphanError> {
        let listed = self.orphan_request(|reply| OrphanRequest::Listed { reply })?;
        let segments = listed
            .segments
            .iter()
            .inspect(yield_every(1024))
            .map(|(log, seq, uid)| (SegmentId { log: log.clone(), seq }, uid))
            .collect();
        Ok(ListedSegments {
            store: listed.store,
            whole: listed.whole,
            segments,
            leaving: listed.leaving,
            making: listed.making,
        })
    }

    /// Quarantines a directory that belongs to no segment. Checks that it still matches `seen`, records it durably and
    /// moves it to `trash/UID` until at least `hold_until_ms` (Unix time). A missing directory is not an error.
    ///
    /// # Errors
    /// [`OrphanError`]. The directory is left in place.
    pub fn give_up_directory(
        &self,
        name: &str,
        seen: ObservedDirectory,
        hold_until_ms: u64,
    ) -> Result<QuarantineOutcome, OrphanError> {
        let directories = vec![(name.to_owned(), seen)];
        let each = self.orphan_request(|reply| OrphanRequest::Quarantine { directories, hold_until_ms, reply })?;
        each.into_iter().next().unwrap_or(Err(OperationError::Closed.into()))
    }

    /// The batch form of [`Store::give_up_directory`], sharing manifest commits and syncs. Results are in input order.
    pub fn give_up_directories(
        &self,
        directories: impl IntoIterator<Item = (String, ObservedDirectory)>,
        hold_until_ms: u64,
    ) -> Vec<Result<QuarantineOutcome, OrphanError>> {
        let (mut directories, mut waiting, mut results) = (directories.into_iter(), VecDeque::new(), Vec::new());
        let results_of = |(count, pending): (usize, OrphanResponse<Pending<_>>)| {
            // If the whole request failed, each of its directories gets the error.
            let each: OrphanResponse<Vec<_>> = pending.and_then(Pending::wait);
            each.unwrap_or_else(|error| vec![Err(error); count])
        };
        loop {
            let (batch_size, parts) =
                if self.paces_orphans() { (PACED_BATCH, 1) } else { (QUARANTINE_BATCH, QUARANTINE_DEPTH) };
            let directories: Vec<_> = directories.by_ref().take(batch_size).collect();
            if directories.is_empty() {
                break;
            }
            while waiting.len() >= parts {
                results.extend(waiting.pop_front().into_iter().flat_map(results_of));
            }
            let count = directories.len();
            let pending =
                self.start_orphan_request(|reply| OrphanRequest::Quarantine { directories, hold_until_ms, reply });
            waiting.push_back((count, pending));
        }
        results.extend(waiting.into_iter().flat_map(results_of));
        results
    }

    /// Like [`Store::give_up_directory`], for a segment that the manifest lists but the application does not. It must
    /// be the oldest in its log and match `uid`. An active segment is fenced and sealed first.
    ///
    /// # Errors
    /// [`OrphanError`]. The segment is left in place.
    pub fn give_up_segment(
        &self,
        segment: &SegmentId,
        uid: Uid,
        hold_until_ms: u64,
    ) -> Result<QuarantineOutcome, OrphanError> {
        let Some(log) = self.find(&segment.log.topic, segment.log.partition)? else {
            return Ok(QuarantineOutcome::Absent);
        };
        let request = || {
            let (reply, pending) = pair();
            log.submit_operation(Operation::Quarantine { seq: segment.seq, uid, hold_until_ms, reply });
            pending.wait()
        };
        match request() {
            Err(OrphanError::Operation(OperationError::NotSealed { .. })) => {
                log.fence(None).wait()?;
                log.seal().wait()?;
                request()
            }
            result => result,
        }
    }

    /// Lists the quarantined orphans.
    ///
    /// # Errors
    /// [`OrphanError::Operation`].
    pub fn held_orphans(&self) -> Result<Vec<WaitingOrphan>, OrphanError> {
        let held = self.orphan_request(|reply| OrphanRequest::Held { reply })?;
        let root_reader = self.root_reader()?;
        Ok(held.into_iter().map(|record| waiting(&root_reader, record)).collect())
    }

    /// Durably moves a quarantined orphan back and returns its directory name. It is still an orphan, so a later sweep
    /// may quarantine it again.
    ///
    /// # Errors
    /// [`OrphanError::NotHeld`], [`OrphanError::Taken`], [`OrphanError::Operation`].
    pub fn restore_orphan(&self, uid: Uid) -> Result<String, OrphanError> {
        self.orphan_request(|reply| OrphanRequest::Restore { uid, reply })
    }

    /// Permanently deletes orphans whose quarantine has ended by `now_ms` (Unix time), and waits for the rate-limited
    /// removal. Nothing else ends a quarantine, not even a full disk or a clock jump.
    ///
    /// # Errors
    /// [`OrphanError::Operation`].
    pub fn remove_held_orphans(&self, now_ms: u64) -> Result<PurgeReport, OrphanError> {
        let (deleted, outcome) = self.remove_held_orphans_while(now_ms, |_| true, || true);
        outcome.map(|()| deleted)
    }

    /// Like [`Store::remove_held_orphans`], for the orphans that `may_delete` accepts, while `keep_going` returns true.
    /// Deletions in progress at cancellation finish in the background and are not reported. Returns the results so far,
    /// and the [`OrphanError::Operation`] that stopped the work, if any.
    pub fn remove_held_orphans_while(
        &self,
        now_ms: u64,
        may_delete: impl Fn(Uid) -> bool,
        keep_going: impl Fn() -> bool,
    ) -> (PurgeReport, Result<(), OrphanError>) {
        let mut deleted = PurgeReport::default();
        let outcome = self.delete_orphans_while(now_ms, &may_delete, &keep_going, &mut deleted);
        (deleted, outcome)
    }

    fn delete_orphans_while(
        &self,
        now_ms: u64,
        may_delete: &dyn Fn(Uid) -> bool,
        keep_going: &dyn Fn() -> bool,
        deleted: &mut PurgeReport,
    ) -> Result<(), OrphanError> {
        let mut due = self.orphan_request(|reply| OrphanRequest::Held { reply })?;
        due.retain(|record| record.until_ms <= now_ms && may_delete(record.uid));
        // Consecutive segments tend to be adjacent on disk, so freeing them together needs fewer discards.
        outlined::sort_by(&mut due, |one, other| one.segment.cmp(&other.segment));
        let (mut waiting, mut outcome) = (VecDeque::new(), Ok(()));
        let mut parts = due.chunks(if self.paces_orphans() { 8 * PACED_BATCH } else { DELETE_BATCH });
        while keep_going() {
            // After an error, start no more requests but wait for those in flight.
            while outcome.is_ok()
                && waiting.len() < DELETE_DEPTH
                && let Some(part) = parts.next()
            {
                let uids = part.iter().map(|record| record.uid).collect();
                match self.start_orphan_request(|reply| OrphanRequest::Purge { uids, now_ms, reply }) {
                    Ok(pending) => waiting.push_back(pending),
                    Err(error) => outcome = Err(error),
                }
            }
            let Some(first) = waiting.pop_front() else { break };
            let Some(result) = wait_while(first, keep_going) else { break };
            match result {
                Ok(PurgeReport { gone, kept }) => {
                    deleted.gone.extend(gone);
                    deleted.kept.extend(kept);
                }
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    /// Calls [`Host::lookup`] for these segments. Returns `None` if `Config::host` is unset.
    #[must_use]
    pub fn ask_host(&self, segments: &[SegmentId]) -> Option<Pending<HostStandings>> {
        self.call_host(|host, reply| host.lookup(segments, reply))
    }

    /// Calls [`Host::forget`] for these expired segments. Returns `None` if `Config::host` is unset.
    #[must_use]
    pub fn have_host_forget(&self, segments: &[SegmentId]) -> Option<Pending<HostForgotten>> {
        self.call_host(|host, reply| host.forget(segments, reply))
    }

    fn paces_orphans(&self) -> bool {
        self.scheduler().is_paced(crate::scheduler::Class::Orphans, self.now().boot_ns)
    }

    fn call_host<T: NoResponse>(&self, request: impl FnOnce(&dyn Host, Answer<T>)) -> Option<Pending<T>> {
        let host = self.host()?;
        let (reply, pending) = pair();
        request(&*host.0, reply);
        Some(pending)
    }

    fn orphan_request<T>(&self, build: impl FnOnce(Answer<OrphanResponse<T>>) -> OrphanRequest) -> OrphanResponse<T> {
        self.start_orphan_request(build)?.wait()
    }

    fn start_orphan_request<T>(
        &self,
        build: impl FnOnce(Answer<OrphanResponse<T>>) -> OrphanRequest,
    ) -> Result<Pending<OrphanResponse<T>>, OrphanError> {
        let queue = self.manifest_queue();
        let admitted = queue.try_admit(Class::Maintenance)?;
        let (reply, pending) = pair();
        queue.push(Command::Orphan { request: build(reply), admitted });
        Ok(pending)
    }
}

fn waiting(root_reader: &RootReader, HeldRecord { uid, segment, until_ms }: HeldRecord) -> WaitingOrphan {
    let directory = layout::uid_directory_name(uid);
    let path = [OsStr::new(layout::TRASH_DIRECTORY), OsStr::new(directory.as_str())];
    let bytes = root_reader.list(&path).and_then(|files| {
        files
            .iter()
            .map(|file| root_reader.stat(&[path[0], path[1], &file.name]).map(|stat| stat.bytes))
            .sum::<Result<u64, _>>()
    });
    let since_ms = root_reader.stat(&path).map_or(0, |stat| stat.ctime_ms);
    let name = layout::directory_name(&segment).as_str().to_owned();
    WaitingOrphan { uid, name, bytes: bytes.ok(), since_ms, until_ms }
}
