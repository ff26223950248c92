//! Reads a journal's frames in order.
//!
//! An invalid frame is corrupt if a later one says that it was durable. Otherwise it is torn, and ends the journal:
//! frames are acknowledged in order, so neither it nor any after it was.

use super::file::JournalFile;
use crate::format::journal::{Entry, FRAME_HEADER_BYTES, Frame, JournalHeader};
use crate::segment::source::SegmentSource;
use crate::segment::stream::ByteStream;
use strandline_disk::{BLOCK, Disk, DiskError, Position};

pub(crate) struct FrameScanner<'a, D> {
    stream: ByteStream<D>,
    journal: &'a JournalFile,
    next: u64,
    /// Frames below this LSN were durable.
    proven: u64,
    /// How far past an invalid frame to look for later ones.
    search_bytes: u64,
    reread: Option<u64>,
    /// A copy of the last frame that was decoded.
    frame: Vec<u8>,
    /// Where the first corrupt frame is.
    pub corrupt_at: Option<Position>,
    /// Set if the journal ended at a block that cannot be read, and so may have more frames.
    pub unreadable_end: Option<DiskError>,
}

pub(crate) struct ScannedFrame<'a> {
    pub position: Position,
    pub frame: Frame<'a>,
    /// Whether all its batches verify.
    pub is_intact: bool,
}

impl<'a> ScannedFrame<'a> {
    /// Each entry with its unverified batches, and their position in the file.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Position, Entry, &'a [u8])> + use<'a> {
        self.frame.entries().scan(self.position.plus(FRAME_HEADER_BYTES), |at, (entry, data)| {
            Some((std::mem::replace(at, at.plus(entry.length)), entry, data))
        })
    }
}

impl<'a, D: Disk> FrameScanner<'a, D> {
    pub(crate) fn new(disk: &'a D, journal: &'a JournalFile, search_bytes: u64) -> Self {
        FrameScanner {
            stream: ByteStream::new(SegmentSource::new(disk, &journal.file), Position(journal.header.file_bytes())),
            journal,
            next: journal.header.tail,
            proven: 0,
            search_bytes: search_bytes.min(journal.file.length()),
            reread: None,
            frame: Vec::new(),
            corrupt_at: None,
            unreadable_end: None,
        }
    }

    /// Call it only while no shard writes the journal.
    pub(crate) fn skip_unwritten(&mut self) {
        self.stream.skip_unwritten();
    }

    pub(crate) async fn next(&mut self) -> Result<Option<ScannedFrame<'_>>, DiskError> {
        let header = self.journal.header;
        while !header.closed && self.next < header.tail + header.capacity {
            let (lsn, position) = (self.next, header.position(self.next));
            let frame = self.frame_at(lsn).await?;
            let is_intact = frame.is_some_and(|frame| {
                frame.entries().all(|(entry, data)| entry.verifies(data, header.store_incarnation))
            });
            let length = frame.map(|frame| frame.bytes());
            if !is_intact {
                // Unreadable blocks matter only if they may belong to this frame.
                let has_start = Frame::starts(&self.frame, header.salt, lsn);
                let span =
                    position..position.plus(length.unwrap_or(if has_start { header.frame_bytes } else { BLOCK }));
                let unread = self.stream.unread_in(span).cloned();
                if !self.was_durable(lsn).await? {
                    self.unreadable_end = unread;
                    break;
                }
                // In a live store the frame may have been written since it was read.
                if self.corrupt_at.is_none() && self.reread.replace(lsn) != Some(lsn) {
                    self.stream.reset();
                    continue;
                }
                self.corrupt_at.get_or_insert(position);
            }
            self.next += length.unwrap_or(BLOCK) as u64;
            if length.is_some() {
                // For a damaged frame, `was_durable` has overwritten `self.frame`, so it is read again.
                let frame =
                    if is_intact { Frame::decode(&self.frame, header.salt, lsn) } else { self.frame_at(lsn).await? };
                return Ok(frame.map(|frame| ScannedFrame { position, frame, is_intact }));
            }
        }
        Ok(None)
    }

    /// The LSN that the scan has reached.
    pub(crate) fn lsn(&self) -> u64 {
        self.next
    }

    /// Whether a later frame records that the frame at `lsn` was durable.
    async fn was_durable(&mut self, lsn: u64) -> Result<bool, DiskError> {
        let JournalHeader { tail, capacity, .. } = self.journal.header;
        let (mut later, end) = (lsn, (tail + capacity).min(lsn + self.search_bytes));
        while self.proven <= lsn && later < end {
            let skipped = self.bytes_without_frames(later).await?;
            if skipped == 0 {
                self.proven = self.frame_at(later).await?.map_or(0, |frame| frame.durable);
            }
            later += skipped.max(BLOCK) as u64;
        }
        Ok(self.proven > lsn)
    }

    /// How many bytes from `lsn` on contain no start of a frame, searching only what one read has buffered.
    async fn bytes_without_frames(&mut self, lsn: u64) -> Result<usize, DiskError> {
        let header = self.journal.header;
        let (at, left) = (header.position(lsn), (header.capacity - lsn % header.capacity) as usize);
        if self.stream.has_only_zeros_from(at) {
            return Ok(left);
        }
        self.stream.chunk(at..at.plus(BLOCK)).await?;
        let chunk = self.stream.buffered(at..at.plus(left));
        let start = chunk
            .chunks(BLOCK)
            .zip((lsn..).step_by(BLOCK))
            .position(|(block, lsn)| Frame::starts(block, header.salt, lsn));
        Ok(start
            .map_or(if chunk.is_empty() { left } else { chunk.len().next_multiple_of(BLOCK) }, |index| index * BLOCK))
    }

    async fn frame_at(&mut self, lsn: u64) -> Result<Option<Frame<'_>>, DiskError> {
        let JournalHeader { salt, frame_bytes, .. } = self.journal.header;
        let at = self.journal.header.position(lsn);
        let length = Frame::stated_bytes(self.stream.slice(at..at.plus(FRAME_HEADER_BYTES)).await?, salt, lsn);
        let end = at.plus(length.map_or(FRAME_HEADER_BYTES, |length| length.min(frame_bytes)));
        self.frame.clear();
        while let chunk @ [_, ..] = self.stream.chunk(at.plus(self.frame.len())..end).await? {
            self.frame.extend_from_slice(chunk);
        }
        Ok(Frame::decode(&self.frame, salt, lsn))
    }
}
