//! Opens the POSIX backend for a locked root.

use super::shared::PosixState;
use crate::buffer::Pool;
use crate::disk::Wait;
use crate::error::{DiskError, OperationKind};
use crate::host::lane::Workers;
use crate::host::{Backend, Base, DiskOptions, OnHost, RootLock, SetupError, limits};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use std::rc::Rc;
use std::sync::Arc;

/// A disk on blocking system calls, bound to the thread that opened it. Dropping the last clone drains it.
#[derive(Clone)]
pub(crate) struct PosixDisk(Rc<PosixState>);

impl PosixDisk {
    /// Starts the workers for an already locked root. `fallback` is the reason why io_uring is unavailable, if it is.
    pub(crate) fn open_locked(
        lock: Arc<RootLock>,
        options: &DiskOptions,
        workers: Workers,
        fallback: Option<&SetupError>,
    ) -> Result<PosixDisk, SetupError> {
        let mut capabilities = lock.host().report(Backend::Posix, options.access);
        let arena_bytes = limits::arena_bytes(options);
        let pool = Pool::new(arena_bytes).map_err(|error| {
            let errno = Errno::from_io_error(&error).unwrap_or(Errno::NOMEM);
            DiskError::new(OperationKind::Setup, "the arena", errno)
        })?;
        capabilities.ring.arena_bytes = pool.arena().1 as u64;
        capabilities.ring.reasons.extend(limits::explain_arena(options.arena_bytes, arena_bytes));
        if let Some(reason) = fallback {
            capabilities.fallback = Some(reason.to_string());
            capabilities.warnings.push(format!("Using the POSIX backend instead of io_uring: {reason}."));
        }
        Ok(PosixDisk(Rc::new(PosixState::new(pool, capabilities, lock, options, workers)?)))
    }
}

impl OnHost for PosixDisk {
    fn base(&self) -> &Base {
        &self.0.base
    }

    fn cycle(&self, wait: Wait) -> Result<(), DiskError> {
        self.0.turn(wait)
    }

    fn descriptor(&self, number: u32) -> Option<Arc<OwnedFd>> {
        self.0.descriptors.borrow().get(number).cloned()
    }
}
