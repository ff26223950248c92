//! Keeps the corrupt files that repairs replaced. Only an operator or `erase_within` removes them.

use crate::id::{Generation, SegmentId, Uid};
use crate::layout::{self, plain};
use strandline_disk::{Disk, DiskError, Errno, Name, files, transfer};

/// Durably hard-links a segment's file into the `aside` directory, unless it is there already, and returns that path.
pub(crate) async fn keep<D: Disk>(
    disk: &D,
    segment: &SegmentId,
    generation: Generation,
    uid: Uid,
) -> Result<String, DiskError> {
    let (root, name) = (disk.root(), layout::directory_name(segment));
    let aside = transfer::open_or_create_directory(disk, &root, &plain(layout::ASIDE_DIRECTORY)).await?;
    let kept = transfer::open_or_create_directory(disk, &aside, &name).await?;
    let directory = transfer::open_directory(disk, &root, &name).await?;
    let (file, as_uid) = (layout::data_file_name(generation), layout::uid_directory_name(uid));
    match transfer::link(disk, (&directory, &file), (&kept, &as_uid)).await {
        Err(error) if error.errno != Errno::EXIST => return Err(error),
        _ => {}
    }
    // Durable before its old name is removed, or a power failure could take both.
    transfer::sync_directory(disk, &kept).await?;
    Ok(format!("{}/{name}/{as_uid}", layout::ASIDE_DIRECTORY))
}

/// Deletes the kept files that the previous pass found (`seen`), and returns the UIDs of the others.
pub(crate) async fn erase<D: Disk>(disk: &D, seen: &[Uid]) -> Result<Vec<Uid>, DiskError> {
    let aside = match transfer::open_directory(disk, &disk.root(), &plain(layout::ASIDE_DIRECTORY)).await {
        Err(error) if error.is_absent() => return Ok(Vec::new()),
        opened => opened?,
    };
    let (mut others, entries) = (Vec::new(), disk.list(&aside)?);
    let directories = entries.iter().filter(|entry| entry.kind == strandline_disk::EntryKind::Directory);
    for name in directories.filter_map(|entry| Name::new(entry.name.to_str()?).ok()) {
        let directory = transfer::open_directory(disk, &aside, &name).await?;
        for uid in disk.list(&directory)?.iter().filter_map(|entry| layout::uid_of_directory(entry.name.to_str()?)) {
            if seen.contains(&uid) {
                files::remove(disk, &directory, &layout::uid_directory_name(uid)).await?;
                // Otherwise a power failure could bring the file back.
                transfer::sync_directory(disk, &directory).await?;
            } else {
                others.push(uid);
            }
        }
    }
    Ok(others)
}
