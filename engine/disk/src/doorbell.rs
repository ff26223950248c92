//! Cross-thread wakeups for a thread blocked in [`crate::Disk::turn`].

use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// Wakes a disk's thread, making a system call only if it is asleep.
///
/// The consumer calls [`Doorbell::about_to_sleep`], rechecks its queue and then sleeps. A producer enqueues and then
/// rings. Fences on both sides prevent a lost wakeup.
#[derive(Clone, Debug)]
pub struct Doorbell(Arc<Bell>);

#[derive(Debug)]
struct Bell {
    sleeping: AtomicBool,
    event: Option<OwnedFd>,
}

impl Doorbell {
    /// A doorbell on an eventfd, which the disk watches through its ring.
    ///
    /// # Errors
    /// The errno of `eventfd`.
    pub fn new() -> Result<Doorbell, rustix::io::Errno> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Doorbell(Arc::new(Bell { sleeping: AtomicBool::new(false), event: Some(event) })))
    }

    /// A no-op doorbell, for a manually driven disk.
    #[must_use]
    pub fn silent() -> Doorbell {
        Doorbell(Arc::new(Bell { sleeping: AtomicBool::new(false), event: None }))
    }

    /// The eventfd to watch.
    #[must_use]
    pub fn event(&self) -> Option<BorrowedFd<'_>> {
        self.0.event.as_ref().map(AsFd::as_fd)
    }

    /// Wakes the thread if it is asleep. Call this after queueing the work.
    pub fn ring(&self) {
        fence(Ordering::SeqCst);
        if !self.0.sleeping.load(Ordering::Relaxed) || !self.0.sleeping.swap(false, Ordering::AcqRel) {
            return;
        }
        if let Some(event) = self.0.event.as_ref() {
            // A full counter (EAGAIN) means that a wake is pending already.
            let _ = rustix::io::write(event, &1u64.to_ne_bytes());
        }
    }

    /// Announces that the caller is about to sleep. It must recheck its queue afterwards.
    pub fn about_to_sleep(&self) {
        self.0.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Announces that the caller is awake.
    pub fn awake(&self) {
        self.0.sleeping.store(false, Ordering::Relaxed);
    }
}
