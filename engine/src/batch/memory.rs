//! Pooled read buffers. The batches of one read share a buffer, which later reads reuse.

use crossbeam_queue::ArrayQueue;
use std::ops::{Deref, Range};
use std::sync::Arc;
use strandline_disk::SharedBuffer;

/// A pool of read buffers. Reuse avoids a page fault for every 4 KiB read.
#[derive(Clone, Debug)]
pub struct ReadMemory {
    kept: Arc<ArrayQueue<Vec<u8>>>,
    bytes_max: usize,
}

impl ReadMemory {
    /// Creates a pool that keeps up to `pieces` buffers of up to `bytes_max` bytes each.
    #[must_use]
    pub fn new(pieces: usize, bytes_max: usize) -> ReadMemory {
        ReadMemory { kept: Arc::new(ArrayQueue::new(pieces.max(1))), bytes_max }
    }

    /// An empty buffer with capacity for `bytes`, to fill and pass to [`ReadMemory::share`].
    pub(crate) fn buffer(&self, bytes: usize) -> Vec<u8> {
        let mut buffer = self.kept.pop().filter(|buffer| buffer.capacity() / 4 <= bytes).unwrap_or_default();
        buffer.clear();
        buffer.reserve_exact(bytes);
        buffer
    }

    /// The buffer returns to this pool when it is dropped.
    pub(crate) fn share(&self, bytes: Vec<u8>) -> ReadBytes {
        ReadBytes(Held::Own { bytes, home: Some(self.clone()) })
    }

    /// Returns an empty buffer with capacity for `bytes`.
    #[must_use]
    pub fn take(&self, bytes: usize) -> ReadBytes {
        self.share(self.buffer(bytes))
    }
}

/// Backing storage shared by several batches.
pub trait SharedBytes: Send + Sync {
    /// The bytes.
    fn bytes(&self) -> &[u8];
}

impl SharedBytes for ReadBytes {
    fn bytes(&self) -> &[u8] {
        self
    }
}

/// Bytes of a read that are cheap to clone, and keep the buffer around them alive. They can be passed to
/// `bytes::Bytes::from_owner`.
#[derive(Clone)]
pub struct SharedSlice {
    pub(super) owner: Arc<dyn SharedBytes>,
    pub(super) range: Range<usize>,
}

impl SharedSlice {
    /// A part of these bytes, or `None` if it is out of bounds.
    #[must_use]
    #[inline]
    pub fn slice(&self, Range { start, end }: Range<usize>) -> Option<SharedSlice> {
        let base = self.range.start;
        (start <= end && end <= self.range.len())
            .then(|| SharedSlice { owner: self.owner.clone(), range: base + start..base + end })
    }
}

impl From<Vec<u8>> for SharedSlice {
    fn from(bytes: Vec<u8>) -> SharedSlice {
        SharedSlice { range: 0..bytes.len(), owner: Arc::new(ReadBytes(Held::Own { bytes, home: None })) }
    }
}

impl Deref for SharedSlice {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.owner.bytes().get(self.range.clone()).unwrap_or_default()
    }
}

impl AsRef<[u8]> for SharedSlice {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl std::fmt::Debug for SharedSlice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SharedSlice({} bytes)", self.range.len())
    }
}

/// The buffer of one read, shared by its batches. It returns to its arena or pool when the last one is dropped.
#[derive(Debug)]
pub struct ReadBytes(Held);

#[derive(Debug)]
enum Held {
    Lent(SharedBuffer),
    Own { bytes: Vec<u8>, home: Option<ReadMemory> },
}

impl From<Vec<u8>> for ReadBytes {
    fn from(bytes: Vec<u8>) -> ReadBytes {
        ReadBytes(Held::Own { bytes, home: None })
    }
}

impl From<SharedBuffer> for ReadBytes {
    fn from(buffer: SharedBuffer) -> ReadBytes {
        ReadBytes(Held::Lent(buffer))
    }
}

impl AsRef<[u8]> for ReadBytes {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Deref for ReadBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Held::Lent(buffer) => buffer,
            Held::Own { bytes, .. } => bytes,
        }
    }
}

impl Drop for ReadBytes {
    fn drop(&mut self) {
        if let Held::Own { bytes, home: Some(home) } = &mut self.0
            && bytes.capacity() <= home.bytes_max
        {
            let _ = home.kept.push(std::mem::take(bytes));
        }
    }
}
