//! Uploads segments: one part is read while others are written.

use super::input::PassInput;
use super::logs::ListedLog;
use super::owner::invalid;
use super::report::TierReport;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use strandline::batch::ReadMemory;
use strandline::format::object::{Objects, PART_BYTES};
use strandline::format::remote_edit::{RemoteEdit, UploadState};
use strandline::id::{SegmentId, Uid};
use strandline::manifest::state::{SegmentRecord, State};
use strandline::outlined;
use strandline::remote::{Condition, Location};
use strandline::{Export, OperationError, Tiers, Work};

/// A part that takes longer than this halves the upload window.
const SLOW_PART_MS: u64 = 5_000;
/// A pass starts no further upload after this long, so that its other steps get their turn.
const PASS_MS: u64 = 10_000;
/// This long after `PASS_MS`, a pass also interrupts the current segment, which the next pass resumes.
const OVERTIME_MS: u64 = 50_000;
const UNREADABLE_RETRY_MS: u64 = 60_000;
const WATERMARK_RETRY_MS: u64 = 1_000;
/// For this long after an upload, its objects are trusted without being read back.
const FRESH_MS: u64 = 600_000;
/// The most entries in one manifest commit.
const ENTRIES_MAX: usize = 1_024;

/// Times are since boot, in ms.
#[derive(Debug, Default)]
pub(super) struct Uploader {
    /// The uploads that the manifest lists as in progress.
    uploads: BTreeMap<Uid, Upload>,
    completed_ms: HashMap<Uid, u64>,
    /// How many parts may be in flight, minus one. It grows with each fast write and shrinks after slow or failed ones.
    window: usize,
    /// Counts failed requests, to number `Upload::failure`.
    failures: u64,
    pub copies: super::copies::Copies,
}

#[derive(Debug, Default)]
struct Upload {
    /// The keys that a retry need not write again.
    written: BTreeSet<String>,
    /// The segment's objects and the entry that marks it as uploaded. Set once the whole segment was read.
    read: Option<(Objects, RemoteEdit)>,
    /// Why it could not be read, and when to try again.
    unreadable: Option<(OperationError, u64)>,
    /// The sequence number of its latest failure, which moves its log to the back of the queue.
    failure: u64,
}

impl Upload {
    fn completed(&self) -> Option<&(Objects, RemoteEdit)> {
        self.read.as_ref().filter(|(objects, _)| objects.parts() == self.written.len() as u64)
    }
}

impl Uploader {
    /// The entries for complete uploads, which are committed once the catalog lists them.
    pub(crate) fn unpublished(&self) -> impl Iterator<Item = &RemoteEdit> {
        self.uploads.values().filter_map(Upload::completed).map(|(_, entry)| entry)
    }

    /// The entries for complete uploads that `catalog` lists.
    pub(crate) fn published(&self, catalog: &State) -> Vec<RemoteEdit> {
        let is_listed = |entry: &&RemoteEdit| matches!(entry, RemoteEdit::Moved { segment, uid, .. } if catalog.record(segment).is_some_and(|record| record.uid == *uid));
        self.unpublished().filter(is_listed).take(ENTRIES_MAX).cloned().collect()
    }

    pub(crate) fn can_upload(&self, uid: &Uid) -> bool {
        self.uploads.get(uid).is_none_or(|upload| upload.unreadable.is_none() && upload.completed().is_none())
    }

    /// Whether the segment was uploaded within the last `FRESH_MS`.
    pub(crate) fn is_fresh(&self, uid: &Uid) -> bool {
        self.completed_ms.contains_key(uid)
    }

    pub(crate) fn read_error(&self) -> Option<OperationError> {
        self.uploads.values().find_map(|upload| upload.unreadable.clone()).map(|(error, _)| error)
    }

    /// Forgets the uploads that the manifest records as complete, and those of segments that are gone.
    pub(crate) fn retain(&mut self, state: &State, boot_ms: u64) {
        let records =
            state.logs.values().flat_map(|log| log.segments.values().filter(|record| log.is_readable(record)));
        let started = records.filter(|record| record.tier.location == Location::Uploading);
        self.uploads = outlined::collect(started.filter_map(|record| self.uploads.remove_entry(&record.uid)));
        self.copies.retain(state);
        self.completed_ms.retain(|_, at_ms| boot_ms < *at_ms + FRESH_MS);
    }

    /// Selects the oldest segments of the backlog.
    pub(crate) async fn choose(
        &mut self,
        input: PassInput<'_>,
        state: &State,
        catalog: &State,
        report: &mut TierReport,
    ) -> Result<Vec<(SegmentId, Uid)>, OperationError> {
        let boot_ms = (input.boot_ms)();
        let limit = input.limits.segments_per_pass;
        self.uploads
            .values_mut()
            .for_each(|upload| _ = upload.unreadable.take_if(|(_, retry_ms)| *retry_ms <= boot_ms));
        let mut wanted = Vec::new();
        for listed in input.logs(state, catalog) {
            if listed.log.is_copied
                && let Err(due_ms) = self.copies.admit(&listed, boot_ms)
            {
                report.note_due(due_ms);
                continue;
            }
            let ListedLog { id, record, log, segments } = listed;
            let is_replicated = record.replica.high_watermark.is_some() && log.backlog().next().is_some();
            let watermark = if is_replicated { input.tiers.high_watermark(id).await? } else { None };
            // The sort keys are running maxima, so that a log's segments are uploaded in order. The catalog cannot list
            // a segment while an earlier one is missing.
            let mut failure = 0;
            let mut since_ms = 0;
            for index in
                log.backlog().filter(|index| self.can_upload(&segments[*index].1.uid)).take(limit.saturating_add(1))
            {
                let tiered = log.segments[index];
                let (seq, segment) = segments[index];
                if watermark.is_some_and(|watermark| watermark < tiered.end) {
                    // Records that are not committed may yet be truncated.
                    report.note_due(boot_ms + WATERMARK_RETRY_MS);
                    break;
                }
                since_ms = tiered.sealed_at_ms.max(since_ms);
                failure = self.uploads.get(&segment.uid).map_or(0, |upload| upload.failure).max(failure);
                wanted.push((failure, since_ms, SegmentId { log: id.clone(), seq }, segment.uid, tiered.bytes));
            }
        }
        outlined::sort(&mut wanted);
        let all = wanted.len();
        let mut bytes = 0;
        let chosen = Vec::from_iter(wanted.into_iter().take(limit).map_while(|(.., segment, uid, size)| {
            bytes += size;
            (bytes - size < input.limits.upload_bytes_per_pass).then_some((segment, uid))
        }));
        report.has_more |= chosen.len() < all;
        Ok(chosen)
    }

    /// Uploads the chosen segments. `term` is the owner epoch of the bucket prefix.
    pub(crate) async fn upload(
        &mut self,
        input: PassInput<'_>,
        wanted: Vec<(SegmentId, Uid)>,
        term: u16,
        catalog: &State,
        report: &mut TierReport,
    ) -> Result<(), OperationError> {
        input.tiers.commit(wanted.iter().map(|(segment, uid)| uploading_entry(segment, *uid, term))).await?;
        // Reread the state. Only segments that still existed at the commit get their objects deleted on removal.
        let (store, state) = input.tiers.state().await?;
        // Reusing buffers saves a page fault for every 4 KiB.
        let memory = ReadMemory::new(input.tiers.scheduler().upload_parts(), PART_BYTES as usize);
        let exports = Vec::from_iter(wanted.iter().filter_map(|(segment, uid)| {
            Tiers::export((store, &state), segment, &memory).filter(|export| export.objects.uid == *uid)
        }));
        drop(state);
        self.transfer(input, exports, report).await;
        for (segment, uid) in &wanted {
            let Some(upload) = self.uploads.get(uid) else { continue };
            if let Some((objects, _)) = upload.completed() {
                report.uploaded += 1;
                report.uploaded_bytes += objects.logical_bytes;
                self.completed_ms.insert(*uid, (input.boot_ms)());
            } else if upload.unreadable.is_some() && catalog.record(segment).is_some() {
                input.tiers.damaged_files().add(segment);
            }
        }
        Ok(())
    }

    /// Uploads the segments' parts, and stops at the first failed request.
    async fn transfer(&mut self, input: PassInput<'_>, exports: Vec<Export>, report: &mut TierReport) {
        let until_ms = (input.boot_ms)() + PASS_MS;
        let mut exports = exports.into_iter();
        let mut in_time = std::iter::from_fn(|| if (input.boot_ms)() < until_ms { exports.next() } else { None });
        let start = |export: Export| {
            let uid = export.objects.uid;
            let key = export.next_key().unwrap_or_default();
            input.tiers.read_part(export).map(move |part| (uid, key, part))
        };
        let mut reading = in_time.next().map(start);
        let mut writes = FuturesUnordered::new();
        loop {
            let event = match reading.as_mut().filter(|_| writes.len() <= self.window) {
                Some(part) if writes.is_empty() => Either::Right(part.await),
                Some(part) => match select(writes.next(), part).await {
                    Either::Left((write, _)) => Either::Left(write),
                    Either::Right((part, _)) => Either::Right(part),
                },
                None => Either::Left(writes.next().await),
            };
            let boot_ms = (input.boot_ms)();
            match event {
                Either::Right((uid, key, Ok((export, bytes)))) => {
                    let upload = self.uploads.entry(uid).or_default();
                    if !upload.written.contains(&key) {
                        let tiering = input.policies.tiering(&export.segment.log.topic, input.defaults);
                        let awaited = tiering
                            .local_max_bytes
                            .or(tiering.local_max_age_ms)
                            .filter(|_| tiering.is_enabled)
                            .map_or(0, |_| bytes.len() as u64);
                        writes.push(
                            input
                                .bucket
                                .put(&key, bytes, Condition::Always)
                                .inspect(move |result| _ = result.as_ref().map(|_| note_uploaded(input, awaited)))
                                .map(move |result| (uid, key, boot_ms, result)),
                        );
                    }
                    if export.next_key().is_some() {
                        reading = Some(start(export));
                    } else {
                        upload.read = Some((export.objects, uploaded_entry(&export)));
                        reading = in_time.next().map(start);
                    }
                }
                Either::Right((uid, _, Err(error))) => {
                    self.uploads.entry(uid).or_default().unreadable = Some((error, boot_ms + UNREADABLE_RETRY_MS));
                    reading = in_time.next().map(start);
                }
                Either::Left(Some((uid, key, started_ms, Ok(())))) => {
                    self.uploads.entry(uid).or_default().written.insert(key);
                    report.has_more |= reading.take_if(|_| boot_ms > until_ms + OVERTIME_MS).is_some();
                    let is_slow = boot_ms > started_ms + SLOW_PART_MS;
                    let window_max = input.tiers.scheduler().upload_parts() - 1;
                    self.window = if is_slow { self.window / 2 } else { window_max.min(self.window + 1) };
                }
                Either::Left(Some((uid, _, _, Err(error)))) => {
                    self.failures += 1;
                    self.uploads.entry(uid).or_default().failure = self.failures;
                    self.window = 0;
                    report.fail(error);
                    reading = None;
                }
                Either::Left(None) => break,
            }
        }
        report.has_more |= exports.len() > 0;
    }
}

/// Whether a part was uploaded lately. Errors then mean a flaky uplink, not an outage.
pub(super) fn is_progressing(scheduler: &strandline::Scheduler, now_ns: u64) -> bool {
    scheduler.backlog(Work::Upload, |backlog| backlog.has_progressed_within(PASS_MS * 1_000_000, now_ns))
}

/// Reports a written part to the scheduler. `awaited_bytes` is its size if its topic has a local retention limit, and
/// so needs uploads to free disk space. Otherwise it is 0.
fn note_uploaded(input: PassInput<'_>, awaited_bytes: u64) {
    input.tiers.scheduler().backlog(Work::Upload, |backlog| {
        backlog.complete(awaited_bytes, input.boot_ns());
        backlog.note_progress(input.boot_ns());
    });
}

/// Returns local segments whose objects are missing or corrupt to the backlog.
pub(super) async fn upload_again(
    input: PassInput<'_>,
    segments: &[(SegmentId, &SegmentRecord)],
    report: &mut TierReport,
) {
    let Some((first, _)) = segments.first() else { return };
    let why = format!(
        "objects of segment {first} are missing or corrupt, and are uploaded again: check the bucket's lifecycle rules"
    );
    report.fail(invalid(input.bucket, why));
    report.note(restart(input.tiers, segments).await);
}

/// Marks the segments as uploading again in the manifest.
pub(super) async fn restart(tiers: &Tiers, segments: &[(SegmentId, &SegmentRecord)]) -> Result<(), OperationError> {
    for some in segments.chunks(ENTRIES_MAX) {
        tiers
            .commit(some.iter().map(|(segment, record)| uploading_entry(segment, record.uid, record.tier.term)))
            .await?;
    }
    Ok(())
}

fn uploading_entry(segment: &SegmentId, uid: Uid, term: u16) -> RemoteEdit {
    let tier = UploadState { location: Location::Uploading, term, ..UploadState::default() };
    RemoteEdit::Moved { segment: segment.clone(), uid, tier, releases_file: false }
}

fn uploaded_entry(export: &Export) -> RemoteEdit {
    let Objects { uid, term, .. } = export.objects;
    let tier = UploadState {
        location: Location::Both,
        term,
        client_time_max_ms: export.client_time_max_ms().unwrap_or(i64::MIN),
    };
    RemoteEdit::Moved { segment: export.segment.clone(), uid, tier, releases_file: false }
}
