//! Copies part of a segment into a new file: up to a truncation point, or around corruption. The original is only read.

use super::closed::{Closed, Loaded};
use super::reader::{SegmentError, SegmentReader};
use super::scan::Damage;
use super::scrub::check_metadata;
use super::source::SegmentSource;
use super::writer::SegmentWriter;
use crate::format::segment::{DATA_START, SegmentFooter, SegmentHeader};
use crate::id::{Offset, Uid};
use strandline_disk::{Disk, DiskError, File, Position};

/// Where a truncation at `offset` cuts: at the start of the batch that holds it, since batches are atomic. A gap is cut
/// at `offset` itself if `splits_gaps`. The reader starts at or before that batch.
pub async fn truncation_point<D: Disk>(
    mut reader: SegmentReader<D>,
    offset: Offset,
    splits_gaps: bool,
) -> Result<Offset, SegmentError> {
    reader.stream.expect_end(reader.position());
    while let Some(header) = reader.peek().await? {
        if header.end > offset {
            return Ok(if header.is_mark() && splits_gaps { offset } else { header.first.min(offset) });
        }
        reader.skip(&header);
    }
    Ok(offset)
}

/// Copies the batches that end at or before `end` into `to`, and seals it.
pub async fn truncate<D: Disk>(
    mut reader: SegmentReader<D>,
    (to, header): (&File, &SegmentHeader),
    end: Offset,
    sealed_at_ms: u64,
) -> Result<SegmentFooter, SegmentError> {
    let mut writer = SegmentWriter::new(reader.stream.source().disk.clone(), to.clone(), header.uid, header.base);
    // Dropped batches need not verify. Part of a gap may stay.
    while reader.peek().await?.is_some_and(|batch| batch.end <= end || (batch.is_mark() && batch.first < end)) {
        let Some((batch, payload)) = reader.next().await? else { break };
        if !batch.is_mark() {
            writer.push(&batch, payload).await?;
        } else if batch.first < batch.end {
            writer.skip(&batch);
        }
    }
    drop(reader);
    Ok(writer.finish((end, sealed_at_ms), Some(header.size), |_| header.clone()).await?.0)
}

/// What is wrong with a segment.
#[derive(Debug)]
pub struct Diagnosis {
    /// Including the header block.
    pub damage: Vec<Damage>,
    /// Why its index or its footer cannot be used, if so.
    pub index: Option<&'static str>,
    loaded: Loaded,
}

impl Diagnosis {
    pub async fn of<D: Disk>(disk: &D, closed: &Closed) -> Result<Diagnosis, DiskError> {
        let source = SegmentSource::open(disk, &closed.id, closed.generation).await?;
        let ((header, index), loaded) = (check_metadata(&source, closed).await?, closed.scan(source).await?);
        Ok(Diagnosis { damage: header.into_iter().chain(loaded.damage.iter().cloned()).collect(), index, loaded })
    }

    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.damage.is_empty() && self.index.is_none()
    }

    #[must_use]
    pub fn data_end(&self) -> Position {
        self.loaded.data_end
    }
}

/// Copies the valid batches into `to`, and seals it. Gaps replace the corrupt ranges, so every offset stays as it was.
pub async fn salvage<D: Disk>(
    disk: &D,
    (closed, Diagnosis { loaded, .. }): (&Closed, &Diagnosis),
    (to, uid): (File, Uid),
    sealed_at_ms: u64,
    header: impl FnOnce(u64) -> SegmentHeader,
) -> Result<(SegmentFooter, u64), SegmentError> {
    let mut writer = SegmentWriter::new(disk.clone(), to, uid, closed.base);
    let starts = std::iter::once(DATA_START).chain(loaded.damage.iter().map(|damage| damage.until));
    let ends = loaded.damage.iter().map(|damage| damage.position).chain([loaded.data_end]);
    for (start, end) in starts.zip(ends) {
        let mut reader = SegmentReader::new(SegmentSource::new(disk, &loaded.file), closed.uid, start..end);
        while let Some((batch, payload)) = reader.next().await? {
            if !batch.is_mark() {
                writer.push(&batch, payload).await?;
            }
        }
    }
    Ok(writer.finish((closed.end, sealed_at_ms), None, header).await?)
}
