//! Turns a spare file into a new segment's file, with a rename.

use super::recycle;
use super::spares::Spares;
use crate::format::segment::SegmentHeader;
use crate::id::Generation;
use crate::layout;
use crate::segment::source::SegmentSource;
use crate::segment::source::open_file;
use strandline_disk::{Directory, Disk, DiskError, Errno, File, transfer};

/// Moves a spare file to the directory of the segment in `header`, and returns it with the pool's directory. The
/// caller has to write the header and sync both directories. Returns `None` if there is no spare file or the name is taken; the caller then creates a file.
///
/// # Errors
/// Any I/O error. The spare file may have left the pool; the next attempt to prepare the segment then finds it.
pub(crate) async fn reuse<D: Disk>(
    disk: &D,
    spares: &Spares,
    header: &SegmentHeader,
) -> Result<Option<(File, Directory)>, DiskError> {
    let Some(taken @ (spare, _)) = spares.take(header.size, disk.now().boot_ns) else { return Ok(None) };
    let pool = recycle::pool(disk).await.inspect_err(|_| spares.put_back(taken))?;
    let root = disk.root();
    let name = layout::directory_name(&header.segment);
    match transfer::rename_to(disk, (&pool, &layout::uid_directory_name(spare.uid)), (&root, &name)).await {
        Ok(()) => {}
        Err(error) if [Errno::NOTEMPTY, Errno::EXIST].contains(&error.errno) || error.is_foreign() => {
            spares.put_back(taken);
            return Ok(None);
        }
        // EBUSY means that it is a mount point.
        Err(error) if error.is_absent() || error.errno == Errno::BUSY => {
            tracing::warn!(uid = %spare.uid, %error, "a spare file is no longer available");
            return Ok(None);
        }
        Err(error) => {
            spares.put_back(taken);
            return Err(error);
        }
    }
    let file = match open_file(disk, &header.segment, Generation(0), strandline_disk::OpenFile::Existing).await {
        Err(error) if error.is_foreign() || error.is_absent() => {
            tracing::warn!(uid = %spare.uid, %error, "a spare file was replaced by an unexpected entry");
            return Ok(None);
        }
        opened => opened?,
    };
    let found = SegmentSource::new(disk, &file).read_header().await?;
    if found.ok().and_then(|found| recycle::spare_of(&found, header.store, &file)) != Some(spare) {
        tracing::warn!(uid = %spare.uid, "a spare file's header does not match its name");
        return Ok(None);
    }
    spares.note_reused();
    Ok(Some((file, pool)))
}
