//! Index checkpoints: the indexes of a shard's unsealed segments, saved so that a restart need not scan them.
//!
//! A record describes bytes that were durable, and these never change within an epoch. It is therefore never out of
//! date, only incomplete. Each shard overwrites two files in turn, so that a torn write leaves the other.

use super::index::SegmentIndex;
use super::source::SegmentSource;
use super::stream::ByteStream;
use crate::format::checkpoint::{RECORD_HEADER_BYTES, RecordHeader};
use crate::format::index::Index;
use crate::id::{Epoch, Uid};
use crate::layout;
use crate::scheduler::{Class, Scheduler};
use std::collections::HashMap;
use std::sync::Arc;
use strandline_disk::{Access, Directory, Disk, DiskError, Name, OpenFile, Position, transfer};

/// Smaller segments get no checkpoint, since one small read scans them.
const SEGMENT_BYTES_MIN: u64 = 16 << 10;
const PIECE_BYTES: usize = 128 << 10;

/// A segment's saved index.
#[derive(Debug)]
pub struct Saved {
    pub index: SegmentIndex,
    /// The segment's end at the time, if the index covered all of it.
    pub end: Option<Position>,
}

/// Appends a record with about one entry per `interval` bytes. `end` is the segment's durable end; without it, the whole
/// index is durable but may not cover the segment.
pub(crate) fn encode(
    bytes: &mut Vec<u8>,
    (uid, epoch): (Uid, Epoch),
    index: &SegmentIndex,
    end: Option<Position>,
    interval: u64,
) {
    let Some(limit) = end.or(index.last().map(|last| last.position.plus(1))).filter(|end| end.0 >= SEGMENT_BYTES_MIN)
    else {
        return;
    };
    let prefix = index.prefix(limit, interval);
    let end = end.filter(|_| prefix.entries().last().copied() == index.last());
    let entries = prefix.encode();
    bytes.extend_from_slice(&RecordHeader::new(uid, epoch, end, &entries).encode());
    bytes.extend_from_slice(&entries);
}

async fn directory<D: Disk>(disk: &D) -> Result<Directory, DiskError> {
    transfer::open_directory(disk, &disk.root(), &layout::plain(layout::MANIFEST_DIRECTORY)).await
}

/// Overwrites one of a shard's two files with `records`. The file never shrinks, since freeing blocks stalls commits.
pub(crate) async fn write<D: Disk>(
    disk: &D,
    scheduler: Option<&Arc<Scheduler>>,
    (shard, slot): (usize, bool),
    mut records: Vec<u8>,
) -> Result<(), DiskError> {
    let (directory, name) = (
        directory(disk).await?,
        layout::plain(&format!("{}{shard}.{}", layout::INDEX_CHECKPOINT_PREFIX, u8::from(slot))),
    );
    let file = match transfer::open(disk, &directory, &name, OpenFile::Existing, Access::Auto).await {
        Err(error) if error.is_absent() => {
            let file = transfer::open(disk, &directory, &name, OpenFile::New, Access::Auto).await?;
            // Only so that the file is there after a power failure.
            transfer::sync_directory(disk, &directory).await.map(|()| file)?
        }
        opened => opened?,
    };
    records.extend([0; RECORD_HEADER_BYTES]);
    let piece_bytes = PIECE_BYTES.min(disk.pool().largest() / 16);
    for (piece, at) in records.chunks(piece_bytes).zip((0..).step_by(piece_bytes)) {
        let _permit = match scheduler {
            Some(scheduler) => Some(scheduler.admit(disk, Class::Metadata, piece.len() as u64, || false).await),
            None => None,
        };
        transfer::write(disk, &file, transfer::buffer_of(disk, piece).await, Position(at), false).await.1?;
    }
    // Without it a power failure would only cost a longer scan.
    transfer::sync(disk, &file).await
}

/// The most complete saved index of each segment that is still at the given epoch. Errors only cost scans.
pub async fn load<D: Disk>(disk: &D, epochs: &HashMap<Uid, Epoch>, entries_max: usize) -> HashMap<Uid, Saved> {
    let mut saved = HashMap::new();
    if epochs.is_empty() {
        return saved;
    }
    let load = async {
        let directory = directory(disk).await?;
        let entries = disk.list(&directory)?;
        let names = entries
            .iter()
            .filter_map(|entry| entry.name.to_str())
            .filter(|name| name.starts_with(layout::INDEX_CHECKPOINT_PREFIX));
        for name in names.filter_map(|name| Name::new(name).ok()) {
            let file = transfer::open(disk, &directory, &name, OpenFile::ToRead, Access::Auto).await?;
            let mut stream = ByteStream::new(SegmentSource::new(disk, &file), Position(file.length()));
            read_records(&mut stream, epochs, entries_max, &mut saved).await?;
        }
        Ok::<_, DiskError>(())
    };
    if let Err(error) = load.await {
        tracing::warn!(%error, "cannot read the index checkpoints; active segments will be scanned");
    }
    saved
}

async fn read_records<D: Disk>(
    stream: &mut ByteStream<D>,
    epochs: &HashMap<Uid, Epoch>,
    entries_max: usize,
    saved: &mut HashMap<Uid, Saved>,
) -> Result<(), DiskError> {
    let mut at = Position(0);
    while let Some(header) = RecordHeader::decode(stream.slice(at..at.plus(RECORD_HEADER_BYTES)).await?) {
        let entries = at.plus(RECORD_HEADER_BYTES)..at.plus(RECORD_HEADER_BYTES).plus(header.entries_bytes());
        at = entries.end;
        if epochs.get(&header.uid) == Some(&header.epoch)
            && let Ok(index) = Index::decode(stream.slice(entries).await?, header.entries, header.entries_crc)
        {
            let new = Saved { index: SegmentIndex::stored(index, entries_max), end: header.end };
            let rank =
                |saved: &Saved| (saved.index.last().map(|last| last.position), saved.end, saved.index.entries().len());
            if saved.get(&header.uid).is_none_or(|old| rank(old) < rank(&new)) {
                saved.insert(header.uid, new);
            }
        }
    }
    Ok(())
}
