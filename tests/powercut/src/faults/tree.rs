//! An in-memory file tree that tracks both the current and the durable state of each file and directory.

use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use strandline_testkit::Random;

/// The unit of data loss, in bytes.
const BLOCK: usize = 4096;

/// The node number of the root directory.
pub(crate) const ROOT: u64 = 0;

type Names = BTreeMap<OsString, u64>;

/// Node numbers are never reused.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    nodes: BTreeMap<u64, Node>,
    next: u64,
}

/// A file or a directory.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    File(Content),
    Directory {
        /// The current entries.
        now: Names,
        /// The entries that survive a power cut.
        durable: Names,
        parent: u64,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// The bytes that reads return.
    pub now: Vec<u8>,
    /// The bytes that survive a power cut.
    pub durable: Vec<u8>,
}

/// How much unsynced state a power cut loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    All,
    /// A random part: all directory changes or none, and each file block independently.
    Some,
}

pub(crate) type FsResult<T> = Result<T, Errno>;

impl Default for Tree {
    fn default() -> Tree {
        let root = Node::Directory { now: Names::new(), durable: Names::new(), parent: ROOT };
        Tree { nodes: BTreeMap::from([(ROOT, root)]), next: ROOT + 1 }
    }
}

impl Content {
    fn write(into: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if into.len() < end {
            into.resize(end, 0);
        }
        into[offset..end].copy_from_slice(bytes);
    }

    fn lose(&mut self, loss: Loss, random: &mut Random) {
        if loss == Loss::Some {
            let length = if random.one_in(2) { self.now.len() } else { self.durable.len() };
            self.durable.resize(length, 0);
            for (now, durable) in self.now.chunks(BLOCK).zip(self.durable.chunks_mut(BLOCK)) {
                let both = now.len().min(durable.len());
                if now[..both] != durable[..both] && random.one_in(2) {
                    durable[..both].copy_from_slice(&now[..both]);
                }
            }
        }
        self.now.clone_from(&self.durable);
    }
}

impl Tree {
    pub(crate) fn node(&self, number: u64) -> FsResult<&Node> {
        self.nodes.get(&number).ok_or(Errno::NOENT)
    }

    fn file(&mut self, number: u64) -> FsResult<&mut Content> {
        match self.nodes.get_mut(&number) {
            Some(Node::File(content)) => Ok(content),
            Some(Node::Directory { .. }) => Err(Errno::ISDIR),
            None => Err(Errno::NOENT),
        }
    }

    fn names(&self, number: u64) -> FsResult<&Names> {
        match self.node(number)? {
            Node::Directory { now, .. } => Ok(now),
            Node::File(_) => Err(Errno::NOTDIR),
        }
    }

    fn names_mut(&mut self, number: u64) -> FsResult<&mut Names> {
        match self.nodes.get_mut(&number) {
            Some(Node::Directory { now, .. }) => Ok(now),
            Some(Node::File(_)) => Err(Errno::NOTDIR),
            None => Err(Errno::NOENT),
        }
    }

    /// Looks up a name in a directory.
    pub(crate) fn find(&self, directory: u64, name: &OsStr) -> FsResult<u64> {
        self.names(directory)?.get(name).copied().ok_or(Errno::NOENT)
    }

    /// The entries of a directory, in name order.
    pub(crate) fn list(&self, directory: u64) -> FsResult<Vec<(OsString, u64)>> {
        Ok(self.names(directory)?.iter().map(|(name, number)| (name.clone(), *number)).collect())
    }

    /// A node's path below the root, for messages.
    pub(crate) fn path(&self, number: u64) -> String {
        let name_in = |parent: u64| {
            let names = self.names(parent).ok()?;
            names.iter().find_map(|(name, of)| (*of == number).then(|| name.to_string_lossy().into_owned()))
        };
        let parent = match self.nodes.get(&number) {
            Some(Node::Directory { parent, .. }) => Some(*parent),
            _ => self.nodes.keys().copied().find(|parent| name_in(*parent).is_some()),
        };
        match parent.filter(|_| number != ROOT) {
            None => String::new(),
            Some(parent) => format!("{}/{}", self.path(parent), name_in(parent).unwrap_or_else(|| "?".to_owned())),
        }
    }

    /// Creates an empty file.
    pub(crate) fn create(&mut self, directory: u64, name: &OsStr) -> FsResult<u64> {
        self.add(directory, name, Node::File(Content::default()))
    }

    pub(crate) fn create_directory(&mut self, directory: u64, name: &OsStr) -> FsResult<u64> {
        self.add(directory, name, Node::Directory { now: Names::new(), durable: Names::new(), parent: directory })
    }

    fn add(&mut self, directory: u64, name: &OsStr, node: Node) -> FsResult<u64> {
        let number = self.next;
        let names = self.names_mut(directory)?;
        if names.contains_key(name) {
            return Err(Errno::EXIST);
        }
        names.insert(name.to_owned(), number);
        self.nodes.insert(number, node);
        self.next += 1;
        Ok(number)
    }

    /// Removes a file's name. Open handles keep working.
    pub(crate) fn unlink(&mut self, directory: u64, name: &OsStr) -> FsResult<()> {
        self.file(self.find(directory, name)?)?;
        self.names_mut(directory)?.remove(name);
        Ok(())
    }

    /// Removes an empty directory.
    pub(crate) fn remove_directory(&mut self, directory: u64, name: &OsStr) -> FsResult<()> {
        if !self.names(self.find(directory, name)?)?.is_empty() {
            return Err(Errno::NOTEMPTY);
        }
        self.names_mut(directory)?.remove(name);
        Ok(())
    }

    /// Renames an entry, and replaces an existing target unless `exclusive` is set.
    pub(crate) fn rename(&mut self, from: (u64, &OsStr), to: (u64, &OsStr), exclusive: bool) -> FsResult<()> {
        let number = self.find(from.0, from.1)?;
        match self.find(to.0, to.1) {
            Ok(_) if exclusive => return Err(Errno::EXIST),
            Ok(there) => match self.node(there)? {
                Node::Directory { now, .. } if !now.is_empty() => return Err(Errno::NOTEMPTY),
                _ => {}
            },
            Err(_) => drop(self.names(to.0)?),
        }
        self.names_mut(from.0)?.remove(from.1);
        self.names_mut(to.0)?.insert(to.1.to_owned(), number);
        if let Some(Node::Directory { parent, .. }) = self.nodes.get_mut(&number) {
            *parent = to.0;
        }
        Ok(())
    }

    /// Returns fewer than `length` bytes at the end of the file.
    pub(crate) fn read(&mut self, number: u64, offset: u64, length: usize) -> FsResult<Vec<u8>> {
        let now = &self.file(number)?.now;
        let from = (offset as usize).min(now.len());
        Ok(now[from..now.len().min(from + length)].to_vec())
    }

    /// Also updates the durable contents if `durable` is set.
    pub(crate) fn write(&mut self, number: u64, offset: u64, bytes: &[u8], durable: bool) -> FsResult<()> {
        let content = self.file(number)?;
        Content::write(&mut content.now, offset as usize, bytes);
        if durable {
            Content::write(&mut content.durable, offset as usize, bytes);
        }
        Ok(())
    }

    /// Sets a file's length.
    pub(crate) fn resize(&mut self, number: u64, length: u64) -> FsResult<()> {
        self.file(number)?.now.resize(length as usize, 0);
        Ok(())
    }

    /// Implements `fallocate`: extends the file if `grows` is set, and zeroes the span if `zeroes` is set.
    pub(crate) fn allocate(
        &mut self,
        number: u64,
        (offset, length): (u64, u64),
        zeroes: bool,
        grows: bool,
    ) -> FsResult<()> {
        let now = &mut self.file(number)?.now;
        let end = (offset + length) as usize;
        if grows && now.len() < end {
            now.resize(end, 0);
        }
        if zeroes {
            let end = end.min(now.len());
            now[(offset as usize).min(end)..end].fill(0);
        }
        Ok(())
    }

    /// Makes a file durable.
    pub(crate) fn sync(&mut self, number: u64) -> FsResult<()> {
        let content = self.file(number)?;
        content.durable.clone_from(&content.now);
        Ok(())
    }

    /// Makes the entries of all directories durable, like a file system that journals directory changes in order.
    pub(crate) fn sync_names(&mut self) {
        for node in self.nodes.values_mut() {
            if let Node::Directory { now, durable, .. } = node {
                durable.clone_from(now);
            }
        }
    }

    /// Discards a file's unsynced data, as a failed sync does.
    pub(crate) fn drop_dirty(&mut self, number: u64) -> FsResult<()> {
        let content = self.file(number)?;
        content.now.clone_from(&content.durable);
        Ok(())
    }

    /// Discards the unsynced data of all files, as when a drive loses its cache.
    pub(crate) fn drop_all_dirty(&mut self) {
        for node in self.nodes.values_mut() {
            if let Node::File(content) = node {
                content.now.clone_from(&content.durable);
            }
        }
    }

    /// Simulates a power cut. No handle survives it, so unlinked nodes are freed.
    pub(crate) fn cut(&mut self, loss: Loss, random: &mut Random) {
        if loss == Loss::Some && random.one_in(2) {
            self.sync_names();
        }
        for node in self.nodes.values_mut() {
            match node {
                Node::File(content) => content.lose(loss, random),
                Node::Directory { now, durable, .. } => now.clone_from(durable),
            }
        }
        self.prune_after_cut();
    }

    /// Frees the nodes that have no name, now or after a power cut, and are not in use.
    pub(crate) fn free_unlinked(&mut self, is_in_use: impl Fn(u64) -> bool) {
        let (mut found, mut at) = (BTreeSet::from([ROOT]), vec![ROOT]);
        while let Some(number) = at.pop() {
            let Some(Node::Directory { now, durable, .. }) = self.nodes.get(&number) else { continue };
            at.extend(now.values().chain(durable.values()).copied().filter(|inner| found.insert(*inner)));
        }
        self.nodes.retain(|number, _| found.contains(number) || is_in_use(*number));
    }

    /// The number of linked files and directories, and the total file size.
    pub(crate) fn extent(&self) -> (u64, u64) {
        let (mut count, mut bytes, mut at) = (0, 0, vec![ROOT]);
        while let Some(number) = at.pop() {
            match self.nodes.get(&number) {
                Some(Node::Directory { now, .. }) => {
                    count += now.len() as u64;
                    at.extend(now.values());
                }
                Some(Node::File(content)) => bytes += content.now.len() as u64,
                None => {}
            }
        }
        (count, bytes)
    }

    /// After a power cut, frees the nodes that the root no longer reaches, and corrects each directory's parent.
    fn prune_after_cut(&mut self) {
        let mut found = vec![ROOT];
        let mut at = 0;
        while let Some(number) = found.get(at).copied() {
            let inside = self.names(number).map(|names| names.values().copied().collect::<Vec<_>>());
            for inner in inside.unwrap_or_default() {
                found.push(inner);
                if let Some(Node::Directory { parent, .. }) = self.nodes.get_mut(&inner) {
                    *parent = number;
                }
            }
            at += 1;
        }
        found.sort_unstable();
        self.nodes.retain(|number, _| found.binary_search(number).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> &OsStr {
        OsStr::new(name)
    }

    fn file(tree: &mut Tree) -> u64 {
        let file = tree.create(ROOT, name("file")).expect("created");
        tree.sync_names();
        file
    }

    fn after(tree: &Tree, loss: Loss, seed: u64) -> Tree {
        let mut tree = tree.clone();
        tree.cut(loss, &mut Random::salted(seed, 0));
        tree
    }

    #[test]
    fn what_was_synced_outlives_a_cut_and_what_was_not_does_not() {
        let mut tree = Tree::default();
        let file = file(&mut tree);
        tree.write(file, 0, b"first", false).expect("written");
        tree.sync(file).expect("synced");
        tree.write(file, 0, b"later", false).expect("written");
        tree.write(file, 5, b"durable", true).expect("written");
        tree.create(ROOT, name("other")).expect("created");
        assert_eq!(tree.read(file, 0, 99).expect("read"), b"laterdurable");
        let mut after = after(&tree, Loss::All, 1);
        assert_eq!(after.read(file, 0, 99).expect("read"), b"firstdurable");
        assert_eq!(after.find(ROOT, name("other")), Err(Errno::NOENT));
    }

    #[test]
    fn partial_loss_drops_whole_unsynced_blocks() {
        let mut tree = Tree::default();
        let file = file(&mut tree);
        tree.allocate(file, (0, 2 * BLOCK as u64), false, true).expect("allocated");
        tree.sync(file).expect("synced");
        tree.write(file, 0, &[7; 2 * BLOCK], false).expect("written");
        let seen: std::collections::BTreeSet<_> = (0..32)
            .map(|seed| {
                let bytes = after(&tree, Loss::Some, seed).read(file, 0, 2 * BLOCK).expect("read");
                assert!(bytes.chunks(BLOCK).all(|block| block.iter().all(|byte| *byte == block[0])));
                (bytes[0], bytes[BLOCK])
            })
            .collect();
        assert_eq!(seen.len(), 4);
    }

    #[test]
    fn a_failed_sync_discards_unsynced_data() {
        let mut tree = Tree::default();
        let file = file(&mut tree);
        tree.write(file, 0, b"good", true).expect("written");
        tree.write(file, 0, b"lost", false).expect("written");
        tree.drop_dirty(file).expect("dropped");
        assert_eq!(tree.read(file, 0, 9).expect("read"), b"good");
        tree.write(file, 4, b"lost", false).expect("written");
        tree.drop_all_dirty();
        assert_eq!(tree.read(file, 0, 9).expect("read"), b"good");
    }

    #[test]
    fn an_unsynced_removal_is_undone_by_a_power_cut() {
        let mut tree = Tree::default();
        let inner = tree.create_directory(ROOT, name("inner")).expect("created");
        let file = tree.create(inner, name("file")).expect("created");
        tree.write(file, 0, b"kept", true).expect("written");
        tree.sync_names();
        tree.unlink(inner, name("file")).expect("removed");
        tree.remove_directory(ROOT, name("inner")).expect("removed");
        let mut after = after(&tree, Loss::All, 1);
        assert_eq!(after.find(ROOT, name("inner")), Ok(inner));
        assert_eq!(after.read(file, 0, 9).expect("read"), b"kept");
    }

    #[test]
    fn directory_operations_follow_posix() {
        let mut tree = Tree::default();
        let inner = tree.create_directory(ROOT, name("inner")).expect("created");
        let file = tree.create(inner, name("file")).expect("created");
        assert_eq!(tree.path(file), "/inner/file");
        assert_eq!(tree.create(inner, name("file")), Err(Errno::EXIST));
        assert_eq!(tree.remove_directory(ROOT, name("inner")), Err(Errno::NOTEMPTY));
        assert_eq!(tree.unlink(ROOT, name("inner")), Err(Errno::ISDIR));
        tree.sync_names();
        tree.rename((inner, name("file")), (ROOT, name("moved")), false).expect("renamed");
        assert_eq!(tree.find(ROOT, name("moved")), Ok(file));
        assert_eq!(after(&tree, Loss::All, 1).find(inner, name("file")), Ok(file));
        tree.create(ROOT, name("other")).expect("created");
        let taken = tree.rename((ROOT, name("other")), (ROOT, name("moved")), true);
        assert_eq!(taken, Err(Errno::EXIST));
        tree.remove_directory(ROOT, name("inner")).expect("removed");
        tree.unlink(ROOT, name("moved")).expect("removed");
        tree.write(file, 0, b"open", false).expect("an open file stays writable");
        tree.sync_names();
        tree.cut(Loss::All, &mut Random::salted(1, 0));
        assert_eq!(tree.node(file).err(), Some(Errno::NOENT));
    }

    #[test]
    fn unlinked_nodes_are_freed_unless_a_power_cut_would_restore_them() {
        let mut tree = Tree::default();
        let inner = tree.create_directory(ROOT, name("inner")).expect("created");
        let (kept, gone) = (tree.create(inner, name("kept")), tree.create(inner, name("gone")));
        let (kept, gone) = (kept.expect("created"), gone.expect("created"));
        tree.write(kept, 0, b"seven b", false).expect("written");
        assert_eq!(tree.extent(), (3, 7));
        tree.unlink(inner, name("gone")).expect("removed");
        tree.free_unlinked(|_| false);
        assert!(tree.node(gone).is_err() && tree.node(kept).is_ok());
        tree.sync_names();
        tree.unlink(inner, name("kept")).expect("removed");
        tree.free_unlinked(|_| false);
        assert!(tree.node(kept).is_ok() && tree.extent() == (1, 0));
        assert_eq!(after(&tree, Loss::All, 1).find(inner, name("kept")), Ok(kept));
    }

    #[test]
    fn allocation_extends_and_zeroes_as_requested() {
        let mut tree = Tree::default();
        let file = file(&mut tree);
        tree.write(file, 0, b"abcdef", false).expect("written");
        tree.allocate(file, (2, 2), true, false).expect("a hole");
        tree.allocate(file, (0, 8), false, true).expect("longer");
        assert_eq!(tree.read(file, 0, 9).expect("read"), b"ab\0\0ef\0\0");
        tree.resize(file, 1).expect("shorter");
        assert_eq!(tree.read(file, 0, 9).expect("read"), b"a");
        assert_eq!(tree.read(file, 5, 9).expect("read"), b"");
    }
}
