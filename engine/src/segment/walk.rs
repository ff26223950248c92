//! Walk: the batches of a closed segment from front to end, each whole and verified. The pieces of the file behind the one in hand are read
//! meanwhile.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::rewrite::NotRewritten;
use super::stride::Stride;
use crate::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX, verify_payload};
use crate::id::Uid;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use strandline_disk::transfer::{self, ReadAround};
use strandline_disk::{BLOCK, Disk, DiskError, File, Position};

/// A batch, as it stands in the file.
#[derive(Debug)]
pub struct Walked<'a> {
    /// Its header.
    pub header: BatchHeader,
    /// Its payload, which verifies.
    pub payload: &'a [u8],
}

/// A walk over the batches of one file.
pub struct Walk<D: Disk> {
    disk: D,
    file: File,
    uid: Uid,
    /// Where the next batch stands, and where the last one ends.
    at: Position,
    to: Position,
    /// What was read from there on, behind what was walked over.
    bytes: Vec<u8>,
    walked: usize,
    /// What is read next, in what pieces, and what is on its way.
    next: Position,
    stride: Stride,
    pieces: FuturesOrdered<LocalBoxFuture<'static, ReadAround>>,
    read: u64,
}

impl<D: Disk> std::fmt::Debug for Walk<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Walk({} at {} of {})", self.uid, self.at, self.to)
    }
}

impl<D: Disk> Walk<D> {
    /// Begins at `from`, where a batch stands, and ends at `to`. It goes as fast as the disk does.
    #[must_use]
    pub fn new(disk: D, file: File, uid: Uid, (from, to): (Position, Position)) -> Walk<D> {
        let next = from.block_floor(BLOCK);
        let (walked, pieces, stride) = (from.since(next) as usize, FuturesOrdered::new(), Stride::LONG);
        Walk { disk, file, uid, at: from, to, bytes: Vec::new(), walked, next, stride, pieces, read: 0 }
    }

    /// Changes the size and depth of further I/O.
    pub fn set_stride(&mut self, stride: Stride) {
        self.stride = stride;
    }

    /// How many bytes were read since this was asked last.
    pub fn take_read(&mut self) -> u64 {
        std::mem::take(&mut self.read)
    }

    /// The header of the next batch, which is not walked over yet. `None` behind the last one.
    ///
    /// # Errors
    /// As [`Walk::next`].
    pub async fn peek(&mut self) -> Result<Option<BatchHeader>, NotRewritten> {
        if self.at >= self.to {
            return Ok(None);
        }
        self.fill(HEADER_BYTES).await?;
        let rest = self.bytes.get(self.walked..).unwrap_or_default();
        let header = BatchHeader::decode(rest, self.uid, self.at, PAYLOAD_BYTES_MAX);
        header.map(Some).map_err(|_| NotRewritten::Damaged(self.at))
    }

    /// The next batch, marks included. `None` behind the last one.
    ///
    /// # Errors
    /// [`NotRewritten`]: what the disk answered, or where something stands that does not verify.
    pub async fn next(&mut self) -> Result<Option<Walked<'_>>, NotRewritten> {
        let Some(header) = self.peek().await? else { return Ok(None) };
        let damaged = NotRewritten::Damaged(self.at);
        let length = header.payload_bytes as usize;
        self.fill(HEADER_BYTES.saturating_add(length)).await?;
        let start = self.walked.saturating_add(HEADER_BYTES);
        self.walked = self.walked.saturating_add(header.total_length());
        self.at = self.at.plus(header.total_length());
        match self.bytes.get(start..start.saturating_add(length)) {
            Some(payload) if verify_payload(&header, payload) => Ok(Some(Walked { header, payload })),
            _ => Err(damaged),
        }
    }

    /// Reads on until so many bytes of what is not walked over are there, or the file ends.
    async fn fill(&mut self, wanted: usize) -> Result<(), DiskError> {
        if self.bytes.len() >= self.walked.saturating_add(wanted) {
            return Ok(());
        }
        let gone = self.walked.min(self.bytes.len());
        self.bytes.drain(..gone);
        self.walked = self.walked.saturating_sub(gone);
        while self.bytes.len() < self.walked.saturating_add(wanted) {
            self.read_ahead().await;
            let Some((buffer, result)) = self.pieces.next().await else { break };
            // What could not be read does not verify.
            let (got, _) = result?;
            self.read = self.read.saturating_add(got as u64);
            self.bytes.extend_from_slice(buffer.get(..got).unwrap_or_default());
            if got < buffer.len() {
                // The file ends here, whatever was said of it: nothing behind it verifies.
                self.next = self.to;
                self.pieces = FuturesOrdered::new();
                break;
            }
        }
        Ok(())
    }

    /// Has the next pieces read. Waits for a buffer only when none is on its way.
    async fn read_ahead(&mut self) {
        let piece = self.stride.piece_on(&self.disk);
        while self.pieces.len() < self.stride.ahead && self.next < self.to {
            let want = piece.min(self.to.since(self.next) as usize).next_multiple_of(BLOCK);
            let buffer = match self.disk.pool().take(want) {
                Some(buffer) => buffer,
                None if self.pieces.is_empty() => transfer::take_buffer(&self.disk, want).await,
                None => return,
            };
            let (disk, file, at) = (self.disk.clone(), self.file.clone(), self.next);
            let read = transfer::begin(async move { transfer::read_around(&disk, &file, buffer, at).await });
            self.pieces.push_back(Box::pin(read));
            self.next = self.next.plus(want);
        }
    }
}
