//! Creates a store's directory and detects a second open in this process.

use crate::{Error, Result};
use antidote::Mutex;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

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
    pub(crate) fn create(path: PathBuf) -> Result<Root> {
        strandline_sweeper::node::create_directories(&path)?;
        let identity = path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
        Ok(Root { path, identity })
    }

    /// One of several drives, which may be unmounted or hung. Only its file lock guards it.
    pub(crate) fn untouched(path: PathBuf) -> Root {
        Root { path, identity: None }
    }

    /// Fails if this process has claimed the directory already.
    pub(crate) fn claim(self) -> Result<Claim> {
        match self.identity {
            Some(identity) if !CLAIMED.lock().insert(identity) => Err(Error::AlreadyOpen { path: self.path }),
            identity => Ok(Claim(identity)),
        }
    }
}

/// Held until the store starts to close. From then on, another open waits for the store's file lock.
#[derive(Debug)]
pub(crate) struct Claim(Option<(u64, u64)>);

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(identity) = &self.0 {
            CLAIMED.lock().remove(identity);
        }
    }
}
