//! Who may use the space below the hard threshold. Every admission and allocation of an append follows this table.
//!
//! Trims, deletions and changes of roles only edit the manifest, which is allocated in advance, and in which new logs
//! leave room. Everything else that frees space writes consumer offsets or the records of atomic writes. Compaction,
//! rewrites and a promotion's truncations have no limit either.

use crate::id::Topic;

/// The topic with the records of atomic writes that may be unfinished.
pub const ATOMIC_TOPIC: &str = "strandline:atomic";

/// Precedes a queue's name in that of the table with its unfinished jobs.
pub const JOBS_PREFIX: &str = "strandline:jobs:";

/// What a write is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimant {
    /// New records, and a replica's copies of them.
    Producer,
    /// An atomic write that consumes at least what it adds, or only deletes rows, and the state of a queue's jobs.
    Worker,
    /// Consumer offsets, a broker's state, and all that an atomic write stores once it is admitted.
    Bookkeeping,
}

impl Claimant {
    /// It follows from the name alone, so that it holds during recovery and before the first commit.
    #[must_use]
    pub fn of(topic: &Topic) -> Claimant {
        let is_bookkeeping = crate::policy::has_internal_name(topic) || topic.as_bytes() == ATOMIC_TOPIC.as_bytes();
        if is_bookkeeping {
            Claimant::Bookkeeping
        } else if topic.as_bytes().starts_with(JOBS_PREFIX.as_bytes()) {
            Claimant::Worker
        } else {
            Claimant::Producer
        }
    }

    /// The free space below which it is refused.
    pub(crate) fn least_free(self, hard: u64) -> u64 {
        match self {
            Claimant::Producer => hard,
            // Rewrites may take the upper half.
            Claimant::Worker => hard / 4,
            Claimant::Bookkeeping => 0,
        }
    }

    /// What it leaves in any case. Its last write and its topics' keys can pass its limit.
    pub(crate) fn least_left(self, hard: u64) -> u64 {
        self.least_free(hard) / 2
    }

    /// Whether it may take `bytes` at once.
    pub(crate) fn admits(self, bytes: u64, free: u64, hard: u64) -> bool {
        let least = self.least_free(hard);
        least == 0 || free >= least.max(self.least_left(hard).saturating_add(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::Claimant::*;

    #[test]
    fn each_claimant_leaves_room_for_the_next() {
        assert!(Producer.admits(50, 100, 100) && !Producer.admits(51, 100, 100) && !Producer.admits(1, 99, 100));
        assert!(Worker.admits(13, 25, 100) && !Worker.admits(14, 25, 100) && !Worker.admits(1, 24, 100));
        assert!(Bookkeeping.admits(1, 0, 100) && Producer.admits(1, 0, 0));
    }
}
