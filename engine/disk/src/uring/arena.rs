//! Registers the pool's arena with the ring, and maps addresses to registered buffers.

use super::ring::errno;
use super::setup;
use crate::buffer::Pool;
use crate::capabilities;
use crate::error::{DiskError, OperationKind};
use crate::host::{DiskOptions, SetupError, limits, locked_memory};
use io_uring::IoUring;
use rustix::io::Errno;

/// The kernel's size limit for one registered buffer.
const PIECE: usize = 1 << 30;

/// The arena's address range, and whether it is registered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arena {
    start: usize,
    length: usize,
    registered: bool,
}

impl Arena {
    /// The registered buffer that holds `address`, and how many bytes from there on belong to it.
    pub(super) fn piece_of(&self, address: usize) -> Option<(u16, usize)> {
        let inside = address.checked_sub(self.start).filter(|&inside| self.registered && inside < self.length)?;
        let end = ((inside / PIECE + 1) * PIECE).min(self.length);
        Some((u16::try_from(inside / PIECE).ok()?, end - inside))
    }

    pub(super) fn is_registered(&self) -> bool {
        self.registered
    }

    fn new(pool: Pool, registered: bool, report: &mut capabilities::Ring) -> (Pool, Arena) {
        let (start, length) = pool.arena();
        report.arena_bytes = length as u64;
        report.buffers_registered = registered;
        (pool, Arena { start: start.as_ptr() as usize, length, registered })
    }

    /// Maps and registers the arena, halving it down to the minimum until it fits the limit on locked memory beside
    /// the reserve for rings. If that fails, maps the full size unregistered.
    pub(super) fn register(
        io: &IoUring,
        wanted: usize,
        options: &DiskOptions,
        report: &mut capabilities::Ring,
    ) -> Result<(Pool, Arena), SetupError> {
        let least = wanted.min(options.arena_bytes_min);
        let locked = LockedMemory { limit: limits::memlock_bytes(), ring: setup::ring_bytes(options.entries) };
        let limit = locked.limit.map_or(usize::MAX, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let mut bytes = wanted;
        let mut refused = Errno::NOMEM;
        while bytes >= least {
            if bytes <= limit {
                let pool = map(bytes)?;
                match register_pieces(io, &pool) {
                    Ok(()) => {
                        report.reasons.extend(locked.explain(bytes, wanted));
                        return Ok(Arena::new(pool, true, report));
                    }
                    Err(errno) => refused = errno,
                }
            }
            if refused != Errno::NOMEM {
                break;
            }
            bytes /= 2;
        }
        report.reasons.push(format!(
            "The arena is not registered ({refused}), so every transfer must pin its pages. {}",
            locked.advice(wanted)
        ));
        Ok(Arena::new(map(wanted)?, false, report))
    }
}

fn map(bytes: usize) -> Result<Pool, SetupError> {
    Pool::new(bytes).map_err(|error| SetupError::Disk(DiskError::new(OperationKind::Setup, "the arena", errno(&error))))
}

/// The limit on locked memory and the ring's own usage, in bytes.
struct LockedMemory {
    limit: Option<u64>,
    ring: u64,
}

impl LockedMemory {
    /// Explains why the arena is smaller than configured, if it is.
    fn explain(&self, bytes: usize, wanted: usize) -> Option<String> {
        let reason = || {
            let advice = self.advice(wanted);
            format!("The arena is {bytes} of {wanted} bytes, reduced to fit the limit on locked memory. {advice}")
        };
        (bytes < wanted).then(reason)
    }

    /// Advice for the operator. All processes of a user share the limit, and the ring counts against it too.
    fn advice(&self, wanted: usize) -> String {
        let used = wanted as u64 + self.ring;
        let needed = locked_memory::limit_for(used);
        let limit = limits::describe(self.limit);
        format!("Locked memory is {limit}, and {needed} bytes are needed: raise it (`ulimit -l`, LimitMEMLOCK=).")
    }
}

fn register_pieces(io: &IoUring, pool: &Pool) -> Result<(), Errno> {
    let (start, length) = pool.arena();
    let piece = |offset: usize| libc::iovec {
        iov_base: start.as_ptr().wrapping_add(offset).cast(),
        iov_len: PIECE.min(length - offset),
    };
    let pieces: Vec<libc::iovec> = (0..length).step_by(PIECE).map(piece).collect();
    // SAFETY: the pieces lie in the arena, which outlives the registration: the disk holds its pool until the ring is
    // dropped (invariant 3), and on every other path the ring is dropped unused. The kernel also pins the pages.
    unsafe { locked_memory::register_buffers(io, &pieces) }.map_err(|error| errno(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_stays_within_one_registered_buffer() {
        let start = 1 << 40;
        let arena = Arena { start, length: 3 * PIECE, registered: true };
        assert_eq!(arena.piece_of(start), Some((0, PIECE)));
        assert_eq!(arena.piece_of(start + PIECE - 4096), Some((0, 4096)));
        assert_eq!(arena.piece_of(start + 2 * PIECE), Some((2, PIECE)));
        for outside in [0, start - 1, start + 3 * PIECE, usize::MAX] {
            assert_eq!(arena.piece_of(outside), None);
        }
        assert_eq!(Arena { registered: false, ..arena }.piece_of(start), None);
    }
}
