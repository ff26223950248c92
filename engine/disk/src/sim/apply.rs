//! Applies operations to the simulated machine, including injected faults and violated guarantees.

use super::block::SECTOR;
use super::effect::{Effect, EntryName, Write};
use super::fault::FaultEffect;
use super::file::{FILE_BYTES_MAX, File};
use super::flight::PendingOp;
use super::names::{Inode, Link};
use super::world::World;
use crate::buffer::BLOCK;
use crate::disk::{Access, EntryKind, OpenFile};
use rustix::io::Errno;
use std::rc::Rc;

/// The result of a successful operation.
#[derive(Debug)]
pub(super) enum Reply {
    Done,
    Moved(usize),
    Bytes(Vec<u8>),
    File { number: u32, length: u64, direct: bool, read_only: bool },
    Directory { number: u32 },
}

impl World {
    /// Applies one operation and records it in the trace.
    pub(super) fn apply(&mut self, op: &mut PendingOp) -> Result<Reply, Errno> {
        let result = self.execute(op);
        let code = match &result {
            Ok(Reply::Bytes(bytes)) => bytes.len() as u64,
            Ok(Reply::Moved(moved)) => *moved as u64,
            Ok(_) => u64::MAX,
            Err(errno) => u64::MAX - errno.raw_os_error() as u64,
        };
        let now = self.clock.now().boot_ns;
        self.trace.record(&[op.number, code, now], || match &result {
            Ok(Reply::Bytes(bytes)) => format!("land  {op}: {} bytes", bytes.len()),
            result => format!("land  {op}: {result:?}"),
        });
        result
    }

    fn execute(&mut self, op: &mut PendingOp) -> Result<Reply, Errno> {
        if let Some(FaultEffect::Errno(errno)) = op.fault {
            if let (Errno::IO, Effect::Write(write)) = (errno, &op.effect) {
                self.apply_partially(write, &mut op.applied);
            }
            return Err(errno);
        }
        let skipped = self.lies.skips(op.kind, &op.path);
        let (started, fault) = (op.started, op.fault.clone());
        self.check_not_linked(op);
        match &op.effect {
            Effect::Write(write) => {
                let durable = write.durable && !skipped;
                self.apply_write(write, started, fault, durable, &op.applied).map(Reply::Moved)
            }
            Effect::Read { file, position, length, direct } => {
                self.apply_overlapping_writes(*file, *position, *length);
                let length = match short_length(*length, *direct) {
                    part if part > 0 && fault == Some(FaultEffect::Short) => part,
                    _ => *length,
                };
                if !self.file(*file).can_be_read(*position, length) {
                    return Err(Errno::IO);
                }
                Ok(Reply::Bytes(self.file(*file).read(*position, length, !direct)))
            }
            Effect::Sync { file, direct } => self.apply_sync(*file, *direct, started, fault, skipped),
            Effect::Barrier { file, direct } => {
                let resized = self.file(*file).last_unsynced_resize(started);
                let reply = self.apply_sync(*file, *direct, started, fault, skipped)?;
                if let Some(through) = resized.filter(|_| self.options.commits_in_order() && !skipped) {
                    self.commit_log(through);
                }
                if self.options.barrier_works && !skipped {
                    self.apply_barrier(started);
                }
                Ok(reply)
            }
            Effect::Allocate { file, from, length } => self.apply_allocate(*file, *from, *length),
            Effect::WriteZeroes { file, from, length } => self.apply_write_zeroes(*file, *from, *length),
            Effect::Truncate { length, .. } if *length > FILE_BYTES_MAX => Err(Errno::FBIG),
            Effect::Truncate { file, length } => {
                let sequence = self.tick();
                self.file(*file).truncate(sequence, *length);
                Ok(Reply::Done)
            }
            Effect::SyncDirectory { directory } => {
                if !skipped {
                    self.names().sync(*directory, started);
                }
                self.forget_unreachable();
                Ok(Reply::Done)
            }
            Effect::Sleep { .. } => Ok(Reply::Done),
            effect => self.apply_name_change(effect, op.token.map(|_| op.disk)),
        }
    }

    /// Panics on a change to a hard-linked file. The check at open misses links that are created later.
    fn check_not_linked(&self, op: &PendingOp) {
        if let Effect::Write(Write { file, .. })
        | Effect::Allocate { file, .. }
        | Effect::WriteZeroes { file, .. }
        | Effect::Truncate { file, .. } = &op.effect
        {
            assert!(self.names.links(*file) <= 1, "{} has two names and is changed: {op}", op.path);
        }
    }

    fn apply_name_change(&mut self, effect: &Effect, disk: Option<u32>) -> Result<Reply, Errno> {
        let sequence = self.tick();
        match effect {
            Effect::Open { at, how, access } => self.apply_open(at, *how, *access, disk, sequence),
            Effect::OpenDirectory { at: (directory, name) } => {
                let link = self.names.get(*directory, name)?;
                if link.kind != EntryKind::Directory {
                    return Err(Errno::NOTDIR);
                }
                self.check_descriptor_limit()?;
                Ok(Reply::Directory { number: disk.map_or(0, |disk| self.handle(disk, link.inode)) })
            }
            Effect::CreateDirectory { at: (directory, name) } => {
                let link = Link { inode: self.next_inode(), kind: EntryKind::Directory };
                self.names().add(sequence, *directory, name, link)?;
                self.touched(&[link.inode, *directory])
            }
            Effect::Rename { from, to } => {
                let (from, to) = ((from.0, &*from.1), (to.0, &*to.1));
                let moved = self.names.get(from.0, from.1)?;
                self.names().rename(sequence, from, to)?;
                self.touched(&[moved.inode, from.0, to.0])
            }
            Effect::Link { from, to } => {
                let linked = self.names().link(sequence, (from.0, &from.1), (to.0, &to.1))?;
                self.touched(&[linked.inode, to.0])
            }
            Effect::Unlink { at: (directory, name) } => {
                self.names().unlink(sequence, *directory, name)?;
                self.touched(&[*directory])
            }
            Effect::RemoveDirectory { at: (directory, name) } => {
                self.names().remove_directory(sequence, *directory, name)?;
                self.touched(&[*directory])
            }
            other => unreachable!("{other} changes no name"),
        }
    }

    /// Updates the ctime of the changed inodes, and reports success.
    fn touched(&mut self, changed: &[Inode]) -> Result<Reply, Errno> {
        changed.iter().for_each(|inode| self.touch(*inode));
        Ok(Reply::Done)
    }

    fn apply_open(
        &mut self,
        (directory, name): &EntryName,
        how: OpenFile,
        access: Access,
        disk: Option<u32>,
        sequence: u64,
    ) -> Result<Reply, Errno> {
        // Linux allocates the descriptor before it resolves the name.
        self.check_descriptor_limit()?;
        let inode = match how {
            OpenFile::New => {
                let link = Link { inode: self.next_inode(), kind: EntryKind::File };
                self.names().add(sequence, *directory, name, link)?;
                self.files.insert(link.inode, Rc::new(File::default()));
                self.touch(link.inode);
                self.touch(*directory);
                link.inode
            }
            OpenFile::Existing | OpenFile::ToRead => {
                let link = self.names.get(*directory, name)?;
                match link.kind {
                    EntryKind::File if how == OpenFile::Existing && self.names.links(link.inode) > 1 => {
                        return Err(Errno::MLINK);
                    }
                    EntryKind::File => link.inode,
                    EntryKind::Directory => return Err(Errno::ISDIR),
                    EntryKind::Symlink => return Err(Errno::LOOP),
                    EntryKind::Other => return Err(Errno::PERM),
                }
            }
        };
        let length = self.file(inode).length();
        let direct = self.options.direct && access == Access::Auto;
        let (number, read_only) = (disk.map_or(0, |disk| self.handle(disk, inode)), how == OpenFile::ToRead);
        Ok(Reply::File { number, length, direct, read_only })
    }

    /// Applies as much of a write as its fault allows, and returns the bytes written.
    fn apply_write(
        &mut self,
        write: &Write,
        started: u64,
        fault: Option<FaultEffect>,
        durable: bool,
        applied: &[u8],
    ) -> Result<usize, Errno> {
        match fault {
            Some(FaultEffect::Nothing) => return Ok(0),
            Some(FaultEffect::Misdirected) => {
                self.apply_misdirected(write, durable);
                return Ok(write.bytes.len());
            }
            _ => {}
        }
        let moved = if fault == Some(FaultEffect::Short) {
            short_length(write.bytes.len(), write.direct)
        } else {
            write.bytes.len()
        };
        let moved = self.bytes_that_fit(write, moved)?;
        let sequence = self.tick();
        let file = self.file(write.file);
        file.write(sequence, write.position, &write.bytes[..moved], !write.direct, applied);
        match fault {
            Some(FaultEffect::FailedSyncDropsDirty) => {
                file.drop_dirty(!write.direct);
                return Err(Errno::IO);
            }
            Some(FaultEffect::FailedSyncDropsDevice) => {
                self.drop_dirty_everywhere(write.file, write.direct);
                return Err(Errno::IO);
            }
            _ if durable => file.persist_write(started, write.position, moved),
            _ => {}
        }
        Ok(moved)
    }

    fn apply_sync(
        &mut self,
        file: Inode,
        direct: bool,
        started: u64,
        fault: Option<FaultEffect>,
        skipped: bool,
    ) -> Result<Reply, Errno> {
        match fault {
            Some(FaultEffect::FailedSyncDropsDirty) => self.file(file).drop_dirty(!direct),
            Some(FaultEffect::FailedSyncDropsDevice) => self.drop_dirty_everywhere(file, direct),
            _ => {
                if !skipped {
                    self.file(file).sync(started);
                }
                return Ok(Reply::Done);
            }
        }
        Err(Errno::IO)
    }

    /// Applies a barrier's effect on other files.
    fn apply_barrier(&mut self, started: u64) {
        let skipped_files = self.lies.skipped_files(&self.names);
        for (inode, file) in &mut self.files {
            if file.has_unsynced_blocks() && !skipped_files.contains(inode) {
                Rc::make_mut(file).persist_overwrites(started);
            }
        }
    }

    /// Makes everything up to sequence number `through` durable.
    fn commit_log(&mut self, through: u64) {
        let skipped_files = self.lies.skipped_files(&self.names);
        for (inode, file) in &mut self.files {
            if file.has_unsynced_changes() && !skipped_files.contains(inode) {
                Rc::make_mut(file).sync(through);
            }
        }
        if !self.lies.skips(crate::OperationKind::SyncDirectory, "") {
            self.names().sync_all(through);
        }
        self.forget_unreachable();
    }

    /// Models a failed device flush, in which every file loses its unsynced data. All files are assumed to have the
    /// same access mode as the one that was synced.
    fn drop_dirty_everywhere(&mut self, file: Inode, direct: bool) {
        let files: Vec<Inode> = self.files.keys().copied().chain([file]).collect();
        files.into_iter().for_each(|file| self.file(file).drop_dirty(!direct));
    }

    fn apply_allocate(&mut self, file: Inode, from: u64, length: u64) -> Result<Reply, Errno> {
        if length > FILE_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let bytes = (length - from) as usize;
        let needed = self.file(file).holes(from, bytes) * BLOCK;
        let needed = if self.options.reserves_whole_ranges { needed.max(bytes) } else { needed };
        if needed as u64 > self.free_bytes() {
            return Err(Errno::NOSPC);
        }
        let sequence = self.tick();
        self.file(file).allocate(sequence, from, length);
        Ok(Reply::Done)
    }

    fn apply_write_zeroes(&mut self, file: Inode, from: u64, length: u64) -> Result<Reply, Errno> {
        if !self.options.write_zeroes {
            return Err(Errno::OPNOTSUPP);
        }
        if from + length > FILE_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let needed = self.file(file).holes(from, length as usize) * BLOCK;
        if needed as u64 > self.free_bytes() {
            return Err(Errno::NOSPC);
        }
        let sequence = self.tick();
        self.file(file).write(sequence, from, &vec![0; length as usize], false, &[]);
        Ok(Reply::Done)
    }

    /// How many of a write's first `length` bytes fit. As on Linux, the write is short if some blocks fit, and fails
    /// with `ENOSPC` only if none does.
    fn bytes_that_fit(&mut self, write: &Write, length: usize) -> Result<usize, Errno> {
        if write.position + length as u64 > FILE_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let free = self.free_bytes();
        let copies = self.options.copy_on_write && length as u64 > free;
        if copies && self.random.chance(1, 2) {
            return Err(Errno::NOSPC);
        }
        let fits = |world: &mut World, length: usize| {
            (world.file(write.file).holes(write.position, length) * BLOCK) as u64 <= free
        };
        let mut fitting = length;
        while fitting > 0 && !fits(self, fitting) {
            fitting = (fitting - 1) / BLOCK * BLOCK;
        }
        if fitting == 0 && length > 0 { Err(Errno::NOSPC) } else { Ok(fitting) }
    }

    /// Applies a write to a random other block of any file, or drops it if there is none.
    fn apply_misdirected(&mut self, write: &Write, durable: bool) {
        let blocks = write.bytes.len().div_ceil(BLOCK) as u64;
        let mut targets = Vec::new();
        for (_, inode) in self.names.files() {
            let whole = self.file(inode).length() / BLOCK as u64;
            let starts = (0..(whole + 1).saturating_sub(blocks)).map(|block| block * BLOCK as u64);
            targets.extend(starts.filter(|at| inode != write.file || *at != write.position).map(|at| (inode, at)));
        }
        if targets.is_empty() {
            return;
        }
        let (inode, position) = targets[self.random.below(targets.len())];
        let sequence = self.tick();
        let file = self.file(inode);
        file.write(sequence, position, &write.bytes, !write.direct, &[]);
        if durable {
            file.persist_write(sequence, position, write.bytes.len());
        }
    }

    /// Applies random sectors of a write that then fails.
    fn apply_partially(&mut self, write: &Write, applied: &mut Vec<u8>) {
        let sequence = self.tick();
        let random = &mut self.random;
        let file = Rc::make_mut(self.files.get_mut(&write.file).expect("a file exists while it has I/O in flight"));
        let what = (write.position, &*write.bytes, !write.direct);
        file.write_sectors(sequence, what, applied, |_, _| random.chance(1, 2));
    }

    /// Before a read, applies random sectors of the overlapping in-flight writes. The read sees each sector either old
    /// or new, and no later read sees an older state.
    fn apply_overlapping_writes(&mut self, file: Inode, position: u64, length: usize) {
        let writes = self.pending_ops.writes_over(file, position, length);
        if writes.is_empty() {
            return;
        }
        self.sequence += 1;
        let random = &mut self.random;
        let file = Rc::make_mut(self.files.get_mut(&file).expect("a file exists while it has I/O in flight"));
        for (write, applied) in writes {
            let what = (write.position, &*write.bytes, !write.direct);
            file.write_sectors(self.sequence, what, applied, |_, _| random.chance(1, 2));
        }
    }

    /// Applies an operation that is in flight at a power failure, without making anything durable.
    pub(super) fn apply_unsynced(&mut self, op: &mut PendingOp) {
        if op.fault.is_some() {
            return;
        }
        let result = match &op.effect {
            Effect::Write(write) => self.apply_write(write, op.started, None, false, &op.applied).map(drop),
            Effect::Sync { .. } | Effect::Barrier { .. } | Effect::SyncDirectory { .. } => Ok(()),
            effect if effect.may_outlive_its_process() => {
                op.token = None;
                self.execute(op).map(drop)
            }
            _ => Ok(()),
        };
        // A failed operation has changed nothing, and no caller is left to receive the error.
        let _ = result;
    }
}

/// The length of a short transfer, about half of `length` and aligned. It is 0 if no such length exists.
fn short_length(length: usize, direct: bool) -> usize {
    let unit = if direct { BLOCK } else { SECTOR };
    match length.div_ceil(unit) {
        0 | 1 if direct => 0,
        0 | 1 => length / 2,
        units => (units / 2) * unit,
    }
}
