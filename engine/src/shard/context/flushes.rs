//! Tracks the flushes that each thread of a store has in flight.
//!
//! A failed flush may empty the drive's cache, and a concurrent flush then succeeds without its data. So a flush counts
//! only once the others that overlapped it have been reported.

use event_listener::{Event, Listener};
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

/// The progress of the removal thread, of each shard, and of the thread that rewrites segments.
#[derive(Debug, Default)]
pub struct Flushes {
    threads: Arc<[Progress]>,
    shards: AtomicUsize,
}

impl Flushes {
    pub fn new(shards: usize) -> Flushes {
        Flushes { threads: (0..shards + 2).map(|_| Progress::default()).collect(), shards: AtomicUsize::new(0) }
    }

    pub fn join_as_shard(&self) -> FlushReporter {
        self.join(self.shards.fetch_add(1, SeqCst) + 1)
    }

    pub fn join_as_remover(&self) -> FlushReporter {
        self.join(0)
    }

    pub fn join_as_rewriter(&self) -> FlushReporter {
        self.join(self.threads.len() - 1)
    }

    /// Blocks until the flushes now in flight have been reported. Only for threads that have not joined.
    pub fn wait_blocking(&self) {
        for (thread, started) in in_flight(&self.threads) {
            while let advanced = thread.advanced.listen()
                && thread.reported.load(SeqCst) < started
            {
                advanced.wait();
            }
        }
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

/// One thread's access to `Flushes`.
#[derive(Debug)]
pub struct FlushReporter {
    threads: Arc<[Progress]>,
    own: usize,
    /// Flushes of this thread's earlier disks.
    base: u64,
    waiters: Cell<usize>,
}

impl FlushReporter {
    /// Call this before each turn of the disk, and again afterwards, once any failed flush has been recorded.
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

    /// Waits until the flushes now in flight have been reported.
    pub async fn wait(&self) {
        for (thread, started) in in_flight(&self.threads) {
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

/// The threads with unreported flushes, and how many each has started.
fn in_flight(threads: &[Progress]) -> Vec<(&Progress, u64)> {
    let started = threads.iter().map(|thread| (thread, thread.started.load(SeqCst)));
    started.filter(|(thread, started)| thread.reported.load(SeqCst) < *started).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocking_wait_ends_only_when_the_flush_is_reported() {
        let flushes = Flushes::new(1);
        let shard = &flushes.threads[1];
        shard.started.store(1, SeqCst);
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                flushes.wait_blocking();
                shard.reported.load(SeqCst)
            });
            while shard.advanced.total_listeners() == 0 && !waiter.is_finished() {
                std::thread::yield_now();
            }
            shard.advance(1);
            assert_eq!(waiter.join().expect("no panic"), 1);
        });
    }
}
