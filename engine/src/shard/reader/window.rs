//! Reads the batches of one response from one segment, verifying only their headers.

use crate::batch::StoredBatch;
use crate::error::ReadError;
use crate::format::batch::{BatchHeader, HEADER_BYTES};
use crate::id::{Offset, SegmentId, Uid};
use crate::segment::cache::CachedFile;
use crate::segment::reader::SegmentReader;
use crate::segment::remote::CHUNK_BYTES;
use crate::segment::source::{Backing, SegmentSource};
use crate::shard::protocol::{RawResponse, Unverified};
use strandline_disk::{BLOCK, Disk, DiskError, Position};

#[derive(Clone)]
pub(crate) struct Plan {
    pub segment: SegmentId,
    pub uid: Uid,
    pub file: Backing,
    pub cache: CachedFile,
    /// A position at or before the requested batch.
    pub from: Position,
    /// The end of the readable data, and the offset there.
    pub to: Position,
    pub end: Offset,
    pub offset: Offset,
    pub bytes: usize,
}

/// Why there is no first batch.
enum Failure {
    Disk(DiskError),
    Corrupt { position: Position, to: Offset, reason: String },
}

impl From<DiskError> for Failure {
    fn from(source: DiskError) -> Failure {
        Failure::Disk(source)
    }
}

impl Plan {
    /// The result depends only on the segment's contents, not on `from` or on what is cached.
    pub(crate) async fn run<D: Disk>(self, disk: &D) -> RawResponse {
        let source = SegmentSource::new(disk, &self.file).cached(self.cache.clone());
        let mut reader = SegmentReader::new(source, self.uid, self.from..self.to);
        let extents = reader.stream.preload(self.from..self.from.plus(self.bytes + 2 * BLOCK)).await;
        let (mut batches, mut next) = (Vec::new(), self.offset);
        let result = self.collect(&mut reader, &mut batches, &mut next).await;
        if let (Some(first), Some(last)) = (batches.first(), batches.last()) {
            let span = first.position()..last.position().plus(last.header().total_length());
            match &self.file {
                Backing::Local(_) => self.cache.note_consumed(span),
                Backing::Remote(file) => {
                    file.note_consumed(span.end);
                    // A small response must not hold a whole chunk.
                    if span.end.since(span.start) < CHUNK_BYTES as u64 / 4 {
                        batches = batches.iter().map(StoredBatch::detached).collect();
                    }
                }
            }
        }
        let is_paced = self.cache.is_paced(disk.now().boot_ns);
        let Plan { segment, offset, from, .. } = self;
        match result.err().filter(|_| batches.is_empty()) {
            None => Ok(Unverified::new(batches, (segment, offset), extents, is_paced).up_to(next)),
            Some(Failure::Disk(source)) => Err(ReadError::Disk { segment, position: from, source }),
            Some(Failure::Corrupt { position, to, reason }) => {
                extents.iter().for_each(|extent| extent.distrust());
                Err(ReadError::Corrupt { segment, position, from: offset, to, reason })
            }
        }
    }

    /// Adds batches until their payloads, or their length in the file less one block, would exceed `bytes`.
    async fn collect<D: Disk>(
        &self,
        reader: &mut SegmentReader<D>,
        batches: &mut Vec<StoredBatch>,
        next: &mut Offset,
    ) -> Result<(), Failure> {
        let (mut limit, mut taken) = (self.to, 0);
        while reader.position().plus(HEADER_BYTES) <= limit {
            let position = reader.position();
            let corrupt = |to, reason: &str| Failure::Corrupt { position, to, reason: reason.to_owned() };
            let header = match reader.header().await? {
                Ok(header) => header,
                Err(_) if !batches.is_empty() => break,
                Err(why) => match self.resume(reader).await? {
                    first if first <= self.offset => continue,
                    first => return Err(corrupt(first, &why.to_string())),
                },
            };
            if header.is_mark() && header.first <= *next {
                *next = header.end.max(*next); // Skips a compaction gap.
            } else if header.end > *next && !header.is_mark() {
                if batches.is_empty() {
                    if header.first > *next {
                        return Err(corrupt(header.first, "the batches before it are missing"));
                    }
                    limit = position.plus(self.bytes + BLOCK).min(self.to);
                    batches.reserve(limit.since(position) as usize / header.total_length().max(1 << 8));
                } else if !self.fits(position, &header, limit, taken) {
                    break;
                }
                taken += header.payload_bytes as usize;
                batches.push(
                    reader.unverified(header).await?.ok_or_else(|| corrupt(header.end, "the file ends within it"))?,
                );
                *next = header.end;
            }
            reader.skip(&header);
            if !batches.is_empty() {
                taken = self.collect_buffered(reader, batches, next, limit, taken);
            }
        }
        if batches.is_empty() && !(*next > self.offset && *next == self.end) {
            let reason = "the segment ends before it".to_owned();
            return Err(Failure::Corrupt { position: reader.position(), to: self.end, reason });
        }
        Ok(())
    }

    /// Whether a further batch fits a response that has `taken` bytes of payload.
    #[inline]
    fn fits(&self, position: Position, header: &BatchHeader, limit: Position, taken: usize) -> bool {
        taken + header.payload_bytes as usize <= self.bytes && position.plus(header.total_length()) <= limit
    }

    /// Adds the ordinary batches that need no read, and returns the payload of all. A loop that cannot be suspended
    /// keeps its state in registers, which matters for small batches.
    fn collect_buffered<D: Disk>(
        &self,
        reader: &mut SegmentReader<D>,
        batches: &mut Vec<StoredBatch>,
        next: &mut Offset,
        limit: Position,
        mut taken: usize,
    ) -> usize {
        while let Some(batch) = reader.buffered()
            && !batch.header().is_mark()
            && batch.end() > *next
            && self.fits(batch.position(), batch.header(), limit, taken)
        {
            taken += batch.header().payload_bytes as usize;
            *next = batch.end();
            reader.skip(batch.header());
            batches.push(batch);
        }
        taken
    }

    /// Moves from an invalid header to the next batch that reaches the requested offset. Returns its first offset, or the
    /// segment's end.
    async fn resume<D: Disk>(&self, reader: &mut SegmentReader<D>) -> Result<Offset, DiskError> {
        while let Some(header) = reader.find_header(self.to).await? {
            if header.end > self.offset && !header.is_mark() {
                return Ok(header.first);
            }
            reader.skip(&header);
        }
        Ok(self.end.max(self.offset.plus(1)))
    }
}
