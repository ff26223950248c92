//! The queue through which shards pass work to a background task.

use crossbeam_queue::SegQueue;
use futures_util::task::AtomicWaker;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll};

/// A lock-free queue with any number of producers and one consumer.
#[derive(Debug)]
pub struct Inbox<T> {
    queue: SegQueue<T>,
    consumer: AtomicWaker,
    closed: AtomicBool,
    nudged: AtomicBool,
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        let (queue, consumer) = (SegQueue::default(), AtomicWaker::default());
        Inbox { queue, consumer, closed: AtomicBool::default(), nudged: AtomicBool::default() }
    }
}

impl<T> Inbox<T> {
    /// Queues items, or drops them if the inbox is closed. The next open removes any released files among them.
    pub fn put(&self, items: impl IntoIterator<Item = T>) {
        items.into_iter().for_each(|item| self.queue.push(item));
        // `close` sets the flag and then drains; this pushes and then reads the flag. One of them sees the other.
        fence(Ordering::SeqCst);
        if self.closed.load(Ordering::Acquire) {
            self.abandon();
        }
        self.consumer.wake();
    }

    fn abandon(&self) {
        while self.queue.pop().is_some() {}
    }

    /// Wakes the consumer without queueing an item.
    pub fn nudge(&self) {
        self.nudged.store(true, Ordering::Release);
        self.consumer.wake();
    }

    /// Drops all queued and future items, which cancels their requests, and wakes the consumer.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        self.abandon();
        self.consumer.wake();
    }

    /// Whether it was closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// The next one, if there is one now.
    #[must_use]
    pub fn take(&self) -> Option<T> {
        self.queue.pop()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Up to `most` items.
    pub fn take_up_to(&self, most: usize) -> Vec<T> {
        std::iter::from_fn(|| self.take()).take(most).collect()
    }

    /// Waits for an item or a nudge. Returns false once it is closed.
    pub async fn wait(&self) -> bool {
        std::future::poll_fn(|context| self.poll_ready(context)).await;
        !self.is_closed()
    }

    /// Ready if the inbox has an item or is closed, and once after each nudge.
    pub fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        self.consumer.register(context.waker());
        // Checked after the waker is registered, so that no wake-up is missed.
        let nudged = self.nudged.swap(false, Ordering::Acquire);
        if self.queue.is_empty() && !nudged && !self.is_closed() { Poll::Pending } else { Poll::Ready(()) }
    }
}
