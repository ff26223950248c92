//! Recycles a released segment's file into the spare pool, with one block write and a directory rename. Any unwritten
//! blocks are zero-filled first.
//!
//! The header block is durably overwritten before the rename. From then on the file belongs to no segment, whatever its
//! name. A crash leaves it either at its old path with a `spare` header or in the pool, and the next open finds both.

use super::spares::Spare;
use crate::format::block::BlockError;
use crate::format::segment::{SegmentHeader, SegmentState};
use crate::id::{Epoch, Generation, Offset, SegmentId, StoreId, Uid};
use crate::layout;
use crate::segment::source::SegmentSource;
use strandline_disk::files;
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, File, Name, OpenFile, Position, transfer};

/// How much of a file is known to be written and synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blocks {
    /// The file's size in bytes.
    pub size: u64,
    /// The block boundary below which all blocks are written.
    pub written_to: u64,
}

/// A released segment's open file and directory.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) directory: Directory,
    pub(crate) name: Name,
    pub(crate) file: File,
    pub(crate) file_name: Name,
}

/// At most this fraction (1/n) of a file is zero-filled for the pool.
const UNWRITTEN_FRACTION_MAX: u64 = 4;

impl Blocks {
    pub(crate) fn unwritten(self) -> u64 {
        self.size.saturating_sub(self.written_to)
    }

    pub(crate) fn are_recyclable(self) -> bool {
        self.unwritten() <= self.size / UNWRITTEN_FRACTION_MAX
    }
}

impl SegmentFile {
    /// Whether the file is whole, has no other link, and is alone in its directory.
    pub(crate) fn is_recyclable<D: Disk>(&self, disk: &D, blocks: Blocks) -> Result<bool, DiskError> {
        Ok(!self.file.is_read_only() && self.file.length() == blocks.size && disk.list(&self.directory)?.len() == 1)
    }
}

/// Overwrites a file's header, which makes it a spare file. The caller must sync it before [`move_in`].
pub(crate) async fn mark_spare<D: Disk>(
    disk: &D,
    store: StoreId,
    segment: &SegmentId,
    file: &File,
    Blocks { size, written_to }: Blocks,
) -> Result<Spare, DiskError> {
    disk.forget_pages(file);
    if written_to < size {
        // A `spare` header implies that all blocks are written and synced.
        files::write_zeros(disk, file, Position(written_to), &[], Position(size)).await?;
        transfer::sync(disk, file).await?;
    }
    let spare = Spare { size, uid: Uid(disk.random()) };
    // A plain write, so that an unwritable block affects only this file and does not count as a failed flush.
    let buffer = transfer::buffer_of(disk, &spare_header(store, segment, spare).encode()).await;
    transfer::write(disk, file, buffer, Position(0), false).await.1?;
    Ok(spare)
}

/// Moves a file with a `spare` header into the pool. The caller must sync both directories before the manifest drops
/// the old name or the new one is used.
pub(crate) async fn move_in<D: Disk>(
    disk: &D,
    pool: &Directory,
    spare: Spare,
    SegmentFile { directory, name, file_name, .. }: &SegmentFile,
) -> Result<(), DiskError> {
    let first = layout::data_file_name(Generation(0));
    if *file_name != first {
        transfer::rename(disk, directory, file_name, &first).await?;
        // A segment that reuses the file relies on this name.
        transfer::sync_directory(disk, directory).await?;
    }
    transfer::rename_to(disk, (&disk.root(), name), (pool, &layout::uid_directory_name(spare.uid))).await
}

/// The header of a spare file. `segment` is only its previous owner.
pub(crate) fn spare_header(store: StoreId, segment: &SegmentId, Spare { size, uid }: Spare) -> SegmentHeader {
    SegmentHeader {
        uid,
        store,
        state: SegmentState::Spare,
        segment: segment.clone(),
        generation: Generation(0),
        base: Offset(0),
        opened_at_ms: 0,
        epoch: Epoch::default(),
        size,
        look_ahead: 0,
    }
}

/// Opens the pool directory.
pub(crate) async fn pool<D: Disk>(disk: &D) -> Result<Directory, DiskError> {
    let name = Name::new(layout::SPARE_DIRECTORY).expect("a plain name");
    transfer::open_directory(disk, &disk.root(), &name).await
}

/// The contents of the pool directory.
#[derive(Debug, Default)]
pub(crate) struct PoolContents {
    /// Spare files, and how long they have been in the pool.
    pub spares: Vec<(Spare, std::time::Duration)>,
    /// Spare files whose removal was interrupted.
    pub half_removed: Vec<Uid>,
    /// The paths of unrecognized entries.
    pub foreign: Vec<String>,
}

/// Lists the pool directory, creating it if it is missing. Unrecognized entries are reported and left in place.
pub(crate) async fn find<D: Disk>(disk: &D, store: StoreId) -> Result<PoolContents, DiskError> {
    let name = Name::new(layout::SPARE_DIRECTORY).expect("a plain name");
    let pool = match transfer::open_directory(disk, &disk.root(), &name).await {
        Err(error) if error.is_absent() => {
            transfer::create_directory(disk, &disk.root(), &name).await?;
            transfer::sync_directory(disk, &disk.root()).await?;
            return Ok(PoolContents::default());
        }
        opened => opened?,
    };
    // Make any rename that a crash interrupted durable, by syncing both directories. Otherwise a later power failure
    // could undo it, along with everything built on the new name.
    transfer::sync_directory(disk, &pool).await?;
    transfer::sync_directory(disk, &disk.root()).await?;
    let mut found = PoolContents::default();
    for entry in disk.list(&pool)? {
        let text = entry.name.to_string_lossy().into_owned();
        let kind = match (layout::uid_of_directory(&text), Name::new(&text)) {
            (Some(uid), Ok(name)) => inspect_entry(disk, store, &pool, &name, uid).await?,
            _ => PoolEntry::Foreign,
        };
        match kind {
            PoolEntry::Spare(spare) => {
                let moved_at_ms =
                    disk.stat(&pool, &layout::uid_directory_name(spare.uid)).map_or(0, |stat| stat.ctime_ms);
                found
                    .spares
                    .push((spare, std::time::Duration::from_millis(disk.now().wall_ms.saturating_sub(moved_at_ms))));
            }
            PoolEntry::HalfRemoved(uid) => found.half_removed.push(uid),
            PoolEntry::Unfinished => {}
            PoolEntry::Foreign => found.foreign.push(format!("{}/{text}", layout::SPARE_DIRECTORY)),
        }
    }
    Ok(found)
}

/// The state of a directory in the pool.
enum PoolEntry {
    Spare(Spare),
    /// A crash interrupted its truncation.
    HalfRemoved(Uid),
    /// A crash interrupted its creation. It never held data, and is removed.
    Unfinished,
    Foreign,
}

async fn inspect_entry<D: Disk>(
    disk: &D,
    store: StoreId,
    pool: &Directory,
    name: &Name,
    uid: Uid,
) -> Result<PoolEntry, DiskError> {
    // A directory that cannot be opened only costs a spare file, and must not fail the store's open.
    let Ok(directory) = transfer::open_directory(disk, pool, name).await else { return Ok(PoolEntry::Foreign) };
    let file_name = layout::data_file_name(Generation(0));
    let file = match transfer::open(disk, &directory, &file_name, OpenFile::Existing, Access::Auto).await {
        Ok(file) => file,
        Err(error) if error.is_absent() && disk.list(&directory)?.is_empty() => {
            let _ = transfer::remove_directory(disk, pool, name).await;
            return Ok(PoolEntry::Unfinished);
        }
        Err(_) => return Ok(PoolEntry::Foreign),
    };
    match SegmentSource::new(disk, &file).read_header().await? {
        Ok(header) if header.uid != uid || !is_spare(&header, store) => Ok(PoolEntry::Foreign),
        Ok(header) if header.size > file.length() => Ok(PoolEntry::HalfRemoved(uid)),
        Ok(header) => Ok(spare_of(&header, store, &file).map_or(PoolEntry::Foreign, PoolEntry::Spare)),
        Err(BlockError::Empty) if disk.list(&directory)?.len() == 1 => {
            drop(file);
            // If this fails, the next open tries again.
            if files::remove(disk, &directory, &file_name).await.is_ok() {
                let _ = transfer::remove_directory(disk, pool, name).await;
            }
            Ok(PoolEntry::Unfinished)
        }
        Err(_) => Ok(PoolEntry::Foreign),
    }
}

/// The spare file that `header` describes, if it is one of this store and has its full length.
pub(crate) fn spare_of(header: &SegmentHeader, store: StoreId, file: &File) -> Option<Spare> {
    let is_whole = header.size == file.length() && header.size >= BLOCK as u64;
    (is_spare(header, store) && is_whole).then_some(Spare { size: header.size, uid: header.uid })
}

/// Whether the header marks a spare file of this store.
pub(crate) fn is_spare(header: &SegmentHeader, store: StoreId) -> bool {
    header.state == SegmentState::Spare && header.store == store
}
