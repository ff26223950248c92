//! Reads a byte range (a window) of one segment and finds its batches, verifying only their headers.
//!
//! Large windows are lent from the arena without copying, unless too much of it is already lent.

use crate::batch::{ReadBytes, ReadMemory, StoredBatch};
use crate::error::ReadError;
use crate::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::format::scan::find_batches;
use crate::id::{Offset, SegmentId, Uid};
use crate::scheduler::{Class, Scheduler};
use crate::shard::protocol::{RawAnswer, Unverified};
use futures_util::stream::{FuturesOrdered, StreamExt};
use std::sync::Arc;
use strandline_disk::transfer::Unread;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

/// The I/O size for copied windows. The pieces are read concurrently.
const PIECE: usize = 256 << 10;

/// Smaller windows are copied, which is cheap and does not tie up the arena.
const LENT_BYTES_MIN: usize = 64 << 10;

/// A smaller read delays a commit no more than a piece would, and its caller may be latency-sensitive.
const PACED_BYTES_MIN: usize = 128 << 10;

/// The inputs of one segment read.
#[derive(Clone)]
pub struct Plan {
    pub segment: SegmentId,
    pub uid: Uid,
    pub file: File,
    /// A position at or before the requested batch.
    pub from: Position,
    /// The exclusive read limit.
    pub to: Position,
    /// Where to stop, when a batch is known to begin there.
    pub until: Option<Position>,
    /// One past the last offset before `to`.
    pub end: Offset,
    pub offset: Offset,
    pub bytes: usize,
    pub memory: ReadMemory,
    pub scheduler: Arc<Scheduler>,
}

/// The bytes starting at `Plan::from`.
struct Window {
    bytes: Arc<ReadBytes>,
    /// Leading bytes read for block alignment.
    skip: usize,
}

impl Window {
    fn bytes(&self) -> &[u8] {
        self.bytes.get(self.skip..).unwrap_or_default()
    }
}

enum Found {
    /// The batches found, and the next offset.
    Batches(Vec<StoredBatch>, Offset),
    /// The window is too small: this many bytes from `Plan::from` are needed.
    Wants(usize),
    /// The requested offset is in a corrupt range.
    Damaged { position: Position, to: Offset, reason: String },
}

/// What follows an invalid header.
enum Behind {
    /// The requested batch, intact.
    Wanted(Position),
    /// A later batch, or the segment's end, at this offset.
    Later(Offset),
    /// No valid batch within the window.
    Unknown,
}

/// The end of a window of about `bytes`. Large windows are trimmed to fit a power-of-two arena buffer.
pub fn window_end(from: Position, bytes: usize) -> Position {
    let most = from.plus(bytes + 2 * BLOCK);
    if bytes < LENT_BYTES_MIN {
        return most;
    }
    let piece = bytes.div_ceil(BLOCK).next_power_of_two() * BLOCK;
    most.min(from.block_floor(BLOCK).plus(piece))
}

impl Plan {
    pub async fn run<D: Disk>(self, disk: &D) -> RawAnswer {
        let mut to = self.until.unwrap_or_else(|| window_end(self.from, self.bytes)).min(self.to);
        loop {
            let window = match self.read_window(disk, to).await {
                Ok(window) => window,
                Err(source) => {
                    return Err(ReadError::Disk { segment: self.segment, position: self.from, source });
                }
            };
            match self.find(&window, to) {
                Found::Wants(bytes) => to = self.from.plus(bytes).min(self.to),
                Found::Batches(batches, next) => {
                    return Ok(Unverified::new(batches, self.segment, self.offset).up_to(next));
                }
                Found::Damaged { position, to, reason } => {
                    let from = self.offset;
                    return Err(ReadError::Corrupt { segment: self.segment, position, from, to, reason });
                }
            }
        }
    }

    /// Finds the wanted batches in a window that ends at `to`.
    fn find(&self, window: &Window, to: Position) -> Found {
        let bytes = window.bytes();
        // A short window means end of file.
        let cut = to < self.to && bytes.len() as u64 == to.since(self.from);
        let (mut batches, mut at, mut taken, mut next) = (Vec::new(), self.from, 0, self.offset);
        while at < to {
            let start = at.since(self.from) as usize;
            let rest = bytes.get(start..).unwrap_or_default();
            if cut && rest.len() < HEADER_BYTES {
                break;
            }
            let header = match BatchHeader::decode(rest, self.uid, at, PAYLOAD_BYTES_MAX) {
                Ok(header) => header,
                Err(why) if batches.is_empty() => match self.behind(rest, at, cut) {
                    Behind::Wanted(position) => {
                        at = position;
                        continue;
                    }
                    Behind::Later(to) => return Found::Damaged { position: at, to, reason: why.to_string() },
                    Behind::Unknown => return Found::Wants(2 * bytes.len()),
                },
                Err(_) => break,
            };
            if header.is_mark() && header.first <= next {
                next = next.max(header.end); // Skips a compaction gap.
            } else if header.end > next && !header.is_mark() {
                let (is_first, length) = (batches.is_empty(), header.payload_bytes as usize);
                if is_first && header.first > next {
                    let reason = "the batches before it are missing".to_owned();
                    return Found::Damaged { position: at, to: header.first, reason };
                }
                if !is_first && taken + length > self.bytes {
                    break;
                }
                if rest.len() < HEADER_BYTES + length {
                    if is_first && !cut {
                        let reason = "the file ends within it".to_owned();
                        return Found::Damaged { position: at, to: header.end, reason };
                    }
                    break;
                }
                let payload = window.skip + start + HEADER_BYTES;
                batches.push(StoredBatch::kept(at, header, window.bytes.clone(), payload..payload + length));
                (taken, next) = (taken + length, header.end);
            }
            at = at.plus(header.total_length());
        }
        match (batches.is_empty(), cut) {
            (false, _) => Found::Batches(batches, next),
            (true, true) => Found::Wants(self.wanted_bytes(bytes, at)),
            (true, false) if next > self.offset && next == self.end => Found::Batches(batches, next),
            (true, false) => {
                Found::Damaged { position: at, to: self.end, reason: "the segment ends before it".to_owned() }
            }
        }
    }

    /// The window size needed to include the partly read batch at `at`.
    fn wanted_bytes(&self, window: &[u8], at: Position) -> usize {
        let start = at.since(self.from) as usize;
        let rest = window.get(start..).unwrap_or_default();
        let length = match BatchHeader::decode(rest, self.uid, at, PAYLOAD_BYTES_MAX) {
            Ok(header) => header.total_length(),
            Err(_) => self.bytes,
        };
        (start + length).max(window.len()) + 2 * BLOCK
    }

    /// Searches `rest`, which starts with the invalid header at `at`.
    fn behind(&self, rest: &[u8], at: Position, cut: bool) -> Behind {
        let later = find_batches(rest, at, self.uid, PAYLOAD_BYTES_MAX);
        match later.iter().find(|found| found.header.end > self.offset && !found.header.is_mark()) {
            Some(found) if found.header.first <= self.offset => Behind::Wanted(found.position),
            Some(found) => Behind::Later(found.header.first),
            None if cut => Behind::Unknown,
            None => Behind::Later(self.end),
        }
    }

    /// Reads up to `to`, into a lent arena buffer if one is available.
    async fn read_window<D: Disk>(&self, disk: &D, to: Position) -> Result<Window, DiskError> {
        let start = self.from.block_floor(BLOCK);
        let (length, skip) = (to.since(start) as usize, self.from.since(start) as usize);
        let whole = length.next_multiple_of(BLOCK);
        let lent = if length >= LENT_BYTES_MIN { disk.pool().take_upper(whole) } else { None };
        let (bytes, unread) = match lent {
            Some(buffer) => {
                let (mut buffer, result) = self.read_paced(disk, buffer, start).await;
                // Bytes missing from a shortened file fail verification, like unreadable ones.
                let (got, unread) = result?;
                buffer.set_length(got.min(length));
                (ReadBytes::from(buffer.share()), unread)
            }
            None => self.copy_window(disk, start, length).await?,
        };
        // If nothing is readable the device may be temporarily down. Fail, so that readers do not skip intact data.
        let nothing_was_read = unread.len() * BLOCK >= bytes.len();
        match unread.into_iter().next() {
            Some((_, error)) if nothing_was_read => Err(error),
            _ => Ok(Window { bytes: Arc::new(bytes), skip }),
        }
    }

    /// Fills a buffer, in the scheduler's pieces if it is large and commits are running.
    async fn read_paced<D: Disk>(
        &self,
        disk: &D,
        mut buffer: strandline_disk::Buffer,
        at: Position,
    ) -> transfer::ReadAround {
        let mut done = 0;
        while buffer.len() >= PACED_BYTES_MIN && (done > 0 || self.scheduler.is_busy(disk.now().boot_ns)) {
            let (left, piece) = (buffer.len() - done, self.scheduler.piece_bytes(Class::ColdRead, disk.now().boot_ns));
            let length = (left / left.div_ceil(piece as usize)).next_multiple_of(BLOCK);
            let _permit = self.scheduler.admit(disk, Class::ColdRead, length as u64, || false).await;
            let result;
            (buffer, result) = transfer::read_part(disk, &self.file, (buffer, done..done + length), at).await;
            match result {
                Ok(end) if end < done + length || end == buffer.len() => return (buffer, Ok((end, Unread::new()))),
                Ok(end) => done = end,
                Err(error) if error.errno == strandline_disk::Errno::IO => break, // Find the unreadable blocks.
                Err(error) => return (buffer, Err(error)),
            }
        }
        transfer::read_around(disk, &self.file, buffer, at).await
    }

    /// Reads `length` bytes at `start` into heap memory, in concurrent pieces.
    async fn copy_window<D: Disk>(
        &self,
        disk: &D,
        start: Position,
        length: usize,
    ) -> Result<(ReadBytes, Unread), DiskError> {
        let piece = PIECE.min(disk.pool().largest() / 8).next_multiple_of(BLOCK);
        let to = start.plus(length);
        let (mut pieces, mut unread) = (FuturesOrdered::new(), Unread::new());
        let mut bytes = self.memory.take(length);
        let mut at = start;
        loop {
            while at < to {
                let want = piece.min(to.since(at) as usize).next_multiple_of(BLOCK);
                // Take buffers in piece order. Two reads holding later pieces could otherwise fill the arena and
                // deadlock.
                let buffer = match disk.pool().take(want) {
                    Some(buffer) => buffer,
                    None if pieces.is_empty() => transfer::take_buffer(disk, want).await,
                    None => break,
                };
                pieces.push_back(self.read_paced(disk, buffer, at));
                at = at.plus(want);
            }
            let Some((buffer, result)) = pieces.next().await else { break };
            let (got, missing) = result?;
            unread.extend(missing);
            bytes.extend(buffer.get(..got).unwrap_or_default(), length);
            if got < buffer.len() {
                break; // The file was shortened; the missing bytes fail verification.
            }
        }
        Ok((bytes, unread))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_window_fills_its_piece_of_the_arena_and_no_larger_one() {
        let reaches = |from: u64, bytes| window_end(Position(from), bytes).0;
        assert_eq!(reaches(4096 + 40, 1 << 20), 4096 + (1 << 20));
        assert_eq!(reaches(4096, (1 << 20) - 3 * 4096), 4096 + (1 << 20) - 4096);
        assert_eq!(reaches(4096 + 40, 1000), 4096 + 40 + 1000 + 8192, "little is copied, and may as well be whole");
    }
}
