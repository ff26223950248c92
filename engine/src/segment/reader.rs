//! A cursor over a segment's batches, which can search for the next one after corruption.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::source::SegmentSource;
use super::stream::ByteStream;
use crate::batch::StoredBatch;
use crate::format::batch::{ALIGN, BatchHeader, HEADER_BYTES, MAGIC, NotABatch, PAYLOAD_BYTES_MAX, verify_payload};
use crate::format::checksum::Checksum;
use crate::format::scan::{StopReason, last_nonzero};
use crate::id::Uid;
use std::ops::Range;
use strandline_disk::cooperate::yield_if_due;
use strandline_disk::{Disk, DiskError, Position};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentError {
    Disk(DiskError),
    /// The batch at this position fails verification.
    Corrupt(Position),
}

impl From<DiskError> for SegmentError {
    fn from(source: DiskError) -> SegmentError {
        SegmentError::Disk(source)
    }
}

impl SegmentError {
    pub(crate) fn in_segment(self, segment: &crate::id::SegmentId) -> crate::error::OperationError {
        match self {
            SegmentError::Disk(source) => source.into(),
            SegmentError::Corrupt(position) => {
                crate::error::OperationError::Damaged { segment: segment.clone(), position }
            }
        }
    }
}

pub(crate) struct SegmentReader<D> {
    pub stream: ByteStream<D>,
    uid: Uid,
    at: Position,
    end: Position,
    /// How far searches have looked, and the end of the last non-zero byte that they saw.
    searched: Position,
    nonzero_end: Position,
}

impl<D: Disk> SegmentReader<D> {
    /// `span` starts at a batch. Only batches of the file `uid` verify.
    pub(crate) fn new(source: SegmentSource<D>, uid: Uid, span: Range<Position>) -> Self {
        let (stream, Range { start: at, end }) = (ByteStream::new(source, span.end), span);
        SegmentReader { stream, uid, at, end, searched: at, nonzero_end: Position(0) }
    }

    pub(crate) fn position(&self) -> Position {
        self.at
    }

    pub(crate) fn seek(&mut self, at: Position) {
        (self.at, self.searched, self.nonzero_end) = (at, at, Position(0));
    }

    /// Moves past the batch at the cursor.
    #[inline]
    pub(crate) fn skip(&mut self, header: &BatchHeader) {
        self.at = self.at.plus(header.total_length());
    }

    /// The end of the last non-zero byte that a search has seen.
    pub(crate) fn nonzero_end(&self) -> Position {
        self.nonzero_end
    }

    /// Verifies the header at the cursor.
    #[inline]
    pub(crate) async fn header(&mut self) -> Result<Result<BatchHeader, NotABatch>, DiskError> {
        let (uid, at, range) = (self.uid, self.at, self.at..self.at.plus(HEADER_BYTES));
        let bytes = match self.stream.buffered(range.clone()) {
            bytes if bytes.len() == HEADER_BYTES => bytes,
            _ => self.stream.slice(range).await?,
        };
        Ok(BatchHeader::decode(bytes, uid, at, PAYLOAD_BYTES_MAX))
    }

    /// Verifies the payload of the batch at the cursor, without copying it.
    pub(crate) async fn verify(&mut self, header: &BatchHeader) -> Result<Result<(), StopReason>, DiskError> {
        let (Range { mut start, end }, mut checksum) = (self.payload_span(header), Checksum::new());
        while start < end {
            let chunk = self.stream.chunk(start..end).await?;
            if chunk.is_empty() {
                return Ok(Err(NotABatch::Short.into()));
            }
            (start, checksum) = (start.plus(chunk.len()), checksum.with(chunk));
            yield_if_due();
        }
        Ok(if checksum.get() == header.payload_crc { Ok(()) } else { Err(StopReason::PayloadChecksum(*header)) })
    }

    /// The batch at the cursor, with its payload unverified. `None` if the file ends within it.
    #[inline]
    pub(crate) async fn unverified(&mut self, header: BatchHeader) -> Result<Option<StoredBatch>, DiskError> {
        let span = self.payload_span(&header);
        let shared = match self.stream.share_buffered(span.clone()) {
            None => self.stream.share(span).await?,
            shared => shared,
        };
        Ok(shared.map(|(bytes, payload)| StoredBatch::kept(self.at, header, bytes, payload)))
    }

    /// Like [`SegmentReader::header`] and [`SegmentReader::unverified`], if the header is valid and no read is needed.
    #[inline]
    pub(crate) fn buffered(&self) -> Option<StoredBatch> {
        let bytes = self.stream.buffered(self.at..self.at.plus(HEADER_BYTES));
        let header = BatchHeader::decode(bytes, self.uid, self.at, PAYLOAD_BYTES_MAX).ok()?;
        let (bytes, payload) = self.stream.share_buffered(self.payload_span(&header))?;
        Some(StoredBatch::kept(self.at, header, bytes, payload))
    }

    /// The header of the next batch or durable marker, or `None` at the end.
    pub(crate) async fn peek(&mut self) -> Result<Option<BatchHeader>, SegmentError> {
        if self.at >= self.end {
            return Ok(None);
        }
        self.header().await?.map(Some).map_err(|_| SegmentError::Corrupt(self.at))
    }

    /// The next batch or durable marker with its verified payload, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<(BatchHeader, &[u8])>, SegmentError> {
        let Some(header) = self.peek().await? else { return Ok(None) };
        let (at, span) = (self.at, self.payload_span(&header));
        self.skip(&header);
        let payload = self.stream.slice(span).await?;
        let is_valid = verify_payload(&header, payload);
        yield_if_due();
        if is_valid { Ok(Some((header, payload))) } else { Err(SegmentError::Corrupt(at)) }
    }

    /// Moves to the next valid header before `limit`, looking through at most one extent.
    pub(crate) async fn search_step(&mut self, limit: Position) -> Result<Option<BatchHeader>, DiskError> {
        let at = self.at;
        if !self.stream.has_only_zeros_from(at) {
            self.stream.chunk(at..at.plus(1).min(limit)).await?;
        }
        let chunk = self.stream.buffered(at..limit);
        if chunk.is_empty() {
            self.at = at.max(limit);
            return Ok(None);
        }
        let (from, to) = (self.searched.max(at), at.plus(chunk.len()));
        if let Some(last) = chunk.get(from.since(at) as usize..).and_then(last_nonzero) {
            self.nonzero_end = from.plus(last).plus(1);
        }
        self.searched = from.max(to);
        let used = chunk.get(..self.nonzero_end.block_ceiling(ALIGN).since(at) as usize).unwrap_or(chunk);
        let Some(word) = used.as_chunks::<ALIGN>().0.iter().position(|word| word.starts_with(&MAGIC)) else {
            self.at = to.block_ceiling(ALIGN);
            return Ok(None);
        };
        self.at = at.plus(word.saturating_mul(ALIGN));
        let header = self.header().await?.ok();
        if header.is_none() {
            self.at = self.at.plus(ALIGN);
        }
        Ok(header)
    }

    /// Moves to the next valid header before `limit`.
    pub(crate) async fn find_header(&mut self, limit: Position) -> Result<Option<BatchHeader>, DiskError> {
        while self.at < limit {
            if let Some(header) = self.search_step(limit).await? {
                return Ok(Some(header));
            }
        }
        Ok(None)
    }

    /// Moves to the next batch or durable marker before `limit` whose payload verifies too.
    pub(crate) async fn find_batch(&mut self, limit: Position) -> Result<Option<BatchHeader>, DiskError> {
        while let Some(header) = self.find_header(limit).await? {
            self.nonzero_end = self.nonzero_end.max(self.payload_span(&header).end.min(self.stream.end()));
            if self.verify(&header).await?.is_ok() {
                return Ok(Some(header));
            }
            self.skip(&header);
        }
        Ok(None)
    }

    fn payload_span(&self, header: &BatchHeader) -> Range<Position> {
        let start = self.at.plus(HEADER_BYTES);
        start..start.plus(header.payload_bytes as usize)
    }
}
