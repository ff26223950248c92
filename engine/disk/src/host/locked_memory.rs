//! Keeps locked memory free for rings. All processes of a user share one limit, from which the kernel charges both rings
//! and registered buffers. A store cannot use io_uring without its rings, but it can without registering its arenas.

use super::limits::memlock_bytes;
use crate::memory::Memory;
use antidote::Mutex;
use io_uring::IoUring;
use std::io;
use std::time::{Duration, Instant};

/// Enough for about 450 rings of the default size.
const RESERVE_BYTES_MAX: u64 = 16 << 20;

/// Older kernels register at most this many buffers.
const BUFFERS_MAX: usize = 1_024;
/// A multiple of every page size.
const PIECE_UNIT_BYTES: usize = 64 << 10;

/// How long a ring waits for locked memory, which the kernel frees some time after a ring has closed.
const RING_WAIT: Duration = Duration::from_millis(500);
const RING_PAUSE: Duration = Duration::from_millis(5);

/// The bytes that registered buffers leave free under a limit.
fn reserve_bytes(limit: u64) -> u64 {
    (limit / 8 * 3).min(RESERVE_BYTES_MAX) / 4096 * 4096
}

/// The limit under which `bytes` can be locked beside the reserve.
pub(crate) fn limit_for(bytes: u64) -> u64 {
    (bytes.div_ceil(5) * 8).min(bytes + RESERVE_BYTES_MAX)
}

/// Registers buffers with a ring, unless less than the reserve would remain. That fails with `ENOMEM`.
///
/// The kernel does not report how much a user has locked, so a second ring locks the reserve during the registration.
///
/// # Safety
/// The buffers must stay mapped while they are registered.
pub(crate) unsafe fn register_buffers(io: &IoUring, buffers: &[libc::iovec]) -> io::Result<()> {
    // Concurrent calls would each lock a reserve.
    static REGISTERING: Mutex<()> = Mutex::new(());
    let _registering = REGISTERING.lock();
    let _reserve = match memlock_bytes().map(reserve_bytes) {
        None | Some(0) => None,
        Some(bytes) => Some(Reserve::beside(buffers, bytes as usize)?),
    };
    // SAFETY: the caller keeps them mapped.
    unsafe { io.submitter().register_buffers(buffers) }
}

/// Creates a ring that needs `bytes`. It waits briefly for a reserve or a closed ring to be released.
pub(crate) fn create_ring(bytes: u64, create: impl Fn() -> io::Result<IoUring>) -> io::Result<IoUring> {
    let may_fit = memlock_bytes().is_some_and(|limit| bytes <= limit);
    let deadline = Instant::now() + RING_WAIT;
    loop {
        match create() {
            Err(error) if may_fit && error.raw_os_error() == Some(libc::ENOMEM) && Instant::now() < deadline => {
                std::thread::sleep(RING_PAUSE);
            }
            result => return result,
        }
    }
}

/// A part of the limit that is taken until this is dropped.
///
/// The kernel charges for a page each time that it is registered. So this registers one small piece of memory many times,
/// and takes almost no page faults.
struct Reserve {
    io: IoUring,
    piece: Memory,
}

impl Reserve {
    /// Takes `bytes`, if `buffers` fit the limit too. Their own registration would fault them in before it fails.
    fn beside(buffers: &[libc::iovec], bytes: usize) -> io::Result<Reserve> {
        let all = bytes + buffers.iter().map(|buffer| buffer.iov_len).sum::<usize>();
        let piece = Memory::map(all.div_ceil(BUFFERS_MAX).next_multiple_of(PIECE_UNIT_BYTES))?;
        // A huge page would be charged only once.
        piece.use_huge_pages(false);
        let reserve = Reserve { io: IoUring::builder().dontfork().build(1)?, piece };
        reserve.take(all)?;
        reserve.io.submitter().unregister_buffers()?;
        reserve.take(bytes)?;
        Ok(reserve)
    }

    fn take(&self, bytes: usize) -> io::Result<()> {
        let length = self.piece.length();
        let buffer = |at| libc::iovec { iov_base: self.piece.start().as_ptr().cast(), iov_len: length.min(bytes - at) };
        let buffers = Vec::from_iter((0..bytes).step_by(length).map(buffer));
        // SAFETY: the ring does no I/O, and the memory is unregistered before it is unmapped.
        unsafe { self.io.submitter().register_buffers(&buffers) }
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        // Closing the ring would release it only later.
        _ = self.io.submitter().unregister_buffers();
    }
}
