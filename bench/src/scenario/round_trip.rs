//! Measures an empty round trip to another thread.
//!
//! This is the baseline for appends that are acknowledged before they are written. It uses the store's mechanism: a
//! lock-free request queue, a one-element response slot, and a worker thread that parks when idle.

use crate::paced::{Answered, BACKLOG_MAX, Schedule};
use anyhow::Result;
use crossbeam_queue::ArrayQueue;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use strandline_measure::Window;

/// The slot for a response, and the thread that waits for it.
struct Place {
    answer: ArrayQueue<u64>,
    asker: Thread,
}

struct Asked(Arc<Place>);

impl Answered for Asked {
    fn answered(&mut self) -> Result<bool> {
        Ok(self.0.answer.pop().is_some())
    }
}

/// Sends requests on schedule to a thread that only responds. Returns how many were dropped.
pub fn follow(schedule: Schedule<'_>, window: &mut Window) -> Result<u64> {
    let (there, over) = (ArrayQueue::<Arc<Place>>::new(BACKLOG_MAX), AtomicBool::new(false));
    // Slots are reused, as in the store, so that nothing is allocated during the measurement.
    let asker = std::thread::current();
    let places: Vec<_> =
        (0..=BACKLOG_MAX).map(|_| Arc::new(Place { answer: ArrayQueue::new(1), asker: asker.clone() })).collect();
    let mut unused = places.iter().cycle().cloned();
    std::thread::scope(|scope| {
        let answering = scope.spawn(|| answer(&there, &over));
        let mut given_up = Ok(0);
        let timed = window.timed(|window| {
            given_up = schedule.follow(window, || {
                let place = unused.next().expect("a cycle of places does not end");
                // The queue is as large as the schedule's backlog, so the push cannot fail.
                let _ = there.push(place.clone());
                answering.thread().unpark();
                Ok(Some(Asked(place)))
            });
            Ok(())
        });
        over.store(true, Ordering::Release);
        answering.thread().unpark();
        timed.and(given_up)
    })
}

fn answer(there: &ArrayQueue<Arc<Place>>, over: &AtomicBool) {
    let mut answered = 0;
    while !over.load(Ordering::Acquire) {
        while let Some(place) = there.pop() {
            answered += 1;
            let _ = place.answer.push(answered);
            place.asker.unpark();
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
    fn everything_that_is_sent_is_answered() {
        let (mut window, interrupt) = (Window::new(), Interrupt::default());
        let schedule = Schedule { rate: 20_000.0, count: 5_000, bytes: 1, interrupt: &interrupt };
        let given_up = follow(schedule, &mut window).expect("nothing fails");
        assert_eq!(window.records + given_up, 5_000);
        assert!(window.records > 0);
    }
}
