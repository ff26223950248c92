//! Tracks the flushes that each thread of a store has in flight.
//!
//! A failed flush may empty the drive's cache, and a concurrent flush then succeeds without its data. So a flush counts
//! only once the others that overlapped it have been reported.

use event_listener::Event;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use strandline_disk::Disk;

#[derive(Debug, Default)]
#[repr(align(128))]
struct Progress {
    started: AtomicU64,
    reported: AtomicU64,
    advanced: Event,
}

/// The progress of the removal thread, then of each shard.
#[derive(Debug, Default)]
pub struct Flushes {
    threads: Arc<[Progress]>,
    shards: AtomicUsize,
}

impl Flushes {
    pub fn new(shards: usize) -> Flushes {
        Flushes { threads: (0..=shards).map(|_| Progress::default()).collect(), shards: AtomicUsize::new(0) }
    }

    pub fn join_as_shard(&self) -> FlushReporter {
        self.join(self.shards.fetch_add(1, SeqCst) + 1)
    }

    pub fn join_as_remover(&self) -> FlushReporter {
        self.join(0)
    }

    fn join(&self, own: usize) -> FlushReporter {
        FlushReporter {
            threads: self.threads.clone(),
            own,
            waiters: Cell::new(0),
            base: self.threads[own].started.load(SeqCst),
        }
    }
}

/// One thread's access to [`Flushes`].
#[derive(Debug)]
pub struct FlushReporter {
    threads: Arc<[Progress]>,
    own: usize,
    /// Flushes of this thread's earlier disks.
    base: u64,
    waiters: Cell<usize>,
}

impl FlushReporter {
    /// Call this before each turn of the disk, and after it once its failed flush has been passed on.
    pub fn report(&self, disk: &impl Disk) {
        let (pending, own) = (disk.pending_flushes(), &self.threads[self.own]);
        if own.started.load(SeqCst) != self.base + pending.end {
            own.started.store(self.base + pending.end, SeqCst);
        }
        own.advance(self.base + pending.start);
    }

    /// Whether a task waits for another thread, which must be able to wake this one.
    pub fn awaits_others(&self) -> bool {
        self.waiters.get() > 0
    }

    /// Waits until the flushes now in flight have been reported, this thread's only if `with_own`.
    pub async fn wait(&self, with_own: bool) {
        let threads = self.threads.iter().enumerate().filter(|(index, _)| with_own || *index != self.own);
        let started = threads.map(|(_, thread)| (thread, thread.started.load(SeqCst)));
        let pending: Vec<_> = started.filter(|(thread, started)| thread.reported.load(SeqCst) < *started).collect();
        for (thread, started) in pending {
            while thread.reported.load(SeqCst) < started {
                let advanced = thread.advanced.listen();
                if thread.reported.load(SeqCst) < started {
                    let is_foreign = usize::from(!std::ptr::eq(thread, &self.threads[self.own]));
                    self.waiters.update(|count| count + is_foreign);
                    advanced.await;
                    self.waiters.update(|count| count - is_foreign);
                }
            }
        }
    }
}

impl Progress {
    fn advance(&self, reported: u64) {
        if self.reported.load(SeqCst) != reported {
            self.reported.store(reported, SeqCst);
            self.advanced.notify(usize::MAX);
        }
    }
}

impl Drop for FlushReporter {
    fn drop(&mut self) {
        let own = &self.threads[self.own];
        own.advance(own.started.load(SeqCst));
    }
}
