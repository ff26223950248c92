//! Finds a node's drives from some of their directories. Changes nothing, and waits for no hung drive.

use super::files;
use crate::count::count;
use crate::node::clock;
use crate::node::error::{Reason, Result};
use crate::node::layout::{self, DriveRecord, Layout};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline::pending::{block_until, try_unblock};
use strandline::remote::Bucket;
use strandline::{Store, Topic};

const READ_WAIT: Duration = Duration::from_secs(5);

/// What a directory holds.
#[derive(Debug, Default)]
pub(super) struct Directory {
    pub path: PathBuf,
    pub store: Option<u128>,
    pub copy: Option<Layout>,
    pub error: Option<io::Error>,
}

impl Directory {
    fn read(path: &Path) -> Directory {
        let mut found = Directory { path: resolve(path), ..Directory::default() };
        let mut read = || {
            found.store = Store::id_at(path)?.map(|id| id.0);
            found.copy = files::read(path)?.filter(|copy| found.store.is_some_and(|id| copy.find(id).is_some()));
            io::Result::Ok(())
        };
        let error = read().err();
        Directory { error, ..found }
    }

    /// A stored path may be relative, or have symbolic links.
    fn has_moved(&self, drive: &DriveRecord) -> bool {
        let is_same = || read_all(std::slice::from_ref(&drive.path)).iter().all(|recorded| recorded.path == self.path);
        self.path != drive.path && drive.path.is_absolute() && !is_same()
    }

    fn describe(&self) -> String {
        let topics = self.copy.as_ref().map_or(0, |copy| copy.topics.len());
        let restored = if self.copy.as_ref().is_some_and(|copy| copy.lineage != 0) { ", restored" } else { "" };
        format!("{} ({}{restored})", self.path.display(), count(topics as u64, "topic"))
    }
}

/// Makes a path absolute, and resolves symbolic links in the part of it that exists.
pub(super) fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or(path.to_owned());
    let below_parent = || Some(resolve(path.parent()?).join(path.file_name()?));
    path.canonicalize().ok().or_else(below_parent).unwrap_or(path)
}

pub(super) fn read_all(paths: &[PathBuf]) -> Vec<Directory> {
    let deadline = clock::now() + READ_WAIT;
    let reads = Vec::from_iter(paths.iter().cloned().map(|path| try_unblock(move || Directory::read(&path))));
    let mut all: Vec<Directory> = Vec::new();
    for (read, path) in reads.into_iter().zip(paths) {
        let hung =
            || Directory { path: path.clone(), error: Some(io::ErrorKind::TimedOut.into()), ..Directory::default() };
        let found = match read {
            Ok(reading) => block_until(reading, Some(deadline)).unwrap_or_else(hung),
            Err(read) => read(),
        };
        if all.iter().all(|other| other.path != found.path) {
            all.push(found);
        }
    }
    all
}

/// The drives of a multi-drive node, as found in their directories.
#[derive(Debug)]
pub struct Discovery {
    /// The latest copy of the drive layout, with the paths at which its drives were found.
    pub layout: Layout,
    pub(super) directories: Vec<Directory>,
}

impl Discovery {
    /// Whether `root` is one of several drives. It reads no other.
    #[must_use]
    pub fn is_drive(root: &Path) -> bool {
        files::exists(root).unwrap_or(false)
    }

    /// `None` unless `root` is one of several drives.
    pub fn of(root: &Path) -> Result<Option<Discovery>> {
        Discovery::among(root, &[])
    }

    /// Like [`Discovery::of`], with the directories of the other drives, which may have moved.
    pub fn among(root: &Path, others: &[PathBuf]) -> Result<Option<Discovery>> {
        if !Discovery::is_drive(root) {
            return Ok(None);
        }
        Ok(Discovery::from_directories(read_all(&[&[root.to_owned()], others].concat()))?.ok())
    }

    /// The path by which a layout knows a directory.
    #[must_use]
    pub fn resolve(path: &Path) -> PathBuf {
        resolve(path)
    }

    /// The part of a node's bucket that belongs to the drive at `root`.
    #[must_use]
    pub fn bucket_of(root: &Path, bucket: Arc<dyn Bucket>) -> Arc<dyn Bucket> {
        let Some(Directory { store: Some(store), copy: Some(copy), .. }) = read_all(&[root.to_owned()]).pop() else {
            return bucket;
        };
        crate::passes::tiering::below(bucket, copy.find(store).map_or("", |number| &copy.drives[number].prefix))
    }

    /// Returns the directories as the inner error if none has a drive layout.
    pub(super) fn from_directories(mut all: Vec<Directory>) -> Result<std::result::Result<Discovery, Vec<Directory>>> {
        let given = all.len();
        loop {
            let Some(mut layout) = latest(&all, given)?.cloned() else { return Ok(Err(all)) };
            let found = |store| all.iter().find(|directory| directory.store == Some(store));
            let unread = layout.active().map(|(_, drive)| drive).filter(|drive| found(drive.store).is_none());
            let unread = Vec::from_iter(
                unread.map(|drive| drive.path.clone()).filter(|path| all.iter().all(|other| other.path != *path)),
            );
            let moved =
                layout.active().find_map(|(_, drive)| found(drive.store).filter(|found| found.has_moved(drive)));
            // A copy of one drive must not open the originals of the others.
            if let Some(moved) =
                moved.filter(|_| !unread.is_empty() && all.len() == given && given < layout.active().count())
            {
                let path = moved.path.display();
                return Err(Reason::BadDrive
                    .because(format!("the drive at {path} was moved or copied: list all directories in `drives`")));
            }
            if unread.is_empty() || (moved.is_some() && all.len() == given) {
                relocate(&mut layout, &all);
                return Ok(Ok(Discovery { layout, directories: all }));
            }
            for path in unread {
                all.extend(read_all(std::slice::from_ref(&path)).pop().map(|found| Directory { path, ..found }));
            }
        }
    }

    /// The number of the drive at which the search began.
    #[must_use]
    pub fn own_number(&self) -> Option<usize> {
        self.layout.find(self.directories.first()?.store?)
    }

    /// The number and directory of each drive, and whether it is there.
    pub fn drives(&self) -> impl Iterator<Item = (usize, &Path, bool)> {
        let is_present = |store| self.directories.iter().any(|directory| directory.store == Some(store));
        self.layout.active().map(move |(number, drive)| (number, &*drive.path, is_present(drive.store)))
    }

    /// The directory of each partition of a topic.
    #[must_use]
    pub fn paths_of(&self, topic: &Topic) -> BTreeMap<u32, &Path> {
        let partitions = self.layout.topics.get(topic).into_iter().flat_map(|record| &record.partitions);
        partitions.map(|(number, drive)| (*number, &*self.layout.drives[*drive].path)).collect()
    }
}

/// Sets each drive's path to where it was found. One that is absent and was not looked for gets a spare directory.
fn relocate(layout: &mut Layout, all: &[Directory]) {
    let mut spare = Vec::from_iter(
        all.iter().filter(|found| found.store.is_none() && layout.drives.iter().all(|drive| drive.path != found.path)),
    );
    for drive in layout.drives.iter_mut().filter(|drive| !drive.is_retired).rev() {
        let was_read = all.iter().any(|found| found.path == drive.path);
        let found = all.iter().find(|found| found.store == Some(drive.store));
        if let Some(found) = found.or_else(|| spare.pop_if(|_| !was_read)) {
            drive.path.clone_from(&found.path);
        }
    }
}

/// The latest copy of the drive layout. The first `given` directories must not contradict each other.
fn latest(all: &[Directory], given: usize) -> Result<Option<&Layout>> {
    for (index, one) in all[..given].iter().enumerate() {
        for other in &all[..index] {
            let conflict = match one.copy.as_ref().zip(other.copy.as_ref()) {
                _ if one.store.is_some() && one.store == other.store => "are copies of one store: leave one out",
                Some((one, other)) if one.first_store() != other.first_store() => {
                    "are drives of different nodes. A start with nothing mounted creates a new node in the bare mount points: if that \
                     happened, move that node's files out of them, and mount the drives. Otherwise leave one out"
                }
                Some((one, other)) if !one.shares_history(other) => {
                    "are of one node, but were not restored together: leave one out, and give it to `strandline drive add` if you need it"
                }
                _ => continue,
            };
            return Err(Reason::BadDrive.because(format!("{} and {} {conflict}", other.describe(), one.describe())));
        }
    }
    let copies = || all.iter().filter_map(|found| found.store.zip(found.copy.as_ref()));
    let Some((_, own)) = copies().next() else { return Ok(None) };
    Ok(layout::latest(&Vec::from_iter(copies().filter(|(_, copy)| copy.shares_history(own)))))
}
