//! The list of a log's recent pages that any thread can read. Disk reads never enter it, so scans evict nothing.
//!
//! A page is listed before it is durable, and may still grow: the log's bounds limit each read. The shard takes the
//! lock once per page, and a reader only to clone one.

use super::page::{Page, PageRead};
use crate::batch::StoredBatch;
use crate::id::Offset;
use antidote::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::ops::Range;

#[derive(Default)]
struct Pages {
    /// Inline, since most reads need no other.
    newest: Option<Page>,
    older: VecDeque<Page>,
    /// Batches that start below this have changed on disk.
    valid_from: Offset,
}

impl Pages {
    fn iter(&self) -> impl Iterator<Item = &Page> {
        self.older.iter().chain(&self.newest)
    }

    fn pop(&mut self) -> Option<Page> {
        if self.older.capacity() > 4 * self.older.len().max(4) {
            self.older.shrink_to(2 * self.older.len());
        }
        self.older.pop_front().or_else(|| self.newest.take())
    }

    #[inline]
    fn find(&self, offset: Offset) -> Option<&Page> {
        let is_early_enough = |page: &Page| page.start.offset <= offset;
        let older = || self.older.get(self.older.partition_point(is_early_enough).checked_sub(1)?);
        self.newest.as_ref().filter(|page| is_early_enough(page)).or_else(older)
    }
}

#[derive(Default)]
pub struct TailCache(Mutex<Pages>);

impl std::fmt::Debug for TailCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TailCache")
    }
}

impl TailCache {
    #[inline]
    fn lock(&self) -> MutexGuard<'_, Pages> {
        self.0.lock()
    }

    pub fn push(&self, page: Page) {
        let mut pages = self.lock();
        if let Some(previous) = pages.newest.replace(page) {
            pages.older.push_back(previous);
        }
    }

    /// Removes the page with this first offset and address, if it is listed, and all before it.
    pub fn evict_through(&self, first: Offset, address: usize, free: impl FnMut(Page)) {
        let mut pages = self.lock();
        let index =
            pages.iter().take_while(|page| page.start.offset <= first).position(|page| page.address() == address);
        (0..index.map_or(0, |index| index + 1)).filter_map(|_| pages.pop()).for_each(free);
    }

    /// Stops serving batches with an offset below `end`, or all that it has.
    pub(super) fn invalidate(&self, end: Option<Offset>) {
        let mut pages = self.lock();
        match end {
            Some(end) => pages.valid_from = pages.valid_from.max(end),
            None => *pages = Pages::default(),
        }
    }

    /// About `bytes` of the whole batches in `offsets`, or `None` if the first is not cached.
    #[inline]
    pub fn read(&self, offsets: Range<Offset>, bytes: usize) -> Option<Vec<StoredBatch>> {
        let mut read = PageRead::new(offsets, bytes);
        loop {
            let from = read.offsets.start;
            let pages = self.lock();
            let valid_from = pages.valid_from;
            let page = pages.find(from).cloned();
            drop(pages);
            if !page.is_some_and(|page| read.extend(&page)) || read.offsets.start == from {
                return (read.batches.first()?.first() >= valid_from).then_some(read.batches);
            }
        }
    }
}
