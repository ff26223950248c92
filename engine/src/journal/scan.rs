//! Reads a journal's frames in order, a window at a time.
//!
//! An invalid frame is corrupt if a later one says that it was durable. Otherwise it is torn, and ends the journal:
//! frames are acknowledged in order, so neither it nor any after it was.

use super::file::JournalFile;
use crate::format::journal::{Frame, JournalHeader};
use crate::segment::survey::read_window_around;
use strandline_disk::transfer::{self, Unread};
use strandline_disk::{BLOCK, Disk, DiskError, Position};

/// In frames of the largest size.
const WINDOW_FRAMES: usize = 8;

pub struct Scanner<'a, D> {
    disk: &'a D,
    journal: &'a JournalFile,
    next: u64,
    /// Frames below this LSN were durable.
    proven: u64,
    /// How far past an invalid frame to look for later ones.
    search_bytes: u64,
    reread: Option<u64>,
    window: Vec<u8>,
    covered: std::ops::Range<Position>,
    unread: Unread,
    /// Where the first corrupt frame is.
    pub corrupt_at: Option<Position>,
    /// Set if the journal ended at a block that cannot be read, and so may have more frames.
    pub unreadable_end: Option<DiskError>,
}

pub struct Scanned<'a> {
    pub position: Position,
    pub frame: Frame<'a>,
    /// Whether all its batches verify.
    pub is_intact: bool,
}

impl<'a, D: Disk> Scanner<'a, D> {
    pub fn new(disk: &'a D, journal: &'a JournalFile, search_bytes: u64) -> Self {
        let (window, unread, covered) = (Vec::new(), Vec::new(), Position(0)..Position(0));
        Scanner {
            disk,
            journal,
            next: journal.header.tail,
            proven: 0,
            search_bytes: search_bytes.min(journal.file.length()),
            reread: None,
            window,
            covered,
            unread,
            corrupt_at: None,
            unreadable_end: None,
        }
    }

    pub async fn next(&mut self) -> Result<Option<Scanned<'_>>, DiskError> {
        let header = self.journal.header;
        while !header.closed && self.next < header.tail + header.capacity {
            let (lsn, position) = (self.next, header.position(self.next));
            let frame = self.frame_at(lsn).await?;
            let is_intact =
                frame.is_some_and(|frame| frame.entries().all(|(entry, data)| entry.verifies(data, header.life)));
            let length = frame.map(|frame| frame.bytes());
            if !is_intact {
                // Unreadable blocks matter only if they may belong to this frame.
                let has_start = Frame::starts(self.bytes_at(lsn).await?, header.salt, lsn);
                let span =
                    position..position.plus(length.unwrap_or(if has_start { header.frame_bytes } else { BLOCK }));
                let unread = self.unread.iter().find(|(at, _)| span.contains(at)).map(|(_, error)| error.clone());
                if !self.was_durable(lsn).await? {
                    self.unreadable_end = unread;
                    break;
                }
                // In a live store the frame may have been written since the window was read.
                if self.corrupt_at.is_none() && self.reread.replace(lsn) != Some(lsn) {
                    self.covered = Position(0)..Position(0);
                    continue;
                }
                self.corrupt_at.get_or_insert(position);
            }
            self.next += length.unwrap_or(BLOCK) as u64;
            if length.is_some() {
                return Ok(self.frame_at(lsn).await?.map(|frame| Scanned { position, frame, is_intact }));
            }
        }
        Ok(None)
    }

    /// The LSN that the scan has reached.
    pub fn lsn(&self) -> u64 {
        self.next
    }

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

    /// How far from `lsn` no frame starts. Outside the window this looks without copying, since the search after the
    /// last frame covers the whole ring.
    async fn bytes_without_frames(&self, lsn: u64) -> Result<usize, DiskError> {
        let JournalFile { file, header } = self.journal;
        let at = header.position(lsn);
        if self.covers(at) {
            return Ok(0);
        }
        let length = (self.disk.pool().largest() / 8).min((header.capacity - lsn % header.capacity) as usize);
        let buffer = transfer::take_buffer(self.disk, length.next_multiple_of(BLOCK)).await;
        let (buffer, result) = transfer::read_around(self.disk, file, buffer, at).await;
        let mut blocks = buffer[..result?.0].chunks(BLOCK).zip((lsn..).step_by(BLOCK));
        Ok(blocks
            .position(|(block, lsn)| Frame::starts(block, header.salt, lsn))
            .map_or(buffer.len(), |index| index * BLOCK))
    }

    /// Whether the window holds any frame that starts at `at`.
    fn covers(&self, at: Position) -> bool {
        self.covered.start <= at && at.plus(self.journal.header.frame_bytes) <= self.covered.end
    }

    async fn frame_at(&mut self, lsn: u64) -> Result<Option<Frame<'_>>, DiskError> {
        let salt = self.journal.header.salt;
        Ok(Frame::decode(self.bytes_at(lsn).await?, salt, lsn))
    }

    async fn bytes_at(&mut self, lsn: u64) -> Result<&[u8], DiskError> {
        let JournalFile { file, header } = self.journal;
        let at = header.position(lsn);
        if !self.covers(at) {
            self.covered = at..at.plus(WINDOW_FRAMES * header.frame_bytes).min(Position(header.file_bytes()));
            (self.window, self.unread) = read_window_around(self.disk, file, at, self.covered.end).await?;
        }
        let bytes = self.window.get(at.since(self.covered.start) as usize..).unwrap_or_default();
        Ok(&bytes[..bytes.len().min(header.frame_bytes)])
    }
}
