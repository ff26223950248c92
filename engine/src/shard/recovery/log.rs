//! Crash recovery for one log. Scans only unsealed segments, from their last checkpoint, and none of a clean log.
//!
//! Recovery is idempotent and changes nothing below the durable end. A torn tail is saved aside if it has whole
//! batches, and durably cleared before any append.

use super::report::OpenReport;
use crate::config::{CheckedConfig, sabotaged};
use crate::error::LogFailure;
use crate::format::manifest::Edit;
use crate::format::segment::{DATA_START, SegmentHeader};
use crate::id::Cut;
use crate::id::{LogId, SegmentId, Seq, StoreId, StoreIncarnation};
use crate::log::lineage::Origin;
use crate::log::preallocation::BYTES_MIN;
use crate::log::{IdleSegment, Log, Meta};
use crate::manifest::state::{Clean, LogRecord, Opening, ReleasedRecord, SegmentRecord, Stage};
use crate::removal::reclaim::release::FileRelease;
use crate::segment::active::Active;
use crate::segment::closed::{Closed, Known, Loaded};
use crate::segment::index::SegmentIndex;
use crate::segment::remote::Evicted;
use crate::segment::scan::{Expected, Scanned, Scanner};
use crate::segment::source::SegmentSource;
use crate::segment::time::Latest;
use crate::segment::torn;
use crate::segment::unopened::Unopened;
use crate::shard::context::common::CommonState;
use crate::shard::protocol::Admitted;
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::{Disk, DiskError, Position};

/// A recovered log, and the edits to commit before it is used.
pub(crate) struct Recovered {
    pub log: Box<Log<Admitted>>,
    pub edits: Vec<Edit>,
    /// The files that `edits` release.
    pub released: Vec<FileRelease>,
    /// Segments that wait for their footer.
    pub unsealed: Vec<Seq>,
    pub report: OpenReport,
}

pub(crate) struct Recovery<'a, D> {
    pub disk: &'a D,
    pub config: &'a CheckedConfig,
    pub store_incarnation: StoreIncarnation,
    pub store: StoreId,
    pub common: &'a CommonState,
    /// The limit for each index.
    pub entries_max: usize,
}

impl<D: Disk> Recovery<'_, D> {
    /// Recovers one log. An unreadable segment fails only that log.
    ///
    /// # Errors
    /// File descriptors ran out.
    pub(crate) async fn recover(&self, id: &LogId, record: &LogRecord) -> Result<Recovered, DiskError> {
        // Counts deleted segments too: no number is used twice.
        let next_seq = record.last_seq.map_or(Seq::new(0), Seq::next);
        let mut log = Box::new(Log::new(
            id.clone(),
            Meta::new(record.start, record.epoch, record.fence, record.cleaned),
            next_seq,
        ));
        log.shared.replica.with(|replica| replica.clone_from(&record.replica));
        let log_changes = self.common.log_changes.count();
        let origin = Origin {
            store: self.store,
            store_incarnation: self.store_incarnation,
            incarnation: record.incarnation,
            log_changes,
        };
        log.shared.lineage.begin(origin, record.epoch);
        log.meta.saved_watermark = record.replica.high_watermark;
        let report = OpenReport { logs: 1, ..OpenReport::default() };
        let mut recovered = Recovered { log, edits: Vec::new(), released: Vec::new(), unsealed: Vec::new(), report };
        let clean_seq = record.clean.map(|clean| clean.seq);
        let is_open = |(seq, record): (&Seq, &SegmentRecord)| match record.stage {
            Stage::Live(_) => Some(*seq) != clean_seq,
            Stage::Prepared => clean_seq.is_none(),
            _ => false,
        };
        let needs_scan = record.segments.iter().any(is_open);
        recovered.report.logs_clean = usize::from(!needs_scan);
        recovered.report.logs_recovered = usize::from(needs_scan);
        let mut segments = Vec::new();
        let mut successor = None;
        let last = record.segments.keys().next_back();
        for (seq, segment) in record.segments.iter() {
            // Any prepared segment may be the live one, since its `Live` edit can follow the next `Prepared`.
            match segment.stage {
                Stage::Prepared if clean_seq.is_some() => {
                    successor = self.keep_unopened(&mut recovered, *seq, segment, last == Some(seq));
                }
                Stage::Prepared => {
                    let adopted = self.recover_prepared(&mut recovered, *seq, *segment, last == Some(seq)).await?;
                    segments.extend(adopted);
                }
                _ => segments.push((*seq, *segment)),
            }
        }
        recovered.log.segments.reserve(segments.len());
        for (index, (seq, segment)) in segments.iter().enumerate() {
            let next = segments.get(index + 1).and_then(|(_, next)| next.opening());
            self.recover_segment(&mut recovered, *seq, segment, next, record).await?;
        }
        let log = &mut recovered.log;
        log.segments.set_clean(log.segments.idle().is_some());
        log.next.set_parked(successor);
        if log.segments.active().is_none() && log.segments.idle().is_none() {
            // After a truncation, the remaining segments may all lie below the start offset.
            log.appends.reset_to(log.appends.end().max(log.meta.start()));
        }
        log.publish_bounds();
        if self.disk.handles().open() > self.config.descriptors_of_a_shard() / 2 {
            close_files(log);
        }
        Ok(recovered)
    }

    /// Fails if the journal has batches that could not be written to this segment.
    pub(super) fn check_replayed(&self, record: &SegmentRecord) -> Result<(), DiskError> {
        self.common.replayed().failed.remove(&record.uid).map_or(Ok(()), Err)
    }

    /// A durable end from the journal bounds a scan just as a truncation does: anything missing below it is damage.
    fn known_end(&self, record: &SegmentRecord, of_log: &LogRecord) -> Option<Cut> {
        let durable =
            self.common.replayed().durable_ends.remove(&record.uid).map(|end| Cut { end, epoch: of_log.epoch });
        of_log.cut.into_iter().chain(durable).max_by_key(|cut| cut.end)
    }

    fn saved_index(&self, record: &SegmentRecord) -> Option<(SegmentIndex, Option<Position>)> {
        let mut saved = self.common.replayed().indexes.remove(&record.uid)?;
        saved.index.set_entries_max(self.entries_max);
        Some((saved.index, saved.end))
    }

    /// Keeps a clean log's prepared file, which must be empty, without opening it.
    fn keep_unopened(
        &self,
        recovered: &mut Recovered,
        seq: Seq,
        record: &SegmentRecord,
        is_last: bool,
    ) -> Option<Unopened> {
        let id = SegmentId { log: recovered.log.id.clone(), seq };
        if is_last && self.suits(record) {
            return Some(unopened(&id, record));
        }
        release(recovered, &id, record);
        None
    }

    /// Recovers one segment. `next` is the following segment's opening, which fixes this one's end.
    async fn recover_segment(
        &self,
        recovered: &mut Recovered,
        seq: Seq,
        record: &SegmentRecord,
        next: Option<Opening>,
        of_log: &LogRecord,
    ) -> Result<(), DiskError> {
        let id = SegmentId { log: recovered.log.id.clone(), seq };
        let Some(opening) = record.opening() else { return Ok(()) };
        let mut closed = closed(&id, record, opening);
        let log = &mut recovered.log;
        match record.stage {
            Stage::Prepared => {}
            Stage::Sealed { closing, .. } => {
                (closed.end, closed.sealed) = (closing.end, true);
                (closed.logical_bytes, closed.sealed_at_ms) = (closing.logical_bytes, closing.sealed_at_ms);
                closed.latest.store_ms = Some(closing.last_store_time_ms);
                self.note_tier(log, &mut closed, record);
                log.appends.reset_to(closing.end);
                log.appends.restore_store_time(closing.last_store_time_ms);
                log.segments.push(closed);
            }
            Stage::Fenced { end, position, .. } => {
                (closed.end, closed.fenced) = (end, true);
                closed.logical_bytes = position.0.saturating_sub(DATA_START.0);
                log.appends.reset_to(end);
                let message = format!("segment {id} was previously found damaged; it is left unchanged");
                recovered.report.damaged.push(message);
                if next.is_none() {
                    self.load_damaged_timestamps(log, &mut closed).await?;
                }
                log.segments.push(closed);
            }
            Stage::Live(_) => {
                if let Some((mut closed, idle)) = idle_segment(&id, record, of_log) {
                    closed.known = self.saved_index(record).map(|(index, end)| {
                        let end = end.filter(|end| *end == idle.end_position);
                        Rc::new(Known { index: Arc::new(index), end, tail_checksum: None })
                    });
                    if !record.written {
                        closed.allocated = (idle.end_position.0 / 2 * 3 + BYTES_MIN).min(record.size);
                    }
                    log.appends.reset_to(closed.end);
                    log.appends.set_marked_end(closed.end);
                    log.appends.restore_store_time(idle.last_store_time_ms);
                    log.segments.push_idle(closed, idle);
                    return Ok(());
                }
                let expected = Expected {
                    uid: record.uid,
                    base: closed.base,
                    end: next.map(|next| next.base),
                    size: record.size,
                    // Data after the damage distinguishes corruption from a torn tail.
                    look_ahead: if sabotaged!(self.config, TruncateOnBadChecksum) { 0 } else { record.look_ahead },
                    cut: self.known_end(record, of_log),
                };
                if let Err(source) = self.recover_live(recovered, closed, record, expected).await {
                    if source.is_out_of_descriptors() {
                        return Err(source);
                    }
                    let message = format!("segment {id} cannot be recovered: {source}; its log rejects appends");
                    recovered.report.damaged.push(message);
                    recovered.log.health.fail_unreadable(&id, source);
                }
            }
        }
        Ok(())
    }

    fn note_tier(&self, log: &Log<Admitted>, closed: &mut Closed, record: &SegmentRecord) {
        let Some(objects) = record.objects() else { return };
        let copy = Evicted { cache: self.common.remote.clone(), term: objects.term };
        if record.is_remote() {
            closed.evict(copy, record.tier.client_time_max_ms);
            log.shared.eviction.note_evicted(closed.end);
        } else {
            closed.uploaded = Some(copy);
        }
    }

    /// Reads a damaged segment's latest timestamps, which the manifest lacks and the next append may need.
    async fn load_damaged_timestamps(&self, log: &mut Log<Admitted>, closed: &mut Closed) -> Result<(), DiskError> {
        match closed.load(self.disk).await {
            Ok(loaded) => {
                log.appends.restore_store_time(loaded.index.store_times_ms().1);
                closed.loaded = Some(Rc::new(loaded));
            }
            Err(error) if error.is_out_of_descriptors() => return Err(error),
            Err(error) => {
                tracing::warn!(segment = %closed.id, %error, "cannot read the timestamps of a damaged segment")
            }
        }
        Ok(())
    }

    /// Scans an unsealed segment, then resumes it, queues it for sealing, or fences it as damaged.
    async fn recover_live(
        &self,
        recovered: &mut Recovered,
        mut closed: Closed,
        record: &SegmentRecord,
        expected: Expected,
    ) -> Result<(), DiskError> {
        self.check_replayed(record)?;
        let is_synced = self.common.replayed().synced.remove(&record.uid);
        let prepared = unopened(&closed.id, record).open(self.disk).await?;
        let file = &prepared.file;
        let source = SegmentSource::new(self.disk, file);
        let index = self.saved_index(record).map_or(SegmentIndex::new(self.entries_max), |(index, _)| index);
        let mut scanner = Scanner::new(source, &expected, index);
        scanner.reader.stream.skip_unwritten();
        recovered.report.damaged.extend(check_header(&closed, &scanner.first_block().await?));
        let found = scanner.run().await?;
        recovered.report.scanned_bytes += found.end.since(found.start) + DATA_START.0;
        recovered.log.appends.restore_store_time(found.index.store_times_ms().1);
        closed.end = found.end_offset;
        closed.logical_bytes = found.end.0.saturating_sub(DATA_START.0);
        recovered.log.appends.reset_to(found.end_offset);
        if expected.end.is_none() && !sabotaged!(self.config, TrustPageCache) {
            torn::make_durable(self.disk, file, &found, is_synced).await?;
        }
        if !found.damage.is_empty() {
            let position = found.end;
            closed.fenced = true;
            closed.loaded = Some(Rc::new(Loaded::scanned(prepared.file, found)));
            recovered.edits.push(fenced(&closed, position, &mut recovered.report));
            recovered.log.segments.push(closed);
            return Ok(());
        }
        if expected.end.is_some() {
            recovered.unsealed.push(closed.id.seq);
            closed.loaded = Some(Rc::new(Loaded::scanned(prepared.file, found)));
            recovered.log.segments.push(closed);
            return Ok(());
        }
        if !sabotaged!(self.config, KeepDeadTail) {
            let aside = match torn::discard(self.disk, &prepared, &found, self.config.torn_copy(self.store_incarnation))
                .await
            {
                // The log stays readable. Resuming it clears the tail before the next append.
                Err(source) if source.is_without_room() => {
                    let (segment, health) = (closed.id.clone(), &mut recovered.log.health);
                    recovered.report.warnings.push(format!("segment {segment}: cannot clear its torn tail ({source}); its log rejects appends until there is space"));
                    health.fail(LogFailure { segment, position: found.end, source }, true);
                    expected.cut.into_iter().for_each(|cut| health.set_uncleared(cut));
                    None
                }
                aside => aside?,
            };
            recovered.report.warnings.extend(aside.map(|name| {
                let id = &closed.id;
                format!("segment {id}: valid batches that were never acknowledged were saved in {name}")
            }));
            // Truncated data does not count as torn.
            let torn = found.torn.as_ref().filter(|_| found.truncated_to.is_none());
            recovered.report.torn_bytes += torn.map_or(0, |torn| torn.end.since(found.end));
        }
        let log = &mut recovered.log;
        log.appends.set_marked_end(found.durable_to);
        let Scanned { tail, index, .. } = found;
        log.segments.activate(Active::resume(prepared, closed.base, closed.opened_at_ms, (tail, index)));
        Ok(())
    }
}

/// Reports a corrupt header block. It loses nothing, because the manifest has the uid.
fn check_header(closed: &Closed, block: &[u8]) -> Option<String> {
    match SegmentHeader::decode(block) {
        Ok(header) if header.uid == closed.uid && header.segment == closed.id => None,
        Ok(_) => Some(format!("the header block of segment {} names another file", closed.id)),
        Err(why) => Some(format!("the header block of segment {} is invalid: {why}", closed.id)),
    }
}

/// Frees descriptors for the remaining recoveries.
fn close_files(log: &mut Log<Admitted>) {
    log.next.park();
    log.segments.closed_mut().for_each(|closed| closed.loaded = None);
    if log.is_quiet() {
        log.close_active_file();
    }
}

/// Describes a clean log's live segment from the manifest, without opening it.
#[must_use]
pub fn idle_segment(id: &SegmentId, record: &SegmentRecord, of_log: &LogRecord) -> Option<(Closed, IdleSegment)> {
    let Clean { seq, end, end_position, last_store_time_ms } = of_log.clean.filter(|clean| clean.seq == id.seq)?;
    let latest = Latest { store_ms: Some(last_store_time_ms), client_ms: None };
    let logical_bytes = end_position.since(DATA_START);
    let closed = Closed { end, latest, logical_bytes, ..closed(id, record, record.opening()?) };
    Some((closed, IdleSegment { seq, end_position, last_store_time_ms }))
}

/// A segment whose end is not known yet.
fn closed(id: &SegmentId, record: &SegmentRecord, opening: Opening) -> Closed {
    Closed::empty(&unopened(id, record), opening.base, opening.opened_at_ms)
}

/// Reports a damaged segment and returns the edit that closes it to appends. Its intact batches stay readable.
pub(crate) fn fenced(closed: &Closed, end_position: Position, report: &mut OpenReport) -> Edit {
    for damage in closed.loaded.iter().flat_map(|loaded| &loaded.damage) {
        report.damaged.push(format!(
            "segment {} is damaged at {}: offsets {} to {} cannot be read ({})",
            closed.id, damage.position, damage.from, damage.to, damage.reason
        ));
    }
    Edit::Fenced { segment: closed.id.clone(), end: closed.end, end_position }
}

/// Releases an empty file. It is removed once the edit is durable.
pub(crate) fn release(recovered: &mut Recovered, id: &SegmentId, record: &SegmentRecord) {
    let reason = crate::format::manifest::ReleaseReason::Orphan;
    recovered.edits.push(Edit::released(id, record.uid, record.generation, reason));
    let released = ReleasedRecord { segment: id.clone(), generation: record.generation, reason, hold_until_ms: 0 };
    recovered.released.push(FileRelease::new(record.uid, released));
}

/// A segment's file, not opened yet.
pub(crate) fn unopened(id: &SegmentId, record: &SegmentRecord) -> Unopened {
    Unopened {
        id: id.clone(),
        uid: record.uid,
        generation: record.generation,
        size: record.size,
        look_ahead: record.look_ahead,
        prewritten: record.written,
    }
}
