//! The storage under the store during one part of a run.

use super::sample;
use crate::error::{Trouble, system};
use crate::faults::fault::Fault;
use crate::faults::served::Server;
use crate::faults::tree::{Loss, Tree};
use crate::fuse;
use std::path::{Path, PathBuf};
use strandline_testkit::Random;
use strandline_tests::record::of_temporary_files;
use tempfile::TempDir;

/// The field order is the drop order: the server must unmount before its directory is removed.
pub struct Ground {
    server: Option<Server>,
    place: TempDir,
}

impl Ground {
    /// Uses the system's temporary directory.
    pub fn disk() -> Result<Ground, Trouble> {
        let place = TempDir::with_prefix("strandline-soak-").map_err(system("a temporary directory"))?;
        Ok(Ground { server: None, place })
    }

    /// Uses an in-memory FUSE file system. Fails without FUSE or permission to mount.
    pub fn fuse() -> Result<Ground, Trouble> {
        let place = fuse::place().map_err(system("a temporary directory"))?;
        let point = place.path().join("mounted");
        std::fs::create_dir(&point).map_err(system("a directory to mount at"))?;
        let server = Server::start(&point).map_err(system("mounting FUSE: this needs root"))?;
        server.put_up(Tree::default(), None, None);
        Ok(Ground { server: Some(server), place })
    }

    /// Whether faults can be injected.
    pub fn fails(&self) -> bool {
        self.server.is_some()
    }

    /// The file system's name in the `--record` file.
    pub fn name(&self) -> String {
        if self.fails() { "fuse".to_owned() } else { of_temporary_files() }
    }

    /// The directory for the test's own files.
    pub fn place(&self) -> &Path {
        self.place.path()
    }

    /// The store's directory.
    pub fn root(&self) -> PathBuf {
        self.place.path().join(if self.fails() { "mounted/store" } else { "store" })
    }

    /// The number of the store's files and directories, and the total file size.
    pub fn extent(&self) -> (u64, u64) {
        self.server.as_ref().map_or_else(|| sample::extent(&self.root()), Server::extent)
    }

    /// Arms a fault.
    pub fn arm(&self, fault: Fault) {
        self.server.iter().for_each(|server| server.arm(fault));
    }

    /// Disarms the fault, and returns how often it fired.
    pub fn lift(&self) -> u64 {
        self.server.iter().for_each(Server::lift);
        self.server.as_ref().map_or(0, Server::struck)
    }

    /// Invalidates all handles, and simulates a power cut if `cut` is given. No process may be using the store.
    pub fn rest(&self, cut: Option<Loss>, random: &mut Random) {
        let Some(server) = &self.server else { return };
        let (mut tree, ..) = server.take_down();
        if let Some(loss) = cut {
            tree.cut(loss, random);
        }
        server.put_up(tree, None, None);
    }
}
