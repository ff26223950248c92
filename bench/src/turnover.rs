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
pub struct Turnover {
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
pub struct Turned {
    /// Data files created.
    pub files_made: usize,
    /// Data files unlinked.
    pub files_gone: usize,
    /// Segment directories removed.
    pub directories_gone: usize,
}

impl Turnover {
    /// Starts with a scan of the store's current files.
    pub fn begin(root: &Path) -> Result<Turnover> {
        let mut turnover = Turnover { root: root.to_owned(), files: Seen::default(), directories: Seen::default() };
        turnover.look()?;
        for seen in [&mut turnover.files, &mut turnover.directories] {
            seen.before = seen.ever.len();
        }
        Ok(turnover)
    }

    /// Scans the store. A concurrently renamed entry can be missed, so nothing counts as removed until the end.
    pub fn look(&mut self) -> Result<()> {
        self.files.now.clear();
        self.directories.now.clear();
        let root = self.root.clone();
        self.look_below(&root)
    }

    /// Scans twice more, since one scan can miss a directory that is being recycled.
    pub fn end(mut self) -> Result<Turned> {
        self.look()?;
        self.look_below(&self.root.clone())?;
        let (files, directories) = (self.files, self.directories);
        Ok(Turned { files_made: files.made(), files_gone: files.gone(), directories_gone: directories.gone() })
    }

    fn look_below(&mut self, parent: &Path) -> Result<()> {
        let listing = std::fs::read_dir(parent).with_context(|| format!("cannot list {}", parent.display()))?;
        for entry in listing.flatten() {
            let name = entry.file_name();
            match name.to_str() {
                Some(MANIFEST_DIRECTORY | AUDIT_DIRECTORY | JOURNAL_DIRECTORY) => {}
                Some(SPARE_DIRECTORY | TRASH_DIRECTORY) => self.look_below(&entry.path())?,
                _ => self.look_into(&entry),
            }
        }
        Ok(())
    }

    /// Ignores entries that disappear during the scan.
    fn look_into(&mut self, segment: &DirEntry) {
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

    fn made(&self) -> usize {
        self.ever.len() - self.before
    }

    fn gone(&self) -> usize {
        self.ever.len() - self.now.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_moves_is_neither_made_nor_gone() {
        let root = tempfile::tempdir().expect("a directory");
        let path = |name: &str| root.path().join(name);
        let make = |name: &str| {
            std::fs::create_dir_all(path(name)).expect("made");
            std::fs::write(path(name).join("data.0"), "x").expect("written");
        };
        ["t-r0-s0", "spare/0f", "manifest"].into_iter().for_each(make);
        let mut turnover = Turnover::begin(root.path()).expect("a look");
        std::fs::rename(path("t-r0-s0"), path("spare/0e")).expect("renamed");
        std::fs::rename(path("spare/0f"), path("t-r0-s1")).expect("renamed");
        turnover.look().expect("a look");
        make("t-r0-s2");
        turnover.look().expect("a look");
        std::fs::remove_dir_all(path("t-r0-s2")).expect("removed");
        let turned = turnover.end().expect("a look");
        assert_eq!(turned, Turned { files_made: 1, files_gone: 1, directories_gone: 1 });
    }

    #[test]
    fn an_inode_that_was_given_out_again_is_another_file() {
        let root = tempfile::tempdir().expect("a directory");
        let born = |name: &str| {
            std::fs::write(root.path().join(name), "x").expect("written");
            identity(&root.path().join(name).metadata().expect("its metadata")).1
        };
        let first = born("first");
        if first.is_none() {
            eprintln!("skipped: this file system does not say when a file was made");
            return;
        }
        // The clock of a file system ticks every few milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(20));
        let mut seen = Seen::default();
        seen.see((7, first));
        seen.before = 1;
        seen.now.clear();
        seen.see((7, born("second")));
        assert_eq!((seen.made(), seen.gone()), (1, 1));
    }
}
