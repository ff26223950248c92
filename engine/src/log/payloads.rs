//! A shard's pool of payload buffers. Producers and the shard move them in bulk, so a batch costs no synchronization of
//! its own.

use antidote::{Mutex, MutexGuard};
use std::cell::RefCell;
use strandline_disk::prefetch::prefetch_for_write;

/// Larger buffers are not kept.
const BUFFER_BYTES_MAX: usize = 2 << 20;
/// A thread refills its local cache with up to `TAKEN_AT_ONCE` buffers, and stops once they total this many bytes.
pub(crate) const TAKEN_BYTES: usize = 64 << 10;
/// Beyond this length, the hardware prefetcher keeps up with a copy.
pub(crate) const PREFETCH_BYTES: usize = 1280;
const TAKEN_AT_ONCE: usize = 32;

/// Frees most of a large buffer that holds a small payload. Otherwise every pooled buffer would grow to the largest batch.
#[inline]
pub(crate) fn trimmed(payload: Vec<u8>) -> Vec<u8> {
    if payload.capacity() > TAKEN_BYTES.max(4 * payload.len()) { payload.as_slice().to_vec() } else { payload }
}

thread_local! {
static TAKEN: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug, Default)]
struct Free {
    /// The last one is the most likely to be in a CPU cache.
    buffers: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct PayloadPool {
    free: Mutex<Free>,
    buffers_max: usize,
    bytes_max: usize,
}

impl PayloadPool {
    pub(crate) fn new(buffers_max: usize, bytes_max: usize) -> PayloadPool {
        PayloadPool { free: Mutex::default(), buffers_max, bytes_max }
    }

    fn free(&self) -> MutexGuard<'_, Free> {
        self.free.lock()
    }

    /// A buffer with stale contents, or a new one.
    #[inline]
    pub(crate) fn take(&self) -> Vec<u8> {
        let take = |taken: &RefCell<Vec<Vec<u8>>>| {
            let mut taken = taken.borrow_mut();
            let buffer = taken.pop().or_else(|| self.refill(&mut taken));
            // The next buffer was last touched by the shard's core, so prefetch it.
            taken.last().inspect(|next| prefetch_for_write(next.as_ptr(), next.len().min(PREFETCH_BYTES)));
            buffer
        };
        TAKEN.try_with(take).ok().flatten().unwrap_or_default()
    }

    fn refill(&self, taken: &mut Vec<Vec<u8>>) -> Option<Vec<u8>> {
        let (mut free, mut bytes) = (self.free(), 0);
        // Leaves most of a small pool to other threads.
        let count = TAKEN_AT_ONCE.min(free.buffers.len().div_ceil(2));
        while taken.len() < count
            && bytes < TAKEN_BYTES
            && let Some(buffer) = free.buffers.pop()
        {
            bytes += buffer.capacity();
            taken.push(buffer);
        }
        free.bytes -= bytes;
        taken.pop()
    }

    /// Keeps the buffers that fit, and frees the others.
    pub(crate) fn give_back(&self, buffers: impl Iterator<Item = Vec<u8>>) {
        let mut buffers = buffers.filter(|buffer| (1..=BUFFER_BYTES_MAX).contains(&buffer.capacity())).peekable();
        if buffers.peek().is_none() {
            return;
        }
        let mut free = self.free();
        for buffer in buffers {
            if free.buffers.len() < self.buffers_max && free.bytes + buffer.capacity() <= self.bytes_max {
                free.bytes += buffer.capacity();
                free.buffers.push(buffer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_buffer_that_is_mostly_empty_is_trimmed() {
        for (capacity, length, kept) in [(1 << 20, 100, 100), (1 << 20, 1 << 18, 1 << 20), (4096, 100, 4096)] {
            let mut payload = Vec::with_capacity(capacity);
            payload.resize(length, 7);
            let payload = trimmed(payload);
            assert_eq!(payload.capacity(), kept);
            assert_eq!(payload, vec![7; length]);
        }
    }
}
