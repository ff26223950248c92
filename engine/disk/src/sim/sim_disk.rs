//! The simulated [`Disk`], which models one ring of a process. It owns slots, buffers and handles, but no file data.

use super::SimWorld;
use super::apply::Reply;
use super::effect::{Effect, EntryName, Write};
use super::fault::FaultEffect;
use super::names::Inode;
use super::random::Random;
use super::schedule::Completion;
use super::world::{Options, World};
use crate::buffer::{BLOCK, Pool};
use crate::capabilities::{Barrier, Capabilities, Direct, Drive, Filesystem, Journal, Limits, Ring, WRITE_ZEROES};
use crate::clock::Now;
use crate::disk::{Disk, Entry, EntryKind, Operation, Space, Stat, Success, Wait};
use crate::doorbell::Doorbell;
use crate::error::{DiskError, OperationKind};
use crate::handle::{Directory, File, Handles};
use crate::name::Name;
use crate::placement::Extents;
use crate::position::Position;
use crate::slot::{InFlight, Slots, Token};
use rustix::io::Errno;
use std::cell::RefCell;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// Pools kept for the next process of this thread: mapping an arena costs more than a small crash test.
const SPARE_POOLS_MAX: usize = 8;

thread_local! {
    static SPARE_POOLS: RefCell<Vec<Pool>> = const { RefCell::new(Vec::new()) };
}

/// A disk on a [`SimWorld`]. Clones share it. After its process dies, new operations never complete or take effect, and
/// [`Disk::turn`] fails.
#[derive(Clone)]
pub struct SimDisk(Rc<Inner>);

struct Inner {
    world: SimWorld,
    disk: u32,
    incarnation: u32,
    slots: Slots,
    pool: Pool,
    handles: Handles,
    root: Directory,
    uids: RefCell<Random>,
    capabilities: Rc<Capabilities>,
    block_bytes: usize,
    doorbell: Doorbell,
}

impl SimDisk {
    pub(super) fn new(
        world: SimWorld,
        disk: u32,
        incarnation: u32,
        root: u32,
        random: Random,
        options: &Options,
    ) -> SimDisk {
        let handles = Handles::default();
        let root = Directory::new(root, ".".into(), &handles);
        let pool = pool_of(options.pool_bytes);
        let capabilities = Rc::new(report(pool.largest(), options));
        SimDisk(Rc::new(Inner {
            world,
            disk,
            incarnation,
            slots: Slots::default(),
            pool,
            handles,
            root,
            uids: RefCell::new(random),
            capabilities,
            block_bytes: options.block_bytes,
            doorbell: Doorbell::silent(),
        }))
    }

    /// The machine that it runs on.
    #[must_use]
    pub fn world(&self) -> &SimWorld {
        &self.0.world
    }

    /// The number that identifies this disk in traces.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.0.disk
    }

    /// False once its process has died.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.0.world.0.borrow().incarnation == self.0.incarnation
    }

    /// Closes the handles that were dropped.
    fn close_released(&self) {
        let mut world = self.0.world.0.borrow_mut();
        while let Some(number) = self.0.handles.take() {
            world.handles.remove(&number);
        }
    }

    fn finish(&self, completion: Completion) {
        let Completion { token, kind, path, result } = completion;
        let success = match result {
            Ok(reply) => Ok(self.success(token, &path, reply)),
            Err(errno) => Err(DiskError::new(kind, path, errno)),
        };
        let was_in_flight = self.0.slots.finish(token, success);
        assert!(was_in_flight, "every operation completes once");
    }

    fn success(&self, token: Token, path: &Arc<str>, reply: Reply) -> Success {
        let handles = &self.0.handles;
        match reply {
            Reply::Done => Success::Done,
            Reply::Moved(moved) => Success::Moved(moved),
            Reply::Bytes(bytes) => {
                self.0.slots.with(token, |operation| fill(operation, &bytes));
                Success::Moved(bytes.len())
            }
            Reply::File { number, length, direct, read_only } => {
                let file = File::new(number, path.clone(), length, direct, handles);
                Success::File(if read_only { file.only_to_read() } else { file })
            }
            Reply::Directory { number } => Success::Directory(Directory::new(number, path.clone(), handles)),
        }
    }
}

impl Disk for SimDisk {
    fn start(&self, operation: Operation) -> InFlight {
        if !self.is_alive() {
            return self.0.slots.begin(operation).1;
        }
        self.close_released();
        let mut world = self.0.world.0.borrow_mut();
        let (kind, path) = (operation.kind(), operation.path());
        let effect = effect_of(&operation, &world, self.0.disk);
        let (token, future) = self.0.slots.begin(operation);
        let early = world.start(self.0.disk, token, kind, path, effect);
        drop(world);
        early.into_iter().for_each(|completion| self.finish(completion));
        future
    }

    /// Runs one turn in virtual time. Returns immediately for [`Wait::Event`] with nothing in flight.
    fn turn(&self, wait: Wait) -> Result<(), DiskError> {
        if !self.is_alive() {
            return Err(DiskError::new(OperationKind::Turn, ".", Errno::SHUTDOWN));
        }
        self.close_released();
        let completions = self.0.world.0.borrow_mut().turn(self.0.disk, wait);
        completions.into_iter().for_each(|completion| self.finish(completion));
        Ok(())
    }

    fn take_failed_flush(&self) -> Option<DiskError> {
        self.0.slots.take_failed_flush()
    }

    fn pending_flushes(&self) -> std::ops::Range<u64> {
        self.0.slots.pending_flushes()
    }

    fn root(&self) -> Directory {
        self.0.root.clone()
    }

    fn list(&self, directory: &Directory) -> Result<Vec<Entry>, DiskError> {
        let refuse = |errno| DiskError::new(OperationKind::List, directory.path().clone(), errno);
        if !self.is_alive() {
            return Err(refuse(Errno::SHUTDOWN));
        }
        let mut world = self.0.world.0.borrow_mut();
        world.operations += 1;
        if let Some(FaultEffect::Errno(errno)) = world.faults.fire(OperationKind::List, false, directory.path()) {
            return Err(refuse(errno));
        }
        let inode = inode_of(&world, self.0.disk, directory.number(), directory.path());
        let entries = world.names.entries(inode).map_err(refuse)?;
        Ok(entries.iter().map(|(name, link)| Entry { name: (&**name).into(), kind: link.kind }).collect())
    }

    fn space(&self) -> Result<Space, DiskError> {
        let refuse = |errno| DiskError::new(OperationKind::Space, ".", errno);
        if !self.is_alive() {
            return Err(refuse(Errno::SHUTDOWN));
        }
        let mut world = self.0.world.0.borrow_mut();
        if let Some(FaultEffect::Errno(errno)) = world.faults.fire(OperationKind::Space, false, ".") {
            return Err(refuse(errno));
        }
        Ok(Space { free: world.free_bytes(), total: world.options.capacity })
    }

    fn stat(&self, directory: &Directory, name: &Name) -> Result<Stat, DiskError> {
        let refuse = |errno| DiskError::new(OperationKind::Stat, directory.path_of(name.as_str()), errno);
        if !self.is_alive() {
            return Err(refuse(Errno::SHUTDOWN));
        }
        let mut world = self.0.world.0.borrow_mut();
        world.operations += 1;
        if let Some(FaultEffect::Errno(errno)) =
            world.faults.fire(OperationKind::Stat, false, &directory.path_of(name.as_str()))
        {
            return Err(refuse(errno));
        }
        let inode = inode_of(&world, self.0.disk, directory.number(), directory.path());
        let link = world.names.get(inode, name.as_str()).map_err(refuse)?;
        let ctime_ms = world.changed_ms.get(&link.inode).copied().unwrap_or_default();
        let file = world.files.get(&link.inode).filter(|_| link.kind == EntryKind::File);
        let allocated_bytes = file.map_or(0, |file| (file.allocated_blocks() * crate::BLOCK) as u64);
        Ok(Stat { kind: link.kind, ctime_ms, bytes: file.map_or(0, |file| file.length()), allocated_bytes })
    }

    fn allocated_bytes(&self, file: &File) -> Option<u64> {
        let world = self.is_alive().then(|| self.0.world.0.borrow())?;
        let inode = inode_of(&world, self.0.disk, file.number(), file.path());
        world.files.get(&inode).map(|file| (file.allocated_blocks() * crate::BLOCK) as u64)
    }

    fn commits_in_order(&self) -> bool {
        self.0.world.0.borrow().options.commits_in_order()
    }

    fn written_extents(&self, file: &File, range: std::ops::Range<u64>) -> Extents {
        let Some(world) = self.is_alive().then(|| self.0.world.0.borrow()) else { return Extents::default() };
        let inode = inode_of(&world, self.0.disk, file.number(), file.path());
        world.files.get(&inode).map(|file| file.written_extents(range)).unwrap_or_default()
    }

    fn zeros_from(&self, file: &File) -> Option<Position> {
        let world = self.is_alive().then(|| self.0.world.0.borrow())?;
        let inode = inode_of(&world, self.0.disk, file.number(), file.path());
        world.files.get(&inode).map(|file| Position(file.data_end()))
    }

    fn handles(&self) -> Handles {
        self.0.handles.clone()
    }

    fn pool(&self) -> &Pool {
        &self.0.pool
    }

    fn now(&self) -> Now {
        self.0.world.now()
    }

    fn random(&self) -> u128 {
        let mut uids = self.0.uids.borrow_mut();
        u128::from(uids.next()) << 64 | u128::from(uids.next())
    }

    fn doorbell(&self) -> Doorbell {
        self.0.doorbell.clone()
    }

    fn capabilities(&self) -> Rc<Capabilities> {
        self.0.capabilities.clone()
    }

    fn block_bytes(&self) -> usize {
        self.0.block_bytes
    }

    fn in_flight(&self) -> usize {
        self.0.slots.flying()
    }
}

impl Drop for Inner {
    /// Closes the disk's handles. Its in-flight operations take effect during later turns of other disks.
    fn drop(&mut self) {
        // The world is still borrowed only during a panic, after which it is not used again.
        if let Ok(mut world) = self.world.0.try_borrow_mut()
            && world.incarnation == self.incarnation
        {
            world.handles.retain(|_, handle| handle.disk != self.disk);
            world.pending_ops.abandon(self.disk);
        }
        // Reusing a pool with live buffers would give the next process less memory and break determinism.
        if self.pool.free_bytes() == self.pool.largest() {
            SPARE_POOLS.with_borrow_mut(|spare| {
                if spare.len() < SPARE_POOLS_MAX {
                    spare.push(self.pool.clone());
                }
            });
        }
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimDisk({} of life {})", self.0.disk, self.0.incarnation)
    }
}

fn pool_of(bytes: usize) -> Pool {
    let fits =
        |pool: &Pool| pool.largest() <= bytes && bytes < 2 * pool.largest() && pool.free_bytes() == pool.largest();
    let spare = SPARE_POOLS.with_borrow_mut(|spare| spare.iter().position(fits).map(|index| spare.swap_remove(index)));
    spare.unwrap_or_else(|| Pool::new(bytes).expect("memory for the simulated disk's pool"))
}

fn report(arena_bytes: usize, options: &Options) -> Capabilities {
    let direct = options.direct;
    let reason = if direct { "the simulation allows it" } else { "the test forbids it" };
    let mut fallocate = vec!["allocate".into()];
    fallocate.extend(options.write_zeroes.then(|| WRITE_ZEROES.to_owned()));
    Capabilities {
        backend: "sim".into(),
        fallback: None,
        kernel: "sim".into(),
        ring: Ring { entries: 256, arena_bytes: arena_bytes as u64, ..Ring::default() },
        filesystem: Filesystem {
            kind: "sim".into(),
            journal: options.lacks_journal.then_some(Journal::Absent),
            ..Filesystem::default()
        },
        drive: Drive {
            name: Some(if options.nvme { "nvme0n1" } else { "sim" }.into()),
            write_cache: Some(if options.write_through { "write through" } else { "write back" }.into()),
            fua: Some(true),
            logical_block: Some(super::SECTOR as u32),
        },
        direct: Direct {
            effective: direct,
            alignment: BLOCK as u32,
            reported: Some(BLOCK as u32),
            reported_reads: None,
            reason: reason.into(),
        },
        barrier: barrier(options),
        fallocate,
        limits: Limits::default(),
        warnings: Vec::new(),
    }
}

/// The simulation's barrier support comes from its options, not from the rules for real file systems.
fn barrier(options: &Options) -> Barrier {
    let (allowed, reason) = match (options.direct, options.barrier_works) {
        (true, true) => (true, "In the simulation a barrier covers the direct overwrites of all files."),
        (true, false) => (false, "The test limits a barrier to its own file."),
        (false, _) => (false, "Writes wait in the page cache until their own file is synced."),
    };
    Barrier { allowed, reason: reason.into() }
}

/// Copies what was read into the operation's buffer.
fn fill(operation: &mut Operation, bytes: &[u8]) {
    let Operation::Read { buffer, span, .. } = operation else { unreachable!("only a read returns bytes") };
    buffer[span.start..span.start + bytes.len()].copy_from_slice(bytes);
}

fn inode_of(world: &World, disk: u32, number: u32, path: &str) -> Inode {
    match world.handles.get(&number) {
        Some(handle) if handle.disk == disk => handle.inode,
        _ => panic!("the handle of {path} belongs to another disk or to a process that died"),
    }
}

/// Converts an operation to plain data. Panics on direct I/O violations, even those that a real disk may tolerate.
fn effect_of(operation: &Operation, world: &World, disk: u32) -> Effect {
    let file = |file: &File| inode_of(world, disk, file.number(), file.path());
    let directory = |directory: &Directory| inode_of(world, disk, directory.number(), directory.path());
    let at = |parent: &Directory, name: &Name| -> EntryName { (directory(parent), name.as_str().into()) };
    check_writable(operation);
    match operation {
        Operation::Write { file: handle, buffer, span, position, durable } => {
            check_alignment("write", handle, span, position.0);
            let (bytes, direct) = (buffer[span.clone()].into(), handle.is_direct());
            Effect::Write(Write { file: file(handle), position: position.0, bytes, durable: *durable, direct })
        }
        Operation::Read { file: handle, buffer, span, position } => {
            check_alignment("read", handle, span, position.0);
            assert!(span.end <= buffer.len(), "a read of {} ends past its buffer", handle.path());
            Effect::Read { file: file(handle), position: position.0, length: span.len(), direct: handle.is_direct() }
        }
        Operation::Sync { file: handle } => Effect::Sync { file: file(handle), direct: handle.is_direct() },
        Operation::Barrier { file: handle } => Effect::Barrier { file: file(handle), direct: handle.is_direct() },
        Operation::Allocate { file: handle, length } => {
            Effect::Allocate { file: file(handle), from: handle.allocation_start(*length), length: *length }
        }
        Operation::WriteZeroes { file: handle, from, length } => {
            Effect::WriteZeroes { file: file(handle), from: from.0, length: *length }
        }
        Operation::Truncate { file: handle, length } => Effect::Truncate { file: file(handle), length: *length },
        Operation::Open { directory, name, how, access } => {
            Effect::Open { at: at(directory, name), how: *how, access: *access }
        }
        Operation::OpenDirectory { directory, name } => Effect::OpenDirectory { at: at(directory, name) },
        Operation::CreateDirectory { directory, name } => Effect::CreateDirectory { at: at(directory, name) },
        Operation::SyncDirectory { directory: handle } => Effect::SyncDirectory { directory: directory(handle) },
        Operation::Rename { from, from_name, to, to_name } => {
            Effect::Rename { from: at(from, from_name), to: at(to, to_name) }
        }
        Operation::Link { from, from_name, to, to_name } => {
            Effect::Link { from: at(from, from_name), to: at(to, to_name) }
        }
        Operation::Unlink { directory, name } => Effect::Unlink { at: at(directory, name) },
        Operation::RemoveDirectory { directory, name } => Effect::RemoveDirectory { at: at(directory, name) },
        Operation::Sleep { duration } => {
            let due_ns = world.clock.now().boot_ns.saturating_add(duration.as_nanos().min(u128::from(u64::MAX)) as u64);
            Effect::Sleep { due_ns }
        }
    }
}

/// Panics on a change through a read-only handle, since the file may have other hard links.
fn check_writable(operation: &Operation) {
    if let Operation::Write { file, .. }
    | Operation::Allocate { file, .. }
    | Operation::WriteZeroes { file, .. }
    | Operation::Truncate { file, .. } = operation
    {
        assert!(!file.is_read_only(), "{} was opened to be read and is changed", file.path());
    }
}

fn check_alignment(what: &str, file: &File, span: &Range<usize>, position: u64) {
    if !file.is_direct() {
        return;
    }
    for (part, value) in [("position", position), ("span start", span.start as u64), ("span length", span.len() as u64)]
    {
        let aligned = value.is_multiple_of(BLOCK as u64);
        assert!(aligned, "a direct {what} of {} has {part} {value}, which is not block-aligned", file.path());
    }
}
