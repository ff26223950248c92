//! Creates a store from independent copies of a snapshot's files.
//!
//! The format marker is written last, so a partial copy cannot be opened as a store.

use crate::error::{Exit, OpsError};
use crate::metadata;
use crate::text::{bytes, count};
use crate::wire::Damage;
use serde::Serialize;
use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use strandline::layout::{
    FORMAT_FILE, ID_FILE, KEYS_DIRECTORY, MANIFEST_DIRECTORY, SNAPSHOT_FILE, data_file_name, directory_name,
};
use strandline::manifest::identity::PADDING_PREFIX;
use strandline_disk::Name;
use strandline_disk::host::pregrow_directory;
use strandline_sweeper::node::SavedLayout;

/// The size of the copy buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// The name under which the marker is written before it is renamed into place.
const FORMAT_FILE_NEW: &str = "strandline.format.new";

/// The result of a restore.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Restored {
    /// The directory of the new store.
    pub root: PathBuf,
    /// Number of segments.
    pub segments: u64,
    /// The bytes that were copied.
    pub bytes: u64,
    /// Corruption in the copied segments, filled in by the caller's verification.
    pub damage: Vec<Damage>,
    /// Damage to one of the snapshot's manifest copies, and its damaged or missing topic keys.
    pub manifest: Vec<String>,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Restored { root, segments, bytes: copied, damage, manifest } = self;
        damage.iter().try_for_each(|damage| writeln!(f, "{damage}"))?;
        manifest.iter().try_for_each(|damage| writeln!(f, "{damage}"))?;
        writeln!(f, "restored {}: {}, {}", root.display(), count(*segments, "segment"), bytes(*copied))?;
        if damage.iter().any(|damage| damage.from_offset < damage.to_offset) {
            writeln!(f, "some records are unreadable: run `strandline --root {} repair --plan`", root.display())?;
        }
        Ok(())
    }
}

/// Creates a store at `to` from the snapshot at `from`.
///
/// # Errors
/// `from` is not a complete snapshot, `to` is not empty, or I/O failed. A partial copy is not a valid store.
pub(crate) fn restore(from: &Path, to: &Path) -> Result<Restored, OpsError> {
    restore_with(from, to, &sync)
}

/// Syncs a directory. Tests substitute their own function.
type Sync<'a> = &'a dyn Fn(&Path) -> io::Result<()>;

fn restore_with(from: &Path, to: &Path, sync: Sync<'_>) -> Result<Restored, OpsError> {
    let failed = |error: io::Error| {
        let message = format!("cannot restore to {}: {error}; remove the partial copy and retry", to.display());
        OpsError::new(Exit::Failed, "not_restored", message)
    };
    if !from.join(SNAPSHOT_FILE).is_file() {
        let message = format!(
            "{} is not a complete snapshot ({SNAPSHOT_FILE} is missing): name one backup inside a backup destination, see `strandline snapshot list`, or write a directory as ./DIR",
            from.display()
        );
        return Err(OpsError::new(Exit::Refused, "no_snapshot", message));
    }
    let listing = metadata::read(from).map_err(|error| {
        if !metadata::is_damage(&error) {
            return error.into();
        }
        OpsError::new(Exit::Found, "unreadable", format!("snapshot {} is damaged: {error}", from.display()))
    })?;
    make_root(to)?;
    // Sync the root's own directory entry, or a crash could lose everything below it.
    sync(parent(to)).map_err(failed)?;
    let segments = listing.logs.iter().map(|log| log.segments.len()).sum::<usize>();
    let padding = Name::new(PADDING_PREFIX).map_err(|error| failed(io::Error::other(error)))?;
    pregrow_directory(to, &padding, 2 * segments).map_err(failed)?;
    let mut restored =
        Restored { root: to.to_owned(), segments: 0, bytes: 0, damage: Vec::new(), manifest: listing.damage };
    let listed = listing.logs.iter().flat_map(|log| &log.segments);
    for segment in listed.filter(|segment| segment.location != strandline::remote::Location::Remote) {
        let (directory, file) = (directory_name(&segment.id), data_file_name(segment.generation));
        let target = to.join(directory.as_str());
        make_directory(&target).map_err(failed)?;
        let source = from.join(directory.as_str()).join(file.as_str());
        // Verification reports a missing file; the other segments are still worth restoring.
        if source.try_exists().map_err(failed)? {
            let named = |error: io::Error| failed(io::Error::other(format!("copying {}: {error}", source.display())));
            restored.bytes += copy(&source, &target.join(file.as_str())).map_err(named)?;
        }
        sync(&target).map_err(failed)?;
        restored.segments += 1;
    }
    finish(from, to, sync).map_err(failed)?;
    Ok(restored)
}

/// Copies the manifest, the keys, the audit trail and the identity file, and then the format marker.
fn finish(from: &Path, to: &Path, sync: Sync<'_>) -> io::Result<()> {
    for directory in [MANIFEST_DIRECTORY, KEYS_DIRECTORY, strandline::layout::AUDIT_DIRECTORY] {
        let (source, own) = (from.join(directory), to.join(directory));
        if directory != MANIFEST_DIRECTORY && !source.try_exists()? {
            continue;
        }
        make_directory(&own)?;
        for entry in fs::read_dir(&source)? {
            let name = entry?.file_name();
            copy(&source.join(&name), &own.join(&name))?;
        }
        sync(&own)?;
    }
    copy(&from.join(ID_FILE), &to.join(ID_FILE))?;
    if from.join(SavedLayout::FILE).try_exists()? {
        copy(&from.join(SavedLayout::FILE), &to.join(SavedLayout::FILE))?;
    }
    // Everything must be durable before the marker declares the store complete.
    sync(to)?;
    copy(&from.join(SNAPSHOT_FILE), &to.join(FORMAT_FILE_NEW))?;
    fs::rename(to.join(FORMAT_FILE_NEW), to.join(FORMAT_FILE))?;
    sync(to)
}

/// Runs `restore` while its directories are marked, so that no store opens in them before it has succeeded.
pub(crate) fn while_marked<T>(roots: &[PathBuf], restore: impl FnOnce() -> Result<T, OpsError>) -> Result<T, OpsError> {
    let failed = |error| OpsError::new(Exit::Failed, "not_restored", format!("cannot mark the restore: {error}"));
    let marker = |root: &Path| root.join(SavedLayout::INCOMPLETE_FILE);
    let new = Vec::from_iter(roots.iter().filter(|root| !root.exists()));
    for root in roots {
        make_root(root)?;
    }
    for root in roots {
        fs::write(marker(root), []).and_then(|()| sync(root)).and_then(|()| sync(parent(root))).map_err(failed)?;
    }
    let result = restore();
    // A restore that was refused leaves nothing behind.
    if result.is_ok() || roots.iter().all(|root| is_unused(root).unwrap_or(false)) {
        for root in roots {
            fs::remove_file(marker(root)).and_then(|()| sync(root)).map_err(failed)?;
            if result.is_err() && new.contains(&root) {
                fs::remove_dir(root).map_err(failed)?;
            }
        }
    }
    result
}

fn make_root(to: &Path) -> Result<(), OpsError> {
    let taken = |why: &dyn fmt::Display| {
        OpsError::new(Exit::Refused, "taken", format!("--to {}: {why}; use a new or empty directory", to.display()))
    };
    match make_directory(to) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => match is_unused(to) {
            Ok(true) => Ok(()),
            Ok(false) if to.join(SavedLayout::INCOMPLETE_FILE).exists() => {
                Err(taken(&"an unfinished restore has left files in it"))
            }
            Ok(false) => Err(taken(&"directory is not empty")),
            Err(error) => Err(taken(&error)),
        },
        made => made.map_err(|error| taken(&error)),
    }
}

/// Whether a directory is empty, apart from `lost+found` and the marker of an incomplete restore.
pub(crate) fn is_unused(directory: &Path) -> io::Result<bool> {
    let is_ignored = |name: std::ffi::OsString| name == "lost+found" || name == SavedLayout::INCOMPLETE_FILE;
    Ok(fs::read_dir(directory)?.all(|entry| entry.is_ok_and(|entry| is_ignored(entry.file_name()))))
}

/// The directory that contains `path`.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        parent => parent.unwrap_or(path),
    }
}

fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Copies and syncs a file. The caller must sync the directory. This avoids reflinks, because the store later
/// overwrites parts of the file, which must also work on a full disk.
fn copy(from: &Path, to: &Path) -> io::Result<u64> {
    let mut from = File::open(from)?;
    let mut to = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
    let (mut buffer, mut copied) = (vec![0; BUFFER_BYTES], 0);
    loop {
        let read = from.read(&mut buffer)?;
        if read == 0 {
            to.sync_all()?;
            return Ok(copied);
        }
        to.write_all(&buffer[..read])?;
        copied += read as u64;
    }
}

pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use strandline::{Config, Store};

    #[test]
    fn a_restore_syncs_every_directory_including_the_roots_parent() {
        let temp = tempfile::tempdir().expect("a directory");
        let (root, new) = (temp.path().join("store"), temp.path().join("new"));
        let store = Store::open(Config::new(&root)).expect("a store");
        store.snapshot("monday", "a test").expect("taken");
        store.close().expect("closed");
        let synced = RefCell::new(Vec::new());
        let note = |directory: &Path| {
            synced.borrow_mut().push((directory.to_owned(), new.exists(), new.join(FORMAT_FILE).exists()));
            sync(directory)
        };
        restore_with(&root.join("snapshots/monday"), &new, &note).expect("restored");
        let (manifest, parent) = (new.join(MANIFEST_DIRECTORY), temp.path().to_owned());
        let wanted =
            [(parent, true, false), (manifest, true, false), (new.clone(), true, false), (new.clone(), true, true)];
        assert_eq!(*synced.borrow(), wanted);
    }

    #[test]
    fn a_path_of_one_name_is_in_the_working_directory() {
        assert_eq!(
            [parent(Path::new("new")), parent(Path::new("/a/new")), parent(Path::new("/"))],
            [".", "/a", "/"].map(Path::new)
        );
    }
}
