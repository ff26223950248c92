//! Reports the route that appends take, and what they make the store write.

use super::Store;
use crate::config::WriteRoute;
use crate::route::Destination;
use serde::Serialize;
use std::sync::atomic::Ordering;

/// How appends reach their segments. The byte counts are totals since the store was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct WriteStatus {
    /// The route that most of the latest appends took, or the configured one before any. It is never
    /// [`WriteRoute::Auto`].
    pub route: WriteRoute,
    /// How many bytes the drive could write in place of one request. It is measured once the drive is saturated.
    pub request_cost_bytes: Option<u64>,
    /// The payload of all appends.
    pub appended_bytes: u64,
    /// Written to the journals.
    pub journal_bytes: u64,
    /// Written straight to segments.
    pub direct_bytes: u64,
    /// Written to segments after the journal.
    pub write_back_bytes: u64,
    /// Written to spill files, which hold batches that have left the journal and await write-back to their segments.
    pub spill_bytes: u64,
}

impl WriteStatus {
    /// All bytes that were written for appends. Sealing, recycling and compaction are not included.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.journal_bytes + self.direct_bytes + self.write_back_bytes + self.spill_bytes
    }
}

impl Store {
    /// The route that appends take, and the bytes that were written for them.
    #[must_use]
    pub fn write_status(&self) -> WriteStatus {
        let common = self.common();
        let shards = self.shards.load();
        let counters = || shards.iter().map(|shard| &shard.queue.counters);
        let written = |destination| counters().map(|counters| counters.writes.bytes(destination)).sum();
        let route = match common.routing.route().unwrap_or(self.config().write_route()) {
            _ if !self.config().wants_journal() => WriteRoute::Direct,
            WriteRoute::Auto => WriteRoute::Journal,
            route => route,
        };
        WriteStatus {
            route,
            request_cost_bytes: common.routing.request_cost().map(|bytes| bytes as u64),
            appended_bytes: counters().map(|counters| counters.bytes.load(Ordering::Relaxed)).sum(),
            journal_bytes: written(Destination::Journal),
            direct_bytes: written(Destination::Direct),
            write_back_bytes: written(Destination::WriteBack),
            spill_bytes: written(Destination::Spill),
        }
    }
}
