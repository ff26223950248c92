//! A minimal block I/O loop, used by the benchmark as the raw baseline on the same file system.
//!
//! It has one buffer, and a fixed block size and queue depth. It falls back as the store does: from a registered buffer
//! to an unregistered one, and from io_uring to blocking system calls. It is not a [`crate::Disk`] and the engine does
//! not use it. Short transfers are errors.
//!
//! Invariants cited by the unsafe code:
//! 1. **Lifetime.** The queue's owner also owns the buffer and files, and a loop returns only with nothing in flight.
//!    If the ring fails with transfers in flight, the buffer is never unmapped.
//! 2. **One operation per slot.** A slot's part of the buffer is reused only after its previous completion is reaped.

mod ring;
mod threads;
mod transfer;

use crate::buffer::{BLOCK, Buffer, Pool};
use crate::error::{DiskError, OperationKind};
use crate::host::Backend;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use ring::{Ring, errno_of};
use rustix::fd::OwnedFd;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use threads::Threads;
use transfer::{Completion, Kind, Transfer};

/// Files are filled with large writes, two at a time, before they are measured.
const FILL: Shape = Shape { block: 1 << 20, depth: 2 };

/// The minimum arena size, so that it gets huge pages like the store's. With small pages a transfer needs one
/// scatter-gather segment per page, which is several times as expensive for the drive.
const ARENA_BYTES_MIN: usize = 4 << 20;

/// The transfer size and queue depth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Bytes of each transfer: a multiple of [`BLOCK`].
    pub block: usize,
    /// Transfers in flight.
    pub depth: usize,
}

/// Counters for one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Transfers that completed.
    pub transfers: u64,
    /// Calls of `io_uring_enter`; 0 on the POSIX backend.
    pub enters: u64,
}

/// A block of one of the files.
#[derive(Clone, Copy)]
struct BlockAddress {
    file: u32,
    position: u64,
}

/// When the thread wakes to reap completions.
#[derive(Clone, Copy)]
enum Wake {
    /// After the first completion.
    First,
    /// After all completions, so that a round over many files waits only once.
    All,
}

enum Queue {
    Ring(Box<Ring>),
    Threads(Threads),
}

/// Files, a buffer and a queue of transfers between them. Only the creating thread may drive it.
pub struct BareRing {
    // Dropped first, so that nothing is in flight when the files and the buffer are dropped.
    queue: Queue,
    files: Arc<[OwnedFd]>,
    pool: Pool,
    _buffer: Buffer,
    /// The buffer's start. Transfers in flight own parts of the buffer, so no slice may cover all of it.
    memory: *mut u8,
    shape: Shape,
    path: String,
    direct: bool,
    in_flight: usize,
    started: Vec<Instant>,
}

impl Drop for BareRing {
    fn drop(&mut self) {
        if self.in_flight > 0 {
            std::mem::forget(self.pool.clone()); // Invariant 1.
        }
    }
}

impl BareRing {
    /// Creates, fills and syncs a file of `length` bytes (rounded up to 1 MiB), so that durable writes to it have their
    /// steady-state cost. Uses direct I/O where supported.
    ///
    /// # Errors
    /// Any I/O error, including if the file exists.
    pub fn create(path: &Path, length: u64, shape: Shape) -> Result<BareRing, DiskError> {
        BareRing::create_many(&[path.to_owned()], length.next_multiple_of(FILL.block as u64), shape)
    }

    /// Like [`BareRing::create`], for each of `paths`. `length` must be a multiple of [`BLOCK`].
    ///
    /// # Errors
    /// Any I/O error, including if a file exists.
    pub fn create_many(paths: &[PathBuf], length: u64, shape: Shape) -> Result<BareRing, DiskError> {
        // Use the largest write size that divides the length, so that no write extends the file.
        let piece = (FILL.block as u64).min(1 << length.trailing_zeros());
        let access = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        let mut fill = BareRing::open_with(paths, access, Shape { block: piece as usize, ..FILL })?;
        let at = |file: usize, kind| move |errno| DiskError::new(kind, paths[file].display().to_string(), errno);
        for file in 0..paths.len() {
            match rustix::fs::fallocate(&fill.files[file], FallocateFlags::empty(), 0, length) {
                Err(Errno::OPNOTSUPP) => {} // The writes allocate it.
                allocated => allocated.map_err(at(file, OperationKind::Allocate))?,
            }
            let addresses =
                (0..length).step_by(piece as usize).map(|position| BlockAddress { file: file as u32, position });
            fill.run(Kind::Write { durable: false }, Wake::First, addresses, |_| {})?;
        }
        // Without this sync, the first durable write would pay for everything that was written here.
        for (file, written) in fill.files.iter().enumerate() {
            rustix::fs::fsync(written).map_err(at(file, OperationKind::Sync))?;
        }
        drop(fill);
        BareRing::open_with(paths, OFlags::RDWR, shape)
    }

    /// Opens a fully written file for reading and writing.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn reopen(path: &Path, shape: Shape) -> Result<BareRing, DiskError> {
        BareRing::open_with(&[path.to_owned()], OFlags::RDWR, shape)
    }

    /// Opens a file for reading, with direct I/O where supported.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn open(path: &Path, shape: Shape) -> Result<BareRing, DiskError> {
        BareRing::open_with(&[path.to_owned()], OFlags::RDONLY, shape)
    }

    /// Whether the files use direct I/O.
    #[must_use]
    pub fn direct(&self) -> bool {
        self.direct
    }

    /// The backend in use: [`Backend::Uring`] or [`Backend::Posix`].
    #[must_use]
    pub fn backend(&self) -> Backend {
        match self.queue {
            Queue::Ring(_) => Backend::Uring,
            Queue::Threads(_) => Backend::Posix,
        }
    }

    /// Whether the buffer is registered with io_uring, which the limit on locked memory can prevent.
    #[must_use]
    pub fn has_registered_buffer(&self) -> bool {
        matches!(&self.queue, Queue::Ring(ring) if ring.has_registered_buffer())
    }

    /// Writes a block with `RWF_DSYNC` at each of `positions` and passes each latency to `seen`. Takes the next
    /// position whenever a transfer completes, and returns when all are done.
    ///
    /// # Errors
    /// The first failed or short transfer, once all others have completed.
    pub fn write_loop(
        &mut self,
        positions: impl Iterator<Item = u64>,
        seen: impl FnMut(Duration),
    ) -> Result<Tally, DiskError> {
        self.run(Kind::Write { durable: true }, Wake::First, of_one_file(positions), seen)
    }

    /// Writes the block at `position` in every file, up to the queue depth at once, with `RWF_DSYNC` if `durable`.
    ///
    /// # Errors
    /// As [`BareRing::write_loop`].
    pub fn write_round(&mut self, position: u64, durable: bool) -> Result<Tally, DiskError> {
        let files = self.files.len() as u32;
        let addresses = (0..files).map(|file| BlockAddress { file, position });
        self.run(Kind::Write { durable }, Wake::All, addresses, |_| {})
    }

    /// Like [`BareRing::write_loop`], but reads.
    ///
    /// # Errors
    /// As [`BareRing::write_loop`].
    pub fn read_loop(
        &mut self,
        positions: impl Iterator<Item = u64>,
        seen: impl FnMut(Duration),
    ) -> Result<Tally, DiskError> {
        self.run(Kind::Read, Wake::First, of_one_file(positions), seen)
    }

    /// Like [`BareRing::read_loop`], but also passes each block to `inspect`, whose time counts as latency.
    ///
    /// # Errors
    /// As [`BareRing::write_loop`].
    pub fn inspect_loop(
        &mut self,
        positions: impl Iterator<Item = u64>,
        inspect: impl FnMut(&[u8]),
        seen: impl FnMut(Duration),
    ) -> Result<Tally, DiskError> {
        self.run_inspecting(Kind::Read, Wake::First, of_one_file(positions), inspect, seen)
    }

    fn open_with(paths: &[PathBuf], access: OFlags, shape: Shape) -> Result<BareRing, DiskError> {
        assert!(shape.depth > 0 && shape.block > 0 && shape.block.is_multiple_of(BLOCK), "{shape:?} moves no blocks");
        assert!(!paths.is_empty(), "a ring over no file");
        let name = paths[0].display().to_string();
        let setup = |error: std::io::Error| DiskError::new(OperationKind::Setup, name.clone(), errno_of(&error));
        let (mut files, mut direct) = (Vec::with_capacity(paths.len()), true);
        for path in paths {
            let (file, is_direct) = open_file(path, access)?;
            files.push(file);
            direct &= is_direct;
        }
        let bytes = shape.block * shape.depth;
        let pool = Pool::new(bytes.next_power_of_two().max(ARENA_BYTES_MIN)).map_err(setup)?;
        let mut buffer = pool.take(bytes).expect("a new pool fits the buffer");
        fill_with_noise(&mut buffer);
        let files: Arc<[OwnedFd]> = files.into();
        let refused = |errno| DiskError::new(OperationKind::Setup, name.clone(), errno);
        let backend = Backend::Auto.unless_overruled().map_err(|_| refused(Errno::INVAL))?;
        // SAFETY: invariant 1.
        let ring = (backend != Backend::Posix).then(|| unsafe { Ring::new(shape.depth, &files, &mut buffer) });
        let queue = match ring {
            Some(Ok(ring)) => Queue::Ring(Box::new(ring)),
            Some(Err(error)) if backend == Backend::Uring || !allows_fallback(errno_of(&error)) => {
                return Err(setup(error));
            }
            _ => Queue::Threads(Threads::new(shape.depth, files.clone()).map_err(setup)?),
        };
        let memory = buffer.as_mut_ptr();
        let started = vec![Instant::now(); shape.depth];
        Ok(BareRing { queue, files, pool, _buffer: buffer, memory, shape, path: name, direct, in_flight: 0, started })
    }

    fn run(
        &mut self,
        kind: Kind,
        wake: Wake,
        addresses: impl Iterator<Item = BlockAddress>,
        seen: impl FnMut(Duration),
    ) -> Result<Tally, DiskError> {
        self.run_inspecting(kind, wake, addresses, |_| {}, seen)
    }

    fn run_inspecting(
        &mut self,
        kind: Kind,
        wake: Wake,
        mut addresses: impl Iterator<Item = BlockAddress>,
        mut inspect: impl FnMut(&[u8]),
        mut seen: impl FnMut(Duration),
    ) -> Result<Tally, DiskError> {
        assert_eq!(self.in_flight, 0, "a loop that panicked left transfers in flight");
        let mut tally = Tally::default();
        let mut failed = None;
        for slot in 0..self.shape.depth {
            let Some(address) = addresses.next() else { break };
            self.start(kind, slot, address);
        }
        while self.in_flight > 0 {
            let awaited = match wake {
                Wake::First => 1,
                Wake::All => self.in_flight,
            };
            match &mut self.queue {
                Queue::Ring(ring) => {
                    tally.enters += 1;
                    ring.wait(awaited)
                        .map_err(|errno| DiskError::new(OperationKind::Turn, self.path.as_str(), errno))?;
                }
                Queue::Threads(threads) => threads.wait(awaited),
            }
            while let Some(Completion { slot, result }) = self.completed() {
                self.in_flight -= 1;
                tally.transfers += 1;
                // SAFETY: invariant 2: the slot's transfer is complete, and the next has not started.
                inspect(unsafe { std::slice::from_raw_parts(self.memory_of(slot), self.shape.block) });
                seen(self.started[slot].elapsed());
                if result != self.shape.block as i32 {
                    failed.get_or_insert(DiskError::new(kind.kind(), self.path.as_str(), errno_in(result)));
                }
                if failed.is_none()
                    && let Some(address) = addresses.next()
                {
                    self.start(kind, slot, address);
                }
            }
        }
        failed.map_or(Ok(tally), Err)
    }

    fn completed(&mut self) -> Option<Completion> {
        match &mut self.queue {
            Queue::Ring(ring) => ring.completed(),
            Queue::Threads(threads) => threads.completed(),
        }
    }

    fn memory_of(&self, slot: usize) -> *mut u8 {
        self.memory.wrapping_add(slot * self.shape.block)
    }

    fn start(&mut self, kind: Kind, slot: usize, BlockAddress { file, position }: BlockAddress) {
        let transfer = Transfer { kind, slot, file, position, memory: self.memory_of(slot), length: self.shape.block };
        self.started[slot] = Instant::now();
        // SAFETY: invariants 1 and 2: the slot's memory outlives the transfer, and no other operation has it.
        unsafe {
            match &mut self.queue {
                Queue::Ring(ring) => ring.start(&transfer),
                Queue::Threads(threads) => threads.start(transfer),
            }
        }
        self.in_flight += 1;
    }
}

/// Whether io_uring is denied, missing or out of locked memory, which is when the store falls back too.
fn allows_fallback(errno: Errno) -> bool {
    matches!(errno, Errno::PERM | Errno::ACCESS | Errno::NOSYS | Errno::NOMEM)
}

fn of_one_file(positions: impl Iterator<Item = u64>) -> impl Iterator<Item = BlockAddress> {
    positions.map(|position| BlockAddress { file: 0, position })
}

/// Opens a file for direct I/O, or buffered if the file system rejects that.
fn open_file(path: &Path, access: OFlags) -> Result<(OwnedFd, bool), DiskError> {
    let access = access | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    let opened = match rustix::fs::open(path, access | OFlags::DIRECT, mode) {
        Ok(file) => Ok((file, true)),
        // The rejected open may have created the file.
        Err(Errno::INVAL) => rustix::fs::open(path, access - OFlags::EXCL, mode).map(|file| (file, false)),
        Err(errno) => Err(errno),
    };
    opened.map_err(|errno| DiskError::new(OperationKind::Open, path.display().to_string(), errno))
}

/// Fills `bytes` from a fixed seed with data that no drive or hypervisor can compress or deduplicate.
fn fill_with_noise(bytes: &mut [u8]) {
    SplitMix64::seed_from_u64(0).fill_bytes(bytes);
}

/// The errno of an incomplete transfer. A short transfer counts as `EIO`, since it invalidates the baseline.
fn errno_in(result: i32) -> Errno {
    if result < 0 { Errno::from_raw_os_error(-result) } else { Errno::IO }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: Shape = Shape { block: 2 * BLOCK, depth: 2 };

    #[test]
    fn every_position_is_transferred_and_timed_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let mut ring = BareRing::create(&path, 3 << 20, SHAPE).expect("a ring");
        assert_eq!(path.metadata().expect("the file").len(), 3 << 20);
        let mut seen = 0;
        let tally = ring.write_loop((0..5).map(|block| block * 8192), |_| seen += 1).expect("writes");
        assert_eq!((tally.transfers, seen), (5, 5));
        drop(ring);
        let mut ring = BareRing::open(&path, SHAPE).expect("a ring");
        assert_eq!(ring.read_loop((0..3 << 20).step_by(8192), |_| {}).expect("reads").transfers, 384);
    }

    #[test]
    fn inspection_sees_the_bytes_that_were_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        std::fs::write(&path, [[1; 8192], [2; 8192], [3; 8192]].concat()).expect("a file");
        let (mut ring, mut blocks) = (BareRing::open(&path, SHAPE).expect("a ring"), Vec::new());
        ring.inspect_loop((0..3 * 8192).step_by(8192), |block| blocks.push(block.to_vec()), |_| {}).expect("reads");
        blocks.sort();
        assert_eq!(blocks, [[1; 8192], [2; 8192], [3; 8192]]);
    }

    #[test]
    fn a_round_writes_the_same_block_of_every_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths: Vec<PathBuf> = (0..3).map(|file| directory.path().join(format!("file-{file}"))).collect();
        // Fewer in flight than there are files.
        let mut ring = BareRing::create_many(&paths, 96 << 10, SHAPE).expect("a ring");
        for (at, durable) in [(0, false), (8192, true)] {
            assert_eq!(ring.write_round(at, durable).expect("a round").transfers, 3);
        }
        assert!(paths.iter().all(|path| path.metadata().expect("the file").len() == 96 << 10));
        drop(ring);
        let mut ring = BareRing::reopen(&paths[2], SHAPE).expect("a ring");
        assert_eq!(ring.write_loop([0].into_iter(), |_| {}).expect("a write").transfers, 1);
        assert_eq!(ring.read_loop([0].into_iter(), |_| {}).expect("a read").transfers, 1);
    }

    #[test]
    fn a_short_transfer_fails_and_the_ring_stays_usable() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let mut ring = BareRing::create(&path, 1 << 20, SHAPE).expect("a ring");
        let error = ring.read_loop([0, 1 << 20, 8192].into_iter(), |_| {}).expect_err("a read past the end");
        assert_eq!((error.kind, error.errno), (OperationKind::Read, Errno::IO));
        assert_eq!(ring.read_loop([0, 8192].into_iter(), |_| {}).expect("reads").transfers, 2);
    }

    #[test]
    fn without_io_uring_blocking_calls_move_the_same_blocks() {
        strandline_testkit::seccomp::deny_io_uring();
        let directory = tempfile::tempdir().expect("a directory");
        for depth in [1, 2] {
            let path = directory.path().join(depth.to_string());
            let ring = BareRing::create(&path, 1 << 20, Shape { depth, ..SHAPE }).expect("a baseline");
            assert_eq!((ring.backend(), ring.has_registered_buffer()), (Backend::Posix, false));
        }
        every_position_is_transferred_and_timed_once();
        inspection_sees_the_bytes_that_were_read();
        a_round_writes_the_same_block_of_every_file();
        a_short_transfer_fails_and_the_ring_stays_usable();
    }

    #[test]
    fn a_ring_works_without_registering_anything() {
        if !strandline_testkit::has_io_uring() {
            return;
        }
        strandline_testkit::seccomp::refuse(libc::SYS_io_uring_register as u32, libc::ENOMEM);
        let directory = tempfile::tempdir().expect("a directory");
        let ring = BareRing::create(&directory.path().join("file"), 1 << 20, SHAPE).expect("a baseline");
        assert!(!ring.has_registered_buffer());
        inspection_sees_the_bytes_that_were_read();
        a_round_writes_the_same_block_of_every_file();
    }

    #[test]
    fn a_file_that_exists_is_never_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        std::fs::write(&path, "precious").expect("a file");
        let error = BareRing::create(&path, 1 << 20, SHAPE).err().expect("a refusal");
        assert_eq!((error.kind, error.errno), (OperationKind::Open, Errno::EXIST));
        assert_eq!(std::fs::read(&path).expect("the file"), b"precious");
    }
}
