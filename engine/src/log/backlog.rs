//! A log's share of the write-back buffer: batches that went to the journal and are not yet synced to the active
//! segment. It shares their memory with the tail cache.

use super::tail_cache::{Chunk, bytes_of, read_chunks};
use crate::batch::StoredBatch;
use crate::format::batch::{ALIGN, HEADER_BYTES};
use crate::id::{Offset, Uid};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use strandline_disk::prefetch::prefetch;
use strandline_disk::{BLOCK, Position};

/// The memory of a chunk beside its batches.
const CHUNK_BYTES: usize = 96;

/// A chunk, with what write-back needs to know without touching its memory.
struct Journalled {
    lsn: u64,
    memory: usize,
    chunk: Arc<Chunk>,
}

#[derive(Default)]
pub struct Backlog {
    /// The file's bytes from a block boundary up to the first chunk.
    prefix: Vec<u8>,
    chunks: VecDeque<Journalled>,
    bytes: usize,
    memory: usize,
    was_used: bool,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether the log has ever appended through the journal.
    pub fn was_used(&self) -> bool {
        self.was_used
    }

    /// The length of its batches in the segment.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn memory(&self) -> usize {
        self.memory
    }

    /// The oldest frame that it needs.
    pub fn lsn(&self) -> Option<u64> {
        self.chunks.front().map(|first| first.lsn)
    }

    /// Where it starts. Everything before that is durable in the segment.
    pub fn start(&self) -> Option<(Position, Offset)> {
        self.chunks.front().map(|Journalled { chunk, .. }| (chunk.span().start, chunk.first()))
    }

    /// Precedes the first chunk.
    pub fn begin(&mut self, prefix: Vec<u8>) {
        (self.prefix, self.was_used) = (prefix, true);
    }

    pub(super) fn prefetch(&self) {
        self.chunks.back().inspect(|last| prefetch(*last));
    }

    /// Returns the memory that the chunk takes.
    pub fn push(&mut self, lsn: u64, chunk: Arc<Chunk>) -> usize {
        let memory = bytes_of(chunk.batches()) + CHUNK_BYTES;
        self.bytes += chunk.length();
        self.memory += memory;
        self.chunks.push_back(Journalled { lsn, memory, chunk });
        memory
    }

    /// The chunks of the frames below `lsn`.
    pub fn image(&self, uid: Uid, lsn: u64) -> Image {
        let count = self.chunks.partition_point(|other| other.lsn < lsn);
        let chunks: Vec<_> = self.chunks.range(..count).map(|Journalled { chunk, .. }| chunk.clone()).collect();
        let data = self.start().map_or(Position(0), |(position, _)| position);
        let span = Position(data.0 - self.prefix.len() as u64)..chunks.last().map_or(data, |last| last.span().end);
        Image { uid, span, prefix: self.prefix.clone(), chunks }
    }

    /// Removes the chunks of an image that is durable. If none are left, returns the segment's partly filled last block.
    pub fn release(&mut self, image: &Image, mut released: impl FnMut(Arc<Chunk>)) -> Option<Vec<u8>> {
        self.bytes -= image.bytes() - self.prefix.len();
        for Journalled { memory, chunk, .. } in self.chunks.drain(..image.chunks.len()) {
            self.memory -= memory;
            released(chunk);
        }
        let block = image.span.end.block_floor(BLOCK);
        self.prefix = vec![0; image.span.end.since(block) as usize];
        image.copy_to(block, &mut self.prefix);
        self.is_empty().then(|| std::mem::replace(self, Backlog { was_used: true, ..Backlog::default() }).prefix)
    }

    /// About `bytes` of batches, if `offsets` starts in the backlog.
    pub fn read(&self, offsets: Range<Offset>, bytes: usize) -> Option<Vec<StoredBatch>> {
        self.start().filter(|(_, first)| *first <= offsets.start)?;
        let from = self.chunks.partition_point(|Journalled { chunk, .. }| chunk.end() <= offsets.start);
        Some(read_chunks(self.chunks.range(from..).map(|Journalled { chunk, .. }| chunk.clone()), offsets, bytes))
    }
}

/// The contents of a byte range of a segment file, starting at a block boundary.
pub struct Image {
    pub uid: Uid,
    pub span: Range<Position>,
    prefix: Vec<u8>,
    pub chunks: Vec<Arc<Chunk>>,
}

impl Image {
    pub fn bytes(&self) -> usize {
        self.span.end.since(self.span.start) as usize
    }

    /// Fills `buffer` with the bytes from `from` on, and with zeros past the end.
    pub fn copy_to(&self, from: Position, buffer: &mut [u8]) {
        let to = from.plus(buffer.len());
        buffer[self.span.end.min(to).since(from) as usize..].fill(0);
        let mut put = |at: Position, bytes: &[u8]| {
            let (start, end) = (at.max(from), at.plus(bytes.len()).min(to));
            if start < end {
                buffer[start.since(from) as usize..end.since(from) as usize]
                    .copy_from_slice(&bytes[start.since(at) as usize..end.since(at) as usize]);
            }
        };
        put(self.span.start, &self.prefix);
        let chunks = &self.chunks[self.chunks.partition_point(|chunk| chunk.span().end <= from)..];
        let batches = chunks
            .iter()
            .flat_map(|chunk| chunk.batches())
            .skip_while(|kept| kept.position.plus(kept.header.total_length()) <= from);
        for kept in batches.take_while(|kept| kept.position < to) {
            put(kept.position, &kept.header.encode(self.uid, kept.position));
            put(kept.position.plus(HEADER_BYTES), &kept.payload);
            put(kept.position.plus(HEADER_BYTES + kept.payload.len()), &[0; ALIGN][..kept.header.padding()]);
        }
    }
}
