//! After a scan, makes the valid batches durable and clears the torn tail so that it never reappears.

use super::active::PreparedFile;
use super::scan::Scanned;
use super::source::SegmentSource;
use crate::id::{StoreId, StoreIncarnation};
use crate::layout;
use std::ops::Range;
use strandline_disk::{
    Access, BLOCK, Directory, Disk, DiskError, Errno, File, Name, OpenFile, Position, files, transfer,
};

const PIECE_BYTES: usize = 256 << 10;

/// Makes the scanned batches durable, so that readers never see data that could vanish. `is_synced` tells that the file was
/// synced after its last write.
pub(crate) async fn make_durable<D: Disk>(
    disk: &D,
    file: &File,
    found: &Scanned,
    is_synced: bool,
) -> Result<(), DiskError> {
    if file.is_direct() && is_synced {
        return Ok(());
    }
    if file.is_direct() || !found.damage.is_empty() {
        // What was scanned may be only in the drive's cache.
        return transfer::sync(disk, file).await;
    }
    // Pages whose write-back failed look clean, so they have to be written again.
    let start = if found.start.0 > BLOCK as u64 { found.start.block_floor(BLOCK) } else { Position(0) };
    copy(&SegmentSource::new(disk, file), start..found.end.block_ceiling(BLOCK), (file, start), true).await
}

/// [`save`], then [`clear`].
pub(crate) async fn discard<D: Disk>(
    disk: &D,
    segment: &PreparedFile,
    found: &Scanned,
    store_incarnation: Option<StoreIncarnation>,
) -> Result<Option<Name>, DiskError> {
    let mut saved = None;
    if found.torn.as_ref().is_some_and(|torn| torn.batches > 0) {
        let directory = transfer::open_directory(disk, &disk.root(), &layout::directory_name(&segment.id)).await?;
        saved = save(disk, &directory, &segment.file, found, store_incarnation).await?;
    }
    clear(disk, &segment.file, found).await.map(|()| saved)
}

/// Copies valid batches past the end to a file named after the store's incarnation `store_incarnation`, and returns that name.
pub(crate) async fn save<D: Disk>(
    disk: &D,
    directory: &Directory,
    file: &File,
    found: &Scanned,
    store_incarnation: Option<StoreIncarnation>,
) -> Result<Option<Name>, DiskError> {
    let Some((torn, store_incarnation)) = found.torn.as_ref().filter(|torn| torn.batches > 0).zip(store_incarnation)
    else {
        return Ok(None);
    };
    let name = layout::torn_file_name(store_incarnation);
    let save = async {
        let to = match transfer::open(disk, directory, &name, OpenFile::New, Access::Buffered).await {
            Err(error) if error.errno == Errno::EXIST => {
                transfer::open(disk, directory, &name, OpenFile::Existing, Access::Buffered).await?
            }
            opened => opened?,
        };
        copy(&SegmentSource::new(disk, file), found.end..torn.end, (&to, Position(0)), false).await?;
        // Durable before the original is cleared, or a crash between the two would leave neither.
        transfer::sync(disk, &to).await?;
        transfer::sync_directory(disk, directory).await
    };
    match save.await {
        // They were never acknowledged, and are not worth failing the log.
        Err(error) if error.is_without_room() => {
            tracing::warn!(%error, "no space to save the batches of a torn tail; dropping them");
            let _ = files::remove(disk, directory, &name).await;
            Ok(None)
        }
        saved => saved.map(|()| Some(name)),
    }
}

/// Deletes every copy that [`save`] has made for this store. One directory that fails does not stop the others.
pub(crate) async fn erase_saved<D: Disk>(
    disk: &D,
    store: StoreId,
    is_cancelled: impl Fn() -> bool,
) -> Result<(), DiskError> {
    let mut result = Ok(());
    let segments = names(disk, &disk.root())?.filter(|name| !layout::candidate_ids(name.as_str()).is_empty());
    for name in segments.take_while(|_| !is_cancelled()) {
        match erase_saved_in(disk, store, &name).await {
            Err(error) if error.is_failed_flush() => return Err(error),
            Err(error) if !error.is_absent() && !error.is_foreign() => result = Err(error),
            _ => {}
        }
    }
    result
}

async fn erase_saved_in<D: Disk>(disk: &D, store: StoreId, segment: &Name) -> Result<(), DiskError> {
    let directory = transfer::open_directory(disk, &disk.root(), segment).await?;
    let (saved, others): (Vec<_>, Vec<_>) =
        names(disk, &directory)?.partition(|name| layout::torn_file_incarnation(name.as_str()).is_some());
    if saved.is_empty() {
        return Ok(());
    }
    for name in others.iter().filter(|name| layout::data_file_generation(name.as_str()).is_some()) {
        let file = transfer::open(disk, &directory, name, OpenFile::ToRead, Access::Auto).await?;
        if SegmentSource::new(disk, &file).read_header().await?.is_ok_and(|header| header.store != store) {
            return Ok(());
        }
    }
    for name in &saved {
        files::remove(disk, &directory, name).await?;
    }
    // Otherwise a power failure could bring them back.
    transfer::sync_directory(disk, &directory).await
}

fn names<D: Disk>(disk: &D, directory: &Directory) -> Result<impl Iterator<Item = Name> + use<D>, DiskError> {
    Ok(disk.list(directory)?.into_iter().filter_map(|entry| Name::new(entry.name.to_str()?).ok()))
}

/// Zeroes torn and truncated bytes. Durable before the next append, so that they never reappear after a new batch.
pub(crate) async fn clear<D: Disk>(disk: &D, file: &File, found: &Scanned) -> Result<(), DiskError> {
    let Some(to) = found.torn.as_ref().map(|torn| torn.end).max(found.truncated_to) else { return Ok(()) };
    let block = found.end.block_floor(BLOCK);
    // Read again: unlike the scan, this fails on an unreadable block instead of overwriting it with filler.
    let kept = SegmentSource::new(disk, file).read(block..found.end).await?;
    files::write_zeros(disk, file, block, &kept, to).await
}

async fn copy<D: Disk>(
    source: &SegmentSource<D>,
    range: Range<Position>,
    (to, start): (&File, Position),
    durable: bool,
) -> Result<(), DiskError> {
    for at in (range.start.0..range.end.0).step_by(PIECE_BYTES).map(Position) {
        let bytes = source.read(at..at.plus(PIECE_BYTES).min(range.end)).await?;
        let mut buffer = transfer::take_buffer(&source.disk, bytes.len()).await;
        buffer.copy_from_slice(&bytes);
        transfer::write(&source.disk, to, buffer, start.plus(at.since(range.start) as usize), durable).await.1?;
    }
    Ok(())
}
