//! Serves in-memory disks as the files of a FUSE directory. The server threads access no file except the in-memory
//! clock.

use crate::disk::Disk;
use crate::fuse::Fuse;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use strandline_testkit::Random;

/// The largest FUSE write request, in bytes.
const WRITE_MAX: u32 = 1 << 20;

/// The longest delay of a reply, in microseconds.
const DELAY_US_MAX: u64 = 400;

/// A disk, shared between the server and the test.
pub(crate) type SharedDisk = Arc<Mutex<Disk>>;

/// The served disks, by inode number.
#[derive(Debug, Default)]
struct DiskRegistry {
    disks: Mutex<BTreeMap<u64, SharedDisk>>,
    /// One in this many replies is delayed. 0 disables delays.
    delayed_one_in: AtomicU64,
    requests: AtomicU64,
}

/// The directory of disks. Dropping it unmounts it, so its loop devices must be detached first.
#[derive(Debug)]
pub(crate) struct DiskServer {
    registry: Arc<DiskRegistry>,
    next: u64,
    fuse: Fuse,
}

/// Locks `mutex` and ignores poisoning, since the guarded values are plain data.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DiskServer {
    /// Mounts at `point`. Fails without FUSE or permission to mount.
    pub(crate) fn start(point: &Path) -> io::Result<DiskServer> {
        let registry = Arc::new(DiskRegistry::default());
        let fuse = Fuse::start(DiskFs(registry.clone()), point)?;
        Ok(DiskServer { registry, next: 2, fuse })
    }

    /// Starts serving a disk. Returns its number, its path and a handle.
    pub(crate) fn start_serving(&mut self, disk: Disk) -> (u64, PathBuf, SharedDisk) {
        let (number, disk) = (self.next, Arc::new(Mutex::new(disk)));
        self.next += 1;
        lock(&self.registry.disks).insert(number, disk.clone());
        (number, self.fuse.point().join(number.to_string()), disk)
    }

    /// Stops serving a disk.
    pub(crate) fn stop_serving(&self, number: u64) {
        lock(&self.registry.disks).remove(&number);
    }

    /// Briefly delays one in `times` write replies, so that flushes can overtake them. 0 disables delays.
    pub(crate) fn delay_one_in(&self, times: u64) {
        self.registry.delayed_one_in.store(times, Ordering::Relaxed);
    }
}

struct DiskFs(Arc<DiskRegistry>);

impl DiskFs {
    fn disk(&self, number: u64) -> Option<SharedDisk> {
        lock(&self.0.disks).get(&number).cloned()
    }

    fn attributes(&self, number: u64) -> Option<FileAttr> {
        let (kind, size) = match number {
            1 => (FileType::Directory, 0),
            _ => (FileType::RegularFile, lock(&*self.disk(number)?).image().len()),
        };
        Some(FileAttr {
            ino: INodeNo(number),
            size,
            blocks: size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }

    /// Delays the current reply if it is chosen at random.
    fn delay(&self) {
        let one_in = self.0.delayed_one_in.load(Ordering::Relaxed);
        if one_in == 0 {
            return;
        }
        let mut random = Random::salted(self.0.requests.fetch_add(1, Ordering::Relaxed), 7);
        if random.one_in(one_in) {
            std::thread::sleep(Duration::from_micros(random.below_u64(DELAY_US_MAX)));
        }
    }

    fn write_to(&self, number: u64, offset: u64, data: &[u8]) -> Result<u32, Errno> {
        let disk = self.disk(number).ok_or(Errno::ENOENT)?;
        let (written, event) = lock(&disk).write(offset, data).map_err(|_| Errno::EIO)?;
        if let Some(event) = event {
            self.delay();
            // Record the completion before replying: every flush issued after the reply must cover this write.
            lock(&disk).done(event).map_err(|_| Errno::EIO)?;
        }
        Ok(written as u32)
    }
}

impl Filesystem for DiskFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Settings that the kernel does not support are optional.
        let _ = config.set_max_write(WRITE_MAX);
        let _ = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let _ = config.set_max_background(64);
        Ok(())
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let number = name.to_str().and_then(|name| name.parse().ok()).filter(|number| *number > 1);
        match number.and_then(|number| self.attributes(number)) {
            Some(attributes) => reply.entry(&Duration::ZERO, &attributes, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attributes(ino.0) {
            Some(attributes) => reply.attr(&Duration::ZERO, &attributes),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
        reply.opened(FileHandle(0), flags);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(disk) = self.disk(ino.0) else { return reply.error(Errno::ENOENT) };
        let bytes = lock(&disk).image().read(offset, size as usize);
        reply.data(&bytes);
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.write_to(ino.0, offset, data) {
            Ok(written) => reply.written(written),
            Err(errno) => reply.error(errno),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // FUSE sends this when a descriptor is closed. It makes nothing durable.
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let Some(disk) = self.disk(ino.0) else { return reply.error(Errno::ENOENT) };
        let flushed = lock(&disk).flush();
        match flushed {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        }
    }
}
