//! Where a segment's bytes are, and positional reads of them.

use super::cache::{CachedFile, Extent, ExtentRead};
use super::remote::{CHUNK_BYTES, RemoteFile};
use crate::format::block::BlockError;
use crate::format::segment::SegmentHeader;
use crate::id::{Generation, SegmentId};
use crate::layout;
use futures_util::FutureExt;
use std::ops::Range;
use std::sync::Arc;
use strandline_disk::{
    Access, BLOCK, Buffer, Disk, DiskError, Errno, File, OpenFile, OperationKind, Position, transfer,
};

/// Opens a segment's file. A file with another hard link opens only with [`OpenFile::ToRead`].
pub async fn open_file<D: Disk>(
    disk: &D,
    segment: &SegmentId,
    generation: Generation,
    how: OpenFile,
) -> Result<File, DiskError> {
    let name = layout::directory_name(segment).of(&layout::data_file_name(generation));
    transfer::open(disk, &disk.root(), &name, how, Access::Auto).await
}

/// Opens a segment's file to truncate it. Fails with `ESTALE` unless its header has this uid.
pub(crate) async fn open_to_truncate<D: Disk>(
    disk: &D,
    segment: &SegmentId,
    generation: Generation,
    uid: crate::id::Uid,
) -> Result<File, DiskError> {
    let file = open_file(disk, segment, generation, OpenFile::Existing).await?;
    match SegmentSource::new(disk, &file).read_header().await? {
        Ok(header) if header.uid == uid => Ok(file),
        _ => Err(DiskError::new(OperationKind::Open, file.path().clone(), Errno::STALE)),
    }
}

/// A segment's file, or its objects once it is evicted.
#[derive(Clone, Debug)]
pub enum Backing {
    Local(File),
    Remote(RemoteFile),
}

impl Backing {
    #[must_use]
    pub fn local(&self) -> Option<&File> {
        if let Backing::Local(file) = self { Some(file) } else { None }
    }

    #[must_use]
    pub fn length(&self) -> u64 {
        match self {
            Backing::Local(file) => file.length(),
            Backing::Remote(file) => file.objects.size(),
        }
    }
}

impl From<File> for Backing {
    fn from(file: File) -> Backing {
        Backing::Local(file)
    }
}

impl From<&File> for Backing {
    fn from(file: &File) -> Backing {
        Backing::Local(file.clone())
    }
}

impl From<&Backing> for Backing {
    fn from(backing: &Backing) -> Backing {
        backing.clone()
    }
}

/// A readable segment, with or without the block cache.
#[derive(Clone)]
pub struct SegmentSource<D> {
    pub disk: D,
    pub file: Backing,
    cache: Option<CachedFile>,
}

impl<D: Disk> SegmentSource<D> {
    /// Reads the disk itself, as recovery and verification must.
    pub fn new(disk: &D, file: impl Into<Backing>) -> Self {
        SegmentSource { disk: disk.clone(), file: file.into(), cache: None }
    }

    /// Opens a segment read-only.
    pub async fn open(disk: &D, segment: &SegmentId, generation: Generation) -> Result<Self, DiskError> {
        Ok(SegmentSource::new(disk, open_file(disk, segment, generation, OpenFile::ToRead).await?))
    }

    /// Reads through the block cache. Callers may keep the extents for any time.
    #[must_use]
    pub fn cached(self, cache: CachedFile) -> Self {
        SegmentSource { cache: Some(cache), ..self }
    }

    /// Starts reading an extent that contains `wanted.start`, and returns where it will end. Bytes from `limit` on may
    /// still change and are left out.
    pub(super) fn start_read(&self, wanted: Range<Position>, limit: Position) -> (Position, ExtentRead) {
        match (&self.file, &self.cache) {
            (Backing::Local(file), Some(cache)) => cache.read(&self.disk, file, wanted, limit),
            (Backing::Local(file), None) => self.read_into(file, None, aligned(&wanted), limit),
            (Backing::Remote(file), Some(_)) => {
                let (end, read) = file.read(wanted, self.disk.now().boot_ns);
                (end.min(limit), read)
            }
            (Backing::Remote(file), None) => {
                let (end, read) = file.read(wanted.start..limit, self.disk.now().boot_ns);
                file.note_consumed(end);
                (end.min(limit), read)
            }
        }
    }

    /// Like `start_read`, but bypasses the cache, and starts only if the arena has a spare buffer. Read-ahead must not
    /// starve commits.
    pub(super) fn start_read_ahead(&self, wanted: Range<Position>, limit: Position) -> Option<(Position, ExtentRead)> {
        if let Backing::Remote(file) = &self.file {
            file.prefetch(
                wanted.start..wanted.start.plus(4 * CHUNK_BYTES).min(limit),
                CHUNK_BYTES,
                self.disk.now().boot_ns,
            );
        }
        let (file, span) = (self.file.local()?, aligned(&wanted));
        let buffer = self.disk.pool().take_upper(span.end.since(span.start) as usize)?;
        Some(self.read_into(file, Some(buffer), span, limit))
    }

    /// Without a buffer, the read waits for one.
    fn read_into(
        &self,
        file: &File,
        buffer: Option<Buffer>,
        span: Range<Position>,
        limit: Position,
    ) -> (Position, ExtentRead) {
        let (disk, file, end) = (self.disk.clone(), file.clone(), span.end.min(limit));
        let read = async move {
            let buffer = match buffer {
                Some(buffer) => buffer,
                None => transfer::take_buffer(&disk, span.end.since(span.start) as usize).await,
            };
            Extent::of(span.start..end, transfer::read_around(&disk, &file, buffer, span.start).await).map(Arc::new)
        };
        (end, transfer::begin(read).boxed_local())
    }

    /// Copies a range, and fails if any block is unreadable. Past the end of the file there are zeros up to the next
    /// block boundary, and then nothing.
    pub async fn read(&self, range: Range<Position>) -> Result<Vec<u8>, DiskError> {
        let (mut bytes, mut at) = (Vec::new(), range.start);
        while at < range.end {
            let (end, read) = self.start_read(at..at.plus(self.disk.pool().largest() / 8).min(range.end), range.end);
            let extent = read.await?;
            extent.unread().first().map_or(Ok(()), |(_, error)| Err(error.clone()))?;
            bytes.extend_from_slice(extent.slice(at..end));
            if extent.end() < end {
                bytes.resize(extent.end().max(at).block_ceiling(BLOCK).min(range.end).since(range.start) as usize, 0);
                break;
            }
            at = end;
        }
        Ok(bytes)
    }

    /// Like [`SegmentSource::read`], but fails if that returns less than `range`.
    pub async fn read_exactly(&self, range: Range<Position>) -> Result<Vec<u8>, DiskError> {
        let bytes = self.read(range.clone()).await?;
        if range.start.plus(bytes.len()) == range.end {
            Ok(bytes)
        } else {
            Err(DiskError::new(
                OperationKind::Read,
                self.file.local().map_or("".into(), |file| file.path().clone()),
                Errno::IO,
            ))
        }
    }

    /// The first block, padded with zeros.
    pub async fn read_first_block(&self) -> Result<Vec<u8>, DiskError> {
        let mut block = self.read(Position(0)..Position(BLOCK as u64)).await?;
        block.resize(BLOCK, 0);
        Ok(block)
    }

    pub async fn read_header(&self) -> Result<Result<SegmentHeader, BlockError>, DiskError> {
        Ok(SegmentHeader::decode(&self.read_first_block().await?))
    }
}

fn aligned(range: &Range<Position>) -> Range<Position> {
    range.start.block_floor(BLOCK)..range.end.block_ceiling(BLOCK)
}
