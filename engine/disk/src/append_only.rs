//! A buffer that one thread appends to while others read what it holds so far.

use crate::prefetch::prefetch_for_write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Bytes that never change or move once they are visible.
pub struct AppendOnly<M> {
    /// Owns the memory. Its own length is 0.
    buffer: Vec<u8>,
    length: AtomicUsize,
    /// The user's description of the bytes.
    pub meta: M,
}

impl<M> AppendOnly<M> {
    /// Takes over the contents and the capacity of `buffer`.
    pub fn new(mut buffer: Vec<u8>, meta: M) -> Self {
        let length = buffer.len().into();
        // SAFETY: 0 is a valid length. The bytes stay initialized.
        unsafe { buffer.set_len(0) };
        AppendOnly { buffer, length, meta }
    }

    /// What was appended so far.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: `length` is released after its bytes were written, and only exclusive access lowers it.
        unsafe { std::slice::from_raw_parts(self.buffer.as_ptr(), self.length.load(Ordering::Acquire)) }
    }

    /// The size of the allocation.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// The allocation, empty.
    pub fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }
}

impl<M> AsRef<[u8]> for AppendOnly<M> {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

/// The only writer of an [`AppendOnly`]. It copies the buffer's fields, since readers contend for their cache line.
pub struct Appender<M> {
    shared: Arc<AppendOnly<M>>,
    start: *mut u8,
    length: usize,
    capacity: usize,
}

// SAFETY: `start` points into `shared`, and is written through only with `&mut self`.
unsafe impl<M: Send + Sync> Send for Appender<M> {}

impl<M> Appender<M> {
    /// Empties a buffer and replaces its `meta`. `None` if it has another owner.
    pub fn reset(mut shared: Arc<AppendOnly<M>>, meta: M) -> Option<Self> {
        let unique = Arc::get_mut(&mut shared)?;
        unique.length = 0.into();
        unique.meta = meta;
        Some(Appender { start: unique.buffer.as_mut_ptr(), length: 0, capacity: unique.capacity(), shared })
    }

    /// The readers' side.
    pub fn shared(&self) -> &Arc<AppendOnly<M>> {
        &self.shared
    }

    /// How many more bytes fit.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.capacity - self.length
    }

    /// # Panics
    /// If `bytes` do not fit.
    #[inline]
    pub fn append(&mut self, bytes: &[u8]) {
        assert!(bytes.len() <= self.remaining(), "the buffer is full");
        // SAFETY: the range is allocated and past all that readers see. Holding `shared` prevents a second appender.
        unsafe { self.start.add(self.length).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        self.length += bytes.len();
        self.shared.length.store(self.length, Ordering::Release);
    }

    /// Prefetches `bytes` bytes for writing, starting `skipped` bytes past the current end.
    #[inline]
    pub fn prefetch(&self, skipped: usize, bytes: usize) {
        prefetch_for_write(&raw const self.shared.length, 1);
        let bytes = bytes.min(self.remaining().saturating_sub(skipped));
        prefetch_for_write(self.start.wrapping_add(self.length + skipped), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_sees_whole_appends_and_prevents_a_reset() {
        let mut appender = Appender::reset(Arc::new(AppendOnly::new(vec![0; 300], ())), ()).expect("one owner");
        let shared = appender.shared().clone();
        let writer = std::thread::spawn(move || (1..=100).for_each(|byte| appender.append(&[byte; 3])));
        loop {
            let bytes = shared.as_slice();
            assert!(bytes.chunks(3).zip(1..).all(|(chunk, byte)| chunk == [byte; 3]));
            if bytes.len() == 300 {
                break;
            }
        }
        writer.join().expect("all fit");
        assert!(Appender::reset(shared.clone(), ()).is_none());
    }
}
