//! Implements [`Disk`] for every real backend in terms of its [`Base`] and two more methods.

use super::base::Base;
use super::directory::pregrow;
use super::{extents, inspect};
use crate::Position;
use crate::buffer::Pool;
use crate::capabilities::Capabilities;
use crate::clock::Now;
use crate::disk::{Disk, Entry, Operation, Space, Stat, Wait};
use crate::doorbell::Doorbell;
use crate::error::{DiskError, OperationKind};
use crate::handle::{Directory, File, Handles};
use crate::name::Name;
use crate::page_cache::PageCache;
use crate::placement::{Extents, SyncGap};
use crate::slot::InFlight;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// 64 unpredictable bits from the standard library's hash keys.
fn random_u64() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// A disk on real files.
pub trait OnHost: Clone + 'static {
    /// The backend-independent state.
    fn base(&self) -> &Base;

    /// As [`Disk::turn`].
    ///
    /// # Errors
    /// The backend failed.
    fn cycle(&self, wait: Wait) -> Result<(), DiskError>;

    /// A handle's descriptor, or `None` for a handle of another disk.
    fn descriptor(&self, number: u32) -> Option<Arc<OwnedFd>>;

    /// Makes a blocking call on a handle's descriptor.
    ///
    /// # Errors
    /// The call's error, or `EBADF` for a handle of another disk.
    fn with_descriptor<R>(
        &self,
        number: u32,
        action: impl FnOnce(BorrowedFd<'_>) -> Result<R, Errno>,
    ) -> Result<R, Errno> {
        action(self.descriptor(number).ok_or(Errno::BADF)?.as_fd())
    }
}

/// Applies a workaround for ext4 without a journal. Does nothing elsewhere.
fn change_allocation(
    disk: &impl OnHost,
    (number, path): (u32, &Arc<str>),
    change: impl FnOnce(BorrowedFd<'_>) -> Result<(), Errno>,
) -> Result<(), DiskError> {
    if !disk.base().capabilities.filesystem.is_ext4_without_journal() || disk.base().diverter_of(path).is_some() {
        return Ok(());
    }
    disk.with_descriptor(number, change).map_err(|errno| DiskError::new(OperationKind::Allocate, path.clone(), errno))
}

impl<T: OnHost> Disk for T {
    fn start(&self, operation: Operation) -> InFlight {
        self.base().start(operation)
    }

    fn turn(&self, wait: Wait) -> Result<(), DiskError> {
        self.cycle(wait)?;
        let base = self.base();
        // Futures see their outcomes only after this turn, so no flush appears complete before the syncfs.
        if base.needs_syncfs && base.slots.take_flushed() {
            rustix::fs::syncfs(base.lock.directory())
                .map_err(|errno| DiskError::new(OperationKind::Sync, ".", errno))?;
        }
        Ok(())
    }

    fn take_failed_flush(&self) -> Option<DiskError> {
        self.base().slots.take_failed_flush()
    }

    fn pending_flushes(&self) -> Range<u64> {
        self.base().slots.pending_flushes()
    }

    fn pin_extent_tree(&self, file: &File) -> Result<(), DiskError> {
        change_allocation(self, (file.number(), file.path()), extents::pin_tree)
    }

    fn split_extent(&self, file: &File, at: Position) -> Result<(), DiskError> {
        change_allocation(self, (file.number(), file.path()), |file| extents::split(file, at.0))
    }

    fn pregrow_directory(&self, directory: &Directory, prefix: &Name) -> Result<(), DiskError> {
        change_allocation(self, (directory.number(), directory.path()), |directory| pregrow(directory, prefix, 0))
    }

    fn allocated_bytes(&self, file: &File) -> Option<u64> {
        self.with_descriptor(file.number(), |file| rustix::fs::fstat(file)).ok().map(|stat| stat.st_blocks as u64 * 512)
    }

    fn commits_in_order(&self) -> bool {
        self.base().commits_in_order
    }

    fn written_extents(&self, file: &File, range: Range<u64>) -> Extents {
        self.with_descriptor(file.number(), |file| super::extent_map::written(file, range)).unwrap_or_default()
    }

    fn zeros_from(&self, file: &File) -> Option<Position> {
        // Other file systems have reported holes in place of unsynced data. An overlay has data of its own.
        let is_reliable = matches!(self.capabilities().filesystem.kind.as_str(), "ext4" | "xfs");
        if !is_reliable || self.base().diverter.is_some() {
            return None;
        }
        self.with_descriptor(file.number(), super::extent_map::data_end).ok().map(Position)
    }

    fn sync_gap(&self) -> SyncGap {
        self.base().sync_gap
    }

    fn unshare(&self, file: &File) -> Result<(), DiskError> {
        if self.base().diverter_of(file.path()).is_some() {
            return Ok(());
        }
        let flags = FallocateFlags::UNSHARE_RANGE | FallocateFlags::KEEP_SIZE;
        match self.with_descriptor(file.number(), |descriptor| fallocate(descriptor, flags, 0, file.length().max(1))) {
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(errno) => Err(DiskError::new(OperationKind::Allocate, file.path().clone(), errno)),
        }
    }

    fn has_page_cache(&self) -> bool {
        self.base().diverter.is_none()
    }

    fn page_cache(&self, file: &File) -> Option<PageCache> {
        PageCache::of(&self.descriptor(file.number())?)
    }

    fn forget_pages(&self, file: &File) {
        // It is only advice, and the kernel keeps the pages coherent without it.
        _ = self.with_descriptor(file.number(), |descriptor| fadvise(descriptor, 0, None, Advice::DontNeed));
    }

    fn root(&self) -> Directory {
        self.base().root.clone()
    }

    fn list(&self, directory: &Directory) -> Result<Vec<Entry>, DiskError> {
        let list = if self.base().is_root(directory) { inspect::list } else { inspect::list_own };
        let listed = match self.base().diverter_of(directory.path()) {
            Some(diverter) => diverter.list(directory),
            None => self.with_descriptor(directory.number(), list),
        };
        listed.map_err(|errno| DiskError::new(OperationKind::List, directory.path().clone(), errno))
    }

    fn stat(&self, directory: &Directory, name: &Name) -> Result<Stat, DiskError> {
        let path = directory.path_of(name.as_str());
        let found = match self.base().diverter_of(&path) {
            Some(diverter) => diverter.stat(directory, name),
            None => self.with_descriptor(directory.number(), |directory| inspect::stat(directory, name.as_c_str())),
        };
        found.map_err(|errno| DiskError::new(OperationKind::Stat, path, errno))
    }

    fn space(&self) -> Result<Space, DiskError> {
        let root = &self.base().root;
        let found = self.with_descriptor(root.number(), |root| rustix::fs::fstatvfs(root));
        let found = found.map_err(|errno| DiskError::new(OperationKind::Space, root.path().clone(), errno))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(Space { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }

    fn handles(&self) -> Handles {
        self.base().handles.clone()
    }

    fn pool(&self) -> &Pool {
        &self.base().pool
    }

    fn now(&self) -> Now {
        self.base().clock.now()
    }

    fn random(&self) -> u128 {
        let mut bytes = [0; 16];
        let mut filled = 0;
        while filled < bytes.len() {
            match rustix::rand::getrandom(&mut bytes[filled..], rustix::rand::GetRandomFlags::empty()) {
                Ok(more) => filled += more,
                Err(Errno::INTR) => {}
                // A seccomp filter denies the call. The standard library has fallback sources for its hash keys.
                Err(_) => return u128::from(random_u64()) << 64 | u128::from(random_u64()),
            }
        }
        u128::from_ne_bytes(bytes)
    }

    fn doorbell(&self) -> Doorbell {
        self.base().doorbell.clone()
    }

    fn capabilities(&self) -> Rc<Capabilities> {
        self.base().capabilities.clone()
    }

    fn block_bytes(&self) -> usize {
        self.base().lock.host().block_bytes
    }

    fn in_flight(&self) -> usize {
        self.base().slots.flying()
    }
}
