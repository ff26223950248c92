//! How far each segment has been searched for records without a timestamp, which no index describes.

use crate::id::Offset;
use antidote::Mutex;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Search {
    /// The log's count of truncations when the search began.
    pub cuts: u64,
    pub next: Offset,
    /// The store time of the last such record below `next`.
    pub found_ms: Option<u64>,
}

/// The searches of one log, keyed by each segment's base offset.
#[derive(Debug, Default)]
pub(crate) struct Searches(Mutex<BTreeMap<Offset, Search>>);

impl Searches {
    pub(crate) fn resume(&self, base: Offset, cuts: u64) -> Search {
        let searches = self.0.lock();
        let saved = searches.get(&base).copied().filter(|search| search.cuts == cuts);
        saved.unwrap_or(Search { cuts, next: base, found_ms: None })
    }

    /// Also forgets what lies below the log's `start`.
    pub(crate) fn save(&self, base: Offset, search: Search, start: Offset) {
        let mut searches = self.0.lock();
        while searches.first_key_value().is_some_and(|(_, oldest)| oldest.next <= start) {
            searches.pop_first();
        }
        searches.insert(base, search);
    }
}
