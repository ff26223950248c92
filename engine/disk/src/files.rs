//! Creates, grows, shrinks and removes files so that a power failure at any step leaves live data intact.
//!
//! Only ext4 without a journal needs more than the plain operation. There an inode and its extent block reach the disk
//! separately. After a power failure, e2fsck drops a written extent that ends past the inode's size, and deletes a file
//! whose extent block a stale inode also claims.

use crate::{Access, Directory, Disk, DiskError, Errno, File, Name, OpenFile, Position, placement, transfer};
use std::time::Duration;

/// Shrinking frees this much at a time and then pauses, since a discard stalls the device's other writes.
const SHRINK_STEP_BYTES: u64 = 2 << 20;
const SHRINK_PAUSE: Duration = Duration::from_millis(2);

fn is_ext4_without_journal(disk: &impl Disk) -> bool {
    disk.capabilities().filesystem.is_ext4_without_journal()
}

fn ignore_unsupported(result: Result<(), DiskError>) -> Result<(), DiskError> {
    result.or_else(|error| if error.errno == Errno::OPNOTSUPP { Ok(()) } else { Err(error) })
}

/// Creates a file that is written in place later, and allocates `length` bytes of it if the file system can.
pub async fn create<D: Disk>(disk: &D, directory: &Directory, name: &Name, length: u64) -> Result<File, DiskError> {
    let file = transfer::open(disk, directory, name, OpenFile::New, Access::Auto).await?;
    if length > 0
        && let Err(error) = ignore_unsupported(reserve(disk, &file, length).await)
    {
        // ext4 keeps what it had allocated before it ran out of space.
        discard(disk, directory, name, &file).await?;
        return Err(error);
    }
    Ok(file)
}

/// Allocates a file that is written in place later. Sync it before the first write. Fails without `fallocate`.
pub async fn reserve<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    disk.pin_extent_tree(file)?;
    transfer::allocate(disk, file, length).await
}

/// Allocates a file that will be fully written before anything relies on it. Does nothing without `fallocate`.
pub async fn allocate<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    ignore_unsupported(transfer::allocate(disk, file, length).await)
}

/// Lets barriers on other files cover the writes to this one, if it is fully written and the drive has a cache to flush.
/// They do from its next sync on, for as long as its blocks [stay in place](placement). The file must not be written past
/// its end. Allocating or truncating through the handle undoes it.
pub fn use_barriers<D: Disk>(disk: &D, file: &File) {
    let capabilities = disk.capabilities();
    if capabilities.barrier.allowed && capabilities.drive.has_volatile_cache() && file.is_direct() {
        file.placement().forget();
        file.placement().uses_barriers.set(true);
        placement::map(disk, file);
    }
}

/// Extends the allocation of a file from [`create`] that holds live data.
pub async fn grow<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    allocate(disk, file, length).await?;
    // The new size is durable before any write past the old one.
    if is_ext4_without_journal(disk) { transfer::sync(disk, file).await } else { Ok(()) }
}

/// Like [`grow`], but on a full disk frees the partial allocation past `kept` bytes, where [`release`] can.
pub async fn grow_or_undo<D: Disk>(disk: &D, file: &File, kept: u64, length: u64) -> Result<(), DiskError> {
    let grown = grow(disk, file, length).await;
    if grown.as_ref().is_err_and(DiskError::is_full) && !is_ext4_without_journal(disk) {
        transfer::truncate(disk, file, kept.max(file.length())).await?;
    }
    grown
}

/// Like [`grow`], for a file that may have been copied or truncated since it was created. Always syncs it.
pub async fn grow_durably<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    ignore_unsupported(reserve(disk, file, length).await)?;
    transfer::sync(disk, file).await
}

/// Truncates a file that holds live data from `from` bytes to `length`, in steps.
pub async fn shrink<D: Disk>(disk: &D, file: &File, mut from: u64, length: u64) -> Result<(), DiskError> {
    if is_ext4_without_journal(disk) {
        disk.split_extent(file, Position(length))?;
        // No extent spans the new end by the time the new size can be written.
        transfer::sync(disk, file).await?;
    }
    while from > length {
        from = from.saturating_sub(SHRINK_STEP_BYTES).max(length);
        transfer::truncate(disk, file, from).await?;
        transfer::sleep(disk, SHRINK_PAUSE).await?;
    }
    Ok(())
}

/// Frees the allocation from `length` on, of a file that is still written in place. Does nothing on ext4 without a
/// journal, where that would undo what [`create`] prepared.
pub async fn release<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    if is_ext4_without_journal(disk) || file.length() <= length {
        Ok(())
    } else {
        transfer::truncate(disk, file, length).await
    }
}

/// Removes a file. Other hard links keep their data.
pub async fn remove<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
    let file = open_before_unlink(disk, directory, name).await?;
    transfer::unlink(disk, directory, name).await?;
    let mut removal = Removal::default();
    removal.keep(disk, file).await?;
    removal.finish(disk).await
}

/// Frees the blocks of a file from [`create`] that was never used. An empty file may remain.
pub async fn discard<D: Disk>(disk: &D, directory: &Directory, name: &Name, file: &File) -> Result<(), DiskError> {
    if is_ext4_without_journal(disk) {
        remove(disk, directory, name).await
    } else {
        transfer::truncate(disk, file, 0).await
    }
}

/// Removes several files of a directory that the caller then syncs or removes.
#[derive(Debug, Default)]
#[must_use = "call `finish`"]
pub struct Removal {
    /// Open files keep their inodes from being reused before the directory is synced.
    held: Vec<File>,
}

impl Removal {
    /// Unlinks a file.
    pub async fn unlink<D: Disk>(&mut self, disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
        let file = open_before_unlink(disk, directory, name).await?;
        transfer::unlink_unsynced(disk, directory, name).await?;
        self.keep(disk, file).await
    }

    /// Keeps an unlinked file open, and syncs its inode before another file can take its blocks.
    async fn keep<D: Disk>(&mut self, disk: &D, file: Option<File>) -> Result<(), DiskError> {
        if let Some(file) = file {
            transfer::sync(disk, &file).await?;
            self.held.push(file);
        }
        Ok(())
    }

    /// Frees the files' blocks. Before Linux 6.5, a sync may skip an inode that was only unlinked, so this syncs again.
    pub async fn finish<D: Disk>(self, disk: &D) -> Result<(), DiskError> {
        for file in &self.held {
            transfer::truncate(disk, file, 0).await?;
            transfer::sync(disk, file).await?;
        }
        Ok(())
    }
}

/// Opens a file that is about to be unlinked, if the file system needs its inode synced.
async fn open_before_unlink<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<Option<File>, DiskError> {
    if !is_ext4_without_journal(disk) {
        return Ok(None);
    }
    match open_unshared(disk, directory, name).await {
        Err(error) if error.is_out_of_descriptors() => Err(error),
        opened => Ok(opened.ok().flatten()), // Unlinking works without a handle.
    }
}

/// Opens a file to truncate it. `None` if it is missing or has another hard link.
pub async fn open_unshared<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<Option<File>, DiskError> {
    match transfer::open(disk, directory, name, OpenFile::Existing, Access::Auto).await {
        Err(error) if error.is_absent() || error.errno == Errno::MLINK => Ok(None),
        opened => opened.map(Some),
    }
}

/// Writes `prefix` at the block boundary `from` and zeros up to `to`, durably.
pub async fn write_zeros<D: Disk>(
    disk: &D,
    file: &File,
    from: Position,
    prefix: &[u8],
    to: Position,
) -> Result<(), DiskError> {
    const PIECE_BYTES: usize = 256 << 10;
    let (mut at, to) = (from, to.block_ceiling(crate::BLOCK));
    while at < to {
        let length = (to.since(at) as usize).min(PIECE_BYTES);
        let mut buffer = transfer::take_buffer(disk, length).await;
        buffer.fill(0);
        if at == from {
            buffer.iter_mut().zip(prefix).for_each(|(byte, kept)| *byte = *kept);
        }
        transfer::write(disk, file, buffer, at, true).await.1?;
        at = at.plus(length);
    }
    Ok(())
}
