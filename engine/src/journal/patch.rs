//! Decides which journal entries still apply, and turns them into byte ranges of segment files.

use crate::format::batch::{BatchHeader, PAYLOAD_BYTES_MAX};
use crate::format::journal::{Entry, JournalHeader};
use crate::format::scan::find_batches;
use crate::format::scan::last_nonzero;
use crate::format::segment::{DATA_START, SegmentHeader, SegmentState};
use crate::id::{Epoch, SegmentId, Uid};
use crate::manifest::state::{SegmentRecord, Stage, State};
use crate::outlined::{self, boxed};
use crate::segment::source::SegmentSource;
use futures_util::future::join;
use std::collections::BTreeMap;
use std::ops::Range;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

/// A segment whose file may lack journalled batches.
#[derive(Debug)]
pub(crate) struct Target {
    pub id: SegmentId,
    pub record: SegmentRecord,
    pub epoch: Epoch,
}

/// The segments that replay may write to: the unsealed ones of logs that are not clean. A segment is sealed, or its log
/// recorded as clean, only after write-back. Released and reused files have no entry here, because uids are never used
/// twice.
pub(crate) fn targets(state: &State) -> BTreeMap<Uid, Target> {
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
    pub(crate) fn accepts(&self, entry: &Entry) -> bool {
        entry.epoch == self.epoch
            && entry.position >= DATA_START
            && entry.position.plus(entry.length).0 <= self.record.size
    }
}

/// Byte ranges of one segment file. Their contents are in a buffer that several patches can share.
#[derive(Debug, Default)]
pub(crate) struct Patch(Vec<Part>);

#[derive(Debug)]
struct Part {
    span: Range<Position>,
    /// Its place in the buffer. The rest of its span is zeros.
    bytes: Range<usize>,
}

impl Patch {
    /// The bytes that an entry adds, with the segment's header if it is the first.
    pub(crate) fn bytes_of(entry: &Entry) -> usize {
        entry.length + if entry.position == DATA_START { BLOCK } else { 0 }
    }

    /// Adds an entry's batches, or those that verify if it is not intact.
    pub(crate) fn add(
        &mut self,
        contents: &mut Vec<u8>,
        journal: &JournalHeader,
        target: &Target,
        (entry, data): (&Entry, &[u8]),
        is_intact: bool,
    ) {
        if is_intact {
            return self.add_batches(contents, journal, target, entry.position, data);
        }
        for found in find_batches(data, entry.position, entry.uid, PAYLOAD_BYTES_MAX) {
            let (start, header) = (found.position.since(entry.position) as usize, found.header);
            if found.payload_ok
                && (header.epoch, header.store_incarnation) == (entry.epoch, journal.store_incarnation)
                && let Some(batch) = data.get(start..start + header.total_length())
            {
                self.add_batches(contents, journal, target, found.position, batch);
            }
        }
    }

    fn add_batches(
        &mut self,
        contents: &mut Vec<u8>,
        journal: &JournalHeader,
        target: &Target,
        at: Position,
        data: &[u8],
    ) {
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
            let block = header.encode();
            self.push(contents, Position(0)..DATA_START, &block[..last_nonzero(&block).map_or(0, |last| last + 1)]);
        }
        self.push(contents, at..at.plus(data.len()), data);
    }

    fn push(&mut self, contents: &mut Vec<u8>, span: Range<Position>, data: &[u8]) {
        self.0.push(Part { span, bytes: contents.len()..contents.len() + data.len() });
        contents.extend_from_slice(data);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The groups of consecutive parts. Later ones take precedence.
    fn runs(&self) -> impl Iterator<Item = (Range<Position>, &[Part])> {
        let runs = self.0.chunk_by(|part, next| part.span.end == next.span.start);
        runs.map(|run| (run[0].span.start..run[run.len() - 1].span.end, run))
    }

    /// A copy of each range, with its position.
    pub(crate) fn to_ranges(&self, contents: &[u8]) -> Vec<(Position, Vec<u8>)> {
        let mut ranges = Vec::new();
        for (span, run) in self.runs() {
            let mut bytes = vec![0; span.end.since(span.start) as usize];
            copy_run(run, contents, (span.start, &mut bytes));
            ranges.push((span.start, bytes));
        }
        ranges
    }

    /// Writes the ranges without a sync. The bytes around them stay, as they may have bypassed the journal.
    pub(crate) async fn write<D: Disk>(self, contents: &[u8], disk: &D, file: &File) -> Result<(), DiskError> {
        let piece_bytes = (disk.pool().largest() / 32).max(BLOCK);
        let source = SegmentSource::new(disk, file);
        for (Range { start: at, end }, run) in self.runs() {
            let start = at.block_floor(BLOCK);
            let (before, after) =
                join(boxed(source.read(start..at)), boxed(source.read(end..end.block_ceiling(BLOCK)))).await;
            let before = before?;
            let after = after?;
            for from in (start.0..end.0).step_by(piece_bytes).map(Position) {
                let to = from.plus(piece_bytes).min(end.block_ceiling(BLOCK));
                let mut buffer = transfer::take_buffer(disk, to.since(from) as usize).await;
                buffer.fill(0);
                copy((start, &before), (from, &mut buffer));
                copy_run(run, contents, (from, &mut buffer));
                copy((end, &after), (from, &mut buffer));
                transfer::write(disk, file, buffer, from, false).await.1?;
            }
        }
        Ok(())
    }
}

fn copy_run(run: &[Part], contents: &[u8], (from, buffer): (Position, &mut [u8])) {
    let to = from.plus(buffer.len());
    let first = run.partition_point(|part| part.span.end <= from);
    for part in run[first..].iter().take_while(|part| part.span.start < to) {
        copy((part.span.start, &contents[part.bytes.clone()]), (from, buffer));
    }
}

/// Copies where two ranges of a file overlap.
fn copy((at, bytes): (Position, &[u8]), (from, buffer): (Position, &mut [u8])) {
    let target = buffer.get_mut(at.since(from) as usize..).unwrap_or_default();
    let bytes = bytes.get(from.since(at) as usize..).unwrap_or_default();
    let length = bytes.len().min(target.len());
    target[..length].copy_from_slice(&bytes[..length]);
}
