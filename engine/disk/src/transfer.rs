//! Async helpers over any [`Disk`] that resume short transfers and retry interrupted operations.

use crate::buffer::{BLOCK, Buffer};
use crate::disk::{Access, Disk, OpenFile, Operation, Success};
use crate::error::{DiskError, OperationKind};
use crate::handle::{Directory, File};
use crate::name::Name;
use crate::placement::{self, Confirmation, SyncGap};
use crate::position::Position;
use rustix::io::Errno;
use std::ops::Range;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The maximum consecutive `EINTR`, `EAGAIN` or zero-byte results before a transfer fails.
pub const STALLS_MAX: u32 = 1_000;

/// The exponential backoff for an open that fails for lack of descriptors, about 130 ms in total.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(1);
const SHORTAGE_PAUSE_MAX: Duration = Duration::from_millis(64);

/// Writes the whole buffer at `position`. With `durable`, all of it is on stable storage on return, even after a short
/// write.
pub async fn write<D: Disk>(
    disk: &D,
    file: &File,
    buffer: Buffer,
    position: Position,
    durable: bool,
) -> (Buffer, Result<(), DiskError>) {
    let range = position.0..position.0.saturating_add(buffer.len() as u64);
    placement::check(disk, file, range.clone());
    let gap = placement::gap(disk, file);
    let syncs_itself = durable && gap != SyncGap::Extents;
    let confirmation = syncs_itself.then(|| Confirmation::begin(disk, file));
    let handle = file.syncing_fully(gap == SyncGap::Moves);
    let (buffer, mut result) = write_all(disk, &handle, buffer, position, syncs_itself).await;
    placement::check(disk, file, range);
    if result.is_ok() {
        if let Some(confirmation) = confirmation {
            confirmation.finish();
        }
        // The blocks may have moved between the first check and the write.
        let has_missed_move = gap == SyncGap::None && placement::gap(disk, file) != SyncGap::None;
        if durable && (!syncs_itself || has_missed_move) {
            result = Box::pin(sync(disk, file)).await;
        }
    }
    if let Err(error) = &mut result {
        error.kind = OperationKind::of_write(durable);
    }
    (buffer, result)
}

async fn write_all<D: Disk>(
    disk: &D,
    file: &File,
    mut buffer: Buffer,
    position: Position,
    durable: bool,
) -> (Buffer, Result<(), DiskError>) {
    let (mut done, mut stalls) = (0, 0);
    while done < buffer.len() {
        let from = resume_offset(file, done);
        let (span, at) = (from..buffer.len(), position.plus(from));
        let outcome = disk.start(Operation::Write { file: file.clone(), buffer, span, position: at, durable }).await;
        buffer = returned_buffer(outcome.buffer);
        match advance(outcome.result, done - from, &mut done, &mut stalls) {
            Ok(0) if stalls > STALLS_MAX => {
                return (buffer, Err(DiskError::new(OperationKind::of_write(durable), file.path().clone(), Errno::IO)));
            }
            Ok(_) => {}
            Err(error) => return (buffer, Err(error)),
        }
    }
    (buffer, Ok(()))
}

/// Fills the buffer from `position` and returns the bytes read, which are fewer only at end of file.
pub async fn read<D: Disk>(
    disk: &D,
    file: &File,
    buffer: Buffer,
    position: Position,
) -> (Buffer, Result<usize, DiskError>) {
    let whole = 0..buffer.len();
    read_part(disk, file, (buffer, whole), position).await
}

/// The fill byte for unreadable blocks, chosen to look neither empty nor valid.
pub const UNREAD: u8 = 0xa5;

/// The position and error of each unreadable block.
pub type Unread = Vec<(Position, DiskError)>;

/// The result of [`read_around`]: the buffer, the bytes filled and the unreadable blocks.
pub type ReadAround = (Buffer, Result<(usize, Unread), DiskError>);

/// Like [`read`], for checksummed data: blocks that fail with `EIO` are filled with [`UNREAD`] so that the rest stays
/// usable. If every block of a multi-block read fails, returns the error, since the device has probably failed.
pub async fn read_around<D: Disk>(disk: &D, file: &File, buffer: Buffer, position: Position) -> ReadAround {
    let (mut buffer, result) = read(disk, file, buffer, position).await;
    let error = match result {
        Err(error) if error.errno == Errno::IO => error,
        result => return (buffer, result.map(|done| (done, Unread::new()))),
    };
    let (mut done, mut unread) = (0, Unread::new());
    while done < buffer.len() {
        let block = done..buffer.len().min(done + BLOCK);
        let result;
        (buffer, result) = read_part(disk, file, (buffer, block.clone()), position).await;
        match result {
            Ok(to) if to < block.end => {
                done = to; // The end of the file.
                break;
            }
            Ok(_) => {}
            Err(error) if error.errno == Errno::IO => {
                buffer[block.clone()].fill(UNREAD);
                unread.push((position.plus(block.start), error));
            }
            Err(error) => return (buffer, Err(error)),
        }
        done = block.end;
    }
    if unread.len() > 1 && unread.len() == done.div_ceil(BLOCK) {
        return (buffer, Err(error));
    }
    for (position, error) in &unread {
        tracing::error!(%position, %error, "a block cannot be read; treating its contents as damaged");
    }
    (buffer, Ok((done, unread)))
}

/// Like [`read`], for a block-aligned `part` of a buffer that starts at `position`. Returns where the data ends.
pub async fn read_part<D: Disk>(
    disk: &D,
    file: &File,
    (mut buffer, part): (Buffer, Range<usize>),
    position: Position,
) -> (Buffer, Result<usize, DiskError>) {
    let (mut done, mut stalls) = (part.start, 0);
    while done < part.end {
        let from = resume_offset(file, done);
        let (span, at) = (from..part.end, position.plus(from));
        let outcome = disk.start(Operation::Read { file: file.clone(), buffer, span, position: at }).await;
        buffer = returned_buffer(outcome.buffer);
        let is_transient = matches!(&outcome.result, Err(error) if error.is_passing());
        match advance(outcome.result, done - from, &mut done, &mut stalls) {
            Ok(0) if !is_transient => break, // The end of the file.
            Ok(0) if stalls > STALLS_MAX => {
                return (buffer, Err(DiskError::new(OperationKind::Read, file.path().clone(), Errno::IO)));
            }
            Ok(_) => {}
            Err(error) => return (buffer, Err(error)),
        }
    }
    (buffer, Ok(done))
}

/// Where a transfer resumes after `done` bytes. A direct transfer resumes at a block boundary: after a read of a
/// 4,097-byte file, the read that detects its end starts at 4,096.
fn resume_offset(file: &File, done: usize) -> usize {
    if file.is_direct() { done - done % BLOCK } else { done }
}

/// Counts the bytes transferred, excluding the `repeated` ones. A transient error counts as 0 bytes.
fn advance(
    result: Result<Success, DiskError>,
    repeated: usize,
    done: &mut usize,
    stalls: &mut u32,
) -> Result<usize, DiskError> {
    let moved = match result {
        Ok(Success::Moved(moved)) => moved.saturating_sub(repeated),
        Ok(_) => unreachable!("a transfer returns a byte count"),
        Err(error) if error.is_passing() => 0,
        Err(error) => return Err(error),
    };
    *done += moved;
    *stalls = if moved == 0 { *stalls + 1 } else { 0 };
    if *stalls > STALLS_MAX { Ok(0) } else { Ok(moved) }
}

fn returned_buffer(buffer: Option<Buffer>) -> Buffer {
    buffer.expect("a transfer returns its buffer")
}

/// Retries an operation without a buffer on `EINTR` or `EAGAIN`. A failed sync is never retried.
async fn retry_transient<D: Disk>(disk: &D, operation: impl Fn() -> Operation) -> Result<Success, DiskError> {
    let mut stalls = 0;
    loop {
        match disk.start(operation()).await.result {
            Err(error) if error.is_passing() && stalls < STALLS_MAX => stalls += 1,
            result => return result,
        }
    }
}

/// Retries an open that lacks a descriptor, with backoff. It reports each shortage so that idle files can be closed.
async fn retry_open<D: Disk>(disk: &D, operation: impl Fn() -> Operation) -> Result<Success, DiskError> {
    let mut pause = SHORTAGE_PAUSE;
    loop {
        match retry_transient(disk, &operation).await {
            Err(error) if error.is_out_of_descriptors() && pause <= SHORTAGE_PAUSE_MAX => {
                disk.handles().note_shortage();
                sleep(disk, pause).await?;
                pause *= 2;
            }
            result => return result,
        }
    }
}

/// Makes all completed writes to `file` durable. Retries if interrupted; any other failure is final.
pub async fn sync<D: Disk>(disk: &D, file: &File) -> Result<(), DiskError> {
    commit(disk, file, |file| Operation::Sync { file }).await
}

/// Runs an [`Operation::Barrier`] on `file`. A failure is final and affects every write it might have covered.
pub async fn barrier<D: Disk>(disk: &D, file: &File) -> Result<(), DiskError> {
    commit(disk, file, |file| Operation::Barrier { file }).await
}

/// Runs a sync of `file`, and commits whatever metadata the file system would leave out of it.
async fn commit<D: Disk>(disk: &D, file: &File, operation: fn(File) -> Operation) -> Result<(), DiskError> {
    let confirmation = Confirmation::begin(disk, file);
    let gap = placement::gap(disk, file);
    if gap == SyncGap::Extents {
        // This forces a full commit. It flushes nothing if no transaction is running, so the file is synced as well.
        Box::pin(sync_directory(disk, &disk.root())).await.map_err(|mut error| {
            error.kind = operation(file.clone()).kind();
            error
        })?;
    }
    retry_transient(disk, || operation(file.syncing_fully(gap == SyncGap::Moves))).await?;
    confirmation.finish();
    Ok(())
}

/// Makes the entries of `directory` durable.
pub async fn sync_directory<D: Disk>(disk: &D, directory: &Directory) -> Result<(), DiskError> {
    retry_transient(disk, || Operation::SyncDirectory { directory: directory.clone() }).await.map(drop)
}

/// Preallocates the file up to `length` and sets its length.
pub async fn allocate<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    file.placement().forget();
    retry_transient(disk, || Operation::Allocate { file: file.clone(), length }).await.map(drop)
}

/// Runs [`Operation::WriteZeroes`], which requires `write_zeroes` in the capability report.
pub async fn write_zeroes<D: Disk>(disk: &D, file: &File, from: Position, length: u64) -> Result<(), DiskError> {
    file.placement().forget();
    retry_transient(disk, || Operation::WriteZeroes { file: file.clone(), from, length }).await.map(drop)
}

/// Sets the file's length.
pub async fn truncate<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    file.placement().forget();
    retry_transient(disk, || Operation::Truncate { file: file.clone(), length }).await.map(drop)
}

/// Opens or creates a file, retrying briefly if file descriptors are exhausted.
pub async fn open<D: Disk>(
    disk: &D,
    directory: &Directory,
    name: &Name,
    how: OpenFile,
    access: Access,
) -> Result<File, DiskError> {
    let operation = || Operation::Open { directory: directory.clone(), name: name.clone(), how, access };
    match retry_open(disk, operation).await? {
        Success::File(file) => Ok(file),
        _ => unreachable!("an open returns a file"),
    }
}

/// Opens a directory, retrying like [`open`].
pub async fn open_directory<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<Directory, DiskError> {
    let operation = || Operation::OpenDirectory { directory: directory.clone(), name: name.clone() };
    match retry_open(disk, operation).await? {
        Success::Directory(directory) => Ok(directory),
        _ => unreachable!("an open returns a directory"),
    }
}

/// Opens a directory, creating it durably if missing.
pub async fn open_or_create_directory<D: Disk>(
    disk: &D,
    directory: &Directory,
    name: &Name,
) -> Result<Directory, DiskError> {
    match open_directory(disk, directory, name).await {
        Err(error) if error.is_absent() => {}
        opened => return opened,
    }
    match create_directory(disk, directory, name).await {
        Err(error) if error.errno != Errno::EXIST => return Err(error),
        _ => {}
    }
    // Make the directory durable before anything is created in it.
    sync_directory(disk, directory).await?;
    open_directory(disk, directory, name).await
}

/// Creates a directory.
pub async fn create_directory<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
    retry_transient(disk, || Operation::CreateDirectory { directory: directory.clone(), name: name.clone() })
        .await
        .map(drop)
}

/// Renames within `directory`, replacing any file at the destination.
pub async fn rename<D: Disk>(disk: &D, directory: &Directory, from: &Name, to: &Name) -> Result<(), DiskError> {
    rename_to(disk, (directory, from), (directory, to)).await
}

/// Renames across directories, replacing an empty directory at the destination.
pub async fn rename_to<D: Disk>(
    disk: &D,
    (from, from_name): (&Directory, &Name),
    (to, to_name): (&Directory, &Name),
) -> Result<(), DiskError> {
    let operation = || Operation::Rename {
        from: from.clone(),
        from_name: from_name.clone(),
        to: to.clone(),
        to_name: to_name.clone(),
    };
    retry_transient(disk, operation).await.map(drop)
}

/// Creates a hard link, failing if the destination exists.
pub async fn link<D: Disk>(
    disk: &D,
    (from, from_name): (&Directory, &Name),
    (to, to_name): (&Directory, &Name),
) -> Result<(), DiskError> {
    let operation = || Operation::Link {
        from: from.clone(),
        from_name: from_name.clone(),
        to: to.clone(),
        to_name: to_name.clone(),
    };
    retry_transient(disk, operation).await.map(drop)
}

/// Removes a file's name. On ext4 without a journal it also syncs the directory: after a power failure, e2fsck would
/// revive the stale entry as a hard link to whichever file reused the inode.
pub async fn unlink<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
    unlink_unsynced(disk, directory, name).await?;
    if disk.capabilities().filesystem.is_ext4_without_journal() {
        sync_directory(disk, directory).await?;
    }
    Ok(())
}

/// Like [`unlink`], for a caller that syncs or removes the directory next.
pub async fn unlink_unsynced<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
    retry_transient(disk, || Operation::Unlink { directory: directory.clone(), name: name.clone() }).await.map(drop)
}

/// Removes an empty directory. On ext4 without a journal it also syncs it, before its block can be reused: after a
/// power failure, e2fsck would revive it with hard links to the files of the block's next owner.
pub async fn remove_directory<D: Disk>(disk: &D, directory: &Directory, name: &Name) -> Result<(), DiskError> {
    let needs_sync = disk.capabilities().filesystem.is_ext4_without_journal();
    let held = if needs_sync { Some(open_directory(disk, directory, name).await?) } else { None };
    let removed =
        retry_transient(disk, || Operation::RemoveDirectory { directory: directory.clone(), name: name.clone() }).await;
    if let Some(held) = held {
        sync_directory(disk, &held).await?;
    }
    removed.map(drop)
}

/// [`Disk::pregrow_directory`], then a sync, before a new file can reuse the temporary file's inode.
pub async fn pregrow_directory<D: Disk>(disk: &D, directory: &Directory, prefix: &Name) -> Result<(), DiskError> {
    if !disk.capabilities().filesystem.is_ext4_without_journal() {
        return Ok(());
    }
    disk.pregrow_directory(directory, prefix)?;
    sync_directory(disk, directory).await
}

/// Sleeps on the disk's clock.
pub async fn sleep<D: Disk>(disk: &D, duration: Duration) -> Result<(), DiskError> {
    retry_transient(disk, || Operation::Sleep { duration }).await.map(drop)
}

/// Starts a transfer immediately instead of on first poll.
pub fn begin<F: Future>(transfer: F) -> impl Future<Output = F::Output> {
    let mut transfer = Box::pin(transfer);
    // A no-op waker suffices, since awaiting the result polls again.
    let first = transfer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    async move {
        match first {
            Poll::Ready(output) => output,
            Poll::Pending => transfer.await,
        }
    }
}

/// Yields once, so that the event loop can submit queued I/O before a long computation.
pub async fn submit() {
    let mut waited = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Allocates a buffer, waiting for arena space.
///
/// # Panics
/// If `length` exceeds the arena size.
pub async fn take_buffer<D: Disk>(disk: &D, length: usize) -> Buffer {
    assert!(length <= disk.pool().largest(), "a buffer of {length} bytes is larger than the arena");
    loop {
        if let Some(buffer) = disk.pool().take(length) {
            return buffer;
        }
        // A failed sleep only makes the loop spin faster.
        let _ = sleep(disk, Duration::from_micros(500)).await;
    }
}

/// Copies `bytes` into a new buffer, zero-padded to a block boundary.
///
/// # Panics
/// As [`take_buffer`].
pub async fn buffer_of<D: Disk>(disk: &D, bytes: &[u8]) -> Buffer {
    let mut buffer = take_buffer(disk, bytes.len().next_multiple_of(BLOCK)).await;
    buffer[..bytes.len()].copy_from_slice(bytes);
    buffer[bytes.len()..].fill(0);
    buffer
}
