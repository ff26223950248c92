//! Makes all completed direct writes and all changes to names durable with one sync, whatever their number.
//!
//! XFS and journalled ext4 commit metadata in order, through one log. So syncing a file whose size has just changed
//! commits all earlier metadata, and flushes the drive. Unlike `syncfs`, it leaves other programs' cached data alone.

use super::file;
use std::cell::{Cell, RefCell};
use strandline_disk::{Disk, DiskError, File, transfer};

/// Each thread needs its own, and runs one commit at a time.
#[derive(Default)]
pub(crate) struct FilesystemCommit {
    /// An empty file without a name, created on first use.
    file: RefCell<Option<File>>,
    length: Cell<u64>,
}

impl FilesystemCommit {
    /// Returns false if this is not possible here or now. The caller then has to sync each file and directory.
    ///
    /// # Errors
    /// The flush failed.
    pub(crate) async fn run<D: Disk>(&self, disk: &D) -> Result<bool, DiskError> {
        if !disk.commits_in_order() {
            return Ok(false);
        }
        let Ok(file) = self.change_size(disk).await else { return Ok(false) };
        // The flush that all background steps of a checkpoint rely on.
        transfer::barrier(disk, &file).await?;
        Ok(true)
    }

    async fn change_size<D: Disk>(&self, disk: &D) -> Result<File, DiskError> {
        // After a failure its size is unknown, so it is not used again.
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                self.length.set(0);
                file::create_unnamed(disk).await?
            }
        };
        let length = 1 - self.length.get();
        transfer::truncate(disk, &file, length).await?;
        self.length.set(length);
        self.file.replace(Some(file.clone()));
        Ok(file)
    }
}
