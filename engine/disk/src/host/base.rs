//! The backend-independent state of a real disk, which queues operations and completes them.

use super::counters::DiskCounters;
use super::file_size::FileSize;
use super::overlay::Diverter;
use super::root::RootLock;
use crate::BLOCK;
use crate::buffer::Pool;
use crate::capabilities::Capabilities;
use crate::disk::{Access, Operation, Success};
use crate::doorbell::Doorbell;
use crate::error::{DiskError, OperationKind};
use crate::handle::{Directory, File, Handles};
use crate::host_clock::HostClock;
use crate::placement::SyncGap;
use crate::slot::{InFlight, Slots, Token};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

/// How long a dropped disk waits for in-flight operations before it leaks their resources, in nanoseconds.
pub(crate) const DRAIN_MAX_NS: u64 = 60_000_000_000;

/// A newly opened file or directory that has a handle number but no handle yet.
#[derive(Debug)]
pub(crate) enum Opened {
    File {
        number: u32,
        /// In bytes.
        length: u64,
        /// The requested access mode.
        access: Access,
        read_only: bool,
    },
    Directory(u32),
}

/// The state shared by a disk's clones. Like [`super::on_host::OnHost`], it cannot be named outside this crate.
pub struct Base {
    /// Reference-counted, like the pool and the lock, so that a failed drain can leak it.
    pub(crate) slots: Slots,
    pub(crate) pool: Pool,
    /// Operations that were started but not yet submitted.
    pub(crate) queue: RefCell<VecDeque<Token>>,
    pub(crate) handles: Handles,
    pub(crate) root: Directory,
    pub(crate) doorbell: Doorbell,
    pub(crate) capabilities: Rc<Capabilities>,
    pub(crate) counters: Arc<DiskCounters>,
    pub(crate) clock: HostClock,
    file_size: FileSize,
    /// Present in a dry run.
    pub(super) diverter: Option<Diverter>,
    /// Whether each flush must be followed by a syncfs, because fsync may not flush the drive on this host.
    pub(super) needs_syncfs: bool,
    pub(super) commits_in_order: bool,
    pub(super) sync_gap: SyncGap,
    /// The backend's fatal error. Once it is set, no operation completes.
    pub(crate) failed: Cell<Option<Errno>>,
    /// Declared last, so that everything else is closed before the lock is released.
    pub(crate) lock: Arc<RootLock>,
}

impl Base {
    /// `insert` registers the root's descriptor and returns its handle number.
    pub(crate) fn new(
        pool: Pool,
        capabilities: Capabilities,
        counters: Arc<DiskCounters>,
        lock: Arc<RootLock>,
        clock: HostClock,
        insert: impl FnOnce(OwnedFd) -> u32,
    ) -> Result<Base, DiskError> {
        let failed = |errno| DiskError::new(OperationKind::Setup, lock.path().to_string_lossy(), errno);
        let handles = Handles::default();
        let root = rustix::io::fcntl_dupfd_cloexec(lock.directory(), 0).map_err(failed)?;
        let root = Directory::new(insert(root), ".".into(), &handles);
        let doorbell = Doorbell::new().map_err(failed)?;
        let Capabilities { kernel, filesystem, drive, direct, .. } = &capabilities;
        Ok(Base {
            needs_syncfs: super::flush::fsync_skips_flush(kernel, filesystem, drive),
            commits_in_order: crate::barrier::commits_in_order(filesystem, direct, lock.host().block_bytes),
            sync_gap: super::flush::sync_gap(filesystem),
            diverter: lock.overlay().map(|overlay| Diverter::new(overlay, lock.clone(), handles.clone())),
            slots: Slots::default(),
            pool,
            queue: RefCell::default(),
            handles,
            root,
            doorbell,
            capabilities: Rc::new(capabilities),
            counters,
            clock,
            file_size: FileSize::read(),
            failed: Cell::new(None),
            lock,
        })
    }

    /// Whether this is a fork of the process that opened the disk. In-flight operations then belong to the parent.
    pub(crate) fn is_forked(&self) -> bool {
        self.lock.is_forked()
    }

    /// Whether this is the root, whose file offset is shared by all disks of a store.
    pub(crate) fn is_root(&self, directory: &Directory) -> bool {
        directory.number() == self.root.number()
    }

    pub(crate) fn start(&self, operation: Operation) -> InFlight {
        let (token, in_flight) = self.slots.begin(operation);
        let diverted =
            self.diverter.as_ref().and_then(|diverter| self.slots.with(token, |operation| diverter.execute(operation)));
        match diverted.flatten() {
            Some(result) => self.finish(token, result),
            None => self.queue.borrow_mut().push_back(token),
        }
        in_flight
    }

    /// Whether a file opened with `access` uses direct I/O.
    pub(crate) fn is_direct(&self, access: Access) -> bool {
        access == Access::Auto && self.capabilities.direct.effective
    }

    /// The error for an operation that must fail without reaching the kernel.
    pub(crate) fn refusal(&self, operation: &Operation) -> Option<Errno> {
        match operation {
            Operation::Write { file, .. }
            | Operation::Allocate { file, .. }
            | Operation::WriteZeroes { file, .. }
            | Operation::Truncate { file, .. }
                if file.is_read_only() =>
            {
                Some(Errno::ROFS)
            }
            operation => self.file_size.refusal(operation),
        }
    }

    /// Cancels the operations that were never submitted.
    pub(crate) fn cancel_queued(&self) {
        let queued = std::mem::take(&mut *self.queue.borrow_mut());
        queued.into_iter().for_each(|token| self.finish(token, Err(Errno::CANCELED)));
    }

    /// Takes the number of a dropped handle to close.
    pub(crate) fn take_released(&self) -> Option<u32> {
        let is_diverted = |number| self.diverter.as_ref().is_some_and(|diverter| diverter.close(number));
        std::iter::from_fn(|| self.handles.take()).find(|number| !is_diverted(*number))
    }

    /// The diverter of a dry run, unless `path` is exempt from it.
    pub(super) fn diverter_of(&self, path: &str) -> Option<&Diverter> {
        self.diverter.as_ref().filter(|diverter| !diverter.is_exempt(path))
    }

    /// Records the result of a turn. After the first failure, no operation completes.
    pub(crate) fn finish_turn(&self, result: Result<(), Errno>) -> Result<(), DiskError> {
        result.map_err(|errno| {
            self.failed.set(Some(errno));
            DiskError::new(OperationKind::Turn, self.lock.path().to_string_lossy(), errno)
        })
    }

    /// Creates the handle for a completed open.
    pub(crate) fn create_handle(&self, token: Token, opened: Opened) -> Success {
        let path = self.slots.with(token, |operation| operation.path());
        let path = path.unwrap_or_else(|| self.root.path().clone());
        match opened {
            Opened::File { number, length, access, read_only } => {
                let file = File::new(number, path, length, self.is_direct(access), &self.handles);
                Success::File(if read_only { file.only_to_read() } else { file })
            }
            Opened::Directory(number) => Success::Directory(Directory::new(number, path, &self.handles)),
        }
    }

    /// Completes an operation. The caller must hold no borrow of the disk, since this wakes futures and drops handles.
    pub(crate) fn finish(&self, token: Token, result: Result<Success, Errno>) {
        if matches!(result, Ok(Success::Moved(bytes)) if bytes % BLOCK != 0) {
            self.file_size.refresh();
        }
        let result = result.map_err(|errno| {
            let about = self.slots.with(token, |operation| {
                (operation.kind(), operation.path(), self.file_size.translate_errno(operation, errno))
            });
            let (kind, path, errno) = about.unwrap_or_else(|| (OperationKind::Turn, self.root.path().clone(), errno));
            let lacks_inodes = || {
                rustix::fs::fstatvfs(self.lock.directory()).is_ok_and(|found| found.f_files > 0 && found.f_favail == 0)
            };
            if errno == Errno::NOSPC
                && matches!(kind, OperationKind::Open | OperationKind::CreateDirectory | OperationKind::Link)
                && lacks_inodes()
            {
                return DiskError::new(kind, path, errno)
                    .with_note("the file system has no free inodes")
                    .with_remedy("delete files to free inodes (`df -i`)");
            }
            DiskError::new(kind, path, errno)
        });
        self.slots.finish(token, result);
    }

    /// Logs that in-flight operations could not be drained. The caller then leaks their resources.
    pub(crate) fn log_failed_drain(&self, errno: Errno) {
        tracing::error!(
            in_flight = self.slots.flying(),
            %errno,
            "cannot drain in-flight operations: their resources are leaked and the store stays locked until the process exits"
        );
    }

    /// Leaks a reference to each resource, so that it stays valid for operations still in flight.
    pub(crate) fn leak(&self) {
        std::mem::forget(self.slots.clone());
        std::mem::forget(self.pool.clone());
        std::mem::forget(self.lock.clone());
    }
}
