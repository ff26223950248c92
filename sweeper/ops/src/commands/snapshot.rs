//! `snapshot`: takes and lists snapshots.

use super::key_usage;
use crate::cli::Globals;
use crate::error::{Exit, OpsError, exit_of};
use crate::print::{print, print_json, print_text, titled};
use crate::request::AdminRequest;
use crate::service::OnDrive;
use crate::store_handle::{StoreHandle, check_store};
use crate::text::{bytes, escaped, escaped_lines, instant};
use crate::wire::{RequiredSegments, SnapshotTaken, WithRemote};
use clap::Subcommand;
use serde::Serialize;
use std::fmt;
use std::io;
use std::path::Path;
use strandline::layout::SNAPSHOTS_DIRECTORY;
use strandline_sweeper::backups::{SnapshotDirectory, list_snapshots};

/// Subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Seal the active segments and hard-link all segments into `snapshots/NAME`.
    #[command(after_help = "Example:\n  strandline snapshot take monday")]
    Take {
        /// Snapshot name.
        name: String,
    },
    /// List snapshots and the space that deleting each would free.
    #[command(after_help = "Example:\n  strandline snapshot list")]
    List,
}

/// The result of `snapshot take`.
#[derive(Debug, Serialize)]
struct Taken {
    #[serde(flatten)]
    snapshot: SnapshotTaken,
    /// Topic keys that the snapshot's records need and that it lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<String>,
}

/// One row of `snapshot list`.
#[derive(Debug, Serialize)]
struct ListedSnapshot {
    name: String,
    /// False for the remains of an unfinished snapshot.
    is_whole: bool,
    /// Completion time, in Unix milliseconds.
    taken_at_ms: Option<u64>,
    segments: u64,
    logical_bytes: u64,
    /// The space that deleting the snapshot would free now.
    held_bytes: u64,
    /// Problems with the manifest or identity files. Segments are not read.
    damage: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<RequiredSegments>,
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct SnapshotList(Vec<ListedSnapshot>);

impl SnapshotCommand {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        match self {
            SnapshotCommand::Take { name } => {
                let handle = StoreHandle::open_for_writing(globals)?;
                let snapshot: SnapshotTaken = handle.request(AdminRequest::TakeSnapshot { name: name.clone() })?;
                // A client of the admin socket may have no access to the files.
                let path = globals.root()?.join(&snapshot.path);
                let listing = strandline::view::View::open(&path).and_then(|view| view.read());
                let taken = Taken { snapshot, keys: key_usage::problems(globals, &path, &[]).unwrap_or_default() };
                print(
                    globals,
                    &WithRemote { report: &taken, remote: listing.ok().as_ref().and_then(RequiredSegments::of) },
                )?;
                handle.close()?;
                Ok(if taken.snapshot.is_complete() && taken.keys.is_empty() { Exit::Well } else { Exit::Found })
            }
            SnapshotCommand::List => {
                let root = globals.root()?;
                check_store(root)?;
                let all = list(root)?;
                print(globals, &all)?;
                Ok(if all.0.iter().all(|one| one.damage.is_empty()) { Exit::Well } else { Exit::Found })
            }
        }
    }
}

/// Takes a snapshot of every drive, with the same topics in all.
pub(super) fn take_all(globals: &Globals, name: &str) -> Result<Exit, OpsError> {
    let handle = StoreHandle::open_for_writing(globals)?;
    let drives: Vec<OnDrive<SnapshotTaken>> = handle.request(AdminRequest::SnapshotNode { name: name.to_owned() })?;
    let describe = |drive: &OnDrive<SnapshotTaken>| {
        let outcome = drive
            .result
            .iter()
            .map(ToString::to_string)
            .chain(drive.error.iter().map(|error| format!("{}\n", error.message)));
        format!("== drive {}: {}\n{}", drive.number, drive.path, String::from_iter(outcome))
    };
    match globals.json {
        true => print_json(&serde_json::json!({ "drives": drives })),
        false => print_text(&escaped_lines(&String::from_iter(drives.iter().map(describe)))),
    }?;
    let exit = |drive: &OnDrive<SnapshotTaken>| match (&drive.error, &drive.result) {
        (Some(error), _) => exit_of(&error.error),
        (_, Some(taken)) if taken.is_complete() => Exit::Well,
        _ => Exit::Found,
    };
    handle.close().map(|()| drives.iter().map(exit).max_by_key(|exit| *exit as u8).unwrap_or(Exit::Well))
}

fn list(root: &Path) -> Result<SnapshotList, OpsError> {
    let all = root.join(SNAPSHOTS_DIRECTORY);
    let failed = |error: io::Error| OpsError::new(Exit::Failed, "unreadable", format!("{}: {error}", all.display()));
    Ok(SnapshotList(list_snapshots(root).map_err(failed)?.into_iter().map(inspect).collect()))
}

fn inspect(snapshot: SnapshotDirectory) -> ListedSnapshot {
    let SnapshotDirectory { name, path, taken_at_ms, held_bytes } = snapshot;
    let listing = crate::metadata::read(&path);
    let damage = match &listing {
        Ok(listing) => listing.damage.clone(),
        Err(error) => taken_at_ms.iter().map(|_| error.to_string()).collect(),
    };
    let segments = || listing.iter().flat_map(|listing| &listing.logs).flat_map(|log| &log.segments);
    ListedSnapshot {
        name,
        is_whole: listing.is_ok(),
        remote: listing.as_ref().ok().and_then(RequiredSegments::of),
        damage,
        taken_at_ms,
        segments: segments().count() as u64,
        logical_bytes: segments().filter_map(|segment| segment.logical_bytes).sum(),
        held_bytes,
    }
}

impl fmt::Display for Taken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.snapshot.fmt(f)?;
        self.keys.iter().try_for_each(|problem| writeln!(f, "{}", escaped(problem)))
    }
}

impl fmt::Display for SnapshotList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return writeln!(f, "no snapshots");
        }
        let rows = self.0.iter().map(|one| {
            let taken = match one.taken_at_ms {
                Some(at_ms) if one.is_whole => instant(at_ms),
                Some(_) => "damaged".to_owned(),
                None => "half made".to_owned(),
            };
            [one.name.clone(), taken, one.segments.to_string(), bytes(one.logical_bytes), bytes(one.held_bytes)]
        });
        f.write_str(&titled(["SNAPSHOT", "TAKEN", "SEGMENTS", "BYTES", "HELD ALONE"], rows))?;
        for (one, needed) in self.0.iter().filter_map(|one| Some((one, one.remote.as_ref()?))) {
            write!(f, "{} {needed}", one.name)?;
        }
        let mut damage = self.0.iter().flat_map(|one| one.damage.iter().map(|damage| (&one.name, damage)));
        damage.try_for_each(|(name, damage)| writeln!(f, "{name}: {damage}"))
    }
}
