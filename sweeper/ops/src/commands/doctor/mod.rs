//! `doctor`: checks the machine and warns about questionable retention settings.

mod advice;
mod flushes;

use crate::ask::Ask;
use crate::cli::Cli;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::reach::{Reach, check_store};
use advice::{Advice, advice};
use clap::Args;
use flushes::Flushes;
use serde::Serialize;
use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use strandline::Capabilities;
use strandline_disk::Disk;
use strandline_disk::host::DiskOptions;
use strandline_disk::real::RealDisk;

/// Arguments of `doctor`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Doctor {}

/// Whose capabilities and limits are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum SeenBy {
    /// Those of the process that serves the store.
    Server,
    /// Those of this command, as no process serves the store, or one of another release.
    Command,
}

#[derive(Debug, Serialize)]
struct Report {
    seen_by: SeenBy,
    capabilities: Capabilities,
    free_bytes: u64,
    total_bytes: u64,
    flushes: Flushes,
    advice: Vec<Advice>,
    /// What of the topics' bounds may not be meant.
    warnings: Vec<String>,
}

impl Doctor {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        let root = cli.root()?;
        let place = Place::make(root)?;
        // A store is locked while it is open, and this place is not the store's.
        let disk = RealDisk::open(&place.0, &DiskOptions::default());
        let disk = disk.map_err(|error| OpsError::new(Exit::Found, "no_disk", error.to_string()))?;
        let of_server = Client::find(root).and_then(|client| Reach::Live(client).ask(Ask::Capabilities {}).ok());
        let seen_by = if of_server.is_some() { SeenBy::Server } else { SeenBy::Command };
        let capabilities = of_server.unwrap_or_else(|| (*disk.capabilities()).clone());
        let space = disk.space().map_err(|error| OpsError::new(Exit::Failed, "disk", error.to_string()))?;
        drop(disk);
        let flushes = Flushes::measure(&place.0)?;
        drop(place);
        let mut report = Report {
            advice: advice(&capabilities, &flushes),
            seen_by,
            capabilities,
            free_bytes: space.free,
            total_bytes: space.total,
            flushes,
            warnings: Vec::new(),
        };
        if check_store(root).is_ok() {
            // A store that cannot be asked has no warnings, and says why.
            report.warnings = warnings(cli).unwrap_or_else(|error| vec![format!("cannot check topics: {error}")]);
        }
        print(cli, &report)?;
        Ok(if report.advice.is_empty() && report.warnings.is_empty() { Exit::Well } else { Exit::Found })
    }
}

/// What `explain` warns of, over all logs.
fn warnings(cli: &Cli) -> Result<Vec<String>, OpsError> {
    let reach = Reach::open(cli)?;
    let warnings = reach.ask(Ask::Warnings {})?;
    reach.close()?;
    Ok(warnings)
}

/// A directory of our own, on the file system in question. It is gone when this is dropped.
struct Place(PathBuf);

impl Place {
    /// Makes it in the root, or beside it where there is none yet. No segment has such a name.
    fn make(root: &Path) -> Result<Place, OpsError> {
        let within = if root.is_dir() { Some(root) } else { root.parent().filter(|parent| parent.is_dir()) };
        let missing = || {
            OpsError::new(
                Exit::Usage,
                "no_directory",
                format!("neither {} nor its parent exists: create the parent directory first", root.display()),
            )
        };
        let path = within.ok_or_else(missing)?.join(format!(".strandline-doctor-{}", std::process::id()));
        match fs::create_dir(&path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                let advice = match error.kind() {
                    ErrorKind::ReadOnlyFilesystem => "the file system is read-only: remount it (mount -o remount,rw)",
                    _ => "run this command as the store's owner",
                };
                let message = format!("cannot create {}: {error}; {advice}", path.display());
                Err(OpsError::new(Exit::Failed, "not_ours", message))
            }
            _ => Ok(Place(path)),
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Capabilities { barrier, backend, kernel, ring, filesystem, drive, direct, .. } = &self.capabilities;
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
        writeln!(f, "one barrier    {} ({})", yes(barrier.allowed), barrier.reason)?;
        writeln!(f, "durable write  {}", self.flushes)?;
        self.advice.iter().try_for_each(|advice| writeln!(f, "\n{advice}"))?;
        if !self.warnings.is_empty() {
            writeln!(f)?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "{warning}"))
    }
}
