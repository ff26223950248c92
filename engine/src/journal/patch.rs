//! Decides which journal entries still apply, and turns them into byte ranges of segment files.

use crate::format::batch::{BatchHeader, PAYLOAD_BYTES_MAX};
use crate::format::journal::{Entry, JournalHeader};
use crate::format::scan::find_batches;
use crate::format::segment::{DATA_START, SegmentHeader, SegmentState};
use crate::id::{Epoch, SegmentId, Uid};
use crate::manifest::state::{SegmentRecord, Stage, State};
use crate::outlined::{self, boxed};
use crate::segment::source::SegmentSource;
use futures_util::future::join;
use std::collections::BTreeMap;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

/// A segment whose file may lack journalled batches.
#[derive(Debug)]
pub struct Target {
    pub id: SegmentId,
    pub record: SegmentRecord,
    pub epoch: Epoch,
}

/// The segments that replay may write to: the unsealed ones of logs that are not clean. A segment is sealed, or its log
/// recorded as clean, only after write-back. Released and reused files have no entry here, because uids are never used
/// twice.
pub fn targets(state: &State) -> BTreeMap<Uid, Target> {
    let logs = state.logs.iter().filter(|(_, log)| log.clean.is_none());
    let segments =
        logs.flat_map(|(id, log)| log.segments.iter().map(|(seq, record)| (id.clone(), *seq, *record, log.epoch)));
    let unsealed = segments.filter(|(_, _, record, _)| matches!(record.stage, Stage::Prepared | Stage::Live(_)));
    outlined::collect(
        unsealed.map(|(log, seq, record, epoch)| (record.uid, Target { id: SegmentId { log, seq }, record, epoch })),
    )
}

impl Target {
    /// A truncation writes everything back before it raises the epoch, so older entries are obsolete.
    pub fn accepts(&self, entry: &Entry) -> bool {
        entry.epoch == self.epoch
            && entry.position >= DATA_START
            && entry.position.plus(entry.length).0 <= self.record.size
    }
}

/// Byte ranges of one segment file.
#[derive(Debug, Default)]
pub struct Patch(pub Vec<(Position, Vec<u8>)>);

impl Patch {
    /// The bytes that an entry adds, with the segment's header if it is the first.
    pub fn bytes_of(entry: &Entry) -> usize {
        entry.length + if entry.position == DATA_START { BLOCK } else { 0 }
    }

    /// Adds an entry's batches, or those that verify if it is not intact.
    pub fn add(&mut self, journal: &JournalHeader, target: &Target, (entry, data): (&Entry, &[u8]), is_intact: bool) {
        if is_intact {
            return self.add_batches(journal, target, entry.position, data);
        }
        for found in find_batches(data, entry.position, entry.uid, PAYLOAD_BYTES_MAX) {
            let (start, header) = (found.position.since(entry.position) as usize, found.header);
            if found.payload_ok
                && (header.epoch, header.life) == (entry.epoch, journal.life)
                && let Some(batch) = data.get(start..start + header.total_length())
            {
                self.add_batches(journal, target, found.position, batch);
            }
        }
    }

    fn add_batches(&mut self, journal: &JournalHeader, target: &Target, at: Position, data: &[u8]) {
        let SegmentRecord { uid, generation, size, look_ahead, .. } = target.record;
        // The header block is not journalled, since it follows from the first batch.
        if at == DATA_START
            && let Ok(first) = BatchHeader::decode(data, uid, at, PAYLOAD_BYTES_MAX)
        {
            let header = SegmentHeader {
                uid,
                store: journal.store,
                state: SegmentState::Live,
                segment: target.id.clone(),
                generation,
                base: first.first,
                // A replica's segment was opened after its first batch's time.
                opened_at_ms: target.record.opening().map_or(first.store_time_ms, |opening| opening.opened_at_ms),
                epoch: first.epoch,
                size,
                look_ahead,
            };
            self.0.reserve_exact(1);
            self.0.push((Position(0), [&header.encode()[..], data].concat()));
            return;
        }
        match self.0.last_mut() {
            Some((start, bytes)) if start.plus(bytes.len()) == at => bytes.extend_from_slice(data),
            _ => self.0.push((at, data.to_vec())),
        }
    }

    /// Writes the ranges without a sync. The bytes around them stay, as they may have bypassed the journal.
    pub async fn write<D: Disk>(self, disk: &D, file: &File) -> Result<(), DiskError> {
        let piece_bytes = (disk.pool().largest() / 32).max(BLOCK);
        let source = SegmentSource::new(disk, file);
        for (at, bytes) in self.0 {
            let (start, end) = (at.block_floor(BLOCK), at.plus(bytes.len()));
            let (before, after) =
                join(boxed(source.read(start..at)), boxed(source.read(end..end.block_ceiling(BLOCK)))).await;
            let parts = [(start, &before?), (at, &bytes), (end, &after?)];
            for from in (start.0..end.0).step_by(piece_bytes).map(Position) {
                let to = from.plus(piece_bytes).min(end.block_ceiling(BLOCK));
                let mut buffer = transfer::take_buffer(disk, to.since(from) as usize).await;
                buffer.fill(0);
                for (part_at, part) in parts {
                    let target = buffer.get_mut(part_at.since(from) as usize..).unwrap_or_default();
                    let part = part.get(from.since(part_at) as usize..).unwrap_or_default();
                    let length = part.len().min(target.len());
                    target[..length].copy_from_slice(&part[..length]);
                }
                transfer::write(disk, file, buffer, from, false).await.1?;
            }
        }
        Ok(())
    }
}
