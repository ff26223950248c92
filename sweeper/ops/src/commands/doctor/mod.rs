//! `doctor`: checks the machine, and prints the warnings of the store.

use super::key_usage;
use crate::advice::flushes::Flushes;
use crate::advice::{self, Advice};
use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::store_handle::{StoreHandle, check_store};
use clap::Args;
use serde::Serialize;
use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use strandline::Capabilities;
use strandline::view::{StoreListing, View};
use strandline_disk::Disk;
use strandline_disk::host::DiskOptions;
use strandline_disk::real::RealDisk;

/// Arguments of `doctor`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Doctor {}

/// The process whose capabilities and limits are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum SeenBy {
    /// The process that serves the store.
    Server,
    /// This command, because there is no server or it runs another release.
    Command,
}

#[derive(Debug, Serialize)]
struct DoctorReport {
    seen_by: SeenBy,
    capabilities: Capabilities,
    free_bytes: u64,
    total_bytes: u64,
    /// Absent if the disk is too full to measure.
    flushes: Option<Flushes>,
    advice: Vec<Advice>,
    /// The warnings of `GET /warnings`, and problems with the bucket and topic keys.
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<crate::wire::Tiers>,
}

impl Doctor {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let root = globals.root()?;
        let (probed, is_store) = (probe(root), check_store(root).is_ok());
        let seen_by = if Client::find(root).is_some() { SeenBy::Server } else { SeenBy::Command };
        let (of_store, mut warnings) = match is_store.then(|| query_store(globals)) {
            Some(Ok((capabilities, warnings))) => (capabilities, warnings),
            Some(Err(error)) => (None, vec![format!("cannot check the store: {error}")]),
            None => (None, Vec::new()),
        };
        let (capabilities, flushes, seen_by) = match (probed, of_store) {
            (Ok((_, flushes)), Some(capabilities)) if seen_by == SeenBy::Server => {
                (capabilities, Some(flushes), seen_by)
            }
            (Ok((capabilities, flushes)), _) => (capabilities, Some(flushes), SeenBy::Command),
            // A full disk must not hide the warnings.
            (Err(error), Some(capabilities)) => {
                warnings.push(format!("cannot measure flushes: {error}"));
                (capabilities, None, seen_by)
            }
            (Err(error), None) => return Err(error),
        };
        let space = rustix::fs::statvfs(TempDirectory::parent(root)?);
        let space = space.map_err(|error| OpsError::new(Exit::Failed, "disk", error.to_string()))?;
        let mut advice = flushes.map(|flushes| advice::for_flushes(&capabilities, &flushes)).unwrap_or_default();
        advice.extend(advice::for_host(&capabilities));
        let (free_bytes, total_bytes) = (space.f_bavail * space.f_frsize, space.f_blocks * space.f_frsize);
        let listing = View::open(root).and_then(|view| view.read()).ok();
        warnings.extend(check_bucket(globals, listing.as_ref()));
        let mut keys = key_usage::problems(globals, root, &[]).unwrap_or_default();
        keys.retain(|problem| !warnings.iter().any(|warning| warning.contains(problem)));
        warnings.extend(keys);
        let remote = crate::offline_inventory::tiers(globals, listing.as_ref(), None)?;
        let report = DoctorReport { seen_by, capabilities, free_bytes, total_bytes, flushes, advice, warnings, remote };
        print(globals, &report)?;
        Ok(if report.advice.is_empty() && report.warnings.is_empty() { Exit::Well } else { Exit::Found })
    }
}

/// Tries the configured bucket with this command's credentials. It writes nothing.
fn check_bucket(globals: &Globals, listing: Option<&StoreListing>) -> Option<String> {
    let problem = match globals.settings() {
        Ok(settings) => strandline_sweeper::tiering::check(&**settings.bucket()?, listing).err()?.message,
        Err(error) => (error.code == crate::settings::BAD_REMOTE).then_some(error.message)?,
    };
    Some(format!("cannot use the bucket: {problem}"))
}

/// Measures in a directory of its own, because the store may be locked.
fn probe(root: &Path) -> Result<(Capabilities, Flushes), OpsError> {
    let directory = TempDirectory::create(root)?;
    let disk = RealDisk::open(&directory.0, &DiskOptions::default());
    let capabilities =
        (*disk.map_err(|error| OpsError::new(Exit::Found, "no_disk", error.to_string()))?.capabilities()).clone();
    Ok((capabilities, Flushes::measure(&directory.0)?))
}

/// The store's capabilities, unless another release serves it, and its warnings.
fn query_store(globals: &Globals) -> Result<(Option<Capabilities>, Vec<String>), OpsError> {
    let handle = StoreHandle::open(globals)?;
    let mut warnings: Vec<String> = handle.request(AdminRequest::Warnings {})?;
    let capabilities = handle.request(AdminRequest::Capabilities {}).ok();
    warnings.extend(handle.close().err().map(|error| error.message));
    Ok((capabilities, warnings))
}

/// A temporary directory on the file system under test. It is removed on drop.
struct TempDirectory(PathBuf);

impl TempDirectory {
    /// The root, or its parent if the root does not exist yet.
    fn parent(root: &Path) -> Result<&Path, OpsError> {
        let parent = root.parent().map(|parent| if parent.as_os_str().is_empty() { Path::new(".") } else { parent });
        let within = if root.is_dir() { Some(root) } else { parent.filter(|parent| parent.is_dir()) };
        let missing = || {
            OpsError::new(
                Exit::Usage,
                "no_directory",
                format!("neither {} nor its parent exists: create the parent directory first", root.display()),
            )
        };
        within.ok_or_else(missing)
    }

    /// Creates the directory under a name that cannot collide with a segment's.
    fn create(root: &Path) -> Result<TempDirectory, OpsError> {
        let path = TempDirectory::parent(root)?.join(format!(".strandline-doctor-{}", std::process::id()));
        match fs::create_dir(&path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                let advice = match error.kind() {
                    ErrorKind::ReadOnlyFilesystem => "the file system is read-only: remount it (mount -o remount,rw)",
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                        "free some space or inodes (see `df` and `df -i`)"
                    }
                    _ => "run this command as the store's owner",
                };
                let message = format!("cannot create {}: {error}; {advice}", path.display());
                Err(OpsError::new(Exit::Failed, "not_ours", message))
            }
            _ => Ok(TempDirectory(path)),
        }
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl fmt::Display for DoctorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Capabilities { backend, kernel, ring, filesystem, drive, direct, .. } = &self.capabilities;
        let yes = |yes: bool| if yes { "yes" } else { "no" };
        let seen_by = match self.seen_by {
            SeenBy::Server => "the process that serves the store",
            SeenBy::Command => "this command",
        };
        writeln!(f, "as seen by     {seen_by}")?;
        writeln!(f, "kernel         {kernel}")?;
        writeln!(f, "backend        {backend}")?;
        if backend == "uring" {
            let registered = yes(ring.buffers_registered);
            writeln!(f, "ring           {}; buffers registered: {registered}", ring.flags.join(", "))?;
        }
        let (free, total) = (crate::text::bytes(self.free_bytes), crate::text::bytes(self.total_bytes));
        writeln!(f, "file system    {}, {free} of {total} free", filesystem.kind)?;
        let name = drive.name.as_deref().unwrap_or("unknown");
        writeln!(f, "drive          {name}, write cache: {}", drive.write_cache.as_deref().unwrap_or("unknown"))?;
        writeln!(f, "direct I/O     {} ({})", yes(direct.effective), direct.reason)?;
        self.flushes.iter().try_for_each(|flushes| writeln!(f, "durable write  {flushes}"))?;
        self.remote.iter().try_for_each(|tiers| {
            writeln!(f, "bucket         {}: {}", crate::text::escaped(&tiers.url), tiers.total)
        })?;
        let advised: Vec<String> = self.advice.iter().map(Advice::line).collect();
        let mut others = self.warnings.iter().filter(|warning| !advised.contains(warning)).peekable();
        if others.peek().is_some() {
            writeln!(f)?;
        }
        others.try_for_each(|warning| writeln!(f, "{}", crate::text::escaped(warning)))?;
        self.advice.iter().try_for_each(|advice| writeln!(f, "\n{advice}"))
    }
}
