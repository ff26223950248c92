//! A read-only disk for inspecting a store that another process may have open. It takes no lock, and writes fail with
//! `EROFS`. Operations run sequentially on the calling thread; open several disks for parallelism.

use crate::buffer::{BLOCK, Pool};
use crate::capabilities::Capabilities;
use crate::clock::Now;
use crate::disk::{Access, Disk, Entry, OpenFile, Operation, Space, Stat, Success, Wait};
use crate::doorbell::Doorbell;
use crate::error::{DiskError, OperationKind};
use crate::handle::{Directory, File, Handles};
use crate::host::beneath::open_beneath;
use crate::host::{file_rules, inspect};
use crate::host_clock::HostClock;
use crate::name::Name;
use crate::slot::{InFlight, Slots, Token};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::Path;
use std::rc::Rc;

/// A read-only disk. Clones share it.
#[derive(Clone)]
pub struct ReadDisk(Rc<Inner>);

type Overlay = Vec<(crate::Position, Vec<u8>)>;

struct Inner {
    slots: Slots,
    queue: RefCell<VecDeque<Token>>,
    open: RefCell<BTreeMap<u32, Rc<OwnedFd>>>,
    next: Cell<u32>,
    overlay: RefCell<(String, Overlay)>,
    handles: Handles,
    root: Directory,
    pool: Pool,
    capabilities: Rc<Capabilities>,
}

/// The root's handle number.
const ROOT: u32 = 0;

impl ReadDisk {
    /// Opens `root` with a buffer pool of `arena_bytes`.
    ///
    /// # Errors
    /// Any I/O error, such as `ENOENT` if `root` does not exist.
    pub fn open(root: &Path, arena_bytes: usize) -> Result<ReadDisk, DiskError> {
        let failed = |errno| DiskError::new(OperationKind::Open, root.to_string_lossy(), errno);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::open(root, flags, Mode::empty()).map_err(failed)?;
        let pool =
            Pool::new(arena_bytes).map_err(|error| failed(Errno::from_io_error(&error).unwrap_or(Errno::NOMEM)))?;
        let handles = Handles::default();
        let capabilities = Rc::new(Capabilities { backend: "reader".to_owned(), ..Capabilities::default() });
        Ok(ReadDisk(Rc::new(Inner {
            slots: Slots::default(),
            queue: RefCell::default(),
            overlay: RefCell::default(),
            open: RefCell::new(BTreeMap::from([(ROOT, Rc::new(directory))])),
            next: Cell::new(ROOT + 1),
            root: Directory::new(ROOT, ".".into(), &handles),
            handles,
            pool,
            capabilities,
        })))
    }

    /// Makes reads of the file at `path` return these ranges in place of its own bytes. Replaces any earlier overlay.
    pub fn set_overlay(&self, path: &str, ranges: Overlay) {
        self.0.overlay.replace((path.to_owned(), ranges));
    }

    /// Applies the overlay to `buffer`, whose first `read` bytes came from `at`. Returns its new length.
    fn apply_overlay(&self, path: &str, at: crate::Position, buffer: &mut [u8], mut read: usize) -> usize {
        let (overlaid, ranges) = &*self.0.overlay.borrow();
        for (start, bytes) in ranges.iter().filter(|_| overlaid == path) {
            let [from, to] =
                [*start, start.plus(bytes.len())].map(|end| (end.0.saturating_sub(at.0) as usize).min(buffer.len()));
            buffer[read.min(to)..to].fill(0);
            read = read.max(to);
            if from < to {
                buffer[from..to].copy_from_slice(&bytes[at.0.saturating_sub(start.0) as usize..][..to - from]);
            }
        }
        read
    }

    fn descriptor(&self, number: u32) -> Result<Rc<OwnedFd>, Errno> {
        self.0.open.borrow().get(&number).cloned().ok_or(Errno::BADF)
    }

    fn insert(&self, descriptor: OwnedFd) -> u32 {
        let number = self.0.next.replace(self.0.next.get().wrapping_add(1).max(ROOT + 1));
        self.0.open.borrow_mut().insert(number, Rc::new(descriptor));
        number
    }

    fn complete(&self, token: Token) {
        let slots = &self.0.slots;
        let Some((kind, path)) = slots.with(token, |operation| (operation.kind(), operation.path())) else { return };
        let done = slots.with(token, |operation| self.execute(operation)).unwrap_or(Err(Errno::BADF));
        slots.finish(token, done.map_err(|errno| DiskError::new(kind, path, errno)));
    }

    fn execute(&self, operation: &mut Operation) -> Result<Success, Errno> {
        let path = operation.path();
        match operation {
            Operation::Read { file, buffer, span, position } => {
                let file = self.descriptor(file.number())?;
                let part = file_rules::part(buffer, span, *position)?;
                let read = rustix::io::pread(&*file, &mut *part, position.0)?;
                Ok(Success::Moved(self.apply_overlay(&path, *position, part, read)))
            }
            Operation::Open { directory, name, how: OpenFile::Existing | OpenFile::ToRead, access } => {
                let directory = self.descriptor(directory.number())?;
                let (file, direct) = self.open_file(&directory, name, *access)?;
                let stat = rustix::fs::fstat(&file)?;
                // Extra hard links are harmless, since nothing is written.
                if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
                    return Err(Errno::PERM);
                }
                let number = self.insert(file);
                Ok(Success::File(File::new(number, path, stat.st_size as u64, direct, &self.0.handles).only_to_read()))
            }
            Operation::OpenDirectory { directory, name } => {
                let directory = self.descriptor(directory.number())?;
                let opened = beneath(&directory, name, file_rules::DIRECTORY)?;
                Ok(Success::Directory(Directory::new(self.insert(opened), path, &self.0.handles)))
            }
            Operation::Sleep { duration } => {
                std::thread::sleep(*duration);
                Ok(Success::Done)
            }
            _ => Err(Errno::ROFS),
        }
    }

    /// Opens a file for direct I/O if a test read succeeds, so that reads return what is on the drive.
    fn open_file(&self, directory: &OwnedFd, name: &Name, access: Access) -> Result<(OwnedFd, bool), Errno> {
        // Do not block on a pipe or a device.
        let flags = |direct| file_rules::file_to_read(direct) | OFlags::NONBLOCK | OFlags::NOCTTY;
        if access == Access::Auto
            && let Ok(file) = beneath(directory, name, flags(true))
            && let Some(mut block) = self.0.pool.take(BLOCK)
            && rustix::io::pread(&file, &mut block[..], 0) != Err(Errno::INVAL)
        {
            return Ok((file, true));
        }
        beneath(directory, name, flags(false)).map(|file| (file, false))
    }
}

fn beneath(directory: &OwnedFd, name: &Name, flags: OFlags) -> Result<OwnedFd, Errno> {
    open_beneath(directory, name.as_c_str(), flags, Mode::empty())
}

impl Disk for ReadDisk {
    fn start(&self, operation: Operation) -> InFlight {
        let (token, in_flight) = self.0.slots.begin(operation);
        self.0.queue.borrow_mut().push_back(token);
        in_flight
    }

    fn turn(&self, _wait: Wait) -> Result<(), DiskError> {
        while let Some(number) = self.0.handles.take() {
            self.0.open.borrow_mut().remove(&number);
        }
        // Operations that woken futures start are left for the next turn.
        let queued = std::mem::take(&mut *self.0.queue.borrow_mut());
        queued.into_iter().for_each(|token| self.complete(token));
        Ok(())
    }

    fn take_failed_flush(&self) -> Option<DiskError> {
        None
    }

    fn root(&self) -> Directory {
        self.0.root.clone()
    }

    fn list(&self, directory: &Directory) -> Result<Vec<Entry>, DiskError> {
        let listed = self.descriptor(directory.number()).and_then(|directory| inspect::list(directory.as_fd()));
        listed.map_err(|errno| DiskError::new(OperationKind::List, directory.path().clone(), errno))
    }

    fn stat(&self, directory: &Directory, name: &Name) -> Result<Stat, DiskError> {
        let result =
            self.descriptor(directory.number()).and_then(|within| inspect::stat(within.as_fd(), name.as_c_str()));
        result.map_err(|errno| DiskError::new(OperationKind::Stat, directory.path_of(name.as_str()), errno))
    }

    fn space(&self) -> Result<Space, DiskError> {
        let found = self.descriptor(ROOT).and_then(|root| rustix::fs::fstatvfs(&*root));
        let found = found.map_err(|errno| DiskError::new(OperationKind::Space, ".", errno))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(Space { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }

    fn handles(&self) -> Handles {
        self.0.handles.clone()
    }

    fn pool(&self) -> &Pool {
        &self.0.pool
    }

    fn now(&self) -> Now {
        HostClock::default().now()
    }

    /// Always 0, since a read-only disk creates no uids.
    fn random(&self) -> u128 {
        0
    }

    fn doorbell(&self) -> Doorbell {
        Doorbell::silent()
    }

    fn capabilities(&self) -> Rc<Capabilities> {
        self.0.capabilities.clone()
    }

    fn in_flight(&self) -> usize {
        self.0.slots.flying()
    }
}

impl fmt::Debug for ReadDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadDisk({} open, {} in flight)", self.0.handles.open(), self.in_flight())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::Position;
    use crate::transfer;
    use std::task::{Context, Poll, Waker};

    fn drive<F: Future>(disk: &ReadDisk, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return output;
            }
            disk.turn(Wait::No).expect("a turn");
        }
    }

    #[test]
    fn a_file_is_read_whatever_its_length_and_nothing_can_be_written() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(root.path().join("f"), vec![7; BLOCK + 1]).expect("written");
        let disk = ReadDisk::open(root.path(), 1 << 20).expect("it exists");
        let name = Name::new("f").expect("a valid name");
        let root = disk.root();
        drive(&disk, async {
            let file = transfer::open(&disk, &root, &name, OpenFile::Existing, Access::Auto).await.expect("it exists");
            let buffer = transfer::take_buffer(&disk, 4 * BLOCK).await;
            let (buffer, read) = transfer::read(&disk, &file, buffer, Position(0)).await;
            assert_eq!(read, Ok(BLOCK + 1));
            assert!(buffer[..=BLOCK].iter().all(|byte| *byte == 7));
            let written = transfer::write(&disk, &file, buffer, Position(0), false).await.1;
            assert_eq!(written.expect_err("it only reads").errno, Errno::ROFS);
            let removed = transfer::unlink(&disk, &root, &name).await;
            assert_eq!(removed.expect_err("it only reads").errno, Errno::ROFS);
        });
        disk.turn(Wait::No).expect("a turn");
        assert_eq!(disk.handles().open(), 1, "only the root is left open");
    }

    #[test]
    fn a_link_to_elsewhere_is_not_followed() {
        let root = tempfile::tempdir().expect("a directory");
        std::os::unix::fs::symlink("/etc/hostname", root.path().join("f")).expect("linked");
        let disk = ReadDisk::open(root.path(), 1 << 20).expect("it exists");
        let (root, name) = (disk.root(), Name::new("f").expect("a valid name"));
        let opened = drive(&disk, transfer::open(&disk, &root, &name, OpenFile::Existing, Access::Auto));
        assert_eq!(opened.expect_err("a link").errno, Errno::LOOP);
    }
}
