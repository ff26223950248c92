//! `backup`: takes a snapshot, copies it to a new directory, verifies the copy and deletes the snapshot.

use super::key_usage;
use super::look::{Looked, look};
use super::scope::{self, Root};
use crate::ask::Ask;
use crate::cli::Cli;
use crate::copying::{Copier, remove};
use crate::desk::{OnDrive, Operation};
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::reach::{Reach, at_present_drive, check_store};
use crate::restoring::sync;
use crate::text::{bytes, count, instant, read_bytes};
use crate::wire::{DamageKind, Needed, SnapshotTaken, WithRemote};
use clap::Args;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use strandline::layout::{SNAPSHOT_FILE, SNAPSHOTS_DIRECTORY};
use strandline_sweeper::node::SavedLayout;

/// The directory of the copy that is being made. The next run continues an interrupted one.
const PARTIAL: &str = ".partial";
const INCOMPLETE: &str = ".incomplete";

#[derive(Args)]
pub(super) struct Backup {
    /// The directory that holds this store's backups. Each run adds one, named by its time.
    #[arg(value_name = "DEST")]
    destination: PathBuf,
    /// The most to copy per second, or 0 for no limit.
    #[arg(long, default_value = "200MiB", value_name = "SIZE", value_parser = read_bytes)]
    rate: u64,
}

#[derive(Default, Serialize)]
struct Report {
    path: PathBuf,
    is_complete: bool,
    segments: u64,
    copied_bytes: u64,
    /// In files that an earlier backup has too.
    shared_bytes: u64,
    problems: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problems.iter().try_for_each(|problem| writeln!(f, "{problem}"))?;
        let (segments, copied, shared) =
            (count(self.segments, "segment"), bytes(self.copied_bytes), bytes(self.shared_bytes));
        writeln!(f, "backed up to {}: {segments}, {copied} copied, {shared} unchanged", self.path.display())?;
        if !self.is_complete {
            writeln!(
                f,
                "the backup is incomplete: run `strandline repair --plan` on a damaged store, or bring an offline drive back, and repeat it"
            )?;
        }
        Ok(())
    }
}

impl Backup {
    fn failed(&self, error: io::Error) -> OpsError {
        let message = format!("cannot back up to {}: {error}; earlier backups are intact", self.destination.display());
        OpsError::new(Exit::Failed, "not_backed_up", message)
    }

    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        check_store(cli.root()?)?;
        let (destination, _lock) = self.lock(&[cli.root()?])?;
        let name = snapshot_name(&destination);
        let snapshot = cli.root()?.join(SNAPSHOTS_DIRECTORY).join(&name);
        remove(&snapshot).map_err(|error| self.failed(error))?;
        let reach = Reach::open(cli)?;
        let taken = reach.ask(Ask::TakeSnapshot { name });
        let closed = reach.close();
        let report = taken.and_then(|taken| closed.and_then(|()| self.copy(cli, &snapshot, &destination, "", &taken)));
        let report = report.and_then(|report| self.finish(&destination, report));
        let removed = remove(&snapshot);
        let report = report?;
        let remote = crate::metadata::read(&report.path).ok().as_ref().and_then(Needed::of);
        print(cli, &WithRemote { report: &report, remote })?;
        removed.map_err(|error| OpsError::new(Exit::Failed, "disk", format!("{}: {error}", snapshot.display())))?;
        Ok(if report.is_complete { Exit::Well } else { Exit::Found })
    }

    /// Backs up every drive as of one layout, into a directory each. An offline one leaves the backup incomplete.
    pub(super) fn run_on_all(&self, cli: &Cli) -> Result<Exit, OpsError> {
        let cli = &at_present_drive(cli);
        let Some(drives) = scope::drives(cli)? else { return self.run(cli) };
        let roots = Vec::from_iter(drives.iter().filter_map(|drive| drive.require().ok()));
        let (destination, _lock) = self.lock(&roots)?;
        let name = snapshot_name(&destination);
        let remove_snapshots = || {
            let results = Vec::from_iter(roots.iter().map(|root| remove(&root.join(SNAPSHOTS_DIRECTORY).join(&name))));
            results.into_iter().collect::<io::Result<()>>().map_err(|error| self.failed(error))
        };
        remove_snapshots()?;
        let reach = Reach::open_any_drive(cli)?;
        let taken = reach.perform(Operation::SnapshotNode { name: name.clone() });
        let closed = reach.close();
        let report = taken.and_then(|taken| closed.and_then(|()| self.copy_all(cli, &drives, taken, &destination)));
        let removed = remove_snapshots();
        let report = report?;
        print(cli, &report)?;
        removed.map(|()| if report.is_complete { Exit::Well } else { Exit::Found })
    }

    fn copy_all(
        &self,
        cli: &Cli,
        drives: &[Root],
        taken: Vec<OnDrive<SnapshotTaken>>,
        destination: &Path,
    ) -> Result<Report, OpsError> {
        let failed = |error| self.failed(error);
        let partial = destination.join(PARTIAL);
        let mut all = Report { is_complete: true, ..Report::default() };
        let mut parts = Vec::new();
        for OnDrive { number, result, error, .. } in taken {
            let root = drives.iter().find(|drive| drive.number == number).and_then(|drive| drive.require().ok());
            let Some((root, taken)) = root.zip(result) else {
                let cause = error.filter(|_| root.is_some()).map(|error| error.message);
                let cause = cause.unwrap_or("it is offline".to_owned());
                all.problems.push(format!("drive {number} is not included: {cause}; see `strandline drive list`"));
                all.is_complete = false;
                continue;
            };
            let part = part_name(number);
            let report = self.copy(&scope::at(cli, root), &root.join(&taken.path), destination, &part, &taken)?;
            all.is_complete &= report.is_complete;
            all.segments += report.segments;
            all.copied_bytes += report.copied_bytes;
            all.shared_bytes += report.shared_bytes;
            all.problems.extend(report.problems.iter().map(|problem| format!("drive {number}: {problem}")));
            parts.push(partial.join(part));
        }
        let layout = parts.first().and_then(|part| SavedLayout::read(part).transpose());
        let layout = layout.unwrap_or_else(|| Err(io::Error::other(all.problems.join("; ")))).map_err(failed)?;
        // An interrupted run may have left other drives.
        for entry in fs::read_dir(&partial).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if !parts.contains(&path) {
                remove(&path).map_err(failed)?;
            }
        }
        layout.write(&partial).map_err(failed)?;
        self.finish(destination, all)
    }

    /// Gives the copy its name.
    fn finish(&self, destination: &Path, report: Report) -> Result<Report, OpsError> {
        let path = unused_name(destination, if report.is_complete { "" } else { INCOMPLETE });
        let renamed = fs::rename(destination.join(PARTIAL), &path).and_then(|()| sync(destination));
        renamed.map(|()| Report { path, ..report }).map_err(|error| self.failed(error))
    }

    /// Creates the destination, but not its parents, which may be a missing mount.
    fn lock(&self, roots: &[&Path]) -> Result<(PathBuf, File), OpsError> {
        let failed = |error| self.failed(error);
        let refused = |code, why| OpsError::new(Exit::Refused, code, format!("{}: {why}", self.destination.display()));
        let absolute = std::path::absolute(&self.destination).map_err(failed)?;
        let existing = absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
        let roots = roots.iter().map(|root| root.canonicalize()).collect::<io::Result<Vec<_>>>().map_err(failed)?;
        let is_backup = [SNAPSHOT_FILE, SavedLayout::FILE].iter().any(|name| existing.join(name).exists());
        if is_backup || roots.iter().any(|root| existing.starts_with(root)) {
            return Err(refused("taken", "it is inside the store or a backup: choose a directory for all backups"));
        }
        if !absolute.is_dir() {
            DirBuilder::new().mode(0o700).create(&absolute).and_then(|()| sync(&existing)).map_err(failed)?;
        }
        let lock = File::open(&absolute).map_err(failed)?;
        match lock.try_lock() {
            Err(fs::TryLockError::WouldBlock) => Err(refused("busy", "another backup is writing to it")),
            Err(fs::TryLockError::Error(error)) => Err(failed(error)),
            Ok(()) => Ok((absolute.canonicalize().map_err(failed)?, lock)),
        }
    }

    /// Copies and verifies one drive's snapshot. `part` is its directory within the backup, or empty.
    fn copy(
        &self,
        cli: &Cli,
        snapshot: &Path,
        destination: &Path,
        part: &str,
        taken: &SnapshotTaken,
    ) -> Result<Report, OpsError> {
        let failed = |error| self.failed(error);
        let partial = destination.join(PARTIAL).join(part).components().as_path().to_owned();
        let mut copier = Copier::new(self.rate, !cli.json);
        copier.mirror(snapshot, &partial, latest(destination, part).map_err(failed)?.as_deref()).map_err(failed)?;
        let mut found = look(cli, &partial, &[], None, None)?;
        // The damage may be in a file of an earlier run.
        if !found.damage.is_empty() && copier.shared_bytes > 0 {
            for segment in std::collections::BTreeSet::from_iter(found.damage.iter().map(|damage| &damage.segment)) {
                copier.copy_again(&snapshot.join(segment), &partial.join(segment)).map_err(failed)?;
            }
            found = look(cli, &partial, &[], None, None)?;
        }
        let mut problems = key_usage::problems(cli, &partial, &[]).unwrap_or_default();
        problems.retain(|problem| !found.keys.contains(problem));
        let Looked { segments, damage, manifest, keys, .. } = &found;
        problems.extend(damage.iter().map(ToString::to_string).chain(manifest.iter().chain(keys).cloned()));
        problems.extend((!taken.is_complete()).then(|| taken.to_string().trim_end().to_owned()));
        // An index is rebuilt from the records.
        let is_complete = problems.len() == damage.iter().filter(|damage| damage.kind == DamageKind::Index).count();
        strandline_sweeper::last_run::LastRun::copy(cli.root()?, &partial);
        let Copier { copied_bytes, shared_bytes, .. } = copier;
        Ok(Report { path: partial, is_complete, segments: *segments, copied_bytes, shared_bytes, problems })
    }
}

/// The directory of one drive within the backup of a node.
pub(super) fn part_name(drive: usize) -> String {
    format!("drive-{drive}")
}

/// One for each destination, so that a run deletes the snapshot that an interrupted one has left.
fn snapshot_name(destination: &Path) -> String {
    let hash = Sha256::digest(destination.as_os_str().as_bytes());
    format!("backup-{}", String::from_iter(hash[..6].iter().map(|byte| format!("{byte:02x}"))))
}

/// This part of the last complete backup that has it.
fn latest(destination: &Path, part: &str) -> io::Result<Option<PathBuf>> {
    let paths = fs::read_dir(destination)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let complete = paths.into_iter().filter(|path| path.as_os_str().as_bytes().ends_with(b"Z"));
    Ok(complete.map(|path| path.join(part)).filter(|path| path.join(SNAPSHOT_FILE).is_file()).max())
}

/// A name such as `20260131T020000Z`.
fn unused_name(destination: &Path, suffix: &str) -> PathBuf {
    let now_ms = strandline_sweeper::clock::read().wall_ms;
    let name = |seconds: u64| {
        let digits = String::from_iter(instant(now_ms + 1_000 * seconds).chars().filter(char::is_ascii_digit).take(14));
        destination.join(format!("{}T{}Z{suffix}", &digits[..8], &digits[8..]))
    };
    (0..).map(name).find(|path| path.symlink_metadata().is_err()).expect("names do not run out")
}
