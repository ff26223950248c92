//! Creates a store's directory.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Durably creates a directory and its parents. If the directory itself cannot be created, opening the store says why.
pub fn create_directories(path: &Path) -> io::Result<()> {
    let missing = Vec::from_iter(
        path.ancestors().skip(1).take_while(|parent| !parent.as_os_str().is_empty() && !parent.exists()),
    );
    missing.into_iter().rev().try_for_each(|parent| create_durably(parent, 0o755))?;
    create_durably(path, 0o700).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })
}

fn create_durably(path: &Path, mode: u32) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        // Without the sync, a power cut could lose the directory and the durable records below it.
        created => created
            .and_then(|()| File::open(parent)?.sync_all())
            .map_err(|error| io::Error::new(error.kind(), format!("cannot create {}: {error}", path.display()))),
    }
}
