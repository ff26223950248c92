//! Memory for what is larger than every connection may hold, shared by all of them.

use crate::limits::SMALL_BYTES;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory that was taken, until it is dropped.
pub(crate) type Held = Option<OwnedSemaphorePermit>;

/// What one permit stands for, in bytes.
const UNIT: usize = 4 << 10;

/// Gives back what so many bytes do not need.
pub(crate) fn keep(held: Held, bytes: usize) -> Held {
    let mut held = held.filter(|_| bytes > SMALL_BYTES)?;
    let more = held.num_permits().saturating_sub(bytes.div_ceil(UNIT));
    drop(held.split(more));
    Some(held)
}

/// How much there is left.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    left: Arc<Semaphore>,
    units: u32,
}

impl Memory {
    pub(crate) fn new(bytes: usize) -> Memory {
        let units = (bytes / UNIT).clamp(1, u32::MAX as usize >> 4) as u32;
        Memory { left: Arc::new(Semaphore::new(units as usize)), units }
    }

    pub(crate) fn free_bytes(&self) -> usize {
        self.left.available_permits() * UNIT
    }

    /// Whether more than half is taken.
    pub(crate) fn is_scarce(&self) -> bool {
        self.left.available_permits() < self.units.div_ceil(2) as usize
    }

    /// Takes so many bytes, however few, if they are free now.
    pub(crate) fn try_take(&self, bytes: usize) -> Held {
        self.left.clone().try_acquire_many_owned(bytes.div_ceil(UNIT).try_into().ok()?).ok()
    }

    /// Waits until there are so many bytes. Nothing is taken for what every connection may hold.
    pub(crate) async fn take(&self, bytes: usize) -> Held {
        if bytes <= SMALL_BYTES {
            return None;
        }
        // More than there is at all would never come.
        let units = bytes.div_ceil(UNIT).min(self.units as usize) as u32;
        self.left.clone().acquire_many_owned(units).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn what_is_not_needed_is_there_for_others() {
        let memory = Memory::new(8 << 20);
        let held = memory.take(8 << 20).now_or_never().expect("room");
        assert!(memory.take(1 << 20).now_or_never().is_none(), "nothing is left");
        let held = keep(held, 1 << 20);
        assert!(memory.take(7 << 20).now_or_never().is_some());
        assert!(memory.take(8 << 20).now_or_never().is_none(), "a part is held");
        assert!(keep(held, SMALL_BYTES).is_none());
        assert!(memory.take(8 << 20).now_or_never().is_some());
    }
}
