//! The emergency reserve is a preallocated, empty file. Removal frees it when it runs out of space itself, and
//! recreates it once there is enough.

use super::pressure::{Pressure, Stage};
use crate::layout;
use strandline_disk::files;
use strandline_disk::{Access, Disk, DiskError, Errno, File, Name, OpenFile, Position, transfer};

#[derive(Debug)]
pub(crate) struct Reserve {
    /// Its size in bytes; 0 disables it.
    bytes: u64,
    /// Whether the file is known to exist at its full size.
    is_allocated: bool,
}

impl Reserve {
    pub(crate) fn new(bytes: u64) -> Reserve {
        Reserve { bytes, is_allocated: false }
    }

    /// Whether it should be created.
    pub(crate) fn is_missing(&self) -> bool {
        self.bytes > 0 && !self.is_allocated
    }

    /// Whether it can be created without taking space that work on a full disk needs.
    pub(crate) fn fits(&self, &Pressure { stage, free, marks, .. }: &Pressure) -> bool {
        // Above the soft threshold, that stage means that an allocation has just failed.
        let has_little_space =
            stage == Stage::Soft && marks.hard > 0 && (marks.hard + self.bytes..marks.soft).contains(&free);
        stage == Stage::Calm || has_little_space
    }

    /// Adopts an existing file of the right size. If the reserve is disabled, removes any leftover file.
    pub(crate) async fn find<D: Disk>(&mut self, disk: &D) -> Result<(), DiskError> {
        match open(disk).await? {
            Some(_) if self.bytes == 0 => {
                files::remove(disk, &disk.root(), &name()).await?;
                transfer::sync_directory(disk, &disk.root()).await
            }
            found => {
                self.is_allocated = found.is_some_and(|file| file.length() == self.bytes);
                Ok(())
            }
        }
    }

    /// Allocates the whole file durably. A partial allocation is freed on failure.
    pub(crate) async fn create<D: Disk>(&mut self, disk: &D) -> Result<(), DiskError> {
        let root = disk.root();
        let file = match open(disk).await? {
            Some(file) => file,
            None => transfer::open(disk, &root, &name(), OpenFile::New, Access::Buffered).await?,
        };
        // An earlier attempt that ran out of space may have left a partial allocation.
        transfer::truncate(disk, &file, 0).await?;
        let allocated = match transfer::allocate(disk, &file, self.bytes).await {
            Err(error) if error.errno == Errno::OPNOTSUPP => {
                match files::write_zeros(disk, &file, Position(0), &[], Position(self.bytes)).await {
                    Ok(()) => transfer::truncate(disk, &file, self.bytes).await,
                    failed => failed,
                }
            }
            allocated => allocated,
        };
        if let Err(error) = allocated {
            transfer::truncate(disk, &file, 0).await?;
            return Err(error);
        }
        transfer::sync(disk, &file).await?;
        transfer::sync_directory(disk, &root).await?;
        self.is_allocated = true;
        Ok(())
    }

    /// Frees its blocks. Returns false if it has none.
    pub(crate) async fn spend<D: Disk>(&mut self, disk: &D) -> Result<bool, DiskError> {
        if std::mem::take(&mut self.is_allocated) { release(disk).await } else { Ok(false) }
    }
}

/// Frees the reserve's blocks. Returns whether it had any.
pub(crate) async fn release<D: Disk>(disk: &D) -> Result<bool, DiskError> {
    let Some(file) = open(disk).await?.filter(|file| file.length() > 0) else { return Ok(false) };
    transfer::truncate(disk, &file, 0).await?;
    // Freed blocks can be used only when the file system's journal has committed that they are free.
    transfer::sync(disk, &file).await?;
    Ok(true)
}

async fn open<D: Disk>(disk: &D) -> Result<Option<File>, DiskError> {
    match transfer::open(disk, &disk.root(), &name(), OpenFile::Existing, Access::Buffered).await {
        Err(error) if error.is_absent() => Ok(None),
        opened => opened.map(Some),
    }
}

fn name() -> Name {
    Name::new(layout::RESERVE_FILE).expect("a plain name")
}
