//! Grows, shrinks and frees files safely on ext4 without a journal.
//!
//! There an inode and its extent block reach the disk separately. After a power cut, e2fsck drops a written extent that
//! ends past the inode's size, and deletes a file whose extent block a stale inode also claims.

use super::preallocate;
use strandline_disk::{Access, Directory, Disk, DiskError, Errno, File, Name, OpenFile, Position, transfer};

fn need_care(disk: &impl Disk) -> bool {
    disk.capabilities().filesystem.is_ext4_without_journal()
}

/// Extends the allocation of a file that holds live data.
pub(crate) async fn grow<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    preallocate(disk, file, length).await?;
    // The new size is durable before any write past the old one.
    if need_care(disk) { transfer::sync(disk, file).await } else { Ok(()) }
}

/// Precedes truncating a file that holds live data to `length`.
pub(crate) async fn prepare_shrink<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    if !need_care(disk) {
        return Ok(());
    }
    disk.split_extent(file, Position(length))?;
    // No extent spans the new end by the time the new size can be written.
    transfer::sync(disk, file).await
}

/// Frees the blocks of an unlinked file. Closing it would free them too, but leave its old inode on the disk.
pub(crate) async fn free<D: Disk>(disk: &D, file: &File) -> Result<(), DiskError> {
    transfer::truncate(disk, file, 0).await?;
    transfer::sync(disk, file).await
}

/// Unlinks a file and, where that needs care, [frees](free) it unless it has another hard link.
pub(crate) async fn unlink<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
    let file = open_to_free(disk, directory, name).await?;
    transfer::unlink(disk, directory, name).await?;
    match file {
        Some(file) => free(disk, &file).await,
        None => Ok(()),
    }
}

/// Opens a file before its unlink, if it must be [freed](free) afterwards.
pub(crate) async fn open_to_free<D: Disk>(
    disk: &D,
    directory: &Directory,
    name: &Name,
) -> Result<Option<File>, DiskError> {
    if !need_care(disk) {
        return Ok(None);
    }
    match open_unshared(disk, directory, name).await {
        Err(error) if error.is_out_of_descriptors() => Err(error),
        opened => Ok(opened.ok().flatten()), // It can be unlinked even so.
    }
}

/// Opens a file to truncate it. `None` if it is missing or has another hard link.
pub(crate) async fn open_unshared<D: Disk>(
    disk: &D,
    directory: &Directory,
    name: &Name,
) -> Result<Option<File>, DiskError> {
    match transfer::open(disk, directory, name, OpenFile::Existing, Access::Auto).await {
        Err(error) if error.is_absent() || error.errno == Errno::MLINK => Ok(None),
        opened => opened.map(Some),
    }
}
