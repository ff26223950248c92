//! Reads what the kernel has cached of a file, on any thread and without waiting for the drive.

use crate::position::Position;
use rustix::fd::{AsRawFd, OwnedFd};
use rustix::fs::{Advice, fadvise};
use std::sync::{Arc, Weak};

/// The cached pages of a buffered file. It does not keep the file open.
#[derive(Clone, Debug)]
pub struct PageCache(Weak<OwnedFd>);

impl PageCache {
    /// Turns the file's read-ahead off, which would cache the blocks that direct writes are about to fill.
    pub(crate) fn of(descriptor: &Arc<OwnedFd>) -> Option<PageCache> {
        fadvise(descriptor, 0, None, Advice::Random).ok()?;
        Some(PageCache(Arc::downgrade(descriptor)))
    }

    /// Copies `length` bytes. `None` unless all of them are cached and the file is still open.
    #[must_use]
    pub fn read(&self, at: Position, length: usize) -> Option<Vec<u8>> {
        let descriptor = self.0.upgrade()?;
        let mut bytes = Vec::<u8>::with_capacity(length);
        let buffer = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: length };
        // SAFETY: the descriptor is open, and the buffer is the vector's spare capacity.
        let copied = unsafe { libc::preadv2(descriptor.as_raw_fd(), &buffer, 1, at.0 as i64, libc::RWF_NOWAIT) };
        if usize::try_from(copied) != Ok(length) {
            return None;
        }
        // SAFETY: the kernel has written that many bytes.
        unsafe { bytes.set_len(length) };
        Some(bytes)
    }
}
