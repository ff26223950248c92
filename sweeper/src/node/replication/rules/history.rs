//! Decides whether a leader has the consumer offsets that a replica knows to be acknowledged.
//!
//! Each change that a leader makes to a partition's offsets gets the next [`Version`]. The [`History`] of those is stored
//! and replicated with the offsets, and does for them what leader epochs do for records.

use serde::{Deserialize, Serialize};

/// A history covers this many terms that have committed.
const TERMS_MAX: usize = 6;

/// Its fields are part of the format. Acknowledged versions are ordered by their counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u32)", into = "(u64, u32)")]
pub struct Version {
    count: u64,
    /// Random, since a leader that returns from an old image can repeat an epoch.
    term: u32,
}

impl From<(u64, u32)> for Version {
    fn from((count, term): (u64, u32)) -> Version {
        Version { count, term }
    }
}

impl From<Version> for (u64, u32) {
    fn from(version: Version) -> (u64, u32) {
        (version.count, version.term)
    }
}

/// The last version of each of the latest terms, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History(Vec<Version>);

impl History {
    pub(crate) fn latest(&self) -> Option<Version> {
        self.0.last().copied()
    }

    pub(crate) fn advance(&mut self, term: u32) {
        let count = self.latest().map_or(0, |last| last.count).saturating_add(1);
        self.0.pop_if(|last| last.term == term);
        self.0.push(Version { count, term });
        self.0.drain(..self.0.len().saturating_sub(TERMS_MAX));
    }

    /// A version from before the terms that it covers counts as included.
    pub(crate) fn includes(&self, version: Version) -> bool {
        let is_earlier = self.0.len() >= TERMS_MAX && version.count < self.0[0].count;
        is_earlier || self.0.iter().any(|own| own.term == version.term && own.count >= version.count)
    }
}
