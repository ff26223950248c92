//! The simulated directory tree, in its current and durable states.
//!
//! Each change tracks which of its directories still need a sync. For example, `rename spare/7 -> topic` changes two
//! directories, so syncing only the root leaves it pending. A power failure then keeps both halves or neither, and the
//! entry is found under exactly one name.

use crate::disk::EntryKind;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Identifies a file or directory. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Inode(pub(super) u32);

/// The inode of the root directory.
pub(super) const ROOT: Inode = Inode(0);

/// The target of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) inode: Inode,
    pub(super) kind: EntryKind,
}

type Tree = BTreeMap<Inode, BTreeMap<Arc<str>, Link>>;

/// One directory entry and its target after a change.
#[derive(Clone, Debug)]
struct Part {
    directory: Inode,
    name: Arc<str>,
    link: Option<Link>,
    synced: bool,
}

/// An atomic directory change that is not durable yet.
#[derive(Clone, Debug)]
struct Change {
    sequence: u64,
    parts: Vec<Part>,
    /// The directory that it removes. The change is ordered after all changes inside that directory.
    removed: Option<Inode>,
}

#[derive(Clone, Debug)]
pub(super) struct Names {
    written: Tree,
    durable: Tree,
    changes: Vec<Change>,
    /// Whether a hard link was ever created. If not, link counting is skipped.
    has_links: bool,
}

impl Names {
    pub(super) fn new() -> Names {
        let root = Tree::from([(ROOT, BTreeMap::new())]);
        Names { written: root.clone(), durable: root, changes: Vec::new(), has_links: false }
    }

    /// Resolves a name, which may have the form `directory/file`.
    pub(super) fn get(&self, directory: Inode, name: &str) -> Result<Link, Errno> {
        let Some((above, name)) = name.split_once('/') else {
            return self.entries(directory)?.get(name).copied().ok_or(Errno::NOENT);
        };
        let above = self.get(directory, above)?;
        match above.kind {
            EntryKind::Directory => self.get(above.inode, name),
            EntryKind::Symlink => Err(Errno::LOOP),
            EntryKind::File | EntryKind::Other => Err(Errno::NOTDIR),
        }
    }

    pub(super) fn entries(&self, directory: Inode) -> Result<&BTreeMap<Arc<str>, Link>, Errno> {
        self.written.get(&directory).ok_or(Errno::NOENT)
    }

    /// Resolves a path from the root, in the current or the durable tree.
    pub(super) fn find(&self, path: &str, durable: bool) -> Option<Link> {
        let tree = if durable { &self.durable } else { &self.written };
        let mut at = Link { inode: ROOT, kind: EntryKind::Directory };
        for name in path.split('/').filter(|name| !name.is_empty() && *name != ".") {
            at = *tree.get(&at.inode)?.get(name)?;
        }
        Some(at)
    }

    /// Adds a directory entry.
    pub(super) fn add(&mut self, sequence: u64, directory: Inode, name: &str, link: Link) -> Result<(), Errno> {
        if self.entries(directory)?.contains_key(name) {
            return Err(Errno::EXIST);
        }
        if link.kind == EntryKind::Directory {
            self.written.insert(link.inode, BTreeMap::new());
        }
        self.change(sequence, &[(directory, name, Some(link))], None);
        Ok(())
    }

    /// Creates a hard link.
    pub(super) fn link(&mut self, sequence: u64, from: (Inode, &str), to: (Inode, &str)) -> Result<Link, Errno> {
        let link = self.get(from.0, from.1)?;
        if link.kind == EntryKind::Directory {
            return Err(Errno::PERM);
        }
        self.has_links = true;
        self.add(sequence, to.0, to.1, link)?;
        Ok(link)
    }

    /// A file's hard link count.
    pub(super) fn links(&self, inode: Inode) -> usize {
        let names = || self.written.values().flat_map(BTreeMap::values);
        if self.has_links { names().filter(|link| link.inode == inode).count() } else { 1 }
    }

    /// Unlinks a file and returns the entry's target.
    pub(super) fn unlink(&mut self, sequence: u64, directory: Inode, name: &str) -> Result<Link, Errno> {
        let link = self.get(directory, name)?;
        if link.kind == EntryKind::Directory {
            return Err(Errno::ISDIR);
        }
        self.change(sequence, &[(directory, name, None)], None);
        Ok(link)
    }

    /// Removes an empty directory.
    pub(super) fn remove_directory(&mut self, sequence: u64, directory: Inode, name: &str) -> Result<(), Errno> {
        let link = self.get(directory, name)?;
        if link.kind != EntryKind::Directory {
            return Err(Errno::NOTDIR);
        }
        if !self.entries(link.inode)?.is_empty() {
            return Err(Errno::NOTEMPTY);
        }
        self.written.remove(&link.inode);
        self.change(sequence, &[(directory, name, None)], Some(link.inode));
        Ok(())
    }

    /// Renames, replacing a file or an empty directory that has the new name.
    pub(super) fn rename(&mut self, sequence: u64, from: (Inode, &str), to: (Inode, &str)) -> Result<(), Errno> {
        let link = self.get(from.0, from.1)?;
        let replaced = self.entries(to.0)?.get(to.1).copied();
        if link.kind == EntryKind::Directory && self.is_below(to.0, link.inode) {
            return Err(Errno::INVAL);
        }
        let mut removed = None;
        if let Some(replaced) = replaced {
            match (link.kind, replaced.kind) {
                _ if replaced.inode == link.inode => return Ok(()),
                (EntryKind::Directory, EntryKind::Directory) if !self.entries(replaced.inode)?.is_empty() => {
                    return Err(Errno::NOTEMPTY);
                }
                (EntryKind::Directory, EntryKind::Directory) => removed = Some(replaced.inode),
                (EntryKind::Directory, _) => return Err(Errno::NOTDIR),
                (_, EntryKind::Directory) => return Err(Errno::ISDIR),
                _ => {}
            }
        }
        removed.iter().for_each(|inode| drop(self.written.remove(inode)));
        self.change(sequence, &[(from.0, from.1, None), (to.0, to.1, Some(link))], removed);
        Ok(())
    }

    /// True when `inode` is `above` or lies in it.
    fn is_below(&self, inode: Inode, above: Inode) -> bool {
        let Some(entries) = self.written.get(&above) else { return false };
        inode == above || entries.values().any(|link| self.is_below(inode, link.inode))
    }

    fn change(&mut self, sequence: u64, parts: &[(Inode, &str, Option<Link>)], removed: Option<Inode>) {
        let part = |&(directory, name, link): &(Inode, &str, Option<Link>)| {
            let name: Arc<str> = Arc::from(name);
            Part { directory, name, link, synced: false }
        };
        let change = Change { sequence, parts: parts.iter().map(part).collect(), removed };
        apply(&mut self.written, &change);
        self.changes.push(change);
    }

    /// Makes a directory's changes up to and including `through` durable, along with those that they depend on.
    pub(super) fn sync(&mut self, directory: Inode, through: u64) {
        let mut persisted: Vec<bool> = Vec::with_capacity(self.changes.len());
        for change in &mut self.changes {
            let covered = change.sequence <= through;
            let parts = change.parts.iter_mut().filter(|part| covered && part.directory == directory);
            parts.for_each(|part| part.synced = true);
            persisted.push(change.parts.iter().all(|part| part.synced));
        }
        self.keep_dependencies(&mut persisted);
        self.persist(&persisted);
    }

    /// Makes all changes up to sequence number `through` durable.
    pub(super) fn sync_all(&mut self, through: u64) {
        let persisted = Vec::from_iter(self.changes.iter().map(|change| change.sequence <= through));
        self.persist(&persisted);
    }

    /// Adds to `kept` the earlier changes that a kept one depends on: those to the same name, and those inside a
    /// removed directory. Otherwise a crash could leave a directory under two names (`a -> b` lost and `b -> c` kept),
    /// or lose a file that was moved out of a directory before its removal.
    pub(super) fn keep_dependencies(&self, kept: &mut [bool]) {
        let mut names: BTreeSet<(Inode, &str)> = BTreeSet::new();
        let mut removed: BTreeSet<Inode> = BTreeSet::new();
        for (change, kept) in self.changes.iter().zip(kept).rev() {
            let name_is_needed = change.parts.iter().any(|part| names.contains(&(part.directory, &*part.name)));
            let was_inside = change.parts.iter().any(|part| removed.contains(&part.directory));
            *kept |= name_is_needed || was_inside;
            if *kept {
                names.extend(change.parts.iter().map(|part| (part.directory, &*part.name)));
                removed.extend(change.removed);
            }
        }
    }

    fn persist(&mut self, persisted: &[bool]) {
        let mut persisted = persisted.iter();
        let changes = std::mem::take(&mut self.changes);
        for change in changes {
            if persisted.next() == Some(&true) {
                apply(&mut self.durable, &change);
            } else {
                self.changes.push(change);
            }
        }
    }

    /// The sequence numbers of the unsynced changes, in order.
    pub(super) fn unsynced(&self) -> impl Iterator<Item = u64> {
        self.changes.iter().map(|change| change.sequence)
    }

    /// Completes a power failure by keeping only the changes in `kept`, which must include their dependencies.
    pub(super) fn finish_power_failure(&mut self, kept: &[bool]) {
        self.persist(kept);
        self.changes.clear();
        let mut reached = Tree::new();
        collect(&self.durable, ROOT, &mut reached);
        self.written = reached.clone();
        self.durable = reached;
    }

    /// Makes one change and its dependencies durable, for tests that edit the disk directly.
    pub(super) fn persist_one(&mut self, sequence: u64) {
        let mut persisted: Vec<bool> = self.changes.iter().map(|change| change.sequence == sequence).collect();
        self.keep_dependencies(&mut persisted);
        self.persist(&persisted);
    }

    /// Every inode that a current, durable or pending entry refers to.
    pub(super) fn named(&self) -> BTreeSet<Inode> {
        let trees = self.written.values().chain(self.durable.values()).flat_map(BTreeMap::values);
        let between = self.changes.iter().flat_map(|change| change.parts.iter().filter_map(|part| part.link.as_ref()));
        trees.chain(between).map(|link| link.inode).collect()
    }

    /// Every file, with its path, in path order.
    pub(super) fn files(&self) -> Vec<(String, Inode)> {
        let mut files = Vec::new();
        self.walk(ROOT, "", &mut files);
        files.sort();
        files
    }

    fn walk(&self, directory: Inode, prefix: &str, files: &mut Vec<(String, Inode)>) {
        for (name, link) in self.written.get(&directory).into_iter().flatten() {
            match link.kind {
                EntryKind::Directory => self.walk(link.inode, &format!("{prefix}{name}/"), files),
                EntryKind::File => files.push((format!("{prefix}{name}"), link.inode)),
                EntryKind::Symlink | EntryKind::Other => {}
            }
        }
    }
}

fn apply(tree: &mut Tree, change: &Change) {
    for part in &change.parts {
        let entries = tree.entry(part.directory).or_default();
        match part.link {
            Some(link) => drop(entries.insert(part.name.clone(), link)),
            None => drop(entries.remove(&part.name)),
        }
    }
    if let Some(removed) = change.removed {
        tree.remove(&removed);
    }
}

/// Copies the tree reachable from `directory`. A directory whose own entry was not durable is lost with its contents.
fn collect(tree: &Tree, directory: Inode, reached: &mut Tree) {
    let entries = tree.get(&directory).cloned().unwrap_or_default();
    let below: Vec<Inode> =
        entries.values().filter(|link| link.kind == EntryKind::Directory).map(|link| link.inode).collect();
    reached.insert(directory, entries);
    below.into_iter().for_each(|inode| collect(tree, inode, reached));
}
