//! Lists a store's snapshots, and keeps the markers that `strandline backup` leaves in its directory for the node. The
//! markers are not part of the format.

use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use strandline::layout::{MANIFEST_DIRECTORY, SNAPSHOT_FILE, SNAPSHOTS_DIRECTORY};

/// A backup's snapshot is named with this prefix and twelve hex digits.
pub const SNAPSHOT_PREFIX: &str = "backup-";

const ATTRIBUTE: &str = "user.strandline.backup";

/// When the last complete backup was taken or, without one, the first was attempted, in Unix milliseconds.
#[must_use]
pub fn last_ms(root: &Path) -> Option<u64> {
    let mut bytes = [0; 20];
    let length = getxattr(root, ATTRIBUTE, &mut bytes).ok()?;
    std::str::from_utf8(&bytes[..length]).ok()?.parse().ok()
}

/// Records the time that [`last_ms`] returns.
///
/// # Errors
/// The file system has no extended attributes, or no space.
pub fn record(root: &Path, time_ms: u64) -> io::Result<()> {
    Ok(setxattr(root, ATTRIBUTE, time_ms.to_string().as_bytes(), XattrFlags::empty())?)
}

/// Takes a shared lock that shows that a backup is running, until the returned file is closed.
///
/// # Errors
/// The store's directory cannot be read.
pub fn announce(root: &Path) -> io::Result<File> {
    let directory = File::open(root.join(MANIFEST_DIRECTORY))?;
    directory.lock_shared().map(|()| directory)
}

/// The snapshots of backups that were killed.
pub(crate) fn abandoned_snapshots(root: &Path) -> Vec<String> {
    let is_of_backup = |name: &String| {
        name.strip_prefix(SNAPSHOT_PREFIX)
            .is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    let lock = File::open(root.join(MANIFEST_DIRECTORY)).ok().filter(|directory| directory.try_lock().is_ok());
    let entries = lock.iter().flat_map(|_| fs::read_dir(root.join(SNAPSHOTS_DIRECTORY))).flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_of_backup).collect()
}

/// An entry of a store's `snapshots` directory.
#[derive(Debug)]
pub struct SnapshotDirectory {
    /// The snapshot's name.
    pub name: String,
    /// Its directory.
    pub path: PathBuf,
    /// When it was completed, in Unix milliseconds. `None` if it is unfinished.
    pub taken_at_ms: Option<u64>,
    /// The space that deleting it would free now.
    pub held_bytes: u64,
}

/// The snapshots of the store at `root`: the unfinished ones, and then the others from the oldest.
///
/// # Errors
/// A directory cannot be read.
pub fn list_snapshots(root: &Path) -> io::Result<Vec<SnapshotDirectory>> {
    let entries = match fs::read_dir(root.join(SNAPSHOTS_DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut listed = Vec::new();
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        let marker = fs::metadata(path.join(SNAPSHOT_FILE)).and_then(|marker| marker.modified()).ok();
        listed.push(SnapshotDirectory {
            name: entry.file_name().to_string_lossy().into_owned(),
            taken_at_ms: marker.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map(|at| at.as_millis() as u64),
            held_bytes: exclusive_bytes(&path)?,
            path,
        });
    }
    listed.sort_by(|one, other| (one.taken_at_ms, &one.name).cmp(&(other.taken_at_ms, &other.name)));
    Ok(listed)
}

/// The bytes allocated to files below `path` that have no other hard link.
fn exclusive_bytes(path: &Path) -> io::Result<u64> {
    let bytes = fs::symlink_metadata(path).and_then(|metadata| {
        if !metadata.is_dir() {
            return Ok(if metadata.nlink() > 1 { 0 } else { metadata.blocks() * 512 });
        }
        fs::read_dir(path)?.map(|entry| exclusive_bytes(&entry?.path())).sum()
    });
    match bytes {
        // The snapshot is being taken or deleted.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        bytes => bytes,
    }
}
