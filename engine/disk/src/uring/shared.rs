//! The state shared by the clones of an io_uring disk. It submits operations to the ring and completes them.
//!
//! Neither the ring nor the descriptors are borrowed while an operation is finished, since that wakes futures and drops
//! handles.

use super::admission::Admission;
use super::descriptors::Descriptors;
use super::operation::{self, CANCEL, DOORBELL, EntryContext, Prepared, Reply, Sleeps};
use super::ring::{Completion, Ring};
use crate::buffer::Pool;
use crate::capabilities::Capabilities;
use crate::disk::{Access, OpenFile, Operation, Success, Wait};
use crate::error::DiskError;
use crate::host::beneath::open_beneath;
use crate::host::file_rules::{check_file, check_ownership, file_to_read};
use crate::host::lane::Lane;
use crate::host::{Base, Opened, RootLock, note_thread_shortage};
use crate::host_clock::{HostClock, boot_ns};
use crate::slot::Token;
use io_uring::{opcode, types};
use rustix::fd::{AsRawFd, OwnedFd};
use rustix::fs::Mode;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The pause before operations are submitted again, after the kernel could start no worker for them.
const WORKER_PAUSE: Duration = Duration::from_millis(1);
/// After this long without a worker, they fail with `EAGAIN`. Each of the kernel's two pools keeps its first worker.
/// The pool for offloaded transfers may stay empty for long, so nothing is offloaded for this time after a shortage.
const WORKER_WAIT_NS: u64 = 10_000_000_000;

/// When the kernel first and last failed to start a worker, in ns since boot.
#[derive(Clone, Copy)]
struct Shortage {
    first_ns: u64,
    last_ns: u64,
}

pub(super) struct UringState {
    /// Reference-counted, like the sleeps and the descriptors, so that a failed drain can leak it.
    pub(super) ring: Rc<RefCell<Ring>>,
    pub(super) sleeps: Rc<RefCell<Sleeps>>,
    pub(super) descriptors: Rc<RefCell<Descriptors>>,
    /// Operations that completed without reaching the ring.
    completed: RefCell<Vec<(Token, Result<Success, Errno>)>>,
    /// `None` if the kernel's limit on workers is the only one.
    pub(super) admission: Option<RefCell<Admission>>,
    pub(super) doorbell_watched: Cell<bool>,
    /// Whether the queue has operations for which the kernel could start no worker.
    lacks_worker: Cell<bool>,
    shortage: Cell<Option<Shortage>>,
    pub(super) is_draining: bool,
    /// Declared last, since the pool must outlive the ring and the lock must outlive everything else.
    pub(super) base: Base,
}

impl UringState {
    pub(super) fn new(
        ring: Ring,
        pool: Pool,
        capabilities: Capabilities,
        lock: Arc<RootLock>,
        clock: HostClock,
        admission: Option<Admission>,
    ) -> Result<UringState, DiskError> {
        let mut descriptors = Descriptors::new(ring.files());
        let counters = ring.counters().clone();
        let insert = |root| descriptors.insert_plain(root);
        let base = Base::new(pool, capabilities, counters, lock, clock, insert)?;
        Ok(UringState {
            ring: Rc::new(RefCell::new(ring)),
            sleeps: Rc::default(),
            descriptors: Rc::new(RefCell::new(descriptors)),
            completed: RefCell::default(),
            admission: admission.map(RefCell::new),
            doorbell_watched: Cell::new(false),
            lacks_worker: Cell::new(false),
            shortage: Cell::new(None),
            is_draining: false,
            base,
        })
    }

    /// Submits, waits and completes. See [`crate::Disk::turn`].
    pub(super) fn turn(&self, wait: Wait) -> Result<(), DiskError> {
        self.close_released();
        let result = match self.base.failed.get() {
            Some(errno) => Err(errno),
            None => self.cycle(wait),
        };
        self.complete_pending();
        self.base.finish_turn(result)
    }

    fn cycle(&self, wait: Wait) -> Result<(), Errno> {
        let mut ring = self.ring.borrow_mut();
        if let Some(admission) = &self.admission
            && admission.borrow_mut().follow_budget()
        {
            ring.limit_workers(admission.borrow().kernel_workers());
        }
        if self.lacks_worker.take() {
            note_thread_shortage();
            std::thread::sleep(WORKER_PAUSE);
        }
        if self.shortage.get().is_some_and(|shortage| boot_ns() - shortage.last_ns >= WORKER_WAIT_NS) {
            self.shortage.set(None);
        }
        self.watch_doorbell(&mut ring)?;
        self.push_queued(&mut ring)?;
        let wait = if self.completed.borrow().is_empty() { wait } else { Wait::No };
        ring.cycle(wait).inspect(|()| ring.reset_readiness(self.base.doorbell.event()))
    }

    /// Closes descriptors without a handle.
    fn close_released(&self) {
        while let Some(number) = self.base.take_released() {
            self.descriptors.borrow_mut().close(number, &self.ring.borrow());
        }
    }

    /// Arms a multishot poll on the doorbell, unless one is active.
    ///
    /// The poll completes once per wakeup, so the eventfd need not be read each time; its 64-bit counter cannot
    /// overflow in practice. A new poll completes at once if the counter is not 0, so the eventfd is read here.
    fn watch_doorbell(&self, ring: &mut Ring) -> Result<(), Errno> {
        let Some(event) = self.base.doorbell.event().filter(|_| !self.doorbell_watched.get()) else { return Ok(()) };
        let rung = rustix::io::read(event, &mut [0; 8]).is_ok();
        let events = rustix::event::PollFlags::IN.bits() as u32;
        let watch = opcode::PollAdd::new(types::Fd(event.as_raw_fd()), events).multi(true).build().user_data(DOORBELL);
        // SAFETY: a poll points to no memory. A duplicate completion (invariant 2) only rearms it.
        unsafe { ring.push(&watch)? };
        self.doorbell_watched.set(true);
        if rung {
            // The wakeup that the read consumed must still end a wait.
            ring.reaped.push(Completion { user_data: CANCEL, result: 0, more: false });
        }
        Ok(())
    }

    /// Pushes the queued operations to the submission queue.
    fn push_queued(&self, ring: &mut Ring) -> Result<(), Errno> {
        let direct = self.base.capabilities.direct.effective;
        loop {
            let Some(token) = self.base.queue.borrow_mut().pop_front() else { return Ok(()) };
            if !self.admit(token) {
                continue;
            }
            let prepared = self.base.slots.with(token, |operation| {
                if let Some(errno) = self.base.refusal(operation) {
                    return Prepared::Complete(Err(errno));
                }
                let context = EntryContext {
                    descriptors: &self.descriptors.borrow(),
                    arena: ring.arena(),
                    truncates: ring.truncates(),
                    direct,
                    offloads: self.shortage.get().is_none(),
                    sleeps: &mut self.sleeps.borrow_mut(),
                };
                operation::prepare(operation, token, context)
            });
            match prepared {
                Some(Prepared::Submit(entry)) => {
                    // SAFETY: the buffer and the names belong to the operation, which its slot keeps until `finish`
                    // (invariant 1), and no reference to them can exist meanwhile (invariant 3). A sleep's timeout is
                    // boxed in `sleeps` until then, and the `OpenHow` values are static.
                    let pushed = unsafe { ring.push(&entry) };
                    if let Err(errno) = pushed {
                        self.base.queue.borrow_mut().push_front(token);
                        return Err(errno);
                    }
                }
                Some(Prepared::Complete(result)) => self.completed.borrow_mut().push((token, result)),
                None => {}
            }
        }
    }

    fn admit(&self, token: Token) -> bool {
        let Some(admission) = &self.admission else { return true };
        let lane = self.base.slots.with(token, |operation| Lane::of(operation)).flatten();
        lane.is_none_or(|lane| admission.borrow_mut().admit(token, lane))
    }

    /// Completes an operation, and queues the next one of its lane for the next turn.
    fn finish(&self, token: Token, result: Result<Success, Errno>) {
        if let Some(admission) = &self.admission
            && let Some(next) = admission.borrow_mut().finish(token)
        {
            self.base.queue.borrow_mut().push_back(next);
            self.ring.borrow().set_readiness();
        }
        self.base.finish(token, result);
    }

    /// Handles all pending completions.
    pub(super) fn complete_pending(&self) {
        let mut completed = std::mem::take(&mut *self.completed.borrow_mut());
        for (token, result) in completed.drain(..) {
            self.finish(token, result);
        }
        let mut reaped = std::mem::take(&mut self.ring.borrow_mut().reaped);
        let count = reaped.len() as u64;
        for Completion { user_data, result, more } in reaped.drain(..) {
            match user_data {
                DOORBELL => self.doorbell_watched.set(more),
                CANCEL => {}
                bits => self.complete(Token::from_bits(bits), result),
            }
        }
        let mut ring = self.ring.borrow_mut();
        ring.counters().add_completed(count);
        // Reuse the vectors so that a turn does not allocate, unless a waker has filled new ones meanwhile.
        if ring.reaped.is_empty() {
            ring.reaped = reaped;
        }
        let mut stored = self.completed.borrow_mut();
        if stored.is_empty() {
            *stored = completed;
        }
    }

    fn complete(&self, token: Token, result: i32) {
        let read = self.base.slots.with(token, |operation| {
            let reply = operation::decode(operation, result);
            if matches!(operation, Operation::Sleep { .. }) {
                self.sleeps.borrow_mut().remove(&token);
            }
            reply
        });
        let Some(reply) = read else { return };
        // Only a drain cancels. Otherwise the kernel has dropped the operation unstarted, at the limit on threads.
        if matches!(reply, Err(Errno::CANCELED)) && !self.is_draining {
            return self.await_worker(token);
        }
        let read_only = matches!(reply, Err(Errno::ROFS));
        let reply = if read_only { self.open_to_read(token) } else { reply };
        let create_handle = |opened| self.base.create_handle(token, opened);
        let result = reply.and_then(|reply| match reply {
            Reply::Done => Ok(Success::Done),
            Reply::Moved(bytes) => Ok(Success::Moved(bytes)),
            Reply::File(descriptor, access, how) => {
                self.register_file(descriptor, (access, how), read_only).map(create_handle)
            }
            Reply::Directory(descriptor) => {
                check_ownership(&rustix::fs::fstat(&descriptor)?)?;
                let number = self.descriptors.borrow_mut().insert_plain(descriptor);
                Ok(create_handle(Opened::Directory(number)))
            }
        });
        self.finish(token, result);
    }

    /// Queues an operation again for which the kernel could start no worker.
    fn await_worker(&self, token: Token) {
        let now_ns = boot_ns();
        let first_ns = self.shortage.get().map_or(now_ns, |shortage| shortage.first_ns);
        self.shortage.set(Some(Shortage { first_ns, last_ns: now_ns }));
        self.lacks_worker.set(true);
        if now_ns - first_ns >= WORKER_WAIT_NS {
            return self.finish(token, Err(Errno::AGAIN));
        }
        self.base.queue.borrow_mut().push_back(token);
        self.ring.borrow().set_readiness();
    }

    /// Retries an open as read-only after `EROFS`; any other operation keeps the error. This blocks, but a read-only
    /// file system has no appends to delay.
    fn open_to_read(&self, token: Token) -> Result<Reply, Errno> {
        let open = |operation: &mut Operation| {
            let Operation::Open { directory, name, how: OpenFile::Existing, access } = operation else {
                return Err(Errno::ROFS);
            };
            let descriptors = self.descriptors.borrow();
            let directory = descriptors.descriptor(directory.number()).ok_or(Errno::BADF)?;
            let flags = file_to_read(self.base.is_direct(*access));
            let file = open_beneath(directory, name.as_c_str(), flags, Mode::empty())?;
            Ok(Reply::File(file, *access, OpenFile::Existing))
        };
        self.base.slots.with(token, open).unwrap_or(Err(Errno::ROFS))
    }

    fn register_file(
        &self,
        descriptor: OwnedFd,
        (access, how): (Access, OpenFile),
        is_read_only: bool,
    ) -> Result<Opened, Errno> {
        let stat = check_file(&descriptor, how)?;
        let number = self.descriptors.borrow_mut().insert_file(descriptor, &self.ring.borrow());
        let read_only = is_read_only || how == OpenFile::ToRead;
        Ok(Opened::File { number, length: stat.st_size as u64, access, read_only })
    }
}
