//! A thread pool that executes calls in FIFO order. It grows within the process's budget, and shrinks when idle.

use super::call::Call;
use super::completion_queue::CompletionQueue;
use crate::error::{DiskError, OperationKind};
use crate::host::threads::{Budget, WorkerPermit, note_thread_shortage};
use crate::host_clock::boot_ns;
use crate::slot::Token;
use rustix::io::Errno;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// A worker's stack size. It only makes system calls and, at worst, formats a panic message.
const STACK_BYTES: usize = 256 << 10;

/// Spare workers end once the pool has not needed all of its workers for this long.
const IDLE_NS: u64 = 5_000_000_000;

/// Worker threads and their queue. Dropping the pool finishes the queued calls and joins the threads.
#[derive(Debug)]
pub(super) struct ThreadPool(Arc<WorkQueue>);

#[derive(Debug)]
struct WorkQueue {
    name: &'static str,
    queue: Mutex<Queue>,
    has_work: Condvar,
    /// Calls that are queued or executing.
    unfinished: AtomicUsize,
    handles: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Job {
    token: Token,
    call: Call,
    completions: Arc<CompletionQueue>,
}

#[derive(Debug, Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// One for each worker.
    permits: Vec<WorkerPermit>,
    threads_max: usize,
    idle: usize,
    /// When all workers were last needed, in ns since boot.
    saturated_ns: u64,
    closed: bool,
}

impl ThreadPool {
    /// Starts one worker, which stays, so that calls complete even if the process can start no further thread.
    pub(super) fn start(name: &'static str) -> Result<ThreadPool, DiskError> {
        let pool = ThreadPool(Arc::new(WorkQueue {
            name,
            queue: Mutex::default(),
            has_work: Condvar::new(),
            unfinished: AtomicUsize::new(0),
            handles: Mutex::default(),
        }));
        pool.grow(1).map_err(|error| {
            let errno = Errno::from_io_error(&error).unwrap_or(Errno::AGAIN);
            DiskError::new(OperationKind::Setup, "a POSIX backend thread", errno)
        })?;
        Ok(pool)
    }

    /// Raises the limit up to which the pool starts a worker for each call that would wait.
    pub(super) fn allow(&self, threads: u32) {
        lock(&self.0.queue).threads_max += threads as usize;
    }

    fn grow(&self, wanted: usize) -> std::io::Result<()> {
        while self.0.add_permit(wanted) {
            let work = self.0.clone();
            let thread = std::thread::Builder::new().name(self.0.name.to_owned()).stack_size(STACK_BYTES);
            // Locked first, so that a worker finds its handle when it ends.
            let mut handles = lock(&self.0.handles);
            match thread.spawn(move || serve(&work)) {
                Ok(handle) => handles.push(handle),
                Err(error) => {
                    lock(&self.0.queue).permits.pop();
                    note_thread_shortage();
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Queues calls in order and wakes up to one idle worker per call. Returns the number woken.
    pub(super) fn submit(&self, calls: &mut Vec<(Token, Call)>, completions: &Arc<CompletionQueue>) -> u64 {
        if calls.is_empty() {
            return 0;
        }
        let count = calls.len();
        let mut queue = lock(&self.0.queue);
        let unfinished = self.0.unfinished.fetch_add(count, Ordering::Relaxed) + count;
        queue.jobs.extend(calls.drain(..).map(|(token, call)| Job { token, call, completions: completions.clone() }));
        let threads = queue.permits.len();
        if unfinished >= threads {
            queue.saturated_ns = boot_ns();
        }
        let woken = queue.idle.min(count);
        drop(queue);
        (0..woken).for_each(|_| self.0.has_work.notify_one());
        if unfinished > threads {
            // If no thread can be started, the calls wait for the existing ones.
            let _ = self.grow(unfinished);
        }
        woken as u64
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        lock(&self.0.queue).closed = true;
        self.0.has_work.notify_all();
        let handles = std::mem::take(&mut *lock(&self.0.handles));
        // Workers never panic, since `serve` catches the panics of calls.
        handles.into_iter().for_each(|thread| drop(thread.join()));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No critical section can panic and leave the state inconsistent.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl WorkQueue {
    /// Counts a further worker, if there are fewer than `wanted` and the limits allow it.
    fn add_permit(&self, wanted: usize) -> bool {
        let mut queue = lock(&self.queue);
        let threads = queue.permits.len();
        if threads >= wanted.min(queue.threads_max).max(1) {
            return false;
        }
        let Some(permit) = Budget::of_process().worker(threads as u32) else { return false };
        queue.permits.push(permit);
        true
    }

    /// Waits for the next call. Returns `None` if this worker is to end.
    fn next(&self) -> Option<Job> {
        let mut queue = lock(&self.queue);
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                return Some(job);
            }
            // Not each worker's own idle time, since wakeups go round and a trickle of calls would keep them all.
            let is_spare = queue.idle > 0 && boot_ns().saturating_sub(queue.saturated_ns) >= IDLE_NS;
            if queue.closed || is_spare {
                queue.permits.pop();
                return None;
            }
            queue.idle += 1;
            queue = if queue.permits.len() > 1 {
                let waited = self.has_work.wait_timeout(queue, Duration::from_nanos(IDLE_NS));
                waited.unwrap_or_else(PoisonError::into_inner).0
            } else {
                self.has_work.wait(queue).unwrap_or_else(PoisonError::into_inner)
            };
            queue.idle -= 1;
        }
    }
}

/// The worker loop. Every call completes, even if it panics, and only after its resources are released.
fn serve(work: &WorkQueue) {
    block_signals();
    while let Some(Job { token, call, completions }) = work.next() {
        let result = catch_unwind(AssertUnwindSafe(|| call.execute()));
        let completion = result.unwrap_or_else(|_| {
            tracing::error!("a POSIX backend thread panicked; failing its operation");
            Err(Errno::IO)
        });
        // Before the completion, so that the call that follows it starts no further thread.
        work.unfinished.fetch_sub(1, Ordering::Relaxed);
        completions.push((token, completion));
    }
    if !lock(&work.queue).closed {
        // Detaches the thread, which frees its stack.
        let own = std::thread::current().id();
        lock(&work.handles).retain(|handle| handle.thread().id() != own);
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
