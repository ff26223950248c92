//! A log's role in replication.
//!
//! It is stored as a fence whose limit lies above all offsets, so the log accepts only replicated batches. A leader's
//! permission to append is kept only in memory, so the application has to confirm it after a restart.

use crate::id::Offset;

const FIRST_FENCE: u64 = 1 << 63;

/// Ordered by time: the leader of an epoch can become a replica in it, but not the other way round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredRole {
    /// The leader epoch.
    pub epoch: u64,
    /// Whether the log copies a leader, rather than having led the epoch.
    pub is_replica: bool,
}

impl StoredRole {
    /// The largest epoch that can be stored.
    pub const EPOCH_MAX: u64 = (1 << 61) - 1;

    /// `None` for an ordinary fence.
    #[must_use]
    pub fn from_fence(until: Offset) -> Option<StoredRole> {
        let bits = until.0.checked_sub(FIRST_FENCE).filter(|bits| bits >> 1 <= StoredRole::EPOCH_MAX)?;
        Some(StoredRole { epoch: bits >> 1, is_replica: bits & 1 == 1 })
    }

    /// The fence limit that stores this role.
    #[must_use]
    pub fn fence(self) -> Offset {
        assert!(self.epoch <= StoredRole::EPOCH_MAX, "epoch {} is too large", self.epoch);
        Offset(FIRST_FENCE | self.epoch << 1 | u64::from(self.is_replica))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_survives_in_a_fence_and_other_fences_are_no_roles() {
        for (epoch, is_replica) in [(0, false), (7, true), (StoredRole::EPOCH_MAX, true)] {
            let role = StoredRole { epoch, is_replica };
            assert_eq!(StoredRole::from_fence(role.fence()), Some(role));
        }
        assert_eq!(StoredRole { epoch: 7, is_replica: true }.fence(), Offset((1 << 63) + 15), "a stored value");
        assert_eq!([0, 1 << 62, u64::MAX].map(Offset).map(StoredRole::from_fence), [None; 3]);
    }
}
