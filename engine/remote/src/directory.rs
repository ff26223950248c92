//! Writes the objects of a `file://` bucket, with the same owner-only permissions as segments.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::UNIX_EPOCH;
use strandline::format::object::{CATALOG_DIRECTORY, OWNER_KEY, SEGMENTS_DIRECTORY};
use strandline::remote::Condition;

pub(crate) struct Directory {
    root: PathBuf,
    cleaned: Once,
}

/// A directory has no ETags to rely on, so an object's contents are its version.
pub(crate) fn version_of(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

impl Directory {
    pub(crate) fn new(root: PathBuf) -> Directory {
        Directory { root, cleaned: Once::new() }
    }

    /// Atomically and durably replaces an object. Returns false if `condition` does not hold.
    pub(crate) fn put(&self, key: &str, bytes: &[u8], condition: &Condition) -> io::Result<bool> {
        self.cleaned.call_once(|| self.remove_staging_files());
        if *condition == Condition::Always {
            return self.write(key, bytes).map(|()| true);
        }
        let lock = File::options().append(true).create(true).mode(0o600).open(self.root.join("lock"))?;
        lock.lock()?;
        let found = match fs::read(self.root.join(key)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Condition::Absent,
            bytes => Condition::Version(version_of(&bytes?)),
        };
        if found == *condition { self.write(key, bytes).map(|()| true) } else { Ok(false) }
    }

    fn write(&self, key: &str, bytes: &[u8]) -> io::Result<()> {
        let mut directory = self.root.clone();
        for name in Path::new(key).parent().into_iter().flatten() {
            match DirBuilder::new().mode(0o700).create(directory.join(name)) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                // Its name must be durable, even if another write has only just created it.
                _ => File::open(&directory)?.sync_all()?,
            }
            directory.push(name);
        }
        // `object_store` leaves names that end in `#NUMBER` out of its listings.
        let staging = self.root.join(format!("{key}#{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()));
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&staging)?;
        let written = file
            .write_all(bytes)
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::rename(&staging, self.root.join(key)));
        written.inspect_err(|_| drop(fs::remove_file(&staging)))?;
        // Makes the rename durable.
        File::open(directory)?.sync_all()
    }

    /// Removes the staging files of killed writers. A live writer that loses its file fails and retries.
    fn remove_staging_files(&self) {
        let list = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_ours =
            |name: &str| name == OWNER_KEY || name.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'.');
        let is_staging = |path: &PathBuf| {
            let parts = path.file_name().and_then(|name| name.to_str()?.split_once('#'));
            parts.is_some_and(|(name, number)| is_ours(name) && number.parse::<u128>().is_ok())
        };
        let clean = |directory: &Path| list(directory).filter(is_staging).for_each(|path| drop(fs::remove_file(path)));
        clean(&self.root);
        clean(&self.root.join(CATALOG_DIRECTORY));
        for segment in list(&self.root.join(SEGMENTS_DIRECTORY)).filter(|path| !path.is_symlink()) {
            clean(&segment);
            let _not_empty = fs::remove_dir(segment);
        }
    }
}
