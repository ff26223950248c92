//! The parts of `strandline backup`.

mod copier;
mod destination;
mod evicted;
mod interrupt;
mod node;
mod segment_file;

pub(crate) use copier::{Copier, Source};
pub(crate) use destination::{Destination, Pruned, origin, part_name};
pub(crate) use interrupt::{catch_signals, snapshots};
pub(crate) use node::{NodeBackup, latest_layout};
pub(crate) use segment_file::SegmentFile;

use std::path::Path;
use std::{fs, io};

/// Removes a file or a directory tree, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes a snapshot durably, if it exists. One that a power cut brought back would keep deleted records on the disk.
pub(crate) fn remove_snapshot(path: &Path) -> io::Result<()> {
    remove(path)?;
    match path.parent().filter(|parent| parent.exists()) {
        Some(parent) => fs::File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}
