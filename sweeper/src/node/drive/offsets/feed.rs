//! The recent changes to one partition's consumer offsets, so that a replica gets only those.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

/// A feed keeps this many changes more than its partition has groups. Beyond that, sending all costs no more.
const SPARE_CHANGES: usize = 16;

/// A position in a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct GroupCursor {
    feed: u64,
    count: usize,
}

#[derive(Debug)]
pub(super) struct Feed {
    end: GroupCursor,
    groups: VecDeque<String>,
}

impl Default for Feed {
    /// No cursor of another feed fits it, as after the offsets were loaded again.
    fn default() -> Feed {
        static FEEDS: AtomicU64 = AtomicU64::new(0);
        Feed { end: GroupCursor { feed: FEEDS.fetch_add(1, Ordering::Relaxed), count: 0 }, groups: VecDeque::new() }
    }
}

impl Feed {
    pub(crate) fn note(&mut self, group: &str, groups: usize) {
        self.end.count += 1;
        self.groups.push_back(group.to_owned());
        self.groups.drain(..self.groups.len().saturating_sub(groups + SPARE_CHANGES));
    }

    pub(crate) fn cursor(&self) -> GroupCursor {
        self.end
    }

    /// `None` if the changes since then are no longer known.
    pub(crate) fn since(&self, cursor: GroupCursor) -> Option<HashSet<&String>> {
        if cursor.feed != self.end.feed {
            return None;
        }
        let first = self.groups.len().checked_sub(self.end.count - cursor.count)?;
        Some(self.groups.range(first..).collect())
    }
}
