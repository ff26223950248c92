//! Copies part of a segment into a new file, up to a truncation point. The original is only read.

use super::reader::{SegmentError, SegmentReader};
use super::writer::SegmentWriter;
use crate::format::segment::{SegmentFooter, SegmentHeader};
use crate::id::Offset;
use strandline_disk::{Disk, File};

/// Where a truncation at `offset` cuts: at the start of the batch that holds it, since batches are atomic. An offset
/// gap is cut at `offset` itself if `splits_gaps`. The reader starts at or before that batch.
pub(crate) async fn truncation_point<D: Disk>(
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
pub(crate) async fn truncate<D: Disk>(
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
