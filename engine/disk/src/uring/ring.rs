//! Submits entries to the ring and reaps completions. This layer knows nothing of operations or handles.

use super::arena::Arena;
use super::setup;
use crate::buffer::Pool;
use crate::capabilities;
use crate::disk::Wait;
use crate::host::{DiskCounters, DiskOptions, SetupError};
use crate::host_clock::boot_ns;
use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, opcode, squeue};
use rustix::event::{EventfdFlags, epoll, eventfd};
use rustix::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use std::sync::Arc;
use std::time::Duration;

/// The ring fails after this many consecutive `EAGAIN` or `EBUSY` results. With the backoff that is about 10 seconds.
const REFUSALS_MAX: u32 = 1_000;
const REFUSAL_PAUSE_MAX: Duration = Duration::from_millis(10);

/// A reaped completion entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Completion {
    pub user_data: u64,
    pub result: i32,
    /// More completions of the same entry will follow.
    pub more: bool,
}

/// The epoll descriptor that an application's event loop polls, and the eventfd that signals completions to it.
struct Readiness {
    epoll: OwnedFd,
    completions: OwnedFd,
}

/// A ring, enabled on this thread.
pub(super) struct Ring {
    io: IoUring,
    arena: Arena,
    files: u32,
    truncates: bool,
    shares_thread: bool,
    counters: Arc<DiskCounters>,
    readiness: Option<Readiness>,
    /// Completions that were reaped but not yet handled.
    pub reaped: Vec<Completion>,
}

impl Ring {
    /// Sets up a ring and the arena that it reads and writes, with `lock` in slot 0 of its file table.
    pub(super) fn open(
        options: &DiskOptions,
        arena_bytes: usize,
        lock: BorrowedFd<'_>,
    ) -> Result<(Ring, Pool, capabilities::Ring), SetupError> {
        Ring::open_from(0, options, arena_bytes, lock)
    }

    /// Like `open`, but skips the first `first` sets of setup flags, to emulate an older kernel.
    fn open_from(
        first: usize,
        options: &DiskOptions,
        arena_bytes: usize,
        lock: BorrowedFd<'_>,
    ) -> Result<(Ring, Pool, capabilities::Ring), SetupError> {
        let mut report = capabilities::Ring::default();
        let io = setup::build(first, options.entries, &mut report)?;
        let supported = setup::supported_opcodes(&io, options.entries)?;
        let (pool, arena) = Arena::register(&io, arena_bytes, options, &mut report)?;
        let files = setup::register_files(&io, options.files_max, lock, &mut report);
        setup::limit_workers(
            &io,
            setup::WorkerLimits { bounded: options.workers, unbounded: 1 },
            options.shares_thread,
            &mut report,
        );
        setup::restrict(&io, &supported, &mut report);
        let enabled = io.submitter().register_enable_rings();
        let refused = |call, errno| SetupError::from_ring_call(call, errno, setup::ring_bytes(options.entries));
        enabled.map_err(|error| refused("io_uring_register", errno(&error)))?;
        let truncates = supported.contains(&opcode::Ftruncate::CODE);
        if !truncates {
            report
                .reasons
                .push("The kernel lacks io_uring FTRUNCATE (6.9): files are resized by a blocking call.".into());
        }
        let counters = Arc::new(DiskCounters::default());
        let mut ring = Ring {
            io,
            arena,
            files,
            truncates,
            shares_thread: options.shares_thread,
            counters,
            readiness: None,
            reaped: Vec::new(),
        };
        // An empty call detects a policy against io_uring_enter now, rather than at the first write.
        if let Err(errno @ (Errno::PERM | Errno::ACCESS | Errno::NOSYS)) = ring.enter(false, None) {
            return Err(refused("io_uring_enter", errno));
        }
        Ok((ring, pool, report))
    }

    /// A descriptor that is readable while the ring needs a cycle, or `doorbell` has rung.
    ///
    /// It watches the doorbell itself: the kernel passes a wake-up from one eventfd on to another late, or never.
    pub(super) fn readiness(&mut self, doorbell: BorrowedFd<'_>) -> std::io::Result<OwnedFd> {
        if let Some(Readiness { epoll, .. }) = &self.readiness {
            return epoll.try_clone();
        }
        // It starts readable, since work may be pending already.
        let completions = eventfd(1, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for event in [completions.as_fd(), doorbell] {
            epoll::add(&epoll, event, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        }
        self.io.submitter().register_eventfd(completions.as_raw_fd())?;
        self.readiness.insert(Readiness { epoll, completions }).epoll.try_clone()
    }

    /// Clears the readiness, unless work is left. The kernel does not signal again while deferred work is pending.
    pub(super) fn reset_readiness(&mut self, doorbell: Option<BorrowedFd<'_>>) {
        let Some(Readiness { completions, .. }) = &self.readiness else { return };
        doorbell.into_iter().chain([completions.as_fd()]).for_each(|event| _ = rustix::io::read(event, &mut [0; 8]));
        if self.io.submission().taskrun() || !self.io.completion().is_empty() {
            self.set_readiness();
        }
    }

    /// Requests another turn from an application that polls the ring.
    pub(super) fn set_readiness(&self) {
        if let Some(Readiness { completions, .. }) = &self.readiness {
            let _ = rustix::io::write(completions, &1u64.to_ne_bytes());
        }
    }

    pub(super) fn arena(&self) -> &Arena {
        &self.arena
    }

    /// Slots of the file table, slot 0 included.
    pub(super) fn files(&self) -> u32 {
        self.files
    }

    /// Whether the ring can change a file's length.
    pub(super) fn truncates(&self) -> bool {
        self.truncates
    }

    pub(super) fn counters(&self) -> &Arc<DiskCounters> {
        &self.counters
    }

    /// Puts a file into a slot of the file table, or empties the slot.
    pub(super) fn update_file(&self, slot: u32, file: Option<BorrowedFd<'_>>) -> Result<(), Errno> {
        let raw = file.map_or(-1, |file| file.as_raw_fd());
        self.io.submitter().register_files_update(slot, &[raw]).map(drop).map_err(|error| errno(&error))
    }

    /// Queues an entry; if the submission queue is full, it is submitted first.
    ///
    /// # Safety
    /// All memory that `entry` points to stays valid, and is not touched otherwise, until its last completion was seen.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) -> Result<(), Errno> {
        // SAFETY: the caller guarantees that the entry's memory stays valid.
        while unsafe { self.io.submission().push(entry) }.is_err() {
            self.cycle(Wait::No)?;
        }
        Ok(())
    }

    /// Submits queued entries, blocks according to `wait` unless a completion is pending, and reaps completions.
    ///
    /// This normally takes one system call, and none if there is nothing to submit or wait for. It takes more after a
    /// partial submission, an interruption or a completion queue overflow.
    pub(super) fn cycle(&mut self, wait: Wait) -> Result<(), Errno> {
        let mut refusals = 0;
        let mut entered = false;
        loop {
            self.collect();
            let (queued, deferred, overflown) = {
                let queue = self.io.submission();
                (queue.len(), queue.taskrun(), queue.cq_overflow())
            };
            let wait_limit = if self.reaped.is_empty() { wait_limit(wait) } else { WaitLimit::None };
            let to_run = deferred && !entered && self.reaped.is_empty();
            if queued == 0 && !overflown && !to_run && wait_limit == WaitLimit::None {
                return Ok(());
            }
            let waiting = wait_limit != WaitLimit::None;
            let limit = if let WaitLimit::Limited(limit) = wait_limit { Some(limit) } else { None };
            entered = true;
            match self.enter(waiting, limit) {
                Ok(taken) if taken > 0 || queued == 0 => refusals = 0,
                // After a signal or a timeout, the next iteration decides whether to continue.
                Err(Errno::INTR | Errno::TIME) => {}
                Ok(_) | Err(Errno::AGAIN | Errno::BUSY) => {
                    // The kernel needs completions reaped first, or is temporarily out of memory.
                    refusals += 1;
                    if refusals > REFUSALS_MAX {
                        return Err(Errno::AGAIN);
                    }
                    self.collect();
                    std::thread::sleep(Duration::from_micros(50 * u64::from(refusals)).min(REFUSAL_PAUSE_MAX));
                }
                Err(errno) => return Err(errno),
            }
        }
    }

    /// A kernel without this call has no limit, which the capability report has said since the ring was opened.
    pub(super) fn limit_workers(&self, workers: setup::WorkerLimits) {
        setup::limit_workers(&self.io, workers, self.shares_thread, &mut capabilities::Ring::default());
    }

    #[cfg(test)]
    pub(super) fn worker_limits(&self) -> setup::WorkerLimits {
        let mut limits = [0; 2];
        self.io.submitter().register_iowq_max_workers(&mut limits).expect("zeros only read them");
        setup::WorkerLimits { bounded: limits[0], unbounded: limits[1] }
    }

    /// Starts a worker, which the kernel keeps for as long as it is the last one. If the ring has failed, its first turn
    /// reports that.
    pub(super) fn start_worker(&mut self) {
        // No request has this token.
        let nothing = opcode::AsyncCancel::new(0).build().flags(squeue::Flags::ASYNC);
        // SAFETY: a cancel points to no memory.
        _ = unsafe { self.push(&nothing.user_data(super::operation::CANCEL)) };
        _ = self.cycle(Wait::No);
    }

    /// Unregisters the files and the arena, to release them now rather than in the kernel's asynchronous teardown.
    pub(super) fn unregister(&self) {
        let submitter = self.io.submitter();
        if self.files > 0 {
            let _ = submitter.unregister_files();
        }
        if self.arena.is_registered() {
            let _ = submitter.unregister_buffers();
        }
    }

    fn enter(&mut self, waiting: bool, limit: Option<Duration>) -> Result<usize, Errno> {
        let submitter = self.io.submitter();
        let want = usize::from(waiting);
        let taken = match limit {
            Some(limit) => submitter.submit_with_args(want, &SubmitArgs::new().timespec(&Timespec::from(limit))),
            None => submitter.submit_and_wait(want),
        };
        self.counters.add_enters(1);
        self.counters.add_submitted(*taken.as_ref().unwrap_or(&0) as u64);
        taken.map_err(|error| errno(&error))
    }

    fn collect(&mut self) {
        let more = |entry: &io_uring::cqueue::Entry| io_uring::cqueue::more(entry.flags());
        let reaped = self.io.completion().map(|entry| Completion {
            user_data: entry.user_data(),
            result: entry.result(),
            more: more(&entry),
        });
        self.reaped.extend(reaped);
    }
}

/// How long `io_uring_enter` may block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitLimit {
    None,
    Limited(Duration),
    Unlimited,
}

fn wait_limit(wait: Wait) -> WaitLimit {
    match wait {
        Wait::No => WaitLimit::None,
        Wait::Event => WaitLimit::Unlimited,
        Wait::Until(time) => match time.saturating_sub(boot_ns()) {
            0 => WaitLimit::None,
            nanoseconds => WaitLimit::Limited(Duration::from_nanos(nanoseconds)),
        },
    }
}

pub(super) fn errno(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

#[cfg(test)]
mod tests;
