//! Asserts the order of the controller's locks.

use antidote::{Mutex, MutexGuard};
use std::cell::Cell;
use std::ops::{Deref, DerefMut};

thread_local! {
    /// A bit for each rank that this thread holds.
    static HELD: Cell<u8> = const { Cell::new(0) };
}

/// A mutex that a thread may lock only while it holds none of this rank or a higher one.
#[derive(Debug, Default)]
pub(super) struct Ranked<const RANK: u8, T>(Mutex<T>);

pub(super) struct Guard<'a, const RANK: u8, T>(MutexGuard<'a, T>);

#[track_caller]
pub(super) fn assert_may_lock(rank: u8) {
    assert!(HELD.get() >> rank == 0, "lock {rank} is out of order: this thread holds {:#b}", HELD.get());
}

impl<const RANK: u8, T> Ranked<RANK, T> {
    #[track_caller]
    pub(crate) fn lock(&self) -> Guard<'_, RANK, T> {
        assert_may_lock(RANK);
        HELD.set(HELD.get() | 1 << RANK);
        Guard(self.0.lock())
    }
}

impl<const RANK: u8, T> From<T> for Ranked<RANK, T> {
    fn from(value: T) -> Self {
        Ranked(Mutex::new(value))
    }
}

impl<const RANK: u8, T> Drop for Guard<'_, RANK, T> {
    fn drop(&mut self) {
        HELD.set(HELD.get() & !(1 << RANK));
    }
}

impl<const RANK: u8, T> Deref for Guard<'_, RANK, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<const RANK: u8, T> DerefMut for Guard<'_, RANK, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::Ranked;

    #[test]
    #[should_panic(expected = "lock 1 is out of order")]
    fn locking_against_the_order_panics() {
        let first = Ranked::<1, ()>::default();
        let second = Ranked::<2, ()>::default();
        drop((first.lock(), second.lock()));
        drop((second.lock(), first.lock()));
    }
}
