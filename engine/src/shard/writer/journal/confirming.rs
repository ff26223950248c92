//! Counts the frames that are written and flushed, and only wait for the results of other flushes.
//!
//! Such a wait can last several round trips, so the next frame starts meanwhile.

use crate::manifest::flush_watch::FlushWatch;
use std::cell::Cell;
use std::rc::Rc;
use strandline_disk::DiskError;

#[derive(Clone, Default)]
pub struct Confirming(Rc<Cell<usize>>);

impl Confirming {
    pub fn count(&self) -> usize {
        self.0.get()
    }

    /// Returns a watch that counts its frame for as long as `inner` makes it wait.
    pub fn watch<'a>(&'a self, inner: &'a impl FlushWatch) -> impl FlushWatch {
        CountingWatch { inner, count: &self.0 }
    }
}

struct CountingWatch<'a, W> {
    inner: &'a W,
    count: &'a Cell<usize>,
}

impl<W: FlushWatch> FlushWatch for CountingWatch<'_, W> {
    fn failures(&self) -> u64 {
        self.inner.failures()
    }

    async fn failure_since(&self, seen: u64) -> Option<DiskError> {
        self.count.update(|count| count + 1);
        let failure = self.inner.failure_since(seen).await;
        self.count.update(|count| count - 1);
        failure
    }
}
