//! The topics that have changed lately, so that a reader's work does not grow with those that have not.

use crate::id::Topic;
use antidote::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

const KEPT_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub struct TopicChanges {
    count: AtomicU64,
    /// The latest changes. `None` stands for all topics.
    recent: Mutex<VecDeque<Option<Topic>>>,
}

impl TopicChanges {
    /// Records a change of one topic, or with `None` of all.
    pub fn note(&self, topic: Option<&Topic>) {
        let mut recent = self.recent.lock();
        if recent.len() == KEPT_MAX {
            recent.pop_front();
        }
        recent.push_back(topic.cloned());
        self.count.fetch_add(1, Ordering::Release);
    }

    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// The topics that have changed since [`TopicChanges::count`] returned `seen`, or `None` if any may have.
    pub fn since(&self, seen: u64) -> Option<BTreeSet<Topic>> {
        let recent = self.recent.lock();
        let first = recent.len().checked_sub(self.count().checked_sub(seen)? as usize)?;
        recent.range(first..).cloned().collect()
    }
}
