//! Creates a store's directory and detects a second open in this process.

use crate::{Error, Result};
use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The device and inode of each claimed directory.
static CLAIMED: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

/// A store's directory.
pub(crate) struct Root {
    path: PathBuf,
    /// `None` if it could not be created. The engine then reports why.
    identity: Option<(u64, u64)>,
}

impl Root {
    /// Durably creates the directory and its parents, if they are missing.
    pub fn create(path: PathBuf) -> Result<Root> {
        let missing: Vec<_> =
            path.ancestors().skip(1).take_while(|parent| !parent.as_os_str().is_empty() && !parent.exists()).collect();
        for parent in missing.into_iter().rev() {
            create_durably(parent, 0o755)?;
        }
        let identity = match create_durably(&path, 0o700) {
            Err(error) if path.exists() => return Err(error.into()), // It was created but not synced.
            _ => path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino())),
        };
        Ok(Root { path, identity })
    }

    /// Fails if this process has claimed the directory already.
    pub fn claim(self) -> Result<Claim> {
        match self.identity {
            Some(identity) if !CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).insert(identity) => {
                Err(Error::AlreadyOpen { path: self.path })
            }
            identity => Ok(Claim(identity)),
        }
    }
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

/// Held until the store starts to close. From then on, another open waits for the store's file lock.
#[derive(Debug)]
pub(crate) struct Claim(Option<(u64, u64)>);

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(identity) = &self.0 {
            CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).remove(identity);
        }
    }
}
