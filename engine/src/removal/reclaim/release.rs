//! Identifies and removes released files.
//!
//! The edit that releases a file is durable before any of its bytes are freed. A file is removed only if its header
//! block, or a batch whose checksum covers the uid, proves its identity. Anything else is left in place and reported.

use crate::format::manifest::ReleaseReason;
use crate::format::segment::DATA_START;
use crate::format::segment::{SegmentHeader, SegmentState};
use crate::id::{Generation, StoreId, Uid};
use crate::layout;
use crate::manifest::state::{ListedFiles, ReleasedRecord, State};
use crate::removal::pool::recycle::{self, Blocks, SegmentFile};
use crate::segment::reader::SegmentReader;
use crate::segment::source::SegmentSource;
use strandline_disk::files;
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, Errno, File, Name, OpenFile, transfer};

/// How many bytes of a file without a valid header are searched for a batch that identifies it.
const EVIDENCE_BYTES: u64 = 1 << 20;

/// The result of inspecting a released file.
#[derive(Debug)]
pub(crate) enum Inspection {
    /// It no longer exists, or another file has its name.
    Gone,
    /// Its header identifies it, so it can be recycled or removed.
    Owned(SegmentFile),
    /// It can be removed.
    Removable(Removable),
    /// It is left alone, for this reason.
    Kept(String),
}

/// Files to remove, together with their directory.
#[derive(Debug)]
pub(crate) struct Removable {
    parent: Directory,
    directory: Directory,
    /// The directory's name.
    name: Name,
    /// The files in removal order. A segment's directory may have none.
    files: Vec<Name>,
    /// Set for an orphan, where `files` lists the whole directory.
    is_whole: bool,
    /// The file being shrunk. It has no other hard link.
    pub(crate) file: Option<File>,
    /// The remaining length of `file`.
    length: u64,
    /// The files to shrink after it.
    next: Vec<File>,
    /// The bytes that are still allocated to all files.
    pub(crate) bytes: u64,
}

/// What a removal unlinked, which decides the directory to sync.
#[derive(Debug)]
pub(crate) enum Unlinked {
    /// The directory itself.
    Directory,
    /// Only a file in this directory.
    File(Directory),
}

/// A file that the manifest has released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRelease {
    pub uid: Uid,
    /// Its record in the manifest.
    pub record: ReleasedRecord,
    /// How much of it is written, if that is known.
    pub blocks: Option<Blocks>,
}

impl FileRelease {
    /// A file of which only the manifest's record is known.
    #[must_use]
    pub fn new(uid: Uid, record: ReleasedRecord) -> FileRelease {
        FileRelease { uid, record, blocks: None }
    }
}

/// Whether a listed file has taken the name of a released one, which is therefore gone.
#[must_use]
pub fn is_name_reused(state: &State, released: &ReleasedRecord) -> bool {
    let listed = state.logs.get(&released.segment.log).and_then(|log| log.segments.get(&released.segment.seq));
    listed.is_some_and(|listed| listed.generation == released.generation && !listed.is_remote())
}

/// The released files that may be removed now: their `hold_until_ms` has passed, and no segment uses them.
#[must_use]
pub(crate) fn due(state: &State, wall_ms: u64) -> Vec<FileRelease> {
    let listed = ListedFiles::of(state);
    let due = state.released.iter().filter(|(_, released)| released.hold_until_ms <= wall_ms);
    let due = due.filter(|(uid, _)| !listed.contains(uid));
    due.map(|(uid, record)| FileRelease::new(*uid, record.clone())).collect()
}

/// Inspects the path of a released file.
pub(crate) async fn examine<D: Disk>(disk: &D, store: StoreId, release: &FileRelease) -> Result<Inspection, DiskError> {
    let FileRelease { uid, record, .. } = release;
    let (root, name) = (disk.root(), layout::directory_name(&record.segment));
    let directory = match transfer::open_directory(disk, &root, &name).await {
        // It may have been removed just before a crash, without a sync.
        Err(error) if error.is_absent() => return Ok(Inspection::Gone),
        opened => opened?,
    };
    let mut file_name = layout::data_file_name(record.generation);
    let mut opened = open_to_identify(disk, &directory, &file_name).await;
    if record.generation > Generation(0) && opened.as_ref().is_err_and(DiskError::is_absent) {
        // Recycling renames a rewritten file to generation 0 before it moves the directory.
        let first = layout::data_file_name(Generation(0));
        if let Some(file) = open_if_recycled(disk, store, record, (&directory, &first)).await? {
            (file_name, opened) = (first, Ok(file));
        }
    }
    let file = match opened {
        Err(error) if error.is_absent() => {
            return Ok(Inspection::Removable(Removable::new(disk, root, directory, (name, None), None)));
        }
        opened => opened?,
    };
    match SegmentSource::new(disk, &file).read_header().await? {
        Ok(header) if header.uid == *uid || is_being_recycled(&header, store, record) => {
            Ok(Inspection::Owned(SegmentFile { directory, name, file, file_name }))
        }
        // Its name was taken by another file, which is not ours to remove.
        Ok(_) => Ok(Inspection::Gone),
        Err(why) => {
            // A rewrite's output is released before it is created, and no other file ever had its name.
            let unfinished = record.reason == ReleaseReason::Orphan && record.generation > Generation(0);
            if !unfinished && !has_batch(disk, &file, *uid).await? {
                return Ok(Inspection::Kept(format!("cannot identify the owner of {name}/{file_name}: {why}")));
            }
            Ok(Inspection::Removable(Removable::new(disk, root, directory, (name, Some(file_name)), Some(file))))
        }
    }
}

/// Opens a spare file to remove it. `None` if it is gone or is not that file.
pub(crate) async fn examine_spare<D: Disk>(
    disk: &D,
    store: StoreId,
    pool: &Directory,
    uid: Uid,
) -> Result<Option<Removable>, DiskError> {
    let name = layout::uid_directory_name(uid);
    let directory = match transfer::open_directory(disk, pool, &name).await {
        Err(error) if error.is_absent() => return Ok(None),
        opened => opened?,
    };
    let file_name = layout::data_file_name(Generation(0));
    let file = match open_to_identify(disk, &directory, &file_name).await {
        Err(error) if error.is_absent() => {
            return Ok(Some(Removable::new(disk, pool.clone(), directory, (name, None), None)));
        }
        opened => opened?,
    };
    let header = SegmentSource::new(disk, &file).read_header().await?;
    if !header.is_ok_and(|header| header.uid == uid && recycle::is_spare(&header, store)) {
        tracing::warn!(%uid, "skipping a spare file whose header does not match its name");
        return Ok(None);
    }
    Ok(Some(Removable::at(disk, pool.clone(), SegmentFile { directory, name, file, file_name })))
}

/// Opens a file for writing, or read-only if a snapshot links to it.
async fn open_to_identify<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<File, DiskError> {
    match transfer::open(disk, directory, name, OpenFile::Existing, Access::Auto).await {
        Err(error) if error.errno == Errno::MLINK => {
            transfer::open(disk, directory, name, OpenFile::ToRead, Access::Auto).await
        }
        opened => opened,
    }
}

impl Removable {
    pub(crate) fn at<D: Disk>(
        disk: &D,
        parent: Directory,
        SegmentFile { directory, name, file, file_name }: SegmentFile,
    ) -> Removable {
        Removable::new(disk, parent, directory, (name, Some(file_name)), Some(file))
    }

    /// The directory `name` in `parent`, and its file if it has one.
    pub(crate) fn new<D: Disk>(
        disk: &D,
        parent: Directory,
        directory: Directory,
        (name, file_name): (Name, Option<Name>),
        file: Option<File>,
    ) -> Removable {
        // A linked file is only unlinked, which frees nothing.
        let file = file.filter(|file| !file.is_read_only());
        let length = file.as_ref().map_or(0, File::length);
        let bytes = file.as_ref().map_or(0, |file| disk.allocated_bytes(file).unwrap_or(length));
        let (files, next) = (file_name.into_iter().collect(), Vec::new());
        Removable { parent, directory, name, files, is_whole: false, file, length, next, bytes }
    }

    /// An orphan in the trash. The files in `next` are shrunk first, and `bytes` are allocated to all `files`.
    pub(crate) fn orphan(
        (trash, directory, name): (Directory, Directory, Name),
        files: Vec<Name>,
        (mut next, bytes): (Vec<File>, u64),
    ) -> Removable {
        let file = next.pop();
        let length = file.as_ref().map_or(0, File::length);
        Removable { parent: trash, directory, name, files, is_whole: true, file, length, next, bytes }
    }

    /// How many files it has.
    pub(crate) fn files(&self) -> u64 {
        self.files.len() as u64
    }

    /// Truncates the current file so that about `bytes` are freed, and returns how many were.
    pub(crate) async fn shrink<D: Disk>(&mut self, disk: &D, bytes: u64) -> Result<u64, DiskError> {
        let Some(file) = &self.file else { return Ok(0) };
        let allocated = disk.allocated_bytes(file).unwrap_or(self.length);
        // A segment's hole lies between its data and its index. It frees nothing, so the first step skips it.
        let end = self.length.min(allocated.next_multiple_of(BLOCK as u64));
        let length = end.saturating_sub(bytes).max(BLOCK as u64).min(self.length);
        transfer::truncate(disk, file, length).await?;
        let freed = allocated.saturating_sub(disk.allocated_bytes(file).unwrap_or(length)).min(self.bytes);
        self.length = length;
        self.bytes -= freed;
        if length <= BLOCK as u64 {
            // Each file keeps its header block until it is unlinked, so that it can still be identified.
            self.file = self.next.pop();
            self.length = self.file.as_ref().map_or(0, File::length);
        }
        Ok(freed)
    }

    /// Unlinks the files, and their directory unless it has another data file. It is idempotent and does not sync.
    ///
    /// # Errors
    /// An I/O error, or an unexpected entry in an orphan's directory. A retry completes a partial removal.
    pub(crate) async fn unlink<D: Disk>(&mut self, disk: &D) -> Result<Unlinked, DiskError> {
        let mut removal = files::Removal::default();
        (self.file, self.next) = (None, Vec::new());
        for name in &self.files {
            match removal.unlink(disk, &self.directory, name).await {
                Err(error) if !error.is_absent() => return Err(error),
                _ => {}
            }
        }
        let unlinked = if self.is_whole {
            match transfer::remove_directory(disk, &self.parent, &self.name).await {
                Err(error) if !error.is_absent() => return Err(error),
                _ => Unlinked::Directory,
            }
        } else {
            remove_directory(disk, &self.parent, &self.directory, &self.name).await?
        };
        removal.finish(disk).await?;
        Ok(unlinked)
    }
}

/// Whether the start of a file has a valid batch of the file `uid`.
async fn has_batch<D: Disk>(disk: &D, file: &File, uid: crate::id::Uid) -> Result<bool, DiskError> {
    let span = DATA_START..DATA_START.plus(EVIDENCE_BYTES as usize);
    Ok(SegmentReader::new(SegmentSource::new(disk, file), uid, span.clone()).find_batch(span.end).await?.is_some())
}

/// Opens this file if its header shows that it was being recycled.
async fn open_if_recycled<D: Disk>(
    disk: &D,
    store: StoreId,
    record: &ReleasedRecord,
    (directory, name): (&Directory, &Name),
) -> Result<Option<File>, DiskError> {
    let Some(file) = files::open_unshared(disk, directory, name).await? else { return Ok(None) };
    let header = SegmentSource::new(disk, &file).read_header().await?;
    Ok(header.is_ok_and(|header| is_being_recycled(&header, store, record)).then_some(file))
}

/// Whether the header shows that a crash or an error interrupted the recycling of this file.
fn is_being_recycled(header: &SegmentHeader, store: StoreId, record: &ReleasedRecord) -> bool {
    header.state == SegmentState::Spare && header.store == store && header.segment == record.segment
}

/// Removes a segment's directory and its saved torn tails, unless it still has another data file.
async fn remove_directory<D: Disk>(
    disk: &D,
    parent: &Directory,
    directory: &Directory,
    name: &Name,
) -> Result<Unlinked, DiskError> {
    let mut left = transfer::remove_directory(disk, parent, name).await;
    if left.as_ref().is_err_and(is_not_empty) {
        let entries = disk.list(directory)?;
        let names: Vec<String> = entries.iter().map(|entry| entry.name.to_string_lossy().into_owned()).collect();
        let is_data = names.iter().any(|name| layout::data_file_generation(name).is_some());
        let foreign = names.iter().find(|name| layout::torn_file_incarnation(name).is_none());
        match foreign {
            Some(_) if is_data => {}
            Some(foreign) => tracing::warn!(directory = %name, foreign, "keeping a directory with unrecognized files"),
            None => {
                for store_incarnation in names.iter().filter_map(|name| layout::torn_file_incarnation(name)) {
                    files::remove(disk, directory, &layout::torn_file_name(store_incarnation)).await?;
                }
                left = transfer::remove_directory(disk, parent, name).await;
            }
        }
    }
    match left {
        Err(error) if is_not_empty(&error) => Ok(Unlinked::File(directory.clone())),
        Err(error) if !error.is_absent() => Err(error),
        _ => Ok(Unlinked::Directory),
    }
}

fn is_not_empty(error: &DiskError) -> bool {
    [Errno::NOTEMPTY, Errno::EXIST].contains(&error.errno)
}
