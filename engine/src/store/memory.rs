//! Computes upper bounds on a store's memory use from its configuration.

use super::removing;
use crate::config::CheckedConfig;
use crate::format::index::INDEX_ENTRY_BYTES;
use crate::format::object::PART_BYTES;
use crate::segment::index::{ENTRIES_MIN, INDEX_BUDGET_BYTES};
use crate::segment::remote;
use crate::shard::protocol::payload_pool_bytes;
use std::fmt;

/// A log's memory use, excluding its active segment's index. `tests/allocations.rs` measures it.
const LOG_BYTES: u64 = 9 << 10;

/// Upper bounds on a store's memory use under any load, in bytes. Excludes read results held by callers, each of which
/// is at most `read_bytes_max` or one batch, and up to 128 KiB of payload buffers per thread that appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryBounds {
    /// The I/O buffer arenas of all threads.
    pub arenas: u64,
    /// Queued and in-flight payloads.
    pub waiting: u64,
    /// Block caches, tail caches, write-back buffers, pooled buffers and transfers with the bucket.
    pub caches: u64,
    /// Log metadata for `logs_max` logs, and the indexes of open segments.
    pub logs: u64,
    /// The manifest at its initial size; it is read in full on open. One that has grown takes more.
    pub manifest: u64,
}

impl MemoryBounds {
    pub(super) fn of(config: &CheckedConfig) -> MemoryBounds {
        let shards = config.shards as u64;
        // With the bookkeeping for extents of one block each.
        let blocks = config.block_cache_bytes() as u64 / 8 * 9;
        let payloads = payload_pool_bytes(config) as u64;
        // With the parts that a sweeper uploads.
        let transfers = config
            .bucket()
            .map_or(0, |_| remote::MEMORY_BYTES_MAX as u64 + (config.upload_parts_max() as u64 + 1) * PART_BYTES);
        let index = (ENTRIES_MIN * INDEX_ENTRY_BYTES) as u64;
        MemoryBounds {
            arenas: shards * config.arena_bytes as u64 + 2 * removing::ARENA_BYTES as u64,
            waiting: shards * config.outstanding_bytes_max as u64,
            caches: shards
                * ((config.tail_cache_bytes + config.write_back_bytes_for(config.logs_max) + config.page_pool_bytes())
                    as u64
                    + payloads)
                + blocks
                + transfers,
            // Lookups copy the indexes of active segments.
            logs: config.logs_max as u64 * (LOG_BYTES + index) + shards * 4 * INDEX_BUDGET_BYTES as u64,
            manifest: 2 * config.manifest_bytes,
        }
    }

    /// The sum of all bounds.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.arenas + self.waiting + self.caches + self.logs + self.manifest
    }
}

impl fmt::Display for MemoryBounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MemoryBounds { arenas, waiting, caches, logs, manifest } = self;
        write!(
            f,
            "at most {} bytes of memory: {arenas} for arenas, {waiting} for queued payloads, {caches} for caches, {logs} for log metadata, {manifest} for the manifest",
            self.total()
        )
    }
}
