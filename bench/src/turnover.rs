//! Counts the segment files and directories that a store creates and removes. It scans the file system rather than
//! trusting the store's counters.
//!
//! A recycled file keeps its inode across renames, and an unlinked one never reappears. No file is missed as long as
//! the interval between scans is shorter than a file's lifetime.

use anyhow::{Context as _, Result};
use std::collections::HashSet;
use std::fs::{DirEntry, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use strandline::layout::{AUDIT_DIRECTORY, JOURNAL_DIRECTORY, MANIFEST_DIRECTORY, SPARE_DIRECTORY, TRASH_DIRECTORY};

/// The inode number and creation time. The number alone is ambiguous, since it is reused immediately.
type Identity = (u64, Option<SystemTime>);

/// The files and directories seen since the first scan.
pub(crate) struct Turnover {
    root: PathBuf,
    files: Seen,
    directories: Seen,
}

#[derive(Default)]
struct Seen {
    before: usize,
    ever: HashSet<Identity>,
    now: HashSet<Identity>,
}

/// The changes between the first scan and the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Data files created.
    pub files_created: usize,
    /// Data files unlinked.
    pub files_removed: usize,
    /// Segment directories removed.
    pub directories_removed: usize,
}

impl Turnover {
    /// Starts with a scan of the store's current files.
    pub(crate) fn begin(root: &Path) -> Result<Turnover> {
        let mut turnover = Turnover { root: root.to_owned(), files: Seen::default(), directories: Seen::default() };
        turnover.scan()?;
        for seen in [&mut turnover.files, &mut turnover.directories] {
            seen.before = seen.ever.len();
        }
        Ok(turnover)
    }

    /// Scans the store. A concurrently renamed entry can be missed, so nothing counts as removed until the end.
    pub(crate) fn scan(&mut self) -> Result<()> {
        self.files.now.clear();
        self.directories.now.clear();
        let root = self.root.clone();
        self.scan_below(&root)
    }

    /// Scans twice more, since one scan can miss a directory that is being recycled.
    pub(crate) fn end(mut self) -> Result<Changes> {
        self.scan()?;
        self.scan_below(&self.root.clone())?;
        let (files, directories) = (self.files, self.directories);
        Ok(Changes {
            files_created: files.created(),
            files_removed: files.removed(),
            directories_removed: directories.removed(),
        })
    }

    fn scan_below(&mut self, parent: &Path) -> Result<()> {
        let listing = std::fs::read_dir(parent).with_context(|| format!("cannot list {}", parent.display()))?;
        for entry in listing.flatten() {
            let name = entry.file_name();
            match name.to_str() {
                Some(MANIFEST_DIRECTORY | AUDIT_DIRECTORY | JOURNAL_DIRECTORY) => {}
                Some(SPARE_DIRECTORY | TRASH_DIRECTORY) => self.scan_below(&entry.path())?,
                _ => self.scan_segment(&entry),
            }
        }
        Ok(())
    }

    /// Ignores entries that disappear during the scan.
    fn scan_segment(&mut self, segment: &DirEntry) {
        let Some(found) = segment.metadata().ok().filter(Metadata::is_dir) else { return };
        self.directories.see(identity(&found));
        for file in std::fs::read_dir(segment.path()).into_iter().flatten().flatten() {
            if let Ok(found) = file.metadata() {
                self.files.see(identity(&found));
            }
        }
    }
}

fn identity(found: &Metadata) -> Identity {
    (found.ino(), found.created().ok())
}

impl Seen {
    fn see(&mut self, identity: Identity) {
        self.ever.insert(identity);
        self.now.insert(identity);
    }

    fn created(&self) -> usize {
        self.ever.len() - self.before
    }

    fn removed(&self) -> usize {
        self.ever.len() - self.now.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_file_is_neither_created_nor_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let path = |name: &str| root.path().join(name);
        let create = |name: &str| {
            std::fs::create_dir_all(path(name)).expect("created");
            std::fs::write(path(name).join("data.0"), "x").expect("written");
        };
        ["t-r0-s0", "spare/0f", "manifest"].into_iter().for_each(create);
        let mut turnover = Turnover::begin(root.path()).expect("a scan");
        std::fs::rename(path("t-r0-s0"), path("spare/0e")).expect("renamed");
        std::fs::rename(path("spare/0f"), path("t-r0-s1")).expect("renamed");
        turnover.scan().expect("a scan");
        create("t-r0-s2");
        turnover.scan().expect("a scan");
        std::fs::remove_dir_all(path("t-r0-s2")).expect("removed");
        let changes = turnover.end().expect("a scan");
        assert_eq!(changes, Changes { files_created: 1, files_removed: 1, directories_removed: 1 });
    }

    #[test]
    fn a_reused_inode_is_a_different_file() {
        let root = tempfile::tempdir().expect("a directory");
        let born = |name: &str| {
            std::fs::write(root.path().join(name), "x").expect("written");
            identity(&root.path().join(name).metadata().expect("its metadata")).1
        };
        let first = born("first");
        if first.is_none() {
            return strandline_testkit::skipped("this file system has no creation times");
        }
        // The clock of a file system ticks every few milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(20));
        let mut seen = Seen::default();
        seen.see((7, first));
        seen.before = 1;
        seen.now.clear();
        seen.see((7, born("second")));
        assert_eq!((seen.created(), seen.removed()), (1, 1));
    }
}
