//! Open and closed loops for operations that complete in any order.
//!
//! Each operation has its own waker, so an append to a slow log adds nothing to the latency of later ones.

use anyhow::Result;
use std::collections::HashMap;
use std::sync::{Arc, mpsc};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};
use strandline_measure::{Interrupt, Until, Window};

/// The longest wait between two checks for a signal.
const WAIT_MAX: Duration = Duration::from_millis(50);

struct Notifier {
    id: usize,
    ready: mpsc::Sender<usize>,
}

impl Wake for Notifier {
    fn wake(self: Arc<Self>) {
        let _ = self.ready.send(self.id); // The loop may have failed.
    }
}

/// Calls `start` at each of the times from now in `arrivals`, and counts latency from that time. `start` gets the time, and
/// returns a function that polls an operation of `bytes` for completion, or `None` if the operation is rejected.
pub(crate) fn follow<P: FnMut(&Waker) -> Result<bool>>(
    arrivals: impl Iterator<Item = Duration>,
    bytes: u64,
    window: &mut Window,
    interrupt: &Interrupt,
    mut start: impl FnMut(Instant) -> Result<Option<P>>,
) -> Result<()> {
    let started = Instant::now();
    let mut arrivals = arrivals.map(|offset| started + offset).enumerate().peekable();
    let mut in_flight = HashMap::new();
    let (ready, woken) = mpsc::channel();
    while arrivals.peek().is_some() || !in_flight.is_empty() {
        interrupt.check()?;
        let wait = arrivals.peek().map_or(WAIT_MAX, |(_, due)| due.saturating_duration_since(Instant::now()));
        // Even a zero timeout would spin and yield.
        let next = if wait.is_zero() { woken.try_recv().ok() } else { woken.recv_timeout(wait.min(WAIT_MAX)).ok() };
        let id = match next {
            Some(id) => id,
            None => {
                let Some((id, due)) = arrivals.next_if(|(_, due)| *due <= Instant::now()) else { continue };
                let Some(poll) = start(due)? else {
                    window.rejected += 1;
                    continue;
                };
                let waker = Waker::from(Arc::new(Notifier { id, ready: ready.clone() }));
                in_flight.insert(id, (due, poll, waker));
                id
            }
        };
        if let Some((due, poll, waker)) = in_flight.get_mut(&id)
            && poll(waker)?
        {
            window.completed(*due, 1, bytes);
            in_flight.remove(&id);
        }
    }
    Ok(())
}

/// Keeps `depth` operations in flight. `start` is as for [`follow`], but never rejects.
pub(crate) fn keep_in_flight<P: FnMut(&Waker) -> Result<bool>>(
    depth: usize,
    bytes: u64,
    window: &mut Window,
    until: Until<'_>,
    mut start: impl FnMut(Instant) -> Result<P>,
) -> Result<()> {
    let started = Instant::now();
    let (ready, woken) = mpsc::channel();
    let mut slots = Vec::new();
    for id in 0..depth {
        let waker = Waker::from(Arc::new(Notifier { id, ready: ready.clone() }));
        waker.wake_by_ref();
        slots.push((waker, None::<(Instant, P)>));
    }
    let mut submitted_bytes = 0;
    let mut in_flight = 0;
    loop {
        let id = match woken.try_recv() {
            Ok(id) => id,
            Err(_) if in_flight == 0 => return Ok(()),
            Err(_) => woken.recv()?,
        };
        let (waker, slot) = &mut slots[id];
        loop {
            if let Some((submitted, poll)) = slot {
                if !poll(waker)? {
                    break;
                }
                window.completed(*submitted, 1, bytes);
                *slot = None;
                in_flight -= 1;
            }
            let now = Instant::now();
            if until.is_reached(now - started, submitted_bytes) {
                break;
            }
            *slot = Some((now, start(now)?));
            submitted_bytes += bytes;
            in_flight += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn a_slow_operation_holds_only_its_own_place_in_a_closed_loop() {
        // Operation 0 completes after the last one has started.
        let completed = &RefCell::new(Vec::new());
        let waiting = &RefCell::new(None::<Waker>);
        let mut numbers = 0..;
        let start = |_| {
            let number = numbers.next().expect("a number");
            if let Some(first) = waiting.borrow_mut().take_if(|_| number == 4) {
                first.wake();
            }
            Ok(move |waker: &Waker| {
                if number == 0 && completed.borrow().is_empty() {
                    waiting.replace(Some(waker.clone()));
                    return Ok(false);
                }
                completed.borrow_mut().push(number);
                Ok(true)
            })
        };
        let mut window = Window::new();
        let interrupt = Interrupt::default();
        keep_in_flight(2, 10, &mut window, Until::new(Duration::MAX, 50, &interrupt), start).expect("nothing fails");
        assert_eq!((completed.take(), window.bytes), (vec![1, 2, 3, 4, 0], 50));
    }

    #[test]
    fn operations_complete_out_of_order_and_rejections_are_counted() {
        // Operation 0 waits for 2, and 1 is rejected.
        let completed = &RefCell::new(Vec::new());
        let waiting = &RefCell::new(None::<Waker>);
        let mut numbers = 0..;
        let start = |_| {
            let number = numbers.next().expect("a number");
            let poll = move |waker: &Waker| {
                if number == 0 && completed.borrow().is_empty() {
                    waiting.replace(Some(waker.clone()));
                    return Ok(false);
                }
                completed.borrow_mut().push(number);
                if let Some(first) = waiting.take() {
                    first.wake();
                }
                Ok(true)
            };
            Ok((number != 1).then_some(poll))
        };
        let mut window = Window::new();
        follow([Duration::ZERO; 3].into_iter(), 10, &mut window, &Interrupt::default(), start).expect("nothing fails");
        assert_eq!(completed.take(), [2, 0]);
        assert_eq!((window.records, window.bytes, window.rejected), (2, 20, 1));
    }
}
