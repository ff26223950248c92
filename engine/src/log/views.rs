//! The segments of a log in which any thread can [look up](crate::segment::lookup) batches.

use crate::id::Offset;
use crate::segment::lookup::SegmentView;
use crate::segment::time::{Latest, Time};
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

#[derive(Debug)]
struct Listed {
    /// A view lives as long as the shard keeps its file open.
    view: Weak<SegmentView>,
    /// The timestamps of the segments before it.
    earlier: Latest,
}

#[derive(Debug)]
struct List {
    /// By their first offsets.
    views: Mutex<BTreeMap<Offset, Listed>>,
    /// Where the shard's last read has ended. A read that continues it goes to the shard too, which then reads ahead.
    last_end: AtomicU64,
}

/// Most logs never have a lookup, so the list is allocated with the first.
#[derive(Debug, Default)]
pub(crate) struct Views(OnceLock<Box<List>>);

impl Views {
    pub(crate) fn publish(&self, view: &Arc<SegmentView>, earlier: Latest) {
        let list = self.0.get_or_init(|| Box::new(List { views: Mutex::default(), last_end: u64::MAX.into() }));
        let mut views = list.views.lock();
        if views.insert(view.offsets.start, Listed { view: Arc::downgrade(view), earlier }).is_none() {
            views.retain(|_, listed| listed.view.strong_count() > 0);
        }
    }

    /// Withdraws the views with an offset below `end`, or all.
    pub(crate) fn invalidate(&self, end: Option<Offset>) {
        if let Some(list) = self.0.get() {
            list.views.lock().retain(|base, _| end.is_some_and(|end| *base >= end));
        }
    }

    pub(crate) fn note_read(&self, next: Offset) {
        if let Some(list) = self.0.get() {
            list.last_end.store(next.0, Relaxed);
        }
    }

    /// The view that may have `offset`.
    pub(crate) fn at(&self, offset: Offset) -> Option<Arc<SegmentView>> {
        let list = self.0.get().filter(|list| list.last_end.load(Relaxed) != offset.0)?;
        list.views.lock().range(..=offset).next_back()?.1.view.upgrade()
    }

    /// The last view before which the log is known to have nothing at or after `time`.
    pub(crate) fn at_time(&self, time: Time) -> Option<Arc<SegmentView>> {
        let views = self.0.get()?.views.lock();
        views.values().rfind(|listed| listed.earlier.reaches(time) == Some(false))?.view.upgrade()
    }
}
