//! Markers that `strandline backup` leaves in a store's directory for its node. They are not part of the format.

use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::File;
use std::io;
use std::path::Path;
use strandline::layout::{MANIFEST_DIRECTORY, SNAPSHOTS_DIRECTORY};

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
    let entries = lock.iter().flat_map(|_| std::fs::read_dir(root.join(SNAPSHOTS_DIRECTORY))).flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_of_backup).collect()
}
