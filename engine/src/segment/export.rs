//! Turns a sealed segment into the parts of its upload.
//!
//! Only verified batches are copied, and all else is written anew: the rest of a recycled file holds deleted records.

use super::index::SegmentIndex;
use super::reader::{SegmentError, SegmentReader};
use super::seal;
use super::source::SegmentSource;
use super::stream::IoSize;
use crate::batch::ReadMemory;
use crate::format::checksum::crc32c;
use crate::format::object::{INDEX_ENTRIES_PER_PART, Objects};
use crate::format::segment::{DATA_START, SegmentFooter, SegmentHeader};
use crate::id::{Offset, SegmentId};
use bytes::Bytes;
use strandline_disk::{BLOCK, Disk, Position};

/// An upload's progress through its segment.
#[derive(Debug)]
pub struct Export {
    pub segment: SegmentId,
    pub objects: Objects,
    offsets: std::ops::Range<Offset>,
    sealed_at_ms: u64,
    /// The number of the next part, and its first bytes.
    part: u64,
    carried: Vec<u8>,
    /// The next batch.
    at: Position,
    next: Offset,
    index: SegmentIndex,
    memory: ReadMemory,
}

impl Export {
    #[must_use]
    pub fn new(header: SegmentHeader, objects: Objects, end: Offset, sealed_at_ms: u64, memory: ReadMemory) -> Export {
        let header = SegmentHeader { size: objects.size(), ..header };
        Export {
            carried: header.encode().to_vec(),
            segment: header.segment,
            objects,
            offsets: header.base..end,
            sealed_at_ms,
            part: 0,
            at: DATA_START,
            next: header.base,
            index: SegmentIndex::new(objects.parts() as usize * INDEX_ENTRIES_PER_PART),
            memory,
        }
    }

    /// The key of the next part, unless all were read.
    #[must_use]
    pub fn next_key(&self) -> Option<String> {
        (self.part < self.objects.parts()).then(|| self.objects.key(self.part))
    }

    #[must_use]
    pub fn client_time_max_ms(&self) -> Option<i64> {
        self.index.client_time_max_ms()
    }

    /// Reads the next part. `pace` is called with the bytes read since its last call, and returns the next I/O size.
    pub async fn read_part<D: Disk>(
        &mut self,
        disk: &D,
        mut pace: impl AsyncFnMut(u64) -> IoSize,
    ) -> Result<Bytes, SegmentError> {
        let (span, data_end, uid) = (self.objects.span(self.part), self.objects.data_end(), self.objects.uid);
        let source = SegmentSource::open(disk, &self.segment, self.objects.generation).await?;
        let (mut reader, mut paced) = (SegmentReader::new(source, uid, self.at..data_end), None);
        let length = (span.end - span.start) as usize;
        let mut bytes = self.memory.buffer(length);
        // A batch may be larger than a part.
        bytes.extend(self.carried.drain(..length.min(self.carried.len())));
        reader.stream.expect_end(Position(span.end));
        while self.at < data_end.min(Position(span.end)) {
            let read = reader.stream.bytes_read();
            if paced != Some(read) {
                reader.stream.set_io_size(pace(read - paced.replace(read).unwrap_or(0)).await);
            }
            let (header, payload) = match reader.next().await {
                Ok(Some((header, payload))) if header.first == self.next => (header, payload),
                // Only durable markers follow the last record.
                Err(SegmentError::Corrupt(_)) if self.next == self.offsets.end => break,
                Err(error) => return Err(error),
                Ok(_) => return Err(SegmentError::Corrupt(self.at)),
            };
            for piece in [&header.encode(uid, self.at), payload, [0; 8].split_at(header.padding()).0] {
                let (fits, rest) = piece.split_at(piece.len().min(length.saturating_sub(bytes.len())));
                bytes.extend_from_slice(fits);
                self.carried.extend_from_slice(rest);
            }
            if !header.is_mark() {
                self.index.note(self.at, &header);
            }
            (self.at, self.next) = (self.at.plus(header.total_length()), header.end);
        }
        self.part += 1;
        if self.part < self.objects.parts() {
            bytes.resize(length, 0);
            return Ok(Bytes::from_owner(self.memory.share(bytes)));
        }
        if self.next != self.offsets.end {
            return Err(SegmentError::Corrupt(self.at));
        }
        let (index, index_at) = (self.index.encode(), self.objects.index_at());
        let footer = seal::footer(uid, self.offsets.clone(), (&self.index, data_end), self.sealed_at_ms);
        let index_entries = self.index.entries().len() as u32;
        bytes.resize((index_at.0 - span.start) as usize, 0);
        bytes.extend_from_slice(&index);
        bytes.resize(length - BLOCK, 0);
        bytes.extend_from_slice(
            &SegmentFooter { index_at, index_entries, index_crc: crc32c(&index), ..footer }.encode(),
        );
        Ok(Bytes::from_owner(self.memory.share(bytes)))
    }
}
