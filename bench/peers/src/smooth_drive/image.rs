//! A FUSE file system that is a single file in memory. One thread receives requests, and another replies when they
//! are due.

use super::queue::{Queue, Speed};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags, KernelConfig, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use memmap2::MmapMut;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// More than a loop device submits, so that requests wait only in the drive's own queue.
const IN_FLIGHT_MAX: u16 = 2_048;
const WRITE_BYTES_MAX: u32 = 1 << 20;

enum Reply {
    Read(ReplyData, Range<usize>),
    Write(ReplyWrite, u32),
    Flush(ReplyEmpty),
}

pub struct Image {
    size: usize,
    memory: Arc<Mutex<MmapMut>>,
    queue: Mutex<Queue>,
    /// In the order of their due times.
    replies: mpsc::Sender<(Instant, Reply)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn reply_when_due(replies: mpsc::Receiver<(Instant, Reply)>, memory: &Mutex<MmapMut>) {
    for (due, reply) in replies {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        match reply {
            Reply::Read(reply, range) => reply.data(&lock(memory)[range]),
            Reply::Write(reply, bytes) => reply.written(bytes),
            Reply::Flush(reply) => reply.ok(),
        }
    }
}

impl Image {
    /// Starts the thread that replies.
    pub fn start(memory: MmapMut, speed: Speed) -> Image {
        let size = memory.len();
        let memory = Arc::new(Mutex::new(memory));
        let (replies, pending) = mpsc::channel();
        let shared = memory.clone();
        std::thread::spawn(move || reply_when_due(pending, &shared));
        Image { size, memory, queue: Mutex::new(Queue::new(speed, Instant::now())), replies }
    }

    fn range(&self, offset: u64, bytes: usize) -> Option<Range<usize>> {
        let start = usize::try_from(offset).ok()?;
        let end = start.checked_add(bytes)?;
        (end <= self.size).then_some(start..end)
    }

    fn reply_at(&self, due: Instant, reply: Reply) {
        let _ = self.replies.send((due, reply)); // A dropped reply fails its request with EIO.
    }
}

impl Filesystem for Image {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let unsupported = |what| io::Error::other(format!("FUSE does not support {what}"));
        // Otherwise the loop device waits for each request before it submits the next.
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| unsupported("asynchronous direct I/O"))?;
        config.set_max_background(IN_FLIGHT_MAX).map_err(|_| unsupported("a deep queue"))?;
        config.set_max_write(WRITE_BYTES_MAX).map_err(|_| unsupported("large writes"))?;
        Ok(())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.size as u64,
            blocks: self.size as u64 / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4_096,
            flags: 0,
        };
        reply.attr(&Duration::from_hours(24), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let due = lock(&self.queue).flush(Instant::now());
        self.reply_at(due, Reply::Flush(reply));
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(range) = self.range(offset, size as usize) else {
            reply.error(Errno::EIO);
            return;
        };
        let due = lock(&self.queue).read(range.len(), Instant::now());
        self.reply_at(due, Reply::Read(reply, range));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Some(range) = self.range(offset, data.len()) else {
            reply.error(Errno::EIO);
            return;
        };
        // Queue it first, so that the copy overlaps its time.
        let due = lock(&self.queue).write(data.len(), Instant::now());
        lock(&self.memory)[range].copy_from_slice(data);
        self.reply_at(due, Reply::Write(reply, data.len() as u32));
    }
}
