//! A thread pool that executes calls in FIFO order.

use super::call::Call;
use super::completion_queue::CompletionQueue;
use crate::error::{DiskError, OperationKind};
use crate::slot::Token;
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

/// A worker's stack size. It only makes system calls and, at worst, formats a panic message.
const STACK_BYTES: usize = 256 << 10;

/// Worker threads and their queue. Dropping the pool finishes the queued calls and joins the threads.
#[derive(Debug)]
pub(super) struct ThreadPool {
    work: Arc<WorkQueue>,
    name: &'static str,
    completions: Arc<CompletionQueue>,
    threads: RefCell<Vec<JoinHandle<()>>>,
    threads_max: usize,
}

#[derive(Debug, Default)]
struct WorkQueue {
    queue: Mutex<Queue>,
    has_work: Condvar,
    /// Calls that are queued or executing.
    unfinished: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    calls: VecDeque<(Token, Call)>,
    idle: usize,
    closed: bool,
}

impl ThreadPool {
    /// Starts `threads` workers, but at least one.
    pub(super) fn start(
        name: &'static str,
        threads: u32,
        completions: &Arc<CompletionQueue>,
    ) -> Result<ThreadPool, DiskError> {
        let threads_max = threads.max(1) as usize;
        let completions = completions.clone();
        let pool = ThreadPool { work: Arc::default(), name, completions, threads: RefCell::default(), threads_max };
        pool.grow(threads_max).map_err(|error| {
            let errno = Errno::from_io_error(&error).unwrap_or(Errno::AGAIN);
            DiskError::new(OperationKind::Setup, "a POSIX backend thread", errno)
        })?;
        Ok(pool)
    }

    /// Lets the pool start a worker for each call that would wait, up to `threads` in total.
    pub(super) fn growing_to(mut self, threads: u32) -> ThreadPool {
        self.threads_max = threads as usize;
        self
    }

    fn grow(&self, wanted: usize) -> std::io::Result<()> {
        let mut threads = self.threads.borrow_mut();
        for number in threads.len()..wanted.min(self.threads_max) {
            let work = self.work.clone();
            let completions = self.completions.clone();
            let thread = std::thread::Builder::new().name(format!("{}-{number}", self.name)).stack_size(STACK_BYTES);
            threads.push(thread.spawn(move || serve(&work, &completions))?);
        }
        Ok(())
    }

    /// Queues calls in order and wakes up to one idle worker per call. Returns the number woken.
    pub(super) fn submit(&self, calls: &mut Vec<(Token, Call)>) -> u64 {
        if calls.is_empty() {
            return 0;
        }
        self.work.unfinished.fetch_add(calls.len(), Ordering::Relaxed);
        let mut queue = self.work.locked();
        queue.calls.extend(calls.drain(..));
        let woken = queue.idle.min(queue.calls.len());
        drop(queue);
        (0..woken).for_each(|_| self.work.has_work.notify_one());
        // If no thread can be started, the calls wait for the existing ones.
        let _ = self.grow(self.work.unfinished.load(Ordering::Relaxed));
        woken as u64
    }

    /// Leaks the workers and their queue. A forked child has no workers, and their mutex may stay locked forever.
    pub(super) fn leak(&mut self) {
        std::mem::forget(self.work.clone());
        self.threads.get_mut().drain(..).for_each(std::mem::forget);
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        if self.threads.get_mut().is_empty() {
            return;
        }
        self.work.locked().closed = true;
        self.work.has_work.notify_all();
        // Workers never panic, since `serve` catches the panics of calls.
        self.threads.get_mut().drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl WorkQueue {
    fn locked(&self) -> MutexGuard<'_, Queue> {
        // No critical section can panic and leave the state inconsistent.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next call. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<(Token, Call)> {
        let mut queue = self.locked();
        loop {
            if let Some(call) = queue.calls.pop_front() {
                return Some(call);
            }
            if queue.closed {
                return None;
            }
            queue.idle += 1;
            queue = self.has_work.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle -= 1;
        }
    }
}

/// The worker loop. Every call completes, even if it panics, and only after its resources are released.
fn serve(work: &WorkQueue, completions: &CompletionQueue) {
    block_signals();
    while let Some((token, call)) = work.next() {
        let result = catch_unwind(AssertUnwindSafe(|| call.execute()));
        let completion = result.unwrap_or_else(|_| {
            tracing::error!("a POSIX backend thread panicked; failing its operation");
            Err(Errno::IO)
        });
        // Before the completion, so that the call that follows it starts no further thread.
        work.unfinished.fetch_sub(1, Ordering::Relaxed);
        completions.push((token, completion));
    }
}

/// Leaves signals to the application's threads, as io_uring's kernel workers do. Here they would only interrupt calls
/// such as fallocate midway.
fn block_signals() {
    // SAFETY: `sigfillset` initialises the set before it is read, and only this thread's mask changes.
    unsafe {
        let mut all = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), std::ptr::null_mut());
    }
}

#[cfg(test)]
mod tests;
