//! Reads and writes the regions of the two manifest files, without interpreting edits.

use super::flush_watch::{FlushWatch, write_durably};
use crate::format::manifest::RegionHeader;
use crate::id::StoreId;
use crate::outlined::boxed;
use futures_util::future::join;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

/// The maximum size of one read or write.
const CHUNK_BYTES: usize = 256 << 10;

/// Both manifest files, open.
#[derive(Clone, Debug)]
pub struct Copies {
    files: [File; 2],
    region_bytes: u64,
}

/// The largest region, in bytes: half of the largest `manifest_bytes`.
pub const REGION_BYTES_MAX: u64 = 1 << 29;

/// Allocates and zeroes the end of a file, so that edits need no new blocks and no extent conversion.
pub(super) async fn extend<D: Disk>(disk: &D, file: &File, range: std::ops::Range<u64>) -> Result<(), DiskError> {
    strandline_disk::files::allocate(disk, file, range.end).await?;
    for at in range.clone().step_by(CHUNK_BYTES / 2) {
        let mut buffer = transfer::take_buffer(disk, (CHUNK_BYTES / 2).min((range.end - at) as usize)).await;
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
            strandline_disk::files::use_barriers(disk, file);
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

    /// Reads one region of one copy whole.
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn read_region<D: Disk>(&self, disk: &D, copy: usize, half: u64) -> Result<Vec<u8>, DiskError> {
        self.read_start(disk, copy, half, self.region_bytes).await
    }

    /// Reads up to `length` bytes from the start of one region of one copy.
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
        // The region size comes from a header, so cap the allocation at the file's actual length.
        let available = self.file(copy).length().saturating_sub(start.0);
        let mut bytes = Vec::with_capacity(length.min(available) as usize);
        while (bytes.len() as u64) < length {
            let want = CHUNK_BYTES.min(length as usize - bytes.len());
            let buffer = transfer::take_buffer(disk, want).await;
            // An unreadable block counts as corruption, which the other copy covers.
            let (buffer, result) = transfer::read_around(disk, self.file(copy), buffer, start.plus(bytes.len())).await;
            let (got, _) = result?;
            bytes.extend_from_slice(buffer.get(..got).unwrap_or_default());
            if got < want {
                break; // The copy is truncated, and the missing part will fail verification.
            }
        }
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
