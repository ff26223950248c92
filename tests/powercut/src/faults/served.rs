//! Serves an in-memory tree through FUSE and injects faults. The tree can be replaced at any time, after which handles
//! into the old one return ESTALE.

use super::fault::{Counts, DELAY, FailureMode, Fault, Faults, Fired, Kind};
use super::tree::{FsResult, Node, ROOT, Tree};
use crate::clock::{Clock, Time};
use crate::fuse::Fuse;
use crate::server::lock;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, KernelConfig, LockOwner, Mode,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use rustix::fs::FallocateFlags;
use rustix::io::Errno as System;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

/// The largest FUSE write request, in bytes.
const WRITE_MAX: u32 = 1 << 20;

/// Disables the kernel's entry and attribute caches, so that every lookup reaches the server.
const CACHE_TTL: Duration = Duration::ZERO;

/// The size of the file system in blocks of 4,096 bytes.
const BLOCKS: u64 = 1 << 20;

/// Short and torn transfers end at a multiple of this size.
const BLOCK: usize = 4096;

/// The mounted file system, unmounted on drop.
#[derive(Debug)]
pub(crate) struct FaultServer {
    shared: Arc<Mutex<FsState>>,
    // Unmounts on drop.
    _fuse: Fuse,
}

#[derive(Debug)]
struct FsState {
    tree: Tree,
    /// The kernel's lookup count of each node that it may still refer to.
    lookups: BTreeMap<u64, u64>,
    faults: Faults,
    /// Incremented for each new tree, to invalidate the inode numbers of earlier ones.
    generation: u64,
    /// Publishes how often the fault has fired.
    clock: Option<Clock>,
}

impl FaultServer {
    /// Mounts at `point`. Fails without FUSE or permission to mount.
    pub(crate) fn start(point: &Path) -> io::Result<FaultServer> {
        let shared = FsState {
            tree: Tree::default(),
            lookups: BTreeMap::new(),
            faults: Faults::default(),
            generation: 0,
            clock: None,
        };
        let shared = Arc::new(Mutex::new(shared));
        let fuse = Fuse::start(FaultFs(shared.clone()), point)?;
        Ok(FaultServer { shared, _fuse: fuse })
    }

    /// Serves `tree` with `fault` armed. The clock's event count is the number of times that the fault has fired.
    pub(crate) fn start_serving(&self, tree: Tree, fault: Option<Fault>, clock: Option<Clock>) {
        let mut shared = lock(&self.shared);
        shared.faults.arm(fault);
        (shared.tree, shared.clock) = (tree, clock);
        shared.lookups.clear();
        shared.generation += 1;
    }

    /// Disarms the fault.
    pub(crate) fn disarm(&self) {
        lock(&self.shared).faults.disarm();
    }

    /// Arms a fault on the current tree, replacing any earlier fault.
    pub(crate) fn arm(&self, fault: Fault) {
        lock(&self.shared).faults.arm(Some(fault));
    }

    /// How often the most recently armed fault has fired.
    pub(crate) fn times_fired(&self) -> u64 {
        lock(&self.shared).faults.fired().times
    }

    /// The number of files and directories, and the total file size.
    pub(crate) fn extent(&self) -> (u64, u64) {
        lock(&self.shared).tree.extent()
    }

    /// Removes the tree and returns it. Writes that are still in flight are lost.
    pub(crate) fn stop_serving(&self) -> (Tree, Counts, Fired) {
        let mut shared = lock(&self.shared);
        shared.generation += 1;
        let tree = std::mem::take(&mut shared.tree);
        (tree, shared.faults.counts(), shared.faults.fired().clone())
    }
}

struct FaultFs(Arc<Mutex<FsState>>);

/// The effect of an operation on the tree.
type Change<'a, T> = &'a mut dyn FnMut(&mut Tree) -> FsResult<T>;

impl FsState {
    /// Maps an inode number to a node of the current tree.
    fn node_of(&self, number: INodeNo) -> FsResult<u64> {
        match number.0 {
            1 => Ok(ROOT),
            number if number >> 32 == self.generation => Ok(number & u64::from(u32::MAX)),
            _ => Err(System::STALE),
        }
    }

    fn inode_of(&self, number: u64) -> INodeNo {
        INodeNo(if number == ROOT { 1 } else { self.generation << 32 | number })
    }

    fn attributes(&self, number: u64) -> FsResult<FileAttr> {
        let (kind, size, perm) = match self.tree.node(number)? {
            Node::Directory { .. } => (FileType::Directory, 0, 0o700),
            Node::File(content) => (FileType::RegularFile, content.now.len() as u64, 0o600),
        };
        Ok(FileAttr {
            ino: self.inode_of(number),
            size,
            blocks: size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm,
            nlink: 1,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            rdev: 0,
            blksize: BLOCK as u32,
            flags: 0,
        })
    }

    /// The attributes for a reply that gives the kernel a reference to the node.
    fn entry(&mut self, number: u64) -> FsResult<FileAttr> {
        let attributes = self.attributes(number)?;
        *self.lookups.entry(number).or_default() += 1;
        Ok(attributes)
    }

    /// Returns how an operation should fail, if at all. The clock is updated before the caller can see the failure.
    fn inject(&mut self, kind: Kind, at: (u64, Option<&OsStr>)) -> Option<FailureMode> {
        let tree = &self.tree;
        let path = || {
            let name = at.1.map(|name| format!("/{}", name.to_string_lossy()));
            tree.path(at.0) + &name.unwrap_or_default()
        };
        let failure = self.faults.next(kind, path)?;
        if let Some(clock) = &self.clock {
            // Writing a few bytes to an in-memory file cannot fail.
            let _ = clock.set(Time { events: self.faults.fired().times, bytes: 0 });
        }
        Some(failure)
    }
}

fn errno(errno: System) -> Errno {
    Errno::from_i32(errno.raw_os_error())
}

/// Half of a transfer: whole blocks where there are several, else whole sectors.
fn half(length: usize) -> usize {
    let unit = if length > BLOCK { BLOCK } else { 512 };
    length / 2 / unit * unit
}

impl FaultFs {
    /// Applies an operation to the tree, subject to the armed fault.
    fn change<T>(&self, kind: Kind, at: (INodeNo, Option<&OsStr>), change: Change<'_, T>) -> Result<T, Errno> {
        let mut shared = lock(&self.0);
        let number = shared.node_of(at.0).map_err(errno)?;
        let failure = shared.inject(kind, (number, at.1));
        match failure {
            None | Some(FailureMode::Short | FailureMode::Torn(_)) => change(&mut shared.tree),
            Some(FailureMode::Delay) => {
                drop(shared);
                std::thread::sleep(DELAY);
                let mut shared = lock(&self.0);
                shared.node_of(at.0).map_err(errno)?;
                change(&mut shared.tree)
            }
            Some(FailureMode::Errno(errno)) => Err(errno),
            Some(FailureMode::Late) => change(&mut shared.tree).and(Err(System::IO)),
            Some(FailureMode::DropsFile) => shared.tree.drop_dirty(number).and(Err(System::IO)),
            Some(FailureMode::DropsAll) => {
                shared.tree.drop_all_dirty();
                Err(System::IO)
            }
        }
        .map_err(errno)
    }

    /// The entry for a newly created node.
    fn entry(&self, number: u64) -> Result<FileAttr, Errno> {
        lock(&self.0).entry(number).map_err(errno)
    }

    fn stat(&self, number: INodeNo) -> Result<FileAttr, Errno> {
        let shared = lock(&self.0);
        shared.node_of(number).and_then(|number| shared.attributes(number)).map_err(errno)
    }

    /// Writes, subject to the armed fault, and returns the number of bytes written.
    fn write_to(&self, ino: INodeNo, offset: u64, data: &[u8], durable: bool) -> Result<u32, Errno> {
        let kind = if durable { Kind::DurableWrite } else { Kind::Write };
        let mut shared = lock(&self.0);
        let number = shared.node_of(ino).map_err(errno)?;
        let failure = shared.inject(kind, (number, None));
        let written = if matches!(failure, Some(FailureMode::Short | FailureMode::Torn(_))) {
            half(data.len())
        } else {
            data.len()
        };
        let write = |tree: &mut Tree, durable| tree.write(number, offset, &data[..written], durable);
        match failure {
            Some(FailureMode::Errno(error)) => Err(error),
            Some(FailureMode::DropsFile) => shared.tree.drop_dirty(number).and(Err(System::IO)),
            Some(FailureMode::DropsAll) => {
                shared.tree.drop_all_dirty();
                Err(System::IO)
            }
            Some(FailureMode::Late) => write(&mut shared.tree, false).and(Err(System::IO)),
            Some(FailureMode::Torn(error)) => write(&mut shared.tree, false).and(Err(error)),
            Some(FailureMode::Delay) => {
                drop(shared);
                std::thread::sleep(DELAY);
                let mut shared = lock(&self.0);
                shared.node_of(ino).and_then(|_| write(&mut shared.tree, durable))
            }
            Some(FailureMode::Short) | None => write(&mut shared.tree, durable),
        }
        .map(|()| written as u32)
        .map_err(errno)
    }

    fn read_from(&self, ino: INodeNo, (offset, size): (u64, u32), flags: i32) -> Result<Vec<u8>, Errno> {
        let mut shared = lock(&self.0);
        let number = shared.node_of(ino).map_err(errno)?;
        let failure = shared.inject(Kind::Read, (number, None));
        let mut bytes = shared.tree.read(number, offset, size as usize).map_err(errno)?;
        drop(shared);
        match failure {
            Some(FailureMode::Errno(error)) => return Err(errno(error)),
            // An empty read would mean end of file. Without O_DIRECT, io_uring would continue a short read at the
            // wrong offset.
            Some(FailureMode::Short) if is_direct(flags) && half(bytes.len()) > 0 => bytes.truncate(half(bytes.len())),
            Some(FailureMode::Delay) => std::thread::sleep(DELAY),
            _ => {}
        }
        Ok(bytes)
    }
}

/// Bypasses the page cache for every file. Files opened with O_DIRECT already do so, and must not get the flag: the
/// kernel would then complete a short transfer itself, from its original offset.
fn opened(flags: i32) -> FopenFlags {
    if is_direct(flags) { FopenFlags::empty() } else { FopenFlags::FOPEN_DIRECT_IO }
}

fn is_direct(flags: i32) -> bool {
    flags & rustix::fs::OFlags::DIRECT.bits() as i32 != 0
}

fn empty(reply: ReplyEmpty, done: Result<(), Errno>) {
    match done {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}

fn entry(reply: ReplyEntry, found: Result<FileAttr, Errno>) {
    match found {
        Ok(attributes) => reply.entry(&CACHE_TTL, &attributes, Generation(0)),
        Err(errno) => reply.error(errno),
    }
}

fn attributes(reply: ReplyAttr, found: Result<FileAttr, Errno>) {
    match found {
        Ok(attributes) => reply.attr(&CACHE_TTL, &attributes),
        Err(errno) => reply.error(errno),
    }
}

impl Filesystem for FaultFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Settings that the kernel does not support are optional.
        // FUSE_ASYNC_DIO stays off, because it makes the kernel turn a short write into EIO.
        let _ = config.set_max_write(WRITE_MAX);
        let _ = config.set_max_background(64);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut shared = lock(&self.0);
        let found = shared.node_of(parent).and_then(|parent| shared.tree.find(parent, name));
        entry(reply, found.and_then(|number| shared.entry(number)).map_err(errno));
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        let mut shared = lock(&self.0);
        let Ok(number) = shared.node_of(ino) else { return };
        let left = shared.lookups.remove(&number).unwrap_or(0).saturating_sub(lookups);
        if left > 0 {
            shared.lookups.insert(number, left);
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        attributes(reply, self.stat(ino));
    }

    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let Some(size) = changes.size else { return attributes(reply, self.stat(ino)) };
        let number = ino.0 & u64::from(u32::MAX);
        let done = self.change(Kind::Truncate, (ino, None), &mut |tree| tree.resize(number, size));
        attributes(reply, done.and_then(|()| self.stat(ino)));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let at = lock(&self.0).node_of(parent).unwrap_or(u64::MAX);
        let created =
            self.change(Kind::CreateDirectory, (parent, Some(name)), &mut |tree| tree.create_directory(at, name));
        entry(reply, created.and_then(|number| self.entry(number)));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let at = lock(&self.0).node_of(parent).unwrap_or(u64::MAX);
        empty(reply, self.change(Kind::Unlink, (parent, Some(name)), &mut |tree| tree.unlink(at, name)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let at = lock(&self.0).node_of(parent).unwrap_or(u64::MAX);
        let removed = &mut |tree: &mut Tree| tree.remove_directory(at, name);
        empty(reply, self.change(Kind::RemoveDirectory, (parent, Some(name)), removed));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let exclusive = flags.contains(RenameFlags::RENAME_NOREPLACE);
        if flags.contains(RenameFlags::RENAME_EXCHANGE) {
            return reply.error(Errno::EINVAL);
        }
        let node_of = |number| lock(&self.0).node_of(number).unwrap_or(u64::MAX);
        let (from, to) = (node_of(parent), node_of(newparent));
        let renamed = &mut |tree: &mut Tree| tree.rename((from, name), (to, newname), exclusive);
        empty(reply, self.change(Kind::Rename, (parent, Some(name)), renamed));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let at = lock(&self.0).node_of(parent).unwrap_or(u64::MAX);
        let created = self.change(Kind::Create, (parent, Some(name)), &mut |tree| tree.create(at, name));
        match created.and_then(|number| self.entry(number)) {
            Ok(attributes) => reply.created(&CACHE_TTL, &attributes, Generation(0), FileHandle(0), opened(flags.0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.change(Kind::Open, (ino, None), &mut |_| Ok(())) {
            Ok(()) => reply.opened(FileHandle(0), opened(flags.0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.read_from(ino, (offset, size), flags.0) {
            Ok(bytes) => reply.data(&bytes),
            Err(errno) => reply.error(errno),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // The kernel passes RWF_DSYNC as an open flag.
        let durable = flags.0 & rustix::fs::OFlags::DSYNC.bits() as i32 != 0;
        match self.write_to(ino, offset, data, durable) {
            Ok(written) => reply.written(written),
            Err(errno) => reply.error(errno),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // FUSE sends this when a descriptor is closed. It makes nothing durable.
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let number = ino.0 & u64::from(u32::MAX);
        empty(reply, self.change(Kind::Sync, (ino, None), &mut |tree| tree.sync(number)));
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let at = lock(&self.0).node_of(ino).unwrap_or(u64::MAX);
        // Only the first request of a listing counts as an operation.
        let listed = match offset {
            0 => self.change(Kind::List, (ino, None), &mut |tree| tree.list(at)),
            _ => lock(&self.0).tree.list(at).map_err(errno),
        };
        let entries = match listed {
            Ok(entries) => entries,
            Err(errno) => return reply.error(errno),
        };
        let shared = lock(&self.0);
        for (index, (name, number)) in entries.iter().enumerate().skip(offset as usize) {
            let Ok(found) = shared.attributes(*number) else { continue };
            if reply.add(found.ino, index as u64 + 1, found.kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let synced = &mut |tree: &mut Tree| {
            tree.sync_names();
            Ok(())
        };
        let done = self.change(Kind::SyncDirectory, (ino, None), synced);
        // A sync visits every node, so keeping the removed ones would slow a long run down.
        let FsState { tree, lookups, .. } = &mut *lock(&self.0);
        tree.free_unlinked(|number| lookups.contains_key(&number));
        empty(reply, done);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(BLOCKS, BLOCKS / 2, BLOCKS / 2, 1 << 20, 1 << 19, BLOCK as u32, 255, BLOCK as u32);
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = FallocateFlags::from_bits_retain(mode.bits() as u32);
        let known = FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        if !known.contains(mode) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let zeroes = mode.intersects(FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE);
        let grows = !mode.contains(FallocateFlags::KEEP_SIZE);
        let number = ino.0 & u64::from(u32::MAX);
        let allocate = &mut |tree: &mut Tree| tree.allocate(number, (offset, length), zeroes, grows);
        empty(reply, self.change(Kind::Allocate, (ino, None), allocate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use strandline::{Config, Store};

    /// The store probes for direct I/O support instead of judging by the file system's name.
    #[test]
    fn od_08_a_store_on_fuse_uses_direct_io() {
        let temp_dir = crate::fuse::temp_dir().expect("a directory");
        let server = match FaultServer::start(temp_dir.path()) {
            Ok(server) => server,
            Err(error) => return strandline_testkit::skipped(format_args!("nothing can be mounted here: {error}")),
        };
        server.start_serving(Tree::default(), None, None);
        let config = Config::new(temp_dir.path().join("store"));
        for _ in 0..2 {
            let store = Store::open(config.clone()).expect("opened");
            assert!(store.capabilities().direct.effective, "{:?}", store.capabilities());
            store.close().expect("a clean close");
        }
    }

    #[test]
    fn a_removed_file_is_freed_once_it_is_closed() {
        let temp_dir = crate::fuse::temp_dir().expect("a directory");
        let server = match FaultServer::start(temp_dir.path()) {
            Ok(server) => server,
            Err(error) => return strandline_testkit::skipped(format_args!("nothing can be mounted here: {error}")),
        };
        server.start_serving(Tree::default(), None, None);
        let path = temp_dir.path().join("file");
        std::fs::write(&path, "kept").expect("written");
        let number = lock(&server.shared).tree.find(ROOT, OsStr::new("file")).expect("a node");
        let is_freed = || {
            File::open(temp_dir.path()).and_then(|directory| directory.sync_all()).expect("synced");
            lock(&server.shared).tree.node(number).is_err()
        };
        let file = File::open(&path).expect("opened");
        std::fs::remove_file(&path).expect("removed");
        assert!(!is_freed());
        assert_eq!(io::read_to_string(file).expect("read"), "kept");
        // The kernel drops its reference in the background.
        let is_freed_soon = (0..1_000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            is_freed()
        });
        assert!(is_freed_soon);
    }

    #[test]
    fn half_of_a_transfer_is_whole_blocks_or_sectors_and_less_than_all() {
        assert_eq!((half(65_536), half(12_288), half(8_192)), (32_768, 4_096, 4_096));
        assert_eq!((half(4_096), half(1_024), half(512), half(0)), (2_048, 512, 0, 0));
    }
}
