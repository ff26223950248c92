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

#[derive(Debug, Default)]
pub struct Access {
    /// The fence's limit plus one; 0 without a fence.
    fence: AtomicU64,
    /// Whether the application has confirmed this log as leader. Appends then pass the fence that stores its role.
    pub is_leading: AtomicBool,
    pub is_deleted: AtomicBool,
    /// Whether it was at half of its backlog limit when an append last measured it.
    pub has_long_backlog: AtomicBool,
    /// The `Reservation` in the lowest two bits, and above them the `ChangeNumber` that set it.
    reservation: AtomicU64,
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
        [Reservation::None, Reservation::Active, Reservation::Blocked][self.reservation.load(SeqCst) as usize & 3]
    }

    /// Does nothing if a later change was made, for example when a shard that hung runs its old commands late.
    pub fn set_reservation(&self, reservation: Reservation, ChangeNumber(number): ChangeNumber) {
        self.reservation.fetch_max(number << 2 | reservation as u64, SeqCst);
    }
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
