//! Recycle: the file of a segment that was given up becomes a spare one, with one block written and its directory renamed. What little of
//! it was never written is filled first.
//!
//! The header block is destroyed, durably, before anything else: from then on the file is nobody's, whatever name it has. A crash at any
//! step leaves the file in its old place with a header that says `spare`, or in the pool; both are found by the next open.

use super::spares::Spare;
use crate::format::block::BlockError;
use crate::format::segment::{SegmentHeader, SegmentState};
use crate::id::{Epoch, Generation, Offset, SegmentId, StoreId, Uid};
use crate::layout;
use crate::segment::source::SegmentSource;
use strandline_disk::files;
use strandline_disk::{Access, BLOCK, Buffer, Directory, Disk, DiskError, File, Name, OpenFile, Position, transfer};

/// Which blocks of a file are known to have been written, and then synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blocks {
    /// The file's size in bytes.
    pub size: u64,
    /// All of them in front of this, which is a block boundary.
    pub written_to: u64,
}

/// The file of a released segment, found in its place.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) directory: Directory,
    pub(crate) name: Name,
    pub(crate) file: File,
    pub(crate) file_name: Name,
}

/// At most this fraction (1/n) of a file is zero-filled for the pool.
const UNWRITTEN_PART_MAX: u64 = 4;

impl Blocks {
    pub(crate) fn unwritten(self) -> u64 {
        self.size.saturating_sub(self.written_to)
    }

    pub(crate) fn are_recyclable(self) -> bool {
        self.unwritten() <= self.size / UNWRITTEN_PART_MAX
    }
}

impl Place {
    /// Whether the file is whole, has no other link, and is alone in its directory.
    pub(crate) fn is_recyclable<D: Disk>(&self, disk: &D, blocks: Blocks) -> Result<bool, DiskError> {
        Ok(!self.file.is_read_only() && self.file.length() == blocks.size && disk.list(&self.directory)?.len() == 1)
    }
}

/// Destroys the header of the file, durably: from then on it is a spare one.
///
/// # Errors
/// What the disk answered.
pub(crate) async fn destroy<D: Disk>(
    disk: &D,
    store: StoreId,
    segment: &SegmentId,
    file: &File,
    Blocks { size, written_to }: Blocks,
) -> Result<Spare, DiskError> {
    if written_to < size {
        // The header that follows says that all blocks were written, and synced.
        files::write_zeros(disk, file, Position(written_to), &[], Position(size)).await?;
        transfer::sync(disk, file).await?;
    }
    let spare = Spare { size, uid: Uid(disk.random()) };
    write_header_apart(disk, file, &spare_header(store, segment, spare)).await?;
    Ok(spare)
}

/// Writes the header block of a file that nobody needs any more, and syncs it. A block that cannot be written is a failed write then, which
/// concerns nobody else, and no failed flush.
async fn write_header_apart<D: Disk>(disk: &D, file: &File, header: &SegmentHeader) -> Result<(), DiskError> {
    let buffer: Buffer = transfer::buffer_of(disk, &header.encode()).await;
    transfer::write(disk, file, buffer, Position(0), false).await.1?;
    transfer::sync(disk, file).await
}

/// Gives a file whose header says `spare` its place in the pool. It is durable when both directories have been synced, which comes before the
/// manifest forgets the one name and somebody uses the other.
///
/// # Errors
/// What the disk answered.
pub(crate) async fn move_in<D: Disk>(
    disk: &D,
    pool: &Directory,
    spare: Spare,
    Place { directory, name, file_name, .. }: &Place,
) -> Result<(), DiskError> {
    let first = layout::data_file_name(Generation(0));
    if *file_name != first {
        transfer::rename(disk, directory, file_name, &first).await?;
        // A segment that reuses the file relies on this name.
        transfer::sync_directory(disk, directory).await?;
    }
    transfer::rename_to(disk, (&disk.root(), name), (pool, &layout::uid_directory_name(spare.uid))).await
}

/// The header of a spare file. The segment in it is one that the file was, or would have been, a part of: it means nothing.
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

/// Writes a header block, durably. The rest of the file is as it was.
///
/// # Errors
/// What the disk answered.
pub async fn write_header<D: Disk>(disk: &D, file: &File, header: &SegmentHeader) -> Result<(), DiskError> {
    let buffer: Buffer = transfer::buffer_of(disk, &header.encode()).await;
    transfer::write(disk, file, buffer, Position(0), true).await.1
}

/// The directory of the pool.
///
/// # Errors
/// What the disk answered.
pub async fn pool<D: Disk>(disk: &D) -> Result<Directory, DiskError> {
    let name = Name::new(layout::SPARE_DIRECTORY).expect("a plain name");
    transfer::open_directory(disk, &disk.root(), &name).await
}

/// What is in the directory of the pool.
#[derive(Debug, Default)]
pub struct Pooled {
    /// Spare files, and how long they have been in the pool.
    pub spares: Vec<(Spare, std::time::Duration)>,
    /// What is left of spare files that were being removed.
    pub half_removed: Vec<Uid>,
    /// Whatever else is there, by its path.
    pub foreign: Vec<String>,
}

/// Makes the directory of the pool where there is none, and finds what is in it. What is not a whole spare file of this store, nor was
/// one, is left where it is, and named.
///
/// # Errors
/// What the disk answered.
pub async fn find<D: Disk>(disk: &D, store: StoreId) -> Result<Pooled, DiskError> {
    let name = Name::new(layout::SPARE_DIRECTORY).expect("a plain name");
    let pool = match transfer::open_directory(disk, &disk.root(), &name).await {
        Err(error) if error.is_absent() => {
            transfer::create_directory(disk, &disk.root(), &name).await?;
            transfer::sync_directory(disk, &disk.root()).await?;
            return Ok(Pooled::default());
        }
        opened => opened?,
    };
    // A directory that a crash caught on its way in or out is made to stay where it is seen now. What is built on its name later would
    // else go back with it at the next power cut: a rename is durable when both directories are.
    transfer::sync_directory(disk, &pool).await?;
    transfer::sync_directory(disk, &disk.root()).await?;
    let mut found = Pooled::default();
    for entry in disk.list(&pool)? {
        let text = entry.name.to_string_lossy().into_owned();
        let seen = match (layout::uid_of_directory(&text), Name::new(&text)) {
            (Some(uid), Ok(name)) => look_at(disk, store, &pool, &name, uid).await?,
            _ => Seen::Foreign,
        };
        match seen {
            Seen::Spare(spare) => {
                let moved_at_ms =
                    disk.stat(&pool, &layout::uid_directory_name(spare.uid)).map_or(0, |stat| stat.ctime_ms);
                found
                    .spares
                    .push((spare, std::time::Duration::from_millis(disk.now().wall_ms.saturating_sub(moved_at_ms))));
            }
            Seen::HalfRemoved(uid) => found.half_removed.push(uid),
            Seen::Unfinished => {}
            Seen::Foreign => found.foreign.push(format!("{}/{text}", layout::SPARE_DIRECTORY)),
        }
    }
    Ok(found)
}

/// What a directory in the pool is.
enum Seen {
    Spare(Spare),
    /// A crash came while it was being cut down.
    HalfRemoved(Uid),
    /// A crash came while it was being filled. Nothing was ever in it, and it is removed.
    Unfinished,
    Foreign,
}

async fn look_at<D: Disk>(
    disk: &D,
    store: StoreId,
    pool: &Directory,
    name: &Name,
    uid: Uid,
) -> Result<Seen, DiskError> {
    // One that cannot be opened is one spare file less, and no reason not to open the store.
    let Ok(directory) = transfer::open_directory(disk, pool, name).await else { return Ok(Seen::Foreign) };
    let file_name = layout::data_file_name(Generation(0));
    let file = match transfer::open(disk, &directory, &file_name, OpenFile::Existing, Access::Auto).await {
        Ok(file) => file,
        Err(error) if error.is_absent() && disk.list(&directory)?.is_empty() => {
            let _ = transfer::remove_directory(disk, pool, name).await;
            return Ok(Seen::Unfinished);
        }
        Err(_) => return Ok(Seen::Foreign),
    };
    match SegmentSource::new(disk, &file).read_header().await? {
        Ok(header) if header.uid != uid || !is_spare(&header, store) => Ok(Seen::Foreign),
        Ok(header) if header.size > file.length() => Ok(Seen::HalfRemoved(uid)),
        Ok(header) => Ok(spare_of(&header, store, &file).map_or(Seen::Foreign, Seen::Spare)),
        Err(BlockError::Empty) if disk.list(&directory)?.len() == 1 => {
            drop(file);
            // What cannot be removed is looked at again by the next open.
            if files::remove(disk, &directory, &file_name).await.is_ok() {
                let _ = transfer::remove_directory(disk, pool, name).await;
            }
            Ok(Seen::Unfinished)
        }
        Err(_) => Ok(Seen::Foreign),
    }
}

/// The spare file of this header, when it says that the file is one and the file is whole.
pub(crate) fn spare_of(header: &SegmentHeader, store: StoreId, file: &File) -> Option<Spare> {
    let is_whole = header.size == file.length() && header.size >= BLOCK as u64;
    (is_spare(header, store) && is_whole).then_some(Spare { size: header.size, uid: header.uid })
}

/// Whether this header says that its file is a spare one of this store.
pub(crate) fn is_spare(header: &SegmentHeader, store: StoreId) -> bool {
    header.state == SegmentState::Spare && header.store == store
}
