//! Keeps CPU-bound work off the background thread while the thread has a flush in flight.
//!
//! On a drive with a volatile cache, a commit counts only once the flushes that overlapped it have been reported. The
//! thread reports between polls, so a commit would otherwise wait for whatever it computes meanwhile.

use crate::scheduler::Scheduler;
use futures_util::task::AtomicWaker;
use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use strandline_disk::{Disk, cooperate};

/// After delaying CPU-bound work for this long, the gate lets no further flushes start.
const HOLD_NS_MAX: u64 = 2_000_000;

/// Distinguishes runnable work from idle work.
#[derive(Default)]
struct Wakeup {
    is_set: AtomicBool,
    thread: AtomicWaker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, SeqCst);
        self.thread.wake();
    }
}

/// The thread polls all of its futures after each turn of the disk, so one that the gate delays needs no waker.
pub(super) struct FlushGate<D> {
    disk: D,
    scheduler: Arc<Scheduler>,
    is_needed: bool,
    held_since_ns: Cell<Option<u64>>,
}

impl<D: Disk> FlushGate<D> {
    pub(super) fn new(disk: D, scheduler: Arc<Scheduler>) -> FlushGate<D> {
        let is_needed = scheduler.has_write_cache(&disk);
        FlushGate { disk, scheduler, is_needed, held_since_ns: Cell::new(None) }
    }

    fn is_closed(&self) -> bool {
        self.is_needed && !self.disk.pending_flushes().is_empty() && self.scheduler.is_busy(self.disk.now().boot_ns)
    }

    /// Runs `work` only between flushes. While commits are running, it often yields the CPU to them.
    pub(super) async fn computing<F: Future>(&self, work: F) -> F::Output {
        let wakeup = Arc::new(Wakeup { is_set: true.into(), ..Wakeup::default() });
        let waker = Waker::from(wakeup.clone());
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            wakeup.thread.register(context.waker());
            if self.is_closed() {
                if wakeup.is_set.load(SeqCst) && self.held_since_ns.get().is_none() {
                    self.held_since_ns.set(Some(self.disk.now().boot_ns));
                }
                return Poll::Pending;
            }
            self.held_since_ns.set(None);
            wakeup.is_set.store(false, SeqCst);
            let is_busy = self.scheduler.is_busy(self.disk.now().boot_ns);
            cooperate::yielding(is_busy, || work.as_mut().poll(&mut Context::from_waker(&waker)))
        })
        .await
    }

    /// Runs `work` that issues flushes, and pauses it if they would starve the CPU-bound work. Poll it after the
    /// futures from `computing`.
    pub(super) async fn flushing<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            let is_overdue = |since_ns| self.disk.now().boot_ns >= since_ns + HOLD_NS_MAX;
            if self.is_closed() && self.held_since_ns.get().is_some_and(is_overdue) {
                return Poll::Pending;
            }
            work.as_mut().poll(context)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::{join, select};
    use std::time::Duration;
    use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, SimWorld, Times, drive};
    use strandline_disk::{OperationKind, transfer};

    #[test]
    fn nothing_is_computed_during_a_flush_and_endless_flushes_starve_nothing() {
        let world = SimWorld::new(1);
        let disk = world.open();
        let when = FaultTrigger::KindOnPath(OperationKind::SyncDirectory, String::new());
        world.inject(Fault { when, what: FaultEffect::Delay(7), times: Times::Forever });
        let scheduler = Arc::new(Scheduler::default());
        scheduler.note_commit(&mut Default::default(), 0, u64::MAX / 2); // Busy throughout.
        let (gate, flushes) = (FlushGate::new(disk.clone(), scheduler), Cell::new(0));
        let pause = async |micros| transfer::sleep(&disk, Duration::from_micros(micros)).await.expect("a sleep");
        let flush = async |offset_micros| {
            pause(offset_micros).await;
            while flushes.replace(flushes.get() + 1) < 200_000 {
                transfer::sync_directory(&disk, &disk.root()).await.expect("a sync");
            }
        };
        let compute = async {
            for _ in 0..5 {
                pause(100).await;
                assert!(disk.pending_flushes().is_empty());
            }
        };
        let (compute, flush) = (gate.computing(compute), gate.flushing(join(flush(1), flush(30))));
        drive(&disk, async { _ = select(pin!(compute), pin!(flush)).await });
        assert!((2..200_000).contains(&flushes.get()), "{flushes:?}");
    }
}
