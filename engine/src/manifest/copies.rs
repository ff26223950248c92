//! Reads and writes the regions of the two manifest files, without interpreting edits.

use super::flush_watch::{FlushWatch, write_durably};
use crate::format::manifest::{FRAME_BYTES_MAX, RegionHeader};
use crate::format::scan::last_nonzero;
use crate::id::StoreId;
use crate::outlined::boxed;
use futures_util::future::join;
use futures_util::{StreamExt, TryStreamExt, stream};
use strandline_disk::{BLOCK, Disk, DiskError, Errno, File, Position, files, transfer};

/// The maximum size of one read or write.
const CHUNK_BYTES: usize = 256 << 10;
/// How many reads of a region are in flight.
const READS_AT_ONCE: usize = 4;

/// Both manifest files, open.
#[derive(Clone, Debug)]
pub struct Copies {
    files: [File; 2],
    region_bytes: u64,
}

/// The largest region, in bytes: half of the largest `manifest_bytes`.
pub const REGION_BYTES_MAX: u64 = 1 << 29;

/// Durably allocates a new copy, so that edits need no free space. A small one is also zeroed. For a large one that would
/// take most of an open's time, and is left to its first checkpoints unless the file system has no other way to allocate.
pub(super) async fn allocate<D: Disk>(disk: &D, file: &File, bytes: u64) -> Result<(), DiskError> {
    let zeros = match transfer::allocate(disk, file, bytes).await {
        // A crash during the first switch must leave zeros in this header, and not the old contents of its block.
        Ok(()) if bytes > CHUNK_BYTES as u64 => BLOCK as u64,
        Err(error) if error.errno != Errno::OPNOTSUPP => return Err(error),
        _ => bytes,
    };
    for at in (0..zeros).step_by(CHUNK_BYTES / 2) {
        let mut buffer = transfer::take_buffer(disk, (CHUNK_BYTES / 2).min((zeros - at) as usize)).await;
        buffer.fill(0);
        transfer::write(disk, file, buffer, Position(at), false).await.1?;
    }
    transfer::sync(disk, file).await
}

impl Copies {
    /// Takes two open files with two regions of `region_bytes` each.
    #[must_use]
    pub fn new(files: [File; 2], region_bytes: u64) -> Copies {
        Copies { files, region_bytes }
    }

    /// Bytes of one region.
    #[must_use]
    pub fn region_bytes(&self) -> u64 {
        self.region_bytes
    }

    pub(super) fn files(&self) -> &[File; 2] {
        &self.files
    }

    /// Whether the file system reports unwritten blocks in the region of `sequence`.
    pub(super) fn has_unwritten_blocks<D: Disk>(&self, disk: &D, sequence: u64) -> bool {
        let start = self.region(sequence).0;
        self.files.iter().any(|file| {
            // One that does not even report the first block as written cannot tell.
            disk.is_written_below(file, Position(BLOCK as u64))
                && !disk.written_extents(file, start..start + self.region_bytes).is_whole
        })
    }

    fn file(&self, copy: usize) -> &File {
        let [a, b] = &self.files;
        if copy == 0 { a } else { b }
    }

    /// Where the region of `sequence` starts. Even sequences live in the first half, odd ones in the second.
    pub(super) fn region(&self, sequence: u64) -> Position {
        Position((sequence % 2) * self.region_bytes)
    }

    /// Writes bytes durably to both copies, at a position in the region of `sequence`.
    ///
    /// # Errors
    /// The first copy that failed. The other may hold the bytes.
    pub async fn write_frames<D: Disk>(
        &self,
        disk: &D,
        watch: &impl FlushWatch,
        sequence: u64,
        (at, bytes): &(Position, Vec<u8>),
    ) -> Result<(), DiskError> {
        for (number, piece) in bytes.chunks(CHUNK_BYTES).enumerate() {
            let at = self.region(sequence).plus(at.0 as usize + number * CHUNK_BYTES);
            // Without durable writes here an acknowledged edit could vanish, and with it the segment that it names.
            let write =
                async |file| write_durably(disk, watch, file, transfer::buffer_of(disk, piece).await, at).await.1;
            let (first, second) = join(boxed(write(&self.files[0])), boxed(write(&self.files[1]))).await;
            first.and(second)?;
        }
        Ok(())
    }

    /// Zeroes the frames of a checkpoint that never got its header. The next one has the same `sequence` and may be
    /// shorter, and these frames would then pass as edits after it.
    ///
    /// # Errors
    /// The first read or write that failed.
    pub async fn clear_abandoned<D: Disk>(&self, disk: &D, store: StoreId, sequence: u64) -> Result<(), DiskError> {
        for (copy, file) in self.files.iter().enumerate() {
            let start = self.read_start(disk, copy, sequence % 2, (BLOCK + CHUNK_BYTES) as u64).await?;
            if !super::page::has_frames(&start, store, sequence) {
                continue;
            }
            // Backwards, so that a crash leaves the frames by which this is recognized.
            for at in (BLOCK..self.region_bytes as usize).step_by(CHUNK_BYTES).rev() {
                let mut buffer = transfer::take_buffer(disk, CHUNK_BYTES.min(self.region_bytes as usize - at)).await;
                buffer.fill(0);
                transfer::write(disk, file, buffer, self.region(sequence).plus(at), true).await.1?;
            }
        }
        Ok(())
    }

    /// Switches both copies to a new region. Writes and syncs the last frames, then the header that makes it current.
    ///
    /// # Errors
    /// The first write or sync that failed. The old region then stays current.
    pub async fn switch_region<D: Disk>(
        &self,
        disk: &D,
        watch: &impl FlushWatch,
        store: StoreId,
        sequence: u64,
        frames: &(Position, Vec<u8>),
    ) -> Result<(), DiskError> {
        self.write_frames(disk, watch, sequence, frames).await?;
        for file in &self.files {
            files::use_barriers(disk, file);
            // Nothing that a killed process left unsynced in a copy may be lost after the header below is durable.
            transfer::sync(disk, file).await?;
        }
        let header = RegionHeader { store, sequence, region_bytes: self.region_bytes };
        self.write_frames(disk, watch, sequence, &(Position(0), header.encode().to_vec())).await
    }

    /// Makes the region of `sequence` durable as it was read, before the other region is overwritten. The header is
    /// written again because a page whose flush failed looks clean.
    ///
    /// # Errors
    /// The first read, write or sync that failed.
    pub async fn make_durable<D: Disk>(&self, disk: &D, sequence: u64) -> Result<(), DiskError> {
        for (copy, file) in self.files.iter().enumerate() {
            let block = self.read_header(disk, copy, sequence % 2).await?;
            if RegionHeader::decode(&block).is_ok_and(|header| header.sequence == sequence) {
                let buffer = transfer::buffer_of(disk, &block).await;
                transfer::write(disk, file, buffer, self.region(sequence), false).await.1?;
                transfer::sync(disk, file).await?;
            }
        }
        Ok(())
    }

    /// Reads one region of one copy, like [`Copies::read_start`].
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn read_region<D: Disk>(&self, disk: &D, copy: usize, half: u64) -> Result<Vec<u8>, DiskError> {
        self.read_start(disk, copy, half, self.region_bytes).await
    }

    /// Reads up to `length` bytes from the start of one region of one copy. Leaves out the zeros at the end that no
    /// frame can reach, which are most of a region.
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn read_start<D: Disk>(
        &self,
        disk: &D,
        copy: usize,
        half: u64,
        length: u64,
    ) -> Result<Vec<u8>, DiskError> {
        let (start, length) = (self.region(half), length.min(self.region_bytes));
        let read = |at| boxed(read_chunk(disk, self.file(copy), start.plus(at), CHUNK_BYTES.min(length as usize - at)));
        let mut chunks = stream::iter((0..length as usize).step_by(CHUNK_BYTES)).map(read).buffered(READS_AT_ONCE);
        let mut bytes = Vec::new();
        let mut end = 0;
        while let Some(chunk) = chunks.try_next().await? {
            if !chunk.bytes.is_empty() {
                bytes.resize(end, 0);
                bytes.extend(chunk.bytes);
            }
            end += chunk.length;
            if chunk.length < CHUNK_BYTES {
                break; // If the copy is truncated, the missing part will fail verification.
            }
        }
        bytes.resize(end.min(bytes.len() + FRAME_BYTES_MAX), 0);
        Ok(bytes)
    }

    /// Reads the first block of one region of one copy.
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn read_header<D: Disk>(&self, disk: &D, copy: usize, half: u64) -> Result<Vec<u8>, DiskError> {
        let buffer = transfer::take_buffer(disk, BLOCK).await;
        let (buffer, result) = transfer::read_around(disk, self.file(copy), buffer, self.region(half)).await;
        Ok(buffer.get(..result?.0).unwrap_or_default().to_vec())
    }
}

/// The result of one read.
struct Chunk {
    /// Without the zeros at the end.
    bytes: Vec<u8>,
    length: usize,
}

async fn read_chunk<D: Disk>(disk: &D, file: &File, at: Position, length: usize) -> Result<Chunk, DiskError> {
    let buffer = transfer::take_buffer(disk, length).await;
    // An unreadable block counts as corruption, which the other copy covers.
    let (buffer, result) = transfer::read_around(disk, file, buffer, at).await;
    let read = buffer.get(..result?.0).unwrap_or_default();
    let bytes = last_nonzero(read).and_then(|last| read.get(..=last)).unwrap_or_default();
    Ok(Chunk { bytes: bytes.to_vec(), length: read.len() })
}
