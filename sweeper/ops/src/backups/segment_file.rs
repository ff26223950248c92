//! Reads and copies the live parts of a segment file. Between its index and its footer, a recycled file still has the
//! records of an earlier segment.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use strandline::SegmentState;
use strandline::format::segment::{DATA_START, SegmentFooter};
use strandline::layout::{data_file_name, directory_name};
use strandline::view::ListedSegment;
use strandline_disk::BLOCK;

const PIECE_BYTES: u64 = 1 << 20;

pub(crate) struct SegmentFile {
    file: File,
    pub size: u64,
    /// The end of the header, the batches and the index.
    pub live_bytes: u64,
    /// `None` if it is missing or corrupt.
    footer: Option<[u8; BLOCK]>,
}

impl SegmentFile {
    /// Its path below a store, a snapshot or a backup.
    pub(crate) fn path(root: &Path, segment: &ListedSegment) -> PathBuf {
        root.join(directory_name(&segment.id).as_str()).join(data_file_name(segment.generation).as_str())
    }

    pub(crate) fn open(root: &Path, segment: &ListedSegment) -> io::Result<SegmentFile> {
        let file = File::open(SegmentFile::path(root, segment))?;
        let size = file.metadata()?.len();
        let mut block = [0; BLOCK];
        let read = file.read_exact_at(&mut block, size.saturating_sub(BLOCK as u64)).ok();
        let footer = read.and_then(|()| SegmentFooter::decode(&block).ok()).filter(|footer| footer.uid == segment.uid);
        let live_bytes = match (footer, segment.logical_bytes) {
            (Some(footer), _) => footer.index_at.0 + footer.index_bytes() as u64,
            (None, Some(bytes)) if segment.state == SegmentState::Sealed => DATA_START.0 + bytes,
            (None, _) => size,
        };
        Ok(SegmentFile {
            file,
            size,
            live_bytes: live_bytes.next_multiple_of(BLOCK as u64).min(size),
            footer: footer.map(|_| block),
        })
    }

    /// Whether it has its segment's footer, which is written last.
    pub(crate) fn is_whole(&self) -> bool {
        self.footer.is_some()
    }

    /// Whether both are whole copies of one sealed segment. The footer has the file's random ID, and is written last.
    pub(crate) fn is_same(&self, other: &SegmentFile) -> bool {
        self.footer.is_some() && (self.size, self.footer) == (other.size, other.footer)
    }

    /// Whether the file is all zeros between the index and the footer. Otherwise it may hold deleted records.
    pub(crate) fn is_clean(&self) -> bool {
        let (mut at, end) = (self.live_bytes, self.size.saturating_sub(BLOCK as u64));
        let mut piece = Vec::new();
        while at < end {
            at = rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Data(at)).unwrap_or(at).min(end);
            piece.resize((end - at).min(PIECE_BYTES) as usize, 0);
            if self.file.read_exact_at(&mut piece, at).is_err() || piece.iter().any(|byte| *byte != 0) {
                return false;
            }
            at += piece.len() as u64;
        }
        true
    }

    /// Writes and syncs a new, sparse file of `size` bytes. The caller must sync the directory. `before` is called with
    /// the size of each write.
    pub(crate) fn copy(&self, to: &Path, size: u64, mut before: impl FnMut(u64) -> io::Result<()>) -> io::Result<()> {
        let copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
        let mut piece = Vec::new();
        for at in (0..self.live_bytes).step_by(PIECE_BYTES as usize) {
            piece.resize((self.live_bytes - at).min(PIECE_BYTES) as usize, 0);
            before(piece.len() as u64)?;
            self.file.read_exact_at(&mut piece, at)?;
            copy.write_all_at(&piece, at)?;
        }
        copy.set_len(size)?;
        copy.sync_data()?;
        let Some(footer) = &self.footer else { return Ok(()) };
        copy.write_all_at(footer, size.saturating_sub(BLOCK as u64))?;
        copy.sync_all()
    }
}
