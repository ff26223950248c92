//! Loom models of the one-shot channel, which cover every interleaving of sender and receiver.

use super::*;
use loom::sync::atomic::{AtomicU64, Ordering};
use loom::thread;

const FALLBACK: u64 = u64::MAX;

impl NoResponse for u64 {
    fn no_response() -> u64 {
        FALLBACK
    }
}

/// Sums the values passed to callbacks, which reveals a second call.
struct Called(Arc<AtomicU64>);

impl Called {
    fn new() -> Called {
        Called(Arc::new(AtomicU64::new(0)))
    }

    fn callback(&self) -> impl FnOnce(u64) + Send + 'static {
        let sum = self.0.clone();
        move |value| {
            sum.fetch_add(value, Ordering::Relaxed);
        }
    }

    fn sum(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[test]
fn loom_a_response_reaches_a_thread_that_waits() {
    loom::model(|| {
        let (reply, pending) = pair();
        let sender = thread::spawn(move || reply.give(7_u64));
        assert_eq!(pending.wait(), 7);
        sender.join().expect("the sender");
    });
}

#[test]
fn loom_a_response_reaches_a_task_that_polls() {
    loom::model(|| {
        let (reply, pending) = pair();
        let sender = thread::spawn(move || reply.give(7_u64));
        assert_eq!(loom::future::block_on(pending), 7);
        sender.join().expect("the sender");
    });
}

#[test]
fn loom_a_callback_runs_exactly_once() {
    loom::model(|| {
        let (reply, pending) = pair();
        let called = Called::new();
        let sender = thread::spawn(move || reply.give(7_u64));
        pending.on_ready(called.callback());
        sender.join().expect("the sender");
        assert_eq!(called.sum(), 7);
    });
}

#[test]
fn loom_a_dropped_sender_delivers_the_fallback() {
    loom::model(|| {
        let (reply, pending) = pair::<u64>();
        let sender = thread::spawn(move || drop(reply));
        assert_eq!(pending.wait(), FALLBACK);
        sender.join().expect("the sender");
    });
}

#[test]
fn loom_sending_to_a_dropped_receiver_is_harmless() {
    loom::model(|| {
        let (reply, pending) = pair();
        let sender = thread::spawn(move || reply.give(7_u64));
        drop(pending);
        sender.join().expect("the sender");
    });
}
