//! The state shared by the clones of a POSIX disk. It dispatches operations to the workers and completes them.
//!
//! No `RefCell` here is borrowed while an operation is finished, since that wakes futures and drops handles.

use super::call::{Call, Reply, SharedFd};
use super::completion_queue::{Completion, CompletionQueue};
use super::pools::Pools;
use super::prepare::{Prepared, prepare};
use super::sleeps::Sleeps;
use crate::buffer::Pool;
use crate::capabilities::Capabilities;
use crate::disk::{Access, Operation, Success, Wait};
use crate::error::{DiskError, OperationKind};
use crate::host::lane::Workers;
use crate::host::numbers::HandleTable;
use crate::host::{Base, DiskCounters, DiskOptions, Opened, RootLock};
use crate::host_clock::boot_ns;
use crate::slot::Token;
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

pub(super) struct PosixState {
    pub(super) pools: Arc<Pools>,
    pub(super) completions: Arc<CompletionQueue>,
    pub(super) sleeps: RefCell<Sleeps>,
    /// Reference-counted, so that a failed drain can leak it.
    pub(super) descriptors: Rc<RefCell<HandleTable<SharedFd>>>,
    /// Unhandled completions, including those of operations that failed before dispatch.
    completed: RefCell<Vec<Completion>>,
    /// Reusable batches of calls, one per thread pool.
    calls: RefCell<[Vec<(Token, Call)>; 3]>,
    /// Declared last, so that everything else is closed before the lock is released.
    pub(super) base: Base,
}

impl PosixState {
    pub(super) fn new(
        pool: Pool,
        capabilities: Capabilities,
        lock: Arc<RootLock>,
        options: &DiskOptions,
        workers: Workers,
    ) -> Result<PosixState, DiskError> {
        let failed = |errno| DiskError::new(OperationKind::Setup, lock.path().to_string_lossy(), errno);
        let completions = Arc::new(CompletionQueue::new().map_err(failed)?);
        let sleeps = RefCell::new(Sleeps::new().map_err(failed)?);
        let pools = Pools::of(&lock, options, workers)?;
        let mut descriptors = HandleTable::new(0, u32::MAX);
        let insert = |root: OwnedFd| descriptors.insert(Arc::new(root));
        let counters = Arc::new(DiskCounters::default());
        let base = Base::new(pool, capabilities, counters, lock, options.clock.clone(), insert)?;
        Ok(PosixState {
            pools,
            completions,
            sleeps,
            descriptors: Rc::new(RefCell::new(descriptors)),
            completed: RefCell::default(),
            calls: RefCell::default(),
            base,
        })
    }

    /// Dispatches, waits and completes. See [`crate::Disk::turn`].
    pub(super) fn turn(&self, wait: Wait) -> Result<(), DiskError> {
        self.close_released();
        let result = match self.base.failed.get() {
            Some(errno) => Err(errno),
            // A forked child has no workers and no arena.
            None if self.base.is_forked() => Err(Errno::CHILD),
            None => self.cycle(wait),
        };
        if result != Err(Errno::CHILD) {
            self.complete_pending();
        }
        self.base.finish_turn(result)
    }

    fn cycle(&self, wait: Wait) -> Result<(), Errno> {
        self.dispatch();
        let wait = if self.completed.borrow().is_empty() { wait } else { Wait::No };
        self.wait(wait)
    }

    /// Dispatches the queued operations to the thread pools.
    fn dispatch(&self) {
        let mut calls = self.calls.borrow_mut();
        let [transfers, syncs, others] = &mut *calls;
        let direct = self.base.capabilities.direct.effective;
        loop {
            let Some(token) = self.base.queue.borrow_mut().pop_front() else { break };
            let descriptors = self.descriptors.borrow();
            let prepared = self.base.slots.with(token, |operation| match self.base.refusal(operation) {
                Some(errno) => Err(errno),
                None => prepare(operation, &descriptors, direct),
            });
            match prepared {
                Some(Ok(Prepared::Call(call))) if call.is_transfer() => transfers.push((token, call)),
                Some(Ok(Prepared::Call(call))) if call.is_sync() && self.pools.syncs.is_some() => {
                    syncs.push((token, call))
                }
                Some(Ok(Prepared::Call(call))) => others.push((token, call)),
                Some(Ok(Prepared::Sleep(ends_ns))) => self.sleeps.borrow_mut().add(token, ends_ns),
                Some(Err(errno)) => self.completed.borrow_mut().push((token, Err(errno))),
                None => {}
            }
        }
        self.base.counters.add_submitted((transfers.len() + syncs.len() + others.len()) as u64);
        let mut woken = self.pools.transfers.submit(transfers, &self.completions);
        woken += self.pools.others.submit(others, &self.completions);
        if let Some(pool) = &self.pools.syncs {
            woken += pool.submit(syncs, &self.completions);
        }
        self.base.counters.add_enters(woken);
    }

    /// Completes finished calls and expired sleeps.
    pub(super) fn complete_pending(&self) {
        let mut completed = std::mem::take(&mut *self.completed.borrow_mut());
        completed.drain(..).for_each(|(token, reply)| self.complete(token, reply));
        self.completions.take(&mut completed);
        self.base.counters.add_completed(completed.len() as u64);
        completed.drain(..).for_each(|(token, reply)| self.complete(token, reply));
        let now_ns = if self.sleeps.borrow().is_empty() { 0 } else { boot_ns() };
        loop {
            let Some(token) = self.sleeps.borrow_mut().pop_due(now_ns) else { break };
            self.base.finish(token, Ok(Success::Done));
        }
        let mut stored = self.completed.borrow_mut();
        if stored.is_empty() {
            *stored = completed;
        }
    }

    fn complete(&self, token: Token, reply: Result<Reply, Errno>) {
        let create_handle = |opened| self.base.create_handle(token, opened);
        let insert = |descriptor: OwnedFd| self.descriptors.borrow_mut().insert(Arc::new(descriptor));
        let result = reply.map(|reply| match reply {
            Reply::Done => Success::Done,
            Reply::Moved(bytes) => Success::Moved(bytes),
            Reply::File(file, length, read_only) => {
                let access = |operation: &mut Operation| match operation {
                    Operation::Open { access, .. } => *access,
                    _ => Access::Buffered,
                };
                let access = self.base.slots.with(token, access).unwrap_or(Access::Buffered);
                create_handle(Opened::File { number: insert(file), length, access, read_only })
            }
            Reply::Directory(directory) => create_handle(Opened::Directory(insert(directory))),
        });
        self.base.finish(token, result);
    }

    /// Closes descriptors without a handle. No call uses them, since its operation holds a handle until it completes.
    fn close_released(&self) {
        while let Some(number) = self.base.take_released() {
            let closed = self.descriptors.borrow_mut().take(number);
            drop(closed);
        }
    }
}

#[cfg(test)]
mod tests;
