//! Tracks how far the readers of a log handle have read. An offset commit uses this to detect that those records were
//! truncated since, which the log's bounds do not show once it has grown back.

use crate::calls::lock;
use std::sync::{Arc, Mutex, Weak};

/// The last read of one reader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Read {
    /// The log's count of truncations at that time.
    pub cuts: u64,
    pub end: u64,
}

impl Read {
    /// The offset from which its records were truncated, if they were.
    #[inline]
    pub fn cut(self, log: &strandline::Log) -> Option<u64> {
        log.lowest_cut_since(self.cuts).map(|cut| cut.0).filter(|cut| *cut < self.end)
    }
}

/// One reader's last read, which commits take into account until this is dropped.
#[derive(Debug)]
pub(crate) struct Cursor(Arc<Mutex<Read>>);

impl Cursor {
    pub fn set(&self, read: Read) {
        *lock(&self.0) = read;
    }
}

/// The cursors of all readers of a log handle. The handle's clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursors(Arc<Mutex<Vec<Weak<Mutex<Read>>>>>);

impl Cursors {
    pub fn add(&self) -> Cursor {
        let cursor = Cursor(Arc::default());
        let mut all = lock(&self.0);
        if all.len() == all.capacity() {
            all.retain(|other| other.strong_count() > 0);
        }
        all.push(Arc::downgrade(&cursor.0));
        cursor
    }

    /// Moves an offset back to the truncation, if a reader may have reached it through records that are gone.
    pub fn correct(&self, log: &strandline::Log, offset: u64) -> u64 {
        if log.cuts() == 0 {
            return offset;
        }
        let all = lock(&self.0);
        let reads = all.iter().filter_map(Weak::upgrade).map(|read| *lock(&read));
        reads.filter(|read| offset <= read.end).filter_map(|read| read.cut(log)).fold(offset, u64::min)
    }
}
