//! Recovers prepared (preallocated) segments. A roll's write precedes its manifest edit, so a segment listed as
//! prepared may already be live, or hold a torn first write.

use super::log::{Recovered, Recovery, release, unopened};
use crate::format::batch::BatchHeader;
use crate::format::manifest::Edit;
use crate::format::segment::{DATA_START, SegmentHeader, SegmentState};
use crate::id::{Epoch, Offset, SegmentId, Seq};
use crate::layout;
use crate::log::Successor;
use crate::manifest::state::{Opening, SegmentRecord, Stage};
use crate::segment::active::PreparedFile;
use crate::segment::reader::SegmentReader;
use crate::segment::source::SegmentSource;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, files, transfer};

struct Candidate<'a> {
    id: SegmentId,
    record: &'a SegmentRecord,
    /// The log's epoch.
    epoch: Epoch,
}

enum PreparedScan {
    Live(Opening),
    /// With its file, if that is kept for the next roll.
    Empty(Option<PreparedFile>),
}

impl<D: Disk> Recovery<'_, D> {
    /// Adopts a prepared segment that has a valid batch. An empty one is kept if it is the last and large enough.
    pub(crate) async fn recover_prepared(
        &self,
        recovered: &mut Recovered,
        seq: Seq,
        mut record: SegmentRecord,
        is_last: bool,
    ) -> Result<Option<(Seq, SegmentRecord)>, DiskError> {
        let id = SegmentId { log: recovered.log.id.clone(), seq };
        let candidate = Candidate { id: id.clone(), record: &record, epoch: recovered.log.meta.epoch() };
        let lost_end = self.common.replayed().durable_ends.get(&record.uid).copied();
        match self.scan_prepared(&candidate, is_last && lost_end.is_none() && self.suits(&record)).await {
            Ok(PreparedScan::Live(opening)) => {
                recovered.edits.push(Edit::Live {
                    segment: id,
                    base: opening.base,
                    opened_at_ms: opening.opened_at_ms,
                });
                record.stage = Stage::Live(opening);
                return Ok(Some((seq, record)));
            }
            Ok(PreparedScan::Empty(Some(prepared))) => {
                recovered.log.next.set_state(Successor::Ready(Box::new(prepared)))
            }
            Ok(PreparedScan::Empty(None)) => {
                recovered
                    .report
                    .damaged
                    .extend(lost_end.map(|end| format!("segment {id} has lost all its batches, up to offset {end}")));
                release(recovered, &id, &record);
            }
            Err(error) => forget(recovered, &id, &record, error)?,
        }
        if !recovered.log.health.is_failed() {
            self.common.services.retained.forget_segment(record.uid);
        }
        Ok(None)
    }

    /// Whether the file allows the commits of the current configuration.
    pub(crate) fn suits(&self, record: &SegmentRecord) -> bool {
        record.look_ahead >= self.config.look_ahead()
    }

    /// Scans as far as a roll could have written. Resets an empty file if it is `wanted`.
    async fn scan_prepared(&self, candidate: &Candidate<'_>, wanted: bool) -> Result<PreparedScan, DiskError> {
        let record = candidate.record;
        self.check_replayed(record)?;
        let prepared = unopened(&candidate.id, record).open(self.disk).await?;
        let source = SegmentSource::new(self.disk, &prepared.file);

        let end = DATA_START.plus(record.look_ahead as usize).min(Position(record.size));
        let (mut reader, mut first) = (SegmentReader::new(source, record.uid, DATA_START..end), None);
        reader.stream.skip_unwritten();
        let header = SegmentHeader::decode(reader.stream.slice(Position(0)..DATA_START).await?);
        let header = header.ok().filter(|header| header.uid == record.uid);
        while let Some(batch) = reader.find_batch(end).await? {
            let (.., durable_to) = first.get_or_insert((reader.position(), batch, batch.durable_to));
            *durable_to = batch.durable_to.max(*durable_to);
            reader.skip(&batch);
        }
        reader.stream.unread_in(Position(0)..end).map_or(Ok(()), |error| Err(error.clone()))?;
        let nonzero_end = reader.nonzero_end();
        drop(reader);
        if let Some(opening) = self.find_opening(candidate, &prepared.file, (header.as_ref(), first)).await? {
            return Ok(PreparedScan::Live(opening));
        }
        if !wanted {
            return Ok(PreparedScan::Empty(None));
        }
        match self.reset(candidate, &prepared.file, (header.as_ref(), nonzero_end)).await {
            Err(error) if error.is_without_room() => Ok(PreparedScan::Empty(None)),
            reset => reset.map(|()| PreparedScan::Empty(Some(prepared))),
        }
    }

    /// The segment's base offset and opening time, if it became live. `first` is its first valid batch, with the largest
    /// `durable_to` of all.
    async fn find_opening(
        &self,
        candidate: &Candidate<'_>,
        file: &File,
        (header, first): (Option<&SegmentHeader>, Option<(Position, BatchHeader, Offset)>),
    ) -> Result<Option<Opening>, DiskError> {
        // Batch checksums cover the uid, so they identify the file even if its header is torn or corrupt.
        let header = header.filter(|header| header.state == SegmentState::Live);
        let announced = header.is_some();

        let Some((position, first, durable_to)) = first else { return Ok(None) };
        let opened_at_ms = header.map_or(first.store_time_ms, |header| header.opened_at_ms);
        let base = header.map_or(first.first, |header| header.base);
        // An invalid first batch is torn unless a later one proves that it was durable. Without a header, the batch
        // found counts as first if it starts the data or everything before it was durable.
        let leads = if announced { first.first == base } else { position.0 == BLOCK as u64 || durable_to >= base };
        let proven = leads || durable_to > base;
        let opening = Opening { base, opened_at_ms };
        if proven && !announced {
            self.write_header(candidate, file, SegmentState::Live, opening).await?;
        }
        Ok(proven.then_some(opening))
    }

    /// Rewrites the header after a roll that persisted only the header or only the first batch.
    async fn write_header(
        &self,
        candidate: &Candidate<'_>,
        file: &File,
        state: SegmentState,
        opening: Opening,
    ) -> Result<(), DiskError> {
        let Candidate { id, record, epoch } = candidate;
        let header = SegmentHeader {
            uid: record.uid,
            store: self.store,
            state,
            segment: id.clone(),
            generation: record.generation,
            base: opening.base,
            opened_at_ms: opening.opened_at_ms,
            epoch: *epoch,
            size: record.size,
            look_ahead: record.look_ahead,
        };
        let buffer = transfer::buffer_of(self.disk, &header.encode()).await;
        transfer::write(self.disk, file, buffer, Position(0), true).await.1
    }

    /// Clears what a torn roll left in a prepared segment.
    async fn reset(
        &self,
        candidate: &Candidate<'_>,
        file: &File,
        (header, nonzero_end): (Option<&SegmentHeader>, Position),
    ) -> Result<(), DiskError> {
        files::write_zeros(self.disk, file, DATA_START, &[], nonzero_end).await?;
        if header.is_none() {
            // This file may have replaced the one in the manifest without its directory entry being synced.
            let directory =
                transfer::open_directory(self.disk, &self.disk.root(), &layout::directory_name(&candidate.id)).await?;
            transfer::sync_directory(self.disk, &directory).await?;
        }
        if header.is_none_or(|header| header.state != SegmentState::Prepared) {
            // Erase the torn roll's base offset, so that it is not mistaken for the next roll's.
            let opening = Opening { base: Offset(0), opened_at_ms: 0 };
            self.write_header(candidate, file, SegmentState::Prepared, opening).await?;
        }
        Ok(())
    }
}

/// Handles an unusable prepared file. A missing one held nothing acknowledged and is released. Running out of
/// descriptors proves nothing about it.
fn forget(
    recovered: &mut Recovered,
    id: &SegmentId,
    record: &SegmentRecord,
    error: DiskError,
) -> Result<(), DiskError> {
    if error.is_out_of_descriptors() {
        return Err(error);
    }
    let message = format!("prepared segment {id} cannot be used: {error}");
    recovered.report.warnings.push(message);
    if !error.is_absent() {
        // It may hold records, so fail the log and change nothing.
        recovered.log.health.fail_unreadable(id, error);
    } else {
        release(recovered, id, record);
    }
    Ok(())
}
