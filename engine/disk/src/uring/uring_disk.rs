//! Opens the io_uring backend for a locked root.

use super::admission::Admission;
use super::ring::Ring;
use super::shared::UringState;
use crate::capabilities::Capabilities;
use crate::disk::Wait;
use crate::error::DiskError;
use crate::host::lane::Workers;
use crate::host::{Backend, Base, DiskOptions, OnHost, RootLock, SetupError, limits};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use std::rc::Rc;
use std::sync::Arc;

/// A disk on io_uring, bound to the thread that opened it. Dropping the last clone drains it.
#[derive(Clone)]
pub(crate) struct UringDisk(Rc<UringState>);

impl UringDisk {
    pub(crate) fn readiness(&self) -> std::io::Result<std::os::fd::OwnedFd> {
        self.0.ring.borrow_mut().readiness(self.0.base.doorbell.event().ok_or(Errno::BADF)?)
    }

    pub(crate) fn start_worker(&self) {
        self.0.ring.borrow_mut().start_worker();
    }

    /// Sets up a ring on this thread for a root that is locked already.
    pub(crate) fn open_locked(
        lock: Arc<RootLock>,
        options: &DiskOptions,
        workers: Workers,
    ) -> Result<UringDisk, SetupError> {
        let mut capabilities = lock.host().report(Backend::Uring, options.access);
        let arena_bytes = limits::arena_bytes(options);
        let admission = match workers {
            Workers::Shared => None,
            Workers::PerLane => Some(Admission::new(options.workers)),
        };
        let (ring, pool, report) = Ring::open(options, arena_bytes, lock.descriptor())?;
        if let Some(admission) = &admission {
            ring.limit_workers(admission.kernel_workers());
        }
        capabilities.ring = report;
        explain(&mut capabilities, options.arena_bytes, arena_bytes);
        Ok(UringDisk(Rc::new(UringState::new(ring, pool, capabilities, lock, options.clock.clone(), admission)?)))
    }
}

impl OnHost for UringDisk {
    fn base(&self) -> &Base {
        &self.0.base
    }

    fn cycle(&self, wait: Wait) -> Result<(), DiskError> {
        self.0.turn(wait)
    }

    fn descriptor(&self, number: u32) -> Option<Arc<OwnedFd>> {
        self.0.descriptors.borrow().shared(number).cloned()
    }
}

/// Adds reasons and warnings about reduced or unregistered resources to the report.
fn explain(capabilities: &mut Capabilities, wanted: usize, allowed: usize) {
    capabilities.ring.reasons.extend(limits::explain_arena(wanted, allowed));
    if !capabilities.ring.buffers_registered {
        let warning = "The arena is not registered: raise the locked-memory limit (see ring.reasons).";
        capabilities.warnings.push(warning.into());
    }
    if !capabilities.ring.files_registered {
        let warning = "Files are not registered: the lock may not outlive the writes of a killed process.";
        capabilities.warnings.push(warning.into());
    }
}

#[cfg(test)]
mod tests;
