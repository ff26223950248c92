//! Measures an empty round trip to another thread.
//!
//! This is the baseline for appends that are acknowledged before they are written. It uses the store's mechanism: a
//! lock-free request queue, a one-element response slot, and a worker thread that parks when idle.

use crate::paced::{BACKLOG_MAX, Completion, Schedule};
use anyhow::Result;
use crossbeam_queue::ArrayQueue;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use strandline_measure::Window;

/// The slot for a response, and the thread that waits for it.
struct Slot {
    response: ArrayQueue<u64>,
    requester: Thread,
}

struct Request(Arc<Slot>);

impl Completion for Request {
    fn is_complete(&mut self) -> Result<bool> {
        Ok(self.0.response.pop().is_some())
    }
}

/// Sends requests on schedule to a thread that only responds. Returns how many were dropped.
pub fn follow(schedule: Schedule<'_>, window: &mut Window) -> Result<u64> {
    let (queue, over) = (ArrayQueue::<Arc<Slot>>::new(BACKLOG_MAX), AtomicBool::new(false));
    // Slots are reused, as in the store, so that nothing is allocated during the measurement.
    let requester = std::thread::current();
    let slots: Vec<_> = (0..=BACKLOG_MAX)
        .map(|_| Arc::new(Slot { response: ArrayQueue::new(1), requester: requester.clone() }))
        .collect();
    let mut unused = slots.iter().cycle().cloned();
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| respond(&queue, &over));
        let mut dropped = Ok(0);
        let timed = window.timed(|window| {
            dropped = schedule.follow(window, || {
                let slot = unused.next().expect("the slots cycle forever");
                // The queue is as large as the schedule's backlog, so the push cannot fail.
                let _ = queue.push(slot.clone());
                worker.thread().unpark();
                Ok(Some(Request(slot)))
            });
            Ok(())
        });
        over.store(true, Ordering::Release);
        worker.thread().unpark();
        timed.and(dropped)
    })
}

fn respond(queue: &ArrayQueue<Arc<Slot>>, over: &AtomicBool) {
    let mut count = 0;
    while !over.load(Ordering::Acquire) {
        while let Some(slot) = queue.pop() {
            count += 1;
            let _ = slot.response.push(count);
            slot.requester.unpark();
        }
        // This returns immediately if the thread was unparked since the last check.
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_measure::Interrupt;

    #[test]
    fn every_request_completes_or_is_dropped() {
        let (mut window, interrupt) = (Window::new(), Interrupt::default());
        let schedule = Schedule { rate: 20_000.0, count: 5_000, bytes: 1, interrupt: &interrupt };
        let dropped = follow(schedule, &mut window).expect("nothing fails");
        assert_eq!(window.records + dropped, 5_000);
        assert!(window.records > 0);
    }
}
