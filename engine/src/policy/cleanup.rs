//! The cleanup policy, which selects retention, compaction or both.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A topic's cleanup policy, like Kafka's `cleanup.policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cleanup {
    /// Old segments expire.
    #[default]
    Delete,
    /// Superseded values of each key are removed. Segments do not expire.
    Compact,
    /// Both compaction and expiry apply.
    CompactDelete,
}

impl Cleanup {
    /// All variants, indexed by discriminant.
    pub const ALL: [Cleanup; 3] = [Cleanup::Delete, Cleanup::Compact, Cleanup::CompactDelete];

    /// The name used in policy fields.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Cleanup::Delete => "delete",
            Cleanup::Compact => "compact",
            Cleanup::CompactDelete => "compact,delete",
        }
    }

    /// Parses a name returned by [`Cleanup::as_str`].
    #[must_use]
    pub fn of(text: &str) -> Option<Cleanup> {
        Cleanup::ALL.into_iter().find(|cleanup| cleanup.as_str() == text)
    }

    /// Whether compaction applies.
    #[must_use]
    pub const fn compacts(self) -> bool {
        matches!(self, Cleanup::Compact | Cleanup::CompactDelete)
    }

    /// Whether old segments expire.
    #[must_use]
    pub const fn deletes(self) -> bool {
        matches!(self, Cleanup::Delete | Cleanup::CompactDelete)
    }
}

impl fmt::Display for Cleanup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
