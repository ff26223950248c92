//! The pages that write-back no longer needs. They stay readable while they hold some of the last `tail_cache_bytes`
//! of appends, and are then reused.

use crate::config::CheckedConfig;
use crate::id::Offset;
use crate::log::Log;
use crate::log::page::{Page, PagePool};
use crate::shard::log_table::LogTable;
use crate::shard::protocol::LogNumber;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// The approximate memory of one log, which counts against the budget down to a quarter of it.
const LOG_BYTES: usize = 4 << 10;

/// A page in the tail cache. This entry does not own the page, so deleting a log frees its pages at once.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cached {
    closed_at: u64,
    number: LogNumber,
    first: Offset,
    address: usize,
    memory: usize,
}

#[derive(Default)]
pub struct Pages {
    pub pool: PagePool,
    cached: BinaryHeap<Reverse<Cached>>,
    cached_bytes: usize,
    budget: usize,
    /// Pages of logs without readers. The image that was written may still hold them.
    unlisted: Vec<Page>,
}

impl Pages {
    pub fn new(config: &CheckedConfig) -> Pages {
        Pages { pool: PagePool::new(config.page_pool_bytes()), budget: config.tail_cache_bytes, ..Pages::default() }
    }

    /// Adds a page that is in no backlog to its log's tail cache.
    pub fn cache<A>(&mut self, log: &Log<A>, number: LogNumber, page: Page) {
        self.pool.clock += page.bytes.as_slice().len() as u64;
        log.shared.tail.push(page.clone());
        self.retire(number, true, page);
    }

    /// Takes over a page that write-back no longer needs. It is kept for the log's readers if it `is_cached`.
    pub fn retire(&mut self, number: LogNumber, is_cached: bool, page: Page) {
        if !is_cached {
            return self.unlisted.push(page);
        }
        let memory = page.memory();
        self.cached_bytes += memory;
        let closed_at = page.closed_at.min(self.pool.clock);
        self.cached.push(Reverse(Cached {
            closed_at,
            number,
            first: page.start.offset,
            address: page.address(),
            memory,
        }));
    }

    /// Frees what is over the budget. Buffers of producers go to `payloads`.
    #[inline]
    pub fn evict(&mut self, logs: &LogTable, payloads: &mut Vec<Vec<u8>>) {
        if !self.unlisted.is_empty() || self.is_over_budget(logs) {
            self.free(logs, payloads);
        }
    }

    #[inline]
    fn is_over_budget(&self, logs: &LogTable) -> bool {
        self.cached.peek().is_some_and(|Reverse(oldest)| {
            let limit = self.budget.saturating_sub(logs.len() * LOG_BYTES).max(self.budget / 4);
            self.cached_bytes > limit || oldest.closed_at + (limit as u64) < self.pool.clock
        })
    }

    fn free(&mut self, logs: &LogTable, payloads: &mut Vec<Vec<u8>>) {
        for page in self.unlisted.drain(..) {
            recycle(page, &mut self.pool, payloads);
        }
        while self.is_over_budget(logs)
            && let Some(Reverse(oldest)) = self.cached.pop()
        {
            self.cached_bytes -= oldest.memory;
            logs[oldest.number]
                .shared
                .tail
                .evict_through(oldest.first, oldest.address, |page| recycle(page, &mut self.pool, payloads));
        }
    }
}

fn recycle(page: Page, pool: &mut PagePool, payloads: &mut Vec<Vec<u8>>) {
    if page.is_payload() {
        payloads.extend(Arc::into_inner(page.bytes).map(|bytes| bytes.into_buffer()));
    } else {
        pool.put(page);
    }
}
