//! The names of a dry run. A directory is listed on first use, and changes only in memory from then on.

use super::contents::Contents;
use crate::disk::{Entry, EntryKind, Stat};
use crate::host::beneath::open_beneath;
use crate::host::{file_rules, inspect};
use antidote::{Mutex, MutexGuard};
use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::Mode;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicU64, Ordering};

/// The changes of a dry run.
#[derive(Debug)]
pub struct Overlay {
    /// The directory in the root that is changed on disk.
    pub(super) exempt: &'static str,
    tree: Mutex<Tree>,
    bytes: AtomicU64,
    bytes_max: u64,
}

impl Overlay {
    pub(crate) fn new(exempt: &'static str, bytes_max: u64) -> Overlay {
        let root = Node { kind: EntryKind::Directory, origin: Some(c".".to_owned()), entries: None, contents: None };
        Overlay { exempt, tree: Mutex::new(Tree { nodes: vec![root] }), bytes: AtomicU64::new(0), bytes_max }
    }

    /// Whether the changes have outgrown their limit. Every write fails from then on.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    pub(super) fn count(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn tree(&self) -> MutexGuard<'_, Tree> {
        self.tree.lock()
    }
}

/// The index of a [`Node`]. Nodes are never removed, since a handle outlives its name.
pub(super) type NodeId = usize;

pub(super) const ROOT: NodeId = 0;

#[derive(Debug)]
pub(super) struct Node {
    pub kind: EntryKind,
    /// Its path on disk, relative to the root. `None` if the dry run has created it.
    pub origin: Option<CString>,
    /// Those of a directory, once it has been listed.
    entries: Option<BTreeMap<OsString, NodeId>>,
    /// Those of a file, once it has been opened.
    pub contents: Option<Contents>,
}

#[derive(Debug)]
pub(super) struct Tree {
    pub nodes: Vec<Node>,
}

impl Tree {
    pub(super) fn entries(
        &mut self,
        root: BorrowedFd<'_>,
        directory: NodeId,
    ) -> Result<&mut BTreeMap<OsString, NodeId>, Errno> {
        let node = &self.nodes[directory];
        if node.kind != EntryKind::Directory {
            return Err(Errno::NOTDIR);
        }
        if let (Some(origin), None) = (node.origin.clone(), &node.entries) {
            let opened = open_beneath(root, &origin, file_rules::DIRECTORY, Mode::empty())?;
            let mut entries = BTreeMap::new();
            for Entry { name, kind } in inspect::list_own(opened.as_fd())? {
                let path = match directory {
                    ROOT => name.as_bytes().to_vec(),
                    _ => [origin.as_bytes(), name.as_bytes()].join(&b'/'),
                };
                entries.insert(name, self.add(kind, Some(CString::new(path).map_err(|_| Errno::INVAL)?)));
            }
            self.nodes[directory].entries = Some(entries);
        }
        Ok(self.nodes[directory].entries.get_or_insert_default())
    }

    /// Resolves a path of one or more components.
    pub(super) fn find(&mut self, root: BorrowedFd<'_>, mut node: NodeId, path: &str) -> Result<NodeId, Errno> {
        for name in path.split('/') {
            node = *self.entries(root, node)?.get(OsStr::new(name)).ok_or(Errno::NOENT)?;
        }
        Ok(node)
    }

    fn add(&mut self, kind: EntryKind, origin: Option<CString>) -> NodeId {
        self.nodes.push(Node { kind, origin, entries: None, contents: None });
        self.nodes.len() - 1
    }

    pub(super) fn create(
        &mut self,
        root: BorrowedFd<'_>,
        directory: NodeId,
        name: &str,
        kind: EntryKind,
    ) -> Result<NodeId, Errno> {
        let node = self.add(kind, None);
        self.link(root, directory, name, node).map(|()| node)
    }

    pub(super) fn link(
        &mut self,
        root: BorrowedFd<'_>,
        directory: NodeId,
        name: &str,
        node: NodeId,
    ) -> Result<(), Errno> {
        let entries = self.entries(root, directory)?;
        if entries.contains_key(OsStr::new(name)) {
            return Err(Errno::EXIST);
        }
        entries.insert(name.into(), node);
        Ok(())
    }

    /// Removes the name of a file or an empty directory.
    pub(super) fn remove(&mut self, root: BorrowedFd<'_>, directory: NodeId, name: &str) -> Result<(), Errno> {
        let node = self.find(root, directory, name)?;
        if self.nodes[node].kind == EntryKind::Directory && !self.entries(root, node)?.is_empty() {
            return Err(Errno::NOTEMPTY);
        }
        self.entries(root, directory)?.remove(OsStr::new(name));
        Ok(())
    }

    pub(super) fn list(&mut self, root: BorrowedFd<'_>, directory: NodeId) -> Result<Vec<Entry>, Errno> {
        let entries = self.entries(root, directory)?.clone();
        Ok(entries.into_iter().map(|(name, node)| Entry { name, kind: self.nodes[node].kind }).collect())
    }

    pub(super) fn stat(&self, root: BorrowedFd<'_>, node: NodeId) -> Result<Stat, Errno> {
        let Node { kind, origin, contents, .. } = &self.nodes[node];
        let stat = match origin {
            Some(origin) => inspect::stat(root, origin)?,
            None => Stat { kind: *kind, ctime_ms: 0, bytes: 0, allocated_bytes: 0 },
        };
        Ok(Stat { bytes: contents.as_ref().map_or(stat.bytes, Contents::length), ..stat })
    }
}
