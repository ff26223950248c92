//! Listings of quarantined orphans.

use crate::text::{bytes, instant};
use serde::{Deserialize, Serialize};
use std::fmt;
use strandline::WaitingOrphan;

/// The orphans quarantined in `trash/`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphans {
    /// One entry per directory.
    pub orphans: Vec<Orphan>,
}

/// A quarantined directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    /// UID of the quarantined directory.
    pub uid: String,
    /// Original directory name.
    pub name: String,
    /// Total file size, if readable.
    pub bytes: Option<u64>,
    /// Start of the quarantine in Unix milliseconds, or 0 if unknown.
    pub since_ms: u64,
    /// Earliest deletion time, in Unix milliseconds.
    pub until_ms: u64,
}

impl Orphan {
    pub(crate) fn of(WaitingOrphan { uid, name, bytes, since_ms, until_ms }: WaitingOrphan) -> Orphan {
        Orphan { uid: uid.to_string(), name, bytes, since_ms, until_ms }
    }
}

impl fmt::Display for Orphans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.orphans.is_empty() {
            return writeln!(f, "no orphans in quarantine");
        }
        self.orphans.iter().try_for_each(|Orphan { uid, name, bytes: length, until_ms, .. }| {
            let length = length.map_or_else(|| "unreadable".to_owned(), bytes);
            writeln!(f, "{uid}  {name}  {length}  until {}", instant(*until_ms))
        })
    }
}
