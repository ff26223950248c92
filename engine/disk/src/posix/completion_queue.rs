//! The queue through which worker threads pass completions to the disk's thread and wake it.

use super::call::Reply;
use crate::slot::Token;
use antidote::{Mutex, MutexGuard};
use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;

/// The result of one call.
pub(super) type Completion = (Token, Result<Reply, Errno>);

/// Completions that the disk's thread has not taken yet.
#[derive(Debug)]
pub(super) struct CompletionQueue {
    state: Mutex<QueueState>,
    event: OwnedFd,
}

#[derive(Debug, Default)]
struct QueueState {
    completions: Vec<Completion>,
    /// The disk's thread is waiting on the eventfd, which has not been signalled yet.
    is_waiting: bool,
}

impl CompletionQueue {
    pub(super) fn new() -> Result<CompletionQueue, Errno> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(CompletionQueue { state: Mutex::default(), event })
    }

    /// Becomes readable when a completion arrives while the disk's thread waits.
    pub(super) fn event(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// Queues a completion. Makes a system call only if the disk's thread is waiting.
    pub(super) fn push(&self, completion: Completion) {
        let mut state = self.locked();
        state.completions.push(completion);
        let is_waiting = std::mem::take(&mut state.is_waiting);
        drop(state);
        if is_waiting {
            // A full counter (EAGAIN) means that it is readable already.
            let _ = rustix::io::write(&self.event, &1u64.to_ne_bytes());
        }
    }

    /// Announces that the disk's thread is about to wait. Returns false if a completion is already queued.
    pub(super) fn begin_wait(&self) -> bool {
        let mut state = self.locked();
        state.is_waiting = state.completions.is_empty();
        state.is_waiting
    }

    /// Announces the end of the wait. Returns true if a completion is queued.
    pub(super) fn end_wait(&self) -> bool {
        let mut state = self.locked();
        state.is_waiting = false;
        !state.completions.is_empty()
    }

    /// Swaps the queued completions with `into`, which must be empty, so that its allocation is reused.
    pub(super) fn take(&self, into: &mut Vec<Completion>) {
        std::mem::swap(&mut self.locked().completions, into);
    }

    fn locked(&self) -> MutexGuard<'_, QueueState> {
        // No critical section can panic and leave the state inconsistent.
        self.state.lock()
    }
}
