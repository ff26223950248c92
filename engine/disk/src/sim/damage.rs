//! Injects media corruption. It affects the durable bytes and all later versions, so a crash does not undo it.

use super::file::File;
use super::names::{Inode, Link, ROOT};
use super::world::{SimWorld, World};
use crate::disk::EntryKind;
use std::ops::Range;
use std::rc::Rc;

impl SimWorld {
    /// XORs the byte at `position` with `xor`.
    ///
    /// # Panics
    /// If the file does not exist, as do the other corruption methods.
    pub fn corrupt(&self, path: &str, position: u64, xor: u8) {
        self.with_file(path, |file| {
            file.damage(position, 1, |_, bytes| bytes.iter_mut().for_each(|byte| *byte ^= xor))
        });
    }

    /// Overwrites the bytes at `position` with the stale data `former`.
    pub fn stale(&self, path: &str, position: u64, former: &[u8]) {
        let copy = |at: u64, bytes: &mut [u8]| {
            let from = (at - position) as usize;
            bytes.copy_from_slice(&former[from..from + bytes.len()]);
        };
        self.with_file(path, |file| file.damage(position, former.len(), copy));
    }

    /// Moves the file's blocks, as a defragmenter does. Barriers on other files do not cover it until it is synced.
    pub fn relocate(&self, path: &str) {
        let sequence = self.0.borrow_mut().tick();
        self.with_file(path, |file| file.relocate(sequence));
    }

    /// Zeroes a range.
    pub fn zero(&self, path: &str, range: Range<u64>) {
        let length = range.end.saturating_sub(range.start) as usize;
        self.with_file(path, |file| file.damage(range.start, length, |_, bytes| bytes.fill(0)));
    }

    /// Makes reads of the block at `position` fail with `EIO` until it is rewritten.
    pub fn spoil(&self, path: &str, position: u64) {
        self.with_file(path, |file| file.spoil(position));
    }

    /// Makes all blocks of the file readable again.
    pub fn unspoil(&self, path: &str) {
        self.with_file(path, File::unspoil);
    }

    /// Durably sets a file's length, also making its pending changes durable.
    pub fn truncate_file(&self, path: &str, length: u64) {
        self.with_file(path, |file| file.damage_length(length));
    }

    /// Durably unlinks a file.
    pub fn remove_file(&self, path: &str) {
        let mut world = self.0.borrow_mut();
        let (directory, name) = world.parent(path);
        let sequence = world.tick();
        let removed = world.names().unlink(sequence, directory, name);
        world.touch(directory);
        assert!(removed.is_ok(), "there is no file {path}");
        world.names().persist_one(sequence);
        world.forget_unreachable();
    }

    /// Durably copies a file's current contents, replacing the destination.
    pub fn copy_file(&self, from: &str, to: &str) {
        let bytes = self.read_file(from).unwrap_or_else(|| panic!("there is no file {from}"));
        self.put_file(to, &bytes);
    }

    /// Durably creates or replaces a file, creating parent directories.
    pub fn put_file(&self, path: &str, bytes: &[u8]) {
        if self.read_file(path).is_some() {
            self.remove_file(path);
        }
        let mut world = self.0.borrow_mut();
        let (directory, name) = world.parent(path);
        let inode = world.create_entry(directory, name, EntryKind::File);
        world.files.insert(inode, Rc::new(File::durable_of(bytes)));
    }

    /// Durably creates an empty directory and its parents.
    pub fn put_directory(&self, path: &str) {
        self.put_other(path, EntryKind::Directory);
    }

    /// Durably creates a dangling symlink.
    pub fn put_symlink(&self, path: &str) {
        self.put_other(path, EntryKind::Symlink);
    }

    fn put_other(&self, path: &str, kind: EntryKind) {
        let mut world = self.0.borrow_mut();
        let (directory, name) = world.parent(path);
        let _ = world.create_entry(directory, name, kind);
    }

    /// Evicts all clean pages from the page cache, losing data that a failed sync left only there.
    pub fn drop_caches(&self) {
        let mut world = self.0.borrow_mut();
        world.files.values_mut().for_each(|file| Rc::make_mut(file).evict());
    }

    fn with_file(&self, path: &str, change: impl FnOnce(&mut File)) {
        let mut world = self.0.borrow_mut();
        match world.names.find(path, false) {
            Some(link) if link.kind == EntryKind::File => change(world.file(link.inode)),
            _ => panic!("there is no file {path}"),
        }
    }
}

impl World {
    /// Splits a path into its parent directory, which is created if missing, and its last component.
    fn parent<'a>(&mut self, path: &'a str) -> (Inode, &'a str) {
        let mut at = ROOT;
        let (directories, name) = path.rsplit_once('/').unwrap_or(("", path));
        for directory in directories.split('/').filter(|name| !name.is_empty()) {
            at = match self.names.get(at, directory) {
                Ok(link) => link.inode,
                Err(_) => self.create_entry(at, directory, EntryKind::Directory),
            };
        }
        (at, name)
    }

    fn create_entry(&mut self, directory: Inode, name: &str, kind: EntryKind) -> Inode {
        let (inode, sequence) = (self.next_inode(), self.tick());
        let added = self.names().add(sequence, directory, name, Link { inode, kind });
        assert!(added.is_ok(), "{name} cannot be put there: {added:?}");
        self.names().persist_one(sequence);
        self.touch(inode);
        self.touch(directory);
        inode
    }
}
