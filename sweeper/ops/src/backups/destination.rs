//! The directory that holds a store's backups, each named by its time.

use super::{SegmentFile, remove};
use crate::restoring::sync;
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use strandline::layout::{SNAPSHOT_FILE, directory_name};
use strandline::view::View;

/// The copy that is being made. The next run continues an interrupted one.
const PARTIAL: &str = ".partial";
/// A backup is renamed to this before deletion, so that a partly deleted one never looks complete.
const PRUNED: &str = ".pruned";
const INCOMPLETE: &str = ".incomplete";
/// Marks a backup that a later run has found corrupt.
const CORRUPT_FILE: &str = "strandline.corrupt";
const NAME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The directory of one drive within the backup of a node.
pub(crate) fn part_name(drive: usize) -> String {
    format!("drive-{drive}")
}

pub(crate) struct Destination {
    pub path: PathBuf,
    /// Excludes concurrent backups to this destination.
    pub lock: File,
}

#[derive(Default, serde::Serialize)]
pub(crate) struct Pruned {
    pub pruned: Vec<PathBuf>,
    /// The backups that stay, but did not count because they are corrupt.
    pub corrupt: Vec<PathBuf>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ListedBackup {
    /// In Unix seconds.
    time: i64,
    is_complete: bool,
    path: PathBuf,
}

/// The ID of the store or node that was backed up, and whether it is a node.
pub(crate) fn origin(backup: &Path) -> Option<(u128, bool)> {
    match crate::metadata::read(backup) {
        Ok(listing) => Some((listing.store.0, false)),
        Err(_) if backup.join(SNAPSHOT_FILE).exists() => None,
        Err(_) => Some((super::NodeBackup::read(backup).ok()??.layout.0.first_store()?, true)),
    }
}

impl Destination {
    pub(crate) fn partial(&self) -> PathBuf {
        self.path.join(PARTIAL)
    }

    /// Lists the backups, oldest first.
    fn list(&self) -> io::Result<Vec<ListedBackup>> {
        let parse = |path: PathBuf| {
            let name = path.file_name()?.to_str()?;
            let time = DateTime::strptime(NAME_FORMAT, name.trim_end_matches(INCOMPLETE)).ok()?;
            let time = Offset::UTC.to_timestamp(time).ok()?.as_second();
            Some(ListedBackup { time, is_complete: !name.ends_with(INCOMPLETE), path })
        };
        let paths = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        Ok(BTreeSet::from_iter(paths.into_iter().filter_map(parse)).into_iter().collect())
    }

    /// The latest copy of `part` to share files with. Its backup may lack another drive.
    pub(crate) fn latest(&self, part: &str) -> io::Result<Option<PathBuf>> {
        let mut parts = self.list()?.into_iter().map(|backup| backup.path.join(part));
        Ok(parts.rfind(|path| path.join(SNAPSHOT_FILE).is_file()))
    }

    /// Returns the subdirectory `part` of each complete backup that has one, oldest first.
    fn earlier(&self, part: &str) -> io::Result<Vec<PathBuf>> {
        let complete = self.list()?.into_iter().filter(|backup| backup.is_complete);
        let parts = complete.map(|backup| backup.path.join(part).components().collect::<PathBuf>());
        Ok(parts.filter(|path| path.join(SNAPSHOT_FILE).is_file()).collect())
    }

    /// Marks the earlier backups in which any of these segments is corrupt, or the latest if it cannot be read. Returns
    /// all that are marked.
    pub(crate) fn find_corrupt(&self, part: &str, segments: &BTreeSet<String>) -> io::Result<Vec<PathBuf>> {
        let mut by_inode = BTreeMap::new();
        let mut is_corrupt = |root: &PathBuf| {
            let Ok((view, listing)) = View::open(root).and_then(|view| view.read().map(|listing| (view, listing)))
            else {
                return true;
            };
            let all = listing.logs.iter().flat_map(|log| &log.segments);
            all.filter(|segment| segments.contains(directory_name(&segment.id).as_str())).any(|segment| {
                let Ok(file) = SegmentFile::path(root, segment).metadata() else { return true };
                let verify = || {
                    !view.verify(segment, drop).is_ok_and(|found| found.is_some_and(|found| found.damage.is_empty()))
                };
                *by_inode.entry(file.ino()).or_insert_with(verify)
            })
        };
        let mut corrupt = Vec::new();
        for (age, root) in self.earlier(part)?.into_iter().rev().enumerate() {
            let marker = root.ancestors().nth(usize::from(!part.is_empty())).unwrap_or(&root).join(CORRUPT_FILE);
            if marker.exists() || ((age == 0 || !segments.is_empty()) && is_corrupt(&root)) {
                _ = fs::write(marker, []); // Its drive may be failing.
                corrupt.insert(0, root);
            }
        }
        Ok(corrupt)
    }

    /// Gives the copy a name that sorts after all others, even if the clock was set back.
    pub(crate) fn finish(&self, now_ms: u64, is_complete: bool) -> io::Result<PathBuf> {
        let time = self.list()?.last().map_or(0, |last| last.time + 1).max((now_ms / 1_000) as i64);
        let name = Timestamp::from_second(time).map_err(io::Error::other)?.strftime(NAME_FORMAT);
        let path = self.path.join(format!("{name}{}", if is_complete { "" } else { INCOMPLETE }));
        fs::rename(self.partial(), &path).and_then(|()| sync(&self.path)).map(|()| path)
    }

    /// Deletes the backups older than the last `keep` complete ones with this [`origin`]. The
    /// backups of other stores stay, and so do those of a node if `of` is one drive.
    pub(crate) fn prune(
        &self,
        of: Option<(u128, bool)>,
        keep: usize,
        is_intact: impl Fn(&Path) -> bool,
    ) -> io::Result<Pruned> {
        let pruned = self.path.join(PRUNED);
        remove(&pruned)?;
        let Some((id, is_node)) = of else { return Ok(Pruned::default()) };
        let mut own = Vec::new();
        let mut corrupt = Vec::new();
        for backup in self.list()? {
            match origin(&backup.path) {
                Some(other) if other.0 == id && (is_node || !other.1) => own.push(backup),
                // Its store is unknown, so it stays.
                None if backup.is_complete => corrupt.push(backup.path),
                _ => {}
            }
        }
        let mut sound = 0;
        let mut oldest_kept = None;
        for backup in own.iter().rev().filter(|backup| backup.is_complete) {
            if backup.path.join(CORRUPT_FILE).exists() || !is_intact(&backup.path) {
                corrupt.push(backup.path.clone());
                continue;
            }
            sound += 1;
            if sound == keep {
                oldest_kept = Some(backup.time);
                break;
            }
        }
        corrupt.sort();
        let old = own.into_iter().filter(|backup| Some(backup.time) < oldest_kept);
        let delete = |backup: ListedBackup| {
            fs::rename(&backup.path, &pruned).and_then(|()| sync(&self.path))?;
            remove(&pruned).map(|()| backup.path)
        };
        Ok(Pruned { pruned: old.map(delete).collect::<io::Result<_>>()?, corrupt })
    }
}
