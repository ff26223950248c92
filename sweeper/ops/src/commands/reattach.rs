//! `reattach`: moves a store's entries back from `lost+found`, where `e2fsck` has named them by inode number.

use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text};
use crate::text::{count, escaped};
use crate::{restoring, store_handle};
use clap::Args;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline::OpenError;
use strandline::format::block::{StoreFormat, StoreIdentity};
use strandline::format::journal::JournalHeader;
use strandline::format::manifest::RegionHeader;
use strandline::format::segment::{SegmentHeader, SegmentState};
use strandline::id::StoreId;
use strandline::layout::{self, FORMAT_FILE, ID_FILE, JOURNAL_DIRECTORY, MANIFEST_DIRECTORY};
use strandline_disk::BLOCK;
use strandline_disk::host::RootLock;

/// Arguments of `reattach`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Reattach {
    /// The lost+found directory of the store's file system.
    #[arg(value_name = "DIR")]
    from: PathBuf,
    /// Move them. Without this, only show what would be moved.
    #[arg(long)]
    apply: bool,
}

#[derive(Debug, Default, Serialize)]
struct ReattachReport {
    applied: bool,
    /// Each entry to move, by the name that it gets in the root.
    moves: BTreeMap<String, PathBuf>,
    /// Names that the root already has, or that several entries claim.
    conflicts: BTreeMap<String, Vec<PathBuf>>,
    /// Entries of other stores, and those without a header.
    unrelated: Vec<PathBuf>,
}

impl Reattach {
    pub(super) fn run(&self, root: &Path, as_json: bool) -> Result<Exit, OpsError> {
        let _lock = if self.apply { lock(root)? } else { None };
        let report = ReattachReport { applied: self.apply, ..plan(root, &self.from)? };
        if self.apply {
            apply(root, &self.from, &report.moves, restoring::sync)?;
        }
        if as_json { print_json(&report) } else { print_text(&report.text()) }?;
        Ok(if report.conflicts.is_empty() { Exit::Well } else { Exit::Found })
    }
}

impl ReattachReport {
    fn text(&self) -> String {
        let show = |path: &PathBuf| escaped(&path.to_string_lossy());
        let moves = self.moves.iter().map(|(name, from)| format!("{} -> {name}\n", show(from)));
        let conflicts = self.conflicts.iter().map(|(name, paths)| {
            let paths = paths.iter().map(show).collect::<Vec<_>>().join(", ");
            format!("{paths}: left alone, because there is more than one {name}\n")
        });
        let (moved, unrelated) = (count(self.moves.len() as u64, "item"), self.unrelated.len());
        let outcome = if self.applied { "moved" } else { "would be moved with --apply" };
        moves.chain(conflicts).chain([format!("{moved} {outcome}; {unrelated} not recognized\n")]).collect()
    }
}

/// Takes the store lock, unless the file that holds it is lost too.
fn lock(root: &Path) -> Result<Option<Arc<RootLock>>, OpsError> {
    let lock = root.join(ID_FILE).exists().then(|| RootLock::acquire(root, Duration::ZERO)).transpose();
    lock.map_err(|error| store_handle::open_error(root, OpenError::Setup(error.into()), ": stop it first"))
}

/// Moves the format marker last, so that a root that lost it does not open until everything else is durable.
fn apply(
    root: &Path,
    from: &Path,
    moves: &BTreeMap<String, PathBuf>,
    sync: impl Fn(&Path) -> io::Result<()>,
) -> Result<(), OpsError> {
    let (marker, others): (Vec<_>, Vec<_>) = moves.iter().partition(|(name, _)| *name == FORMAT_FILE);
    for moves in [others, marker] {
        moves.into_iter().try_for_each(|(name, from)| move_into(root, name, from))?;
        [root, from].into_iter().try_for_each(|directory| sync(directory).map_err(failed("sync", directory)))?;
    }
    Ok(())
}

fn plan(root: &Path, from: &Path) -> Result<ReattachReport, OpsError> {
    let found = identify_all(from)?;
    let stores = |entries: &[Entry]| BTreeSet::from_iter(entries.iter().filter_map(|(_, id)| Some(id.as_ref()?.0)));
    let own = match identify(&root.join(FORMAT_FILE)) {
        Ok(Some((store, _))) => BTreeSet::from([store]),
        _ => stores(&identify_all(root)?),
    };
    let lost = stores(&found);
    let refuse = |why: &str| OpsError::new(Exit::Refused, "other_store", format!("{} {why}", from.display()));
    let ours = if own.is_empty() { &lost } else { &own };
    if ours.len() > 1 {
        return Err(refuse(
            "and the root have files of several stores: move those of one into a directory of their own",
        ));
    }
    if !lost.is_empty() && ours.is_disjoint(&lost) {
        return Err(refuse("has only another store's files: if the root was created anew, use an empty directory"));
    }
    let mut report = ReattachReport::default();
    for (path, identity) in found {
        match identity {
            Some((store, name)) if ours.contains(&store) => report.conflicts.entry(name).or_default().push(path),
            _ => report.unrelated.push(path),
        }
    }
    let is_free = |name: &str| root.join(name).symlink_metadata().is_err() || is_bare_lock(root, name);
    let movable = report.conflicts.extract_if(.., |name, paths| paths.len() == 1 && is_free(name));
    report.moves = movable.map(|(name, mut paths)| (name, paths.remove(0))).collect();
    Ok(report)
}

/// A failed open leaves an empty identity file, which it created to lock.
fn is_bare_lock(root: &Path, name: &str) -> bool {
    name == ID_FILE && root.join(name).symlink_metadata().is_ok_and(|file| file.is_file() && file.len() == 0)
}

fn move_into(root: &Path, name: &str, from: &Path) -> Result<(), OpsError> {
    let flags = if is_bare_lock(root, name) { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
    renameat_with(CWD, from, CWD, root.join(name), flags).map_err(|errno| failed("move", from)(errno.into()))
}

/// A path and, if its contents identify it, its store and its name in that store's root.
type Entry = (PathBuf, Option<(StoreId, String)>);

fn identify_all(directory: &Path) -> Result<Vec<Entry>, OpsError> {
    let paths = list(directory).map_err(failed("list", directory))?;
    paths.into_iter().map(|path| identify(&path).map_err(failed("read", &path)).map(|id| (path, id))).collect()
}

fn identify(path: &Path) -> io::Result<Option<(StoreId, String)>> {
    if !path.symlink_metadata()?.is_dir() {
        let block = read_block(path, 0)?;
        let format = StoreFormat::decode(&block).map(|format| (format.store, FORMAT_FILE.to_owned()));
        return Ok(format.or_else(|_| StoreIdentity::decode(&block).map(|id| (id.store, ID_FILE.to_owned()))).ok());
    }
    for file in list(path)? {
        let (name, block) = (file.file_name().unwrap_or_default().to_string_lossy(), read_block(&file, 0)?);
        let identity = if layout::data_file_generation(&name).is_some() {
            let header = SegmentHeader::decode(&block).ok().filter(|header| header.state != SegmentState::Spare);
            header.map(|header| (header.store, layout::directory_name(&header.segment).to_string()))
        } else if let Some((store, _)) = strandline::format::key::KeyRecord::decode(&block) {
            Some((store, layout::KEYS_DIRECTORY.to_owned()))
        } else if let Ok(header) = RegionHeader::decode(&block) {
            Some((header.store, MANIFEST_DIRECTORY.to_owned()))
        } else {
            let second = read_block(&file, BLOCK as u64)?;
            let header = JournalHeader::decode(&block).or_else(|| JournalHeader::decode(&second));
            header.map(|header| (header.store, JOURNAL_DIRECTORY.to_owned()))
        };
        if identity.is_some() {
            return Ok(identity);
        }
    }
    Ok(None)
}

fn list(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

/// Zeros for a shorter file, and for anything but a regular file.
fn read_block(path: &Path, position: u64) -> io::Result<[u8; BLOCK]> {
    let (file, mut block) = (path.symlink_metadata()?, [0; BLOCK]);
    if file.is_file() && file.len() >= position + BLOCK as u64 {
        File::open(path)?.read_exact_at(&mut block, position)?;
    }
    Ok(block)
}

fn failed(operation: &str, path: &Path) -> impl FnOnce(io::Error) -> OpsError + use<> {
    let action = format!("cannot {operation} {}", path.display());
    move |error| OpsError::new(Exit::Failed, "disk", format!("{action}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::{Config, Store};

    #[test]
    fn a_failed_move_or_sync_leaves_the_marker_out_and_a_second_run_finishes() {
        for operation in ["move", "sync"] {
            let temp = tempfile::tempdir().expect("a directory");
            let (root, lost) = (temp.path().join("store"), temp.path().join("lost+found"));
            Store::open(Config::new(&lost)).expect("a store").close().expect("closed");
            fs::create_dir(&root).expect("a directory");

            let mut moves = plan(&root, &lost).expect("a plan").moves;
            if operation == "move" {
                moves.insert(ID_FILE.to_owned(), lost.join("gone"));
            }
            let error = apply(&root, &lost, &moves, |_| Err(io::Error::other("injected"))).expect_err(operation);
            assert!(error.to_string().starts_with(&format!("cannot {operation} ")), "{error}");
            assert!(root.join(MANIFEST_DIRECTORY).exists() && !root.join(FORMAT_FILE).exists(), "{operation}");

            apply(&root, &lost, &plan(&root, &lost).expect("a plan").moves, restoring::sync).expect("moved");
            assert!(root.join(FORMAT_FILE).exists(), "{operation}");
            Store::open(Config::new(&root)).expect("the store").close().expect("closed");
        }
    }
}
