//! Read-only queries for tests. They change no state and consume no random numbers.

use super::file::File;
use super::world::{SimWorld, World};
use crate::clock::Now;
use crate::disk::EntryKind;

impl SimWorld {
    /// The path and length of every linked file, sorted by path.
    #[must_use]
    pub fn files(&self) -> Vec<(String, u64)> {
        let world = self.0.borrow();
        let files = world.names.files().into_iter();
        files.map(|(path, inode)| (path, world.files.get(&inode).map_or(0, |file| file.length()))).collect()
    }

    /// A file's contents as seen through the page cache, or `None` if it does not exist.
    #[must_use]
    pub fn read_file(&self, path: &str) -> Option<Vec<u8>> {
        self.0.borrow().view_file(path, false, |file| file.read(0, file.length() as usize, true))
    }

    /// A file's contents after a worst-case power failure, or `None` if its name is not durable.
    #[must_use]
    pub fn durable_file(&self, path: &str) -> Option<Vec<u8>> {
        self.0.borrow().view_file(path, true, File::durable)
    }

    /// Whether all blocks in the range were written and then synced through this file, as a barrier requires.
    #[must_use]
    pub fn is_anchored(&self, path: &str, position: u64, length: usize) -> bool {
        self.0.borrow().view_file(path, false, |file| file.is_anchored(position, length)).unwrap_or(false)
    }

    /// The number of blocks allocated to a file, or 0 if it does not exist.
    #[must_use]
    pub fn allocated_blocks(&self, path: &str) -> usize {
        self.0.borrow().view_file(path, false, File::allocated_blocks).unwrap_or(0)
    }

    /// The IDs of the simulated disks that have this path open.
    #[must_use]
    pub fn holders(&self, path: &str) -> Vec<u32> {
        let world = self.0.borrow();
        let Some(link) = world.names.find(path, false) else { return Vec::new() };
        let mut holders: Vec<u32> =
            world.handles.values().filter(|handle| handle.inode == link.inode).map(|handle| handle.disk).collect();
        holders.sort_unstable();
        holders.dedup();
        holders
    }

    /// Bytes that may still be allocated.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.0.borrow().free_bytes()
    }

    /// Describes each in-flight operation in start order, including those of killed processes.
    #[must_use]
    pub fn pending(&self) -> Vec<String> {
        self.0.borrow().pending_ops.iter().map(ToString::to_string).collect()
    }

    /// The number of operations started, including listings but not sleeps.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.0.borrow().operations
    }

    /// A counter that advances with every change to a file or directory.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.0.borrow().sequence
    }

    /// The total [`SimWorld::loose_changes`] lost to power failures. Snapshots inherit the count.
    #[must_use]
    pub fn lost_changes(&self) -> u64 {
        self.0.borrow().lost
    }

    /// A hash of all events so far. The same seed and calls give the same hash.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.0.borrow().trace.hash()
    }

    /// One line per event since [`SimWorld::keep_trace`] was enabled.
    #[must_use]
    pub fn trace(&self) -> Vec<String> {
        self.0.borrow().trace.lines()
    }

    /// The wall clock and the monotonic clock.
    #[must_use]
    pub fn now(&self) -> Now {
        self.0.borrow().clock.now()
    }
}

impl World {
    fn view_file<R>(&self, path: &str, durable: bool, view: impl FnOnce(&File) -> R) -> Option<R> {
        let link = self.names.find(path, durable).filter(|link| link.kind == EntryKind::File)?;
        self.files.get(&link.inode).map(|file| view(file))
    }
}
