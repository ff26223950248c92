//! The simulated machine, which owns all state that outlives a process.
//!
//! It is single-threaded. Nothing here may depend on addresses, the host's clock or hash map order.

use super::clock::Clock;
use super::crash::Loss;
use super::fault::{Fault, Faults};
use super::file::File;
use super::flight::PendingOps;
use super::lie::{Lie, Lies};
use super::names::{Inode, Names, ROOT};
use super::random::Random;
use super::sim_disk::SimDisk;
use super::speed::Speed;
use super::trace::Trace;
use crate::buffer::BLOCK;
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// A simulated machine: device, page cache, directories and clocks. Clones share it; [`SimWorld::snapshot`] copies it.
#[derive(Clone, Debug)]
pub struct SimWorld(pub(super) Rc<RefCell<World>>);

/// An open handle of the live process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handle {
    pub(super) disk: u32,
    pub(super) inode: Inode,
}

/// The settings that tests can change.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) capacity: u64,
    pub(super) copy_on_write: bool,
    pub(super) reserves_whole_ranges: bool,
    pub(super) direct: bool,
    pub(super) barrier_works: bool,
    pub(super) write_through: bool,
    pub(super) nvme: bool,
    pub(super) lacks_journal: bool,
    has_ordered_log: bool,
    pub(super) write_zeroes: bool,
    pub(super) allow_overlap: bool,
    pub(super) block_bytes: usize,
    pub(super) speed: Option<Speed>,
    pub(super) pool_bytes: usize,
    pub(super) descriptors: usize,
}

impl Options {
    pub(super) fn commits_in_order(&self) -> bool {
        self.has_ordered_log && self.direct
    }
}

#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) random: Random,
    pub(super) clock: Clock,
    pub(super) names: Rc<Names>,
    pub(super) files: BTreeMap<Inode, Rc<File>>,
    /// Each inode's ctime in Unix milliseconds. A crash does not roll it back, since losing entries is a change too.
    pub(super) changed_ms: BTreeMap<Inode, u64>,
    pub(super) handles: BTreeMap<u32, Handle>,
    pub(super) pending_ops: PendingOps,
    pub(super) faults: Faults,
    pub(super) lies: Lies,
    pub(super) options: Options,
    pub(super) trace: Trace,
    /// The sequence number of the latest change to the disk.
    pub(super) sequence: u64,
    pub(super) operations: u64,
    /// Counts changes that power failures have lost.
    pub(super) lost: u64,
    /// Counts process restarts. A disk with an older value belongs to a dead process.
    pub(super) incarnation: u32,
    /// Whether each turn starts by saving a snapshot of the machine.
    pub(super) keep_moments: bool,
    /// The snapshot saved by the latest turn.
    pub(super) moment: Option<SimWorld>,
    started: u64,
    disks: u32,
    inodes: u32,
    numbers: u32,
}

impl SimWorld {
    /// Creates an empty machine whose random choices derive from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> SimWorld {
        let options = Options {
            capacity: u64::MAX,
            copy_on_write: false,
            reserves_whole_ranges: false,
            write_zeroes: false,
            direct: true,
            barrier_works: true,
            write_through: false,
            nvme: false,
            lacks_journal: false,
            has_ordered_log: false,
            allow_overlap: false,
            block_bytes: BLOCK,
            speed: None,
            pool_bytes: 4 << 20,
            descriptors: usize::MAX,
        };
        SimWorld(Rc::new(RefCell::new(World {
            random: Random::new(seed),
            clock: Clock::new(),
            names: Rc::new(Names::new()),
            files: BTreeMap::new(),
            changed_ms: BTreeMap::new(),
            handles: BTreeMap::new(),
            pending_ops: PendingOps::default(),
            faults: Faults::default(),
            lies: Lies::default(),
            options,
            trace: Trace::default(),
            sequence: 0,
            operations: 0,
            lost: 0,
            incarnation: 0,
            keep_moments: false,
            moment: None,
            started: 0,
            disks: 0,
            inodes: ROOT.0,
            numbers: 0,
        })))
    }

    /// Makes writes pass one queue in order. Each holds it for its bytes or for one request, whichever takes longer,
    /// and completes `latency` later.
    pub fn set_speed(&self, bytes_per_second: u64, requests_per_second: u64, latency: std::time::Duration) {
        let speed = &mut self.0.borrow_mut().options.speed;
        let free_ns = speed.map_or(0, |speed| speed.free_ns);
        *speed = Some(Speed { bytes_per_second, requests_per_second, latency, free_ns });
    }

    /// Opens a disk in the current simulated process; all its disks die together. After a crash, starts a new process.
    ///
    /// A killed process's writes may still take effect later. To model a lock that is held until they finish, call
    /// [`SimWorld::land_strays`] before the first read.
    #[must_use]
    pub fn open(&self) -> SimDisk {
        let mut world = self.0.borrow_mut();
        world.disks += 1;
        let (disk, incarnation, options) = (world.disks, world.incarnation, world.options.clone());
        // Forking by disk number keeps uids distinct even if a test reuses an earlier seed.
        let random = world.random.fork(disk);
        let number = world.handle(disk, ROOT);
        drop(world);
        SimDisk::new(self.clone(), disk, incarnation, number, random, &options)
    }

    /// Kills the process. Completed writes remain but do not become durable. Each in-flight operation randomly takes
    /// effect now, in a later turn, or never.
    pub fn kill(&self) {
        self.0.borrow_mut().kill();
    }

    /// Applies the in-flight operations of killed processes in seeded order, as happens before their lock is released.
    pub fn land_strays(&self) {
        self.0.borrow_mut().apply_strays(true);
    }

    /// Cuts power and reboots. Durable data survives, and `loss` selects which other changes do.
    pub fn power_failure(&self, loss: Loss) {
        self.0.borrow_mut().power_failure(loss);
    }

    /// The number of non-durable sector, length and name changes, including in-flight ones. [`Loss`] selects among
    /// them.
    #[must_use]
    pub fn loose_changes(&self) -> usize {
        self.0.borrow().clone().collect_unsynced(false).len()
    }

    /// A copy-on-write copy of the machine. Disks stay with the original; the copy treats their in-flight operations as
    /// abandoned.
    #[must_use]
    pub fn snapshot(&self) -> SimWorld {
        SimWorld(Rc::new(RefCell::new(self.0.borrow().clone())))
    }

    /// A snapshot after a power failure with the given seed, for exploring many crashes at one point.
    #[must_use]
    pub fn crash_image(&self, seed: u64, loss: Loss) -> SimWorld {
        let image = self.snapshot();
        image.reseed(seed);
        image.power_failure(loss);
        image
    }

    /// Enables a snapshot at the start of each turn, when new operations are in flight but not yet applied. These are
    /// the most useful crash points.
    pub fn keep_moments(&self, keep: bool) {
        let mut world = self.0.borrow_mut();
        (world.keep_moments, world.moment) = (keep, None);
    }

    /// Takes the snapshot saved by the latest turn.
    #[must_use]
    pub fn take_moment(&self) -> Option<SimWorld> {
        self.0.borrow_mut().moment.take()
    }

    /// Reseeds all further random choices.
    pub fn reseed(&self, seed: u64) {
        self.0.borrow_mut().random = Random::new(seed);
    }

    /// Adds a fault.
    pub fn inject(&self, fault: Fault) {
        self.0.borrow_mut().faults.inject(fault);
    }

    /// Removes all faults. Operations already affected stay affected.
    pub fn clear_faults(&self) {
        self.0.borrow_mut().faults.clear();
    }

    /// The number of operations affected by faults.
    #[must_use]
    pub fn faults_fired(&self) -> u64 {
        self.0.borrow().faults.fired()
    }

    /// Enables a silent violation of the disk's guarantees.
    pub fn sabotage(&self, lie: Lie) {
        self.0.borrow_mut().lies.add(lie);
    }

    /// Disables all violations.
    pub fn end_sabotage(&self) {
        self.0.borrow_mut().lies.clear();
    }

    /// Limits total allocated bytes. Allocations beyond it fail with `ENOSPC`.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.borrow_mut().options.capacity = bytes;
    }

    /// Makes overwrites need free space, as on btrfs, so that they randomly fail with `ENOSPC` on a full disk.
    pub fn set_copy_on_write(&self, on: bool) {
        self.0.borrow_mut().options.copy_on_write = on;
    }

    /// Sets whether disks opened from now on support direct I/O. Default true.
    pub fn set_direct(&self, works: bool) {
        self.0.borrow_mut().options.direct = works;
    }

    /// Sets whether disks opened from now on support `WriteZeroes`. Default false.
    pub fn set_write_zeroes(&self, works: bool) {
        self.0.borrow_mut().options.write_zeroes = works;
    }

    /// Sets whether barriers cover other files. Default true. Disks already open keep their old capability report.
    pub fn set_barrier_works(&self, works: bool) {
        self.0.borrow_mut().options.barrier_works = works;
    }

    /// Makes disks opened from now on report a drive without a volatile cache. Crashes lose as much as before.
    pub fn report_write_through(&self) {
        self.0.borrow_mut().options.write_through = true;
    }

    /// Gives the file system a log, as XFS has. See [`crate::Disk::commits_in_order`].
    pub fn commit_in_order(&self) {
        self.0.borrow_mut().options.has_ordered_log = true;
    }

    /// Makes disks opened from now on report ext4 without a journal. They behave as before.
    pub fn report_no_journal(&self) {
        self.0.borrow_mut().options.lacks_journal = true;
    }

    /// Makes disks opened from now on report an NVMe drive, whose Force Unit Access is trusted.
    pub fn report_nvme(&self) {
        self.0.borrow_mut().options.nvme = true;
    }

    /// Makes disks opened from now on report this [block size](crate::Disk::block_bytes). They allocate as before.
    ///
    /// # Panics
    /// Unless `bytes` is a power of two, and at least [`BLOCK`].
    pub fn report_block_bytes(&self, bytes: usize) {
        assert!(bytes.is_power_of_two() && bytes >= BLOCK, "invalid block size {bytes}");
        self.0.borrow_mut().options.block_bytes = bytes;
    }

    /// Makes an allocation need free space even for the blocks of its range that the file has, as on XFS.
    pub fn reserve_whole_ranges(&self) {
        self.0.borrow_mut().options.reserves_whole_ranges = true;
    }

    /// Allows concurrent writes to the same block, which otherwise panic as a contract violation.
    pub fn allow_overlap(&self, allow: bool) {
        self.0.borrow_mut().options.allow_overlap = allow;
    }

    /// Sets the buffer pool size of disks opened from now on. Default 4 MiB.
    pub fn set_pool_bytes(&self, bytes: usize) {
        self.0.borrow_mut().options.pool_bytes = bytes;
    }

    /// Limits the process's open files and directories. Opens beyond it fail with `EMFILE`.
    pub fn set_descriptors(&self, limit: usize) {
        self.0.borrow_mut().options.descriptors = limit;
    }

    /// How many files and directories the process has open, the root of each disk included.
    #[must_use]
    pub fn descriptors(&self) -> usize {
        self.0.borrow().handles.len()
    }

    /// Moves the wall clock. The time since boot does not jump.
    pub fn jump_clock(&self, delta_ms: i64) {
        self.0.borrow_mut().clock.jump_wall(delta_ms);
    }

    /// Advances both clocks by `ms` milliseconds.
    pub fn let_pass(&self, ms: u64) {
        self.0.borrow_mut().clock.advance(ms * 1_000_000);
    }

    /// Enables or disables recording the trace as text.
    pub fn keep_trace(&self, keep: bool) {
        self.0.borrow_mut().trace.keep_text(keep);
    }
}

impl World {
    /// Saves a snapshot of the machine, if enabled.
    pub(super) fn save_snapshot(&mut self) {
        if self.keep_moments {
            self.moment = None;
            let mut copy = self.clone();
            copy.keep_moments = false;
            self.moment = Some(SimWorld(Rc::new(RefCell::new(copy))));
        }
    }

    /// Assigns the sequence number of the next change.
    pub(super) fn tick(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Assigns the number of the next operation.
    pub(super) fn next_op_number(&mut self) -> u64 {
        self.started += 1;
        self.started
    }

    /// Updates an inode's ctime.
    pub(super) fn touch(&mut self, inode: Inode) {
        let now_ms = self.clock.now().wall_ms;
        self.changed_ms.insert(inode, now_ms);
    }

    pub(super) fn next_inode(&mut self) -> Inode {
        self.inodes += 1;
        Inode(self.inodes)
    }

    /// Opens a handle on an inode. Numbers are never reused, so a handle of another disk or a dead process is detected.
    pub(super) fn handle(&mut self, disk: u32, inode: Inode) -> u32 {
        self.numbers += 1;
        self.handles.insert(self.numbers, Handle { disk, inode });
        self.numbers
    }

    /// Fails with `EMFILE` if the process is at its descriptor limit.
    pub(super) fn check_descriptor_limit(&self) -> Result<(), Errno> {
        if self.handles.len() < self.options.descriptors { Ok(()) } else { Err(Errno::MFILE) }
    }

    pub(super) fn names(&mut self) -> &mut Names {
        Rc::make_mut(&mut self.names)
    }

    pub(super) fn file(&mut self, inode: Inode) -> &mut File {
        Rc::make_mut(self.files.get_mut(&inode).expect("a file exists while it is open, linked or has I/O in flight"))
    }

    /// Bytes that may still be allocated. A file without a name counts while it is open, as on Linux.
    pub(super) fn free_bytes(&self) -> u64 {
        if self.options.capacity == u64::MAX {
            return u64::MAX;
        }
        let named = self.names.files().into_iter().map(|(_, inode)| inode);
        let live: BTreeSet<Inode> = named.chain(self.handles.values().map(|handle| handle.inode)).collect();
        let files = live.iter().filter_map(|inode| self.files.get(inode));
        let used: usize = files.map(|file| file.allocated_blocks() * BLOCK).sum();
        self.options.capacity.saturating_sub(used as u64)
    }

    /// Forgets the files that no name, no handle and no operation in flight can reach any more.
    pub(super) fn forget_unreachable(&mut self) {
        let mut kept = self.names.named();
        kept.extend(self.handles.values().map(|handle| handle.inode));
        kept.extend(self.pending_ops.iter().filter_map(|op| op.effect.file()));
        self.files.retain(|inode, _| kept.contains(inode));
    }
}
