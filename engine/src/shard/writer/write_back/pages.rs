//! The pages that write-back no longer needs. They stay readable while they hold some of the last `tail_cache_bytes`
//! of appends, and are then reused.

use crate::config::CheckedConfig;
use crate::id::Offset;
use crate::log::Log;
use crate::log::page::{Page, PagePool};
use crate::shard::log_table::LogTable;
use crate::shard::protocol::LogNumber;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

/// The approximate memory of one log, which counts against the budget down to a quarter of it.
const LOG_BYTES: usize = 4 << 10;

/// A log that was never read keeps only this much. Its memory is then reused while it is still in the CPU's cache.
const UNREAD_BYTES: usize = 256 << 10;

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
pub(crate) struct Pages {
    pub pool: PagePool,
    cached: BinaryHeap<Reverse<Cached>>,
    cached_bytes: usize,
    budget: usize,
    /// The pages of logs that had not been read, oldest first, and their memory.
    unread: VecDeque<Cached>,
    unread_bytes: usize,
    /// Pages of logs without readers. The image that was written may still hold them.
    unlisted: Vec<Page>,
}

impl Pages {
    pub(crate) fn new(config: &CheckedConfig) -> Pages {
        Pages { pool: PagePool::new(config.page_pool_bytes()), budget: config.tail_cache_bytes, ..Pages::default() }
    }

    /// Adds a page that is in no backlog to its log's tail cache.
    pub(crate) fn cache<A>(&mut self, log: &Log<A>, number: LogNumber, page: Page) {
        self.pool.clock += page.bytes.as_slice().len() as u64;
        log.shared.tail.push(page.clone());
        if log.is_cached.get() {
            return self.retire(number, true, page);
        }
        self.unread_bytes += page.memory();
        self.unread.push_back(self.entry(number, &page));
    }

    /// Takes over a page that write-back no longer needs. It is kept for the log's readers if it `is_cached`.
    pub(crate) fn retire(&mut self, number: LogNumber, is_cached: bool, page: Page) {
        if !is_cached {
            return self.unlisted.push(page);
        }
        self.keep(self.entry(number, &page));
    }

    fn entry(&self, number: LogNumber, page: &Page) -> Cached {
        let closed_at = page.closed_at.min(self.pool.clock);
        Cached { closed_at, number, first: page.start.offset, address: page.address(), memory: page.memory() }
    }

    fn keep(&mut self, cached: Cached) {
        self.cached_bytes += cached.memory;
        self.cached.push(Reverse(cached));
    }

    /// The page that crosses the limit stays, so that a first read finds the last batch.
    #[inline]
    fn has_old_unread(&self) -> bool {
        self.unread.front().is_some_and(|oldest| self.unread_bytes > (UNREAD_BYTES + oldest.memory).min(self.budget))
    }

    /// Frees what is over the budget. Buffers of producers go to `payloads`.
    #[inline]
    pub(crate) fn evict(&mut self, logs: &LogTable, payloads: &mut Vec<Vec<u8>>) {
        if !self.unlisted.is_empty() || self.has_old_unread() || self.is_over_budget(logs) {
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
        while self.has_old_unread()
            && let Some(oldest) = self.unread.pop_front()
        {
            self.unread_bytes -= oldest.memory;
            if logs[oldest.number].is_cached.get() {
                self.keep(oldest);
            } else {
                self.remove(logs, &oldest, payloads);
            }
        }
        while self.is_over_budget(logs)
            && let Some(Reverse(oldest)) = self.cached.pop()
        {
            self.cached_bytes -= oldest.memory;
            self.remove(logs, &oldest, payloads);
        }
    }

    fn remove(&mut self, logs: &LogTable, cached: &Cached, payloads: &mut Vec<Vec<u8>>) {
        let tail = &logs[cached.number].shared.tail;
        tail.evict_through(cached.first, cached.address, |page| recycle(page, &mut self.pool, payloads));
    }
}

fn recycle(page: Page, pool: &mut PagePool, payloads: &mut Vec<Vec<u8>>) {
    if page.is_payload() {
        payloads.extend(Arc::into_inner(page.bytes).map(|bytes| bytes.into_buffer()));
    } else {
        pool.put(page);
    }
}
