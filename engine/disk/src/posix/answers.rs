//! The queue through which worker threads pass completions to the disk's thread and wake it.

use super::call::Reply;
use crate::slot::Token;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The result of one call.
pub(super) type Answer = (Token, Result<Reply, Errno>);

/// Completions that the disk's thread has not taken yet.
#[derive(Debug)]
pub(super) struct Answers {
    given: Mutex<Given>,
    event: OwnedFd,
}

#[derive(Debug, Default)]
struct Given {
    answers: Vec<Answer>,
    /// The disk's thread is waiting on the eventfd, which has not been signalled yet.
    awaited: bool,
}

impl Answers {
    pub(super) fn new() -> Result<Answers, Errno> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Answers { given: Mutex::default(), event })
    }

    /// Becomes readable when a completion arrives while the disk's thread waits.
    pub(super) fn event(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// Queues a completion. Makes a system call only if the disk's thread is waiting.
    pub(super) fn give(&self, answer: Answer) {
        let mut given = self.locked();
        given.answers.push(answer);
        let awaited = std::mem::take(&mut given.awaited);
        drop(given);
        if awaited {
            // A full counter (EAGAIN) means that it is readable already.
            let _ = rustix::io::write(&self.event, &1u64.to_ne_bytes());
        }
    }

    /// Announces that the disk's thread is about to wait. Returns false if a completion is already queued.
    pub(super) fn await_some(&self) -> bool {
        let mut given = self.locked();
        given.awaited = given.answers.is_empty();
        given.awaited
    }

    /// Announces the end of the wait. Returns true if a completion is queued.
    pub(super) fn awaited(&self) -> bool {
        let mut given = self.locked();
        given.awaited = false;
        !given.answers.is_empty()
    }

    /// Swaps the queued completions with `into`, which must be empty, so that its allocation is reused.
    pub(super) fn take(&self, into: &mut Vec<Answer>) {
        std::mem::swap(&mut self.locked().answers, into);
    }

    fn locked(&self) -> MutexGuard<'_, Given> {
        // No critical section can panic and leave the state inconsistent.
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
