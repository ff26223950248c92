//! The state shared by the clones of a POSIX disk. It dispatches operations to the workers and completes them.
//!
//! No `RefCell` here is borrowed while an operation is finished, since that wakes futures and drops handles.

use super::answers::{Answer, Answers};
use super::call::{Call, Held, Reply};
use super::crew::Crew;
use super::prepare::{Prepared, prepare};
use super::sleeps::Sleeps;
use crate::buffer::Pool;
use crate::capabilities::Capabilities;
use crate::disk::{Access, Operation, Success, Wait};
use crate::error::{DiskError, Verb};
use crate::host::numbers::Numbers;
use crate::host::{Base, DiskCounters, DiskOptions, Opened, RootLock};
use crate::host_clock::boot_ns;
use crate::slot::Token;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

pub(super) struct Shared {
    /// The workers for reads and writes.
    pub(super) transfers: Crew,
    /// The workers for all other calls.
    pub(super) others: Crew,
    pub(super) answers: Arc<Answers>,
    pub(super) sleeps: RefCell<Sleeps>,
    /// Reference-counted, so that a failed drain can leak it.
    pub(super) held: Rc<RefCell<Numbers<Held>>>,
    /// Unhandled completions, including those of operations that failed before dispatch.
    answered: RefCell<Vec<Answer>>,
    /// Reusable batches of calls, one per thread pool.
    calls: RefCell<[Vec<(Token, Call)>; 2]>,
    /// Declared last, so that everything else is closed before the lock is released.
    pub(super) base: Base,
}

impl Shared {
    pub(super) fn new(
        pool: Pool,
        capabilities: Capabilities,
        lock: Arc<RootLock>,
        options: &DiskOptions,
    ) -> Result<Shared, DiskError> {
        let failed = |errno| DiskError::new(Verb::Setup, lock.path().to_string_lossy(), errno);
        let answers = Arc::new(Answers::new().map_err(failed)?);
        let sleeps = RefCell::new(Sleeps::new().map_err(failed)?);
        let transfers = Crew::start("strandline-io", options.transfer_threads, &answers)?;
        let others = Crew::start("strandline-fs", options.workers, &answers)?;
        let mut held = Numbers::new(0, u32::MAX);
        let insert = |root: OwnedFd| held.insert(Arc::new(root));
        let counters = Arc::new(DiskCounters::default());
        let base = Base::new(pool, capabilities, counters, lock, options.clock.clone(), insert)?;
        Ok(Shared {
            transfers,
            others,
            answers,
            sleeps,
            held: Rc::new(RefCell::new(held)),
            answered: RefCell::default(),
            calls: RefCell::default(),
            base,
        })
    }

    pub(super) fn with_descriptor<R>(
        &self,
        number: u32,
        look: impl FnOnce(BorrowedFd<'_>) -> Result<R, Errno>,
    ) -> Result<R, Errno> {
        self.held.borrow().get(number).ok_or(Errno::BADF).and_then(|held| look(held.as_fd()))
    }

    /// Dispatches, waits and completes. See [`crate::Disk::turn`].
    pub(super) fn turn(&self, wait: Wait) -> Result<(), DiskError> {
        self.close_released();
        let turned = match self.base.failed.get() {
            Some(errno) => Err(errno),
            // A forked child has no workers and no arena.
            None if self.base.is_forked() => Err(Errno::CHILD),
            None => self.cycle(wait),
        };
        if turned != Err(Errno::CHILD) {
            self.settle();
        }
        self.base.turned(turned)
    }

    fn cycle(&self, wait: Wait) -> Result<(), Errno> {
        self.hand_on();
        let wait = if self.answered.borrow().is_empty() { wait } else { Wait::No };
        self.wait(wait)
    }

    /// Dispatches the queued operations to the thread pools.
    fn hand_on(&self) {
        let mut calls = self.calls.borrow_mut();
        let direct = self.base.capabilities.direct.effective;
        loop {
            let Some(token) = self.base.queue.borrow_mut().pop_front() else { break };
            let held = self.held.borrow();
            let prepared = self.base.slots.with(token, |operation| match self.base.refusal(operation) {
                Some(errno) => Err(errno),
                None => prepare(operation, &held, direct),
            });
            match prepared {
                Some(Ok(Prepared::Call(call))) => calls[usize::from(!call.is_transfer())].push((token, call)),
                Some(Ok(Prepared::Sleep(ends_ns))) => self.sleeps.borrow_mut().add(token, ends_ns),
                Some(Err(errno)) => self.answered.borrow_mut().push((token, Err(errno))),
                None => {}
            }
        }
        let [transfers, others] = &mut *calls;
        self.base.counters.submitted_more((transfers.len() + others.len()) as u64);
        let woken = self.transfers.give(transfers) + self.others.give(others);
        self.base.counters.called(woken);
    }

    /// Completes finished calls and expired sleeps.
    pub(super) fn settle(&self) {
        let mut answered = std::mem::take(&mut *self.answered.borrow_mut());
        answered.drain(..).for_each(|(token, reply)| self.complete(token, reply));
        self.answers.take(&mut answered);
        self.base.counters.handled(answered.len() as u64);
        answered.drain(..).for_each(|(token, reply)| self.complete(token, reply));
        let now_ns = if self.sleeps.borrow().is_empty() { 0 } else { boot_ns() };
        loop {
            let Some(token) = self.sleeps.borrow_mut().pop_due(now_ns) else { break };
            self.base.finish(token, Ok(Success::Done));
        }
        let mut place = self.answered.borrow_mut();
        if place.is_empty() {
            *place = answered;
        }
    }

    fn complete(&self, token: Token, reply: Result<Reply, Errno>) {
        let admit = |opened| self.base.admit(token, opened);
        let insert = |held: OwnedFd| self.held.borrow_mut().insert(Arc::new(held));
        let result = reply.map(|reply| match reply {
            Reply::Done => Success::Done,
            Reply::Moved(bytes) => Success::Moved(bytes),
            Reply::File(file, length, read_only) => {
                let access = |operation: &mut Operation| match operation {
                    Operation::Open { access, .. } => *access,
                    _ => Access::Buffered,
                };
                let access = self.base.slots.with(token, access).unwrap_or(Access::Buffered);
                admit(Opened::File { number: insert(file), length, access, read_only })
            }
            Reply::Directory(directory) => admit(Opened::Directory(insert(directory))),
        });
        self.base.finish(token, result);
    }

    /// Closes descriptors without a handle. No call uses them, since its operation holds a handle until it completes.
    fn close_released(&self) {
        while let Some(number) = self.base.take_released() {
            let closed = self.held.borrow_mut().take(number);
            drop(closed);
        }
    }
}

#[cfg(test)]
mod tests;
