//! Who may append to a log, as other threads see it. It outlasts a reopening of the store.

use crate::id::Offset;
use crate::role::StoredRole;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Whether a log's next offsets are reserved for an atomic write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reservation {
    /// The log accepts appends.
    None,
    /// The write is running. Other appends and operations wait in the shard.
    Active,
    /// The write cannot go on yet. Other appends fail with a retryable error.
    Blocked,
}

const RESERVATION_BITS: u64 = 0b11;
/// Set while the shard holds a command back for an active reservation.
const IS_AWAITED: u64 = 0b100;
const CHANGE_SHIFT: u32 = 3;

#[derive(Debug, Default)]
pub struct Access {
    /// The fence's limit plus one; 0 without a fence.
    fence: AtomicU64,
    /// Whether the application has confirmed this log as leader. Appends then pass the fence that stores its role.
    pub is_leading: AtomicBool,
    pub is_deleted: AtomicBool,
    /// Whether it was at half of its backlog limit when an append last measured it.
    pub has_long_backlog: AtomicBool,
    /// The `Reservation`, [`IS_AWAITED`], and above them the `ChangeNumber` that set it.
    reservation: AtomicU64,
    /// Rises after each step of an operation, and after a recovery. Only those change what a log already has.
    revision: AtomicU64,
    /// Counts the changes to the log's consumer offsets.
    pub commits: AtomicU64,
}

impl Access {
    pub fn fence(&self) -> Option<Offset> {
        self.fence.load(SeqCst).checked_sub(1).map(Offset)
    }

    pub fn set_fence(&self, until: Option<Offset>) {
        self.fence.store(until.map_or(0, |until| until.0.saturating_add(1)), SeqCst);
    }

    /// Whether a fence with this limit lets all appends through.
    pub fn is_exempt_from(&self, until: Offset) -> bool {
        StoredRole::from_fence(until).is_some_and(|role| !role.is_replica) && self.is_leading.load(SeqCst)
    }

    pub fn reservation(&self) -> Reservation {
        reservation_of(self.reservation.load(SeqCst))
    }

    /// Like [`Access::reservation`], for a command that has to wait if the reservation is active.
    pub fn await_reservation(&self) -> Reservation {
        let mark = |word| (reservation_of(word) == Reservation::Active).then_some(word | IS_AWAITED);
        let (Ok(word) | Err(word)) = self.reservation.try_update(SeqCst, SeqCst, mark);
        reservation_of(word)
    }

    /// Does nothing if a later change was made, for example when a shard that hung runs its old commands late. Returns
    /// whether the previous reservation was awaited.
    pub fn set_reservation(&self, reservation: Reservation, ChangeNumber(number): ChangeNumber) -> bool {
        self.reservation.fetch_max(number << CHANGE_SHIFT | reservation as u64, SeqCst) & IS_AWAITED != 0
    }

    pub fn revision(&self) -> u64 {
        self.revision.load(SeqCst)
    }

    /// Call it once the change is visible to other threads.
    pub fn note_revision(&self) {
        self.revision.fetch_add(1, SeqCst);
    }
}

fn reservation_of(word: u64) -> Reservation {
    [Reservation::None, Reservation::Active, Reservation::Blocked][(word & RESERVATION_BITS) as usize]
}

/// Orders the changes to reservations.
#[derive(Clone, Copy, Debug)]
pub struct ChangeNumber(u64);

impl ChangeNumber {
    pub fn next() -> ChangeNumber {
        static LAST: AtomicU64 = AtomicU64::new(0);
        ChangeNumber(LAST.fetch_add(1, SeqCst) + 1)
    }
}
