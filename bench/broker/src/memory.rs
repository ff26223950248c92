//! Memory pools that all connections share, for messages larger than [`SMALL_BYTES`].

use crate::limits::SMALL_BYTES;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// A reservation, which is released when dropped.
pub(crate) type Reservation = Option<OwnedSemaphorePermit>;

/// The bytes per permit.
const UNIT: usize = 4 << 10;

/// A transfer is slow if it moves fewer than [`SMALL_BYTES`] in this time.
const SLOW_INTERVAL: Duration = Duration::from_millis(200);

/// Shrinks a reservation to `bytes`.
pub(crate) fn shrink(held: Reservation, bytes: usize) -> Reservation {
    let mut held = held.filter(|_| bytes > SMALL_BYTES)?;
    let more = held.num_permits().saturating_sub(bytes.div_ceil(UNIT));
    drop(held.split(more));
    Some(held)
}

/// A memory pool.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    available: Arc<Semaphore>,
    units: u32,
    /// The budget for slow transfers, half of the pool. Those within it may continue when the pool is exhausted.
    slow: Arc<Semaphore>,
}

impl Memory {
    pub(crate) fn new(bytes: usize) -> Memory {
        let units = (bytes / UNIT).clamp(1, u32::MAX as usize >> 4) as u32;
        let semaphore = |units: u32| Arc::new(Semaphore::new(units as usize));
        Memory { available: semaphore(units), units, slow: semaphore(units.div_ceil(2)) }
    }

    /// Starts to watch a transfer that holds some of this memory, and has moved `bytes` so far.
    pub(crate) fn watch(&self, held: &OwnedSemaphorePermit, bytes: usize) -> Transfer<'_> {
        let units = held.num_permits() as u32;
        Transfer { memory: self, units, bytes, next_check: Instant::now() + SLOW_INTERVAL, slow_share: None }
    }

    pub(crate) fn owns(&self, held: &OwnedSemaphorePermit) -> bool {
        Arc::ptr_eq(held.semaphore(), &self.available)
    }

    pub(crate) fn free_bytes(&self) -> usize {
        self.available.available_permits() * UNIT
    }

    /// Whether more than half is taken.
    pub(crate) fn is_scarce(&self) -> bool {
        self.available.available_permits() < self.units.div_ceil(2) as usize
    }

    /// Reserves `bytes`, however few, if they are free now.
    pub(crate) fn try_take(&self, bytes: usize) -> Reservation {
        self.available.clone().try_acquire_many_owned(bytes.div_ceil(UNIT).try_into().ok()?).ok()
    }

    /// Waits until it can reserve `bytes`. A small message needs no reservation.
    pub(crate) async fn take(&self, bytes: usize) -> Reservation {
        if bytes <= SMALL_BYTES {
            return None;
        }
        // A request for more than the whole pool would wait forever.
        let units = bytes.div_ceil(UNIT).min(self.units as usize) as u32;
        self.available.clone().acquire_many_owned(units).await.ok()
    }
}

/// A request or response that cannot release its memory before the client has transferred all of it.
pub(crate) struct Transfer<'a> {
    memory: &'a Memory,
    units: u32,
    /// The bytes transferred as of the last check.
    bytes: usize,
    pub next_check: Instant,
    slow_share: Reservation,
}

impl Transfer<'_> {
    /// Whether the transfer must be aborted: it is slow, the pool is exhausted, and the budget for slow transfers is
    /// used up. Call it at `next_check`, while waiting for the client.
    pub(crate) fn blocks_others(&mut self, bytes: usize) -> bool {
        self.next_check = Instant::now() + SLOW_INTERVAL;
        if bytes - std::mem::replace(&mut self.bytes, bytes) >= SMALL_BYTES || self.slow_share.is_some() {
            return false;
        }
        self.slow_share = self.memory.slow.clone().try_acquire_many_owned(self.units).ok();
        // A waiting task absorbs all free permits, so none are free while any task waits.
        self.slow_share.is_none() && self.memory.free_bytes() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn shrinking_a_reservation_frees_the_rest() {
        let memory = Memory::new(8 << 20);
        let held = memory.take(8 << 20).now_or_never().expect("free memory");
        assert!(memory.take(1 << 20).now_or_never().is_none(), "nothing is left");
        let held = shrink(held, 1 << 20);
        assert!(memory.take(7 << 20).now_or_never().is_some());
        assert!(memory.take(8 << 20).now_or_never().is_none(), "a part is held");
        assert!(shrink(held, SMALL_BYTES).is_none());
        assert!(memory.take(8 << 20).now_or_never().is_some());
    }
}
