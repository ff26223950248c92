//! The parts of `strandline backup`.

mod copier;
mod destination;
mod interrupt;
mod node;
mod segment_file;

pub(crate) use copier::{Copier, Source};
pub(crate) use destination::{Destination, origin, part_name};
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
