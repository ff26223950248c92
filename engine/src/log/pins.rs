//! The offsets that the application has pinned in a log.

use crate::id::Offset;
use antidote::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The pins of one log, shared between callers and the shard. The append path never takes the lock.
#[derive(Debug, Default)]
pub struct Pins(Mutex<PinTable>);

#[derive(Debug, Default)]
struct PinTable {
    next: u64,
    from: BTreeMap<u64, Offset>,
}

impl Pins {
    /// Pins all records at or after `from` and returns the pin's number.
    pub fn hold(&self, from: Offset) -> u64 {
        let mut table = self.lock();
        table.next += 1;
        let number = table.next;
        table.from.insert(number, from);
        number
    }

    /// Releases a pin.
    pub fn release(&self, number: u64) {
        self.lock().from.remove(&number);
    }

    /// The lowest pinned offset.
    #[must_use]
    pub fn lowest(&self) -> Option<Offset> {
        self.lock().from.values().min().copied()
    }

    /// Moves the pins below `offset` up to it, so that the files before it can be deleted.
    pub fn advance_to(&self, offset: Offset) {
        self.lock().from.values_mut().for_each(|from| *from = offset.max(*from));
    }

    fn lock(&self) -> MutexGuard<'_, PinTable> {
        self.0.lock()
    }
}
