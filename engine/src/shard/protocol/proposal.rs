//! Reservations that a caller has made without the shard, and whether the shard has confirmed them.

use super::LogNumber;
use crate::id::Offset;
use std::sync::{Arc, OnceLock};

/// What a caller has seen of a log that it has reserved without the shard.
#[derive(Clone, Copy, Debug)]
pub struct Tentative {
    pub(crate) log: LogNumber,
    pub(crate) revision: u64,
    /// The log's end.
    pub end: Offset,
}

/// The tentative reservations of one atomic write. Either the shard confirms them or the caller withdraws them, whichever
/// comes first. The outcomes of the appends cannot tell that, since they fail alike if the shard hangs or stops.
#[derive(Debug)]
pub struct Proposal {
    pub(crate) reservations: Vec<Tentative>,
    pub(crate) bytes: u64,
    is_confirmed: OnceLock<bool>,
}

impl Proposal {
    /// The write needs `bytes` of the disk.
    pub fn new(reservations: Vec<Tentative>, bytes: u64) -> Arc<Proposal> {
        Arc::new(Proposal { reservations, bytes, is_confirmed: OnceLock::new() })
    }

    /// Returns false if it was withdrawn.
    pub(crate) fn confirm(&self) -> bool {
        *self.is_confirmed.get_or_init(|| true)
    }

    /// Returns false if it was confirmed. Otherwise none of the write's appends is ever stored.
    pub fn withdraw(&self) -> bool {
        !*self.is_confirmed.get_or_init(|| false)
    }
}
