//! A simulated kernel, on which unchanged programs run deterministically inside one real process.
//!
//! [`run`] redirects the system calls of its thread. Threads become coroutines that a seeded scheduler runs one at a
//! time, the clocks jump to the next deadline, files live on [drives](mount) in memory, and sockets on a [network](net). Each thread belongs to a
//! [`Process`], which can be paused or killed at any point.
//!
//! This module replaces several functions of glibc, so the program cannot start real threads.

mod calls;
mod descriptors;
mod drive;
mod entry;
mod epoll;
mod file;
mod file_calls;
mod heap;
pub(crate) mod net;
mod scheduler;
mod thread_locals;
pub(crate) mod xfs;

pub(crate) use calls::set_clock_ahead;
pub(crate) use drive::{Drive, Health, mount, with_drive};
pub(crate) use heap::disable_aslr;
pub(crate) use scheduler::{Process, Task, fingerprint, leap, now, run, sleep};

use std::cell::RefCell;

/// The result of a system call, or its `errno`.
type Result<T = i64> = std::result::Result<T, i32>;

/// The kernel's state. No borrow lasts across a switch of threads.
struct Global<T>(RefCell<T>);

// SAFETY: the program has only one real thread.
unsafe impl<T> Sync for Global<T> {}

impl<T> Global<T> {
    const fn new(value: T) -> Global<T> {
        Global(RefCell::new(value))
    }

    fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        let owner = heap::charge(Process::HOST);
        let result = access(&mut self.0.borrow_mut());
        heap::charge(owner);
        result
    }
}
