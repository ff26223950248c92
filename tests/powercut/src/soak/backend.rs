//! The storage under the store during one part of a run.

use super::sample;
use crate::error::{RunError, system};
use crate::faults::fault::Fault;
use crate::faults::served::FaultServer;
use crate::faults::tree::{Loss, Tree};
use crate::fuse;
use std::path::{Path, PathBuf};
use strandline_testkit::Random;
use strandline_tests::record::temp_file_system;
use tempfile::TempDir;

/// The field order is the drop order: the server must unmount before its directory is removed.
pub(crate) struct Backend {
    server: Option<FaultServer>,
    temp_dir: TempDir,
}

impl Backend {
    /// Uses the system's temporary directory.
    pub(crate) fn disk() -> Result<Backend, RunError> {
        let temp_dir = TempDir::with_prefix("strandline-soak-").map_err(system("a temporary directory"))?;
        Ok(Backend { server: None, temp_dir })
    }

    /// Uses an in-memory FUSE file system. Fails without FUSE or permission to mount.
    pub(crate) fn fuse() -> Result<Backend, RunError> {
        let temp_dir = fuse::temp_dir().map_err(system("a temporary directory"))?;
        let point = temp_dir.path().join("mounted");
        std::fs::create_dir(&point).map_err(system("a directory to mount at"))?;
        let server = FaultServer::start(&point).map_err(system("mounting FUSE: this needs root"))?;
        server.start_serving(Tree::default(), None, None);
        Ok(Backend { server: Some(server), temp_dir })
    }

    /// Whether faults can be injected.
    pub(crate) fn injects_faults(&self) -> bool {
        self.server.is_some()
    }

    /// The file system's name in the `--record` file.
    pub(crate) fn name(&self) -> String {
        if self.injects_faults() { "fuse".to_owned() } else { temp_file_system() }
    }

    /// The directory for the test's own files.
    pub(crate) fn temp_dir(&self) -> &Path {
        self.temp_dir.path()
    }

    /// The store's directory.
    pub(crate) fn root(&self) -> PathBuf {
        self.temp_dir.path().join(if self.injects_faults() { "mounted/store" } else { "store" })
    }

    /// The number of the store's files and directories, and the total file size.
    pub(crate) fn extent(&self) -> (u64, u64) {
        self.server.as_ref().map_or_else(|| sample::extent(&self.root()), FaultServer::extent)
    }

    /// Arms a fault.
    pub(crate) fn arm(&self, fault: Fault) {
        self.server.iter().for_each(|server| server.arm(fault));
    }

    /// Disarms the fault, and returns how often it fired.
    pub(crate) fn disarm(&self) -> u64 {
        self.server.iter().for_each(FaultServer::disarm);
        self.server.as_ref().map_or(0, FaultServer::times_fired)
    }

    /// Invalidates all handles, and simulates a power cut if `cut` is given. No process may be using the store.
    pub(crate) fn restart(&self, cut: Option<Loss>, random: &mut Random) {
        let Some(server) = &self.server else { return };
        let (mut tree, ..) = server.stop_serving();
        if let Some(loss) = cut {
            tree.cut(loss, random);
        }
        server.start_serving(tree, None, None);
    }
}
