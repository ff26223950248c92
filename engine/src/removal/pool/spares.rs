//! Tracks spare files, which belong to no segment and are ready for reuse. It holds names, not descriptors.
//!
//! A spare file is fully written and synced, so appends to it allocate nothing. Its header block is marked `spare`, so
//! its old batches are never mistaken for those of a segment.

use crate::id::Uid;
use crate::outlined;
use antidote::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The pool of a store, shared by its shards.
#[derive(Debug, Default)]
pub struct Spares {
    bytes_max: u64,
    max_age_ns: u64,
    /// Set while disk space is low. The pool then accepts no files.
    closed: AtomicBool,
    /// The counts of files that entered the pool, and that were reused for a segment.
    recycled: AtomicU64,
    reused: AtomicU64,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The bytes of all files, including reserved slots.
    bytes: u64,
    /// The files of each size with the boot time at which they expire, the oldest first.
    files: BTreeMap<u64, VecDeque<(u64, Uid)>>,
    /// Files to remove: they expired, or were being removed when the process died.
    half_removed: Vec<Uid>,
    /// When a new segment last requested each size.
    requested_ns: HashMap<u64, u64>,
    /// The store's logs, as of the last new segment.
    logs: usize,
}

/// Files of a size that has not been requested for this long are evicted in favour of a size that is missing.
const UNWANTED_NS: u64 = 10_000_000_000;

/// Beyond a quarter of its limit, the pool keeps a file of a size for each log, or this many. More of them are left by a
/// burst, and would only wait.
const FILES_MIN: usize = 128;

impl PoolState {
    fn wants(&self, size: u64, bytes_max: u64) -> bool {
        let stock = self.files.get(&size).map_or(0, VecDeque::len);
        let is_surplus = stock >= self.logs.max(FILES_MIN) && self.bytes >= bytes_max / 4;
        !is_surplus && self.requested_ns.contains_key(&size) && self.bytes.saturating_add(size) <= bytes_max
    }

    /// Queues the files of unwanted sizes for removal, and stops accepting those sizes.
    fn evict_unwanted(&mut self, now_ns: u64) {
        self.requested_ns.retain(|_, at_ns| now_ns < *at_ns + UNWANTED_NS);
        for (size, files) in self.files.extract_if(.., |size, _| !self.requested_ns.contains_key(size)) {
            self.bytes = self.bytes.saturating_sub(size * files.len() as u64);
            self.half_removed.extend(files.into_iter().map(|(_, uid)| uid));
        }
    }
}

impl Spares {
    /// A pool with the files found on disk, and their ages. They may exceed `bytes_max`. A `max_age` of zero turns it off.
    #[must_use]
    pub fn new(
        bytes_max: u64,
        max_age: Duration,
        found: impl IntoIterator<Item = (Spare, Duration)>,
        now_ns: u64,
    ) -> Spares {
        let mut state = PoolState::default();
        for (Spare { size, uid }, age) in found {
            state.bytes = state.bytes.saturating_add(size);
            state
                .files
                .entry(size)
                .or_default()
                .push_back((now_ns + max_age.saturating_sub(age).as_nanos() as u64, uid));
        }
        state.files.values_mut().for_each(|files| outlined::sort(files.make_contiguous()));
        let (bytes_max, max_age_ns) = (if max_age.is_zero() { 0 } else { bytes_max }, max_age.as_nanos() as u64);
        let spares = Spares { bytes_max, max_age_ns, state: Mutex::new(state), ..Spares::default() };
        spares.expire(now_ns);
        spares
    }

    /// Queues the files that have waited too long for removal. They still hold deleted records.
    pub fn expire(&self, now_ns: u64) {
        let PoolState { files, bytes, half_removed, requested_ns, .. } = &mut *self.state();
        requested_ns.retain(|_, at_ns| now_ns < *at_ns + self.max_age_ns);
        for (size, files) in files {
            while let Some((_, uid)) = files.pop_front_if(|(expires_ns, _)| *expires_ns <= now_ns) {
                *bytes = bytes.saturating_sub(*size);
                half_removed.push(uid);
            }
        }
    }

    #[must_use]
    pub fn next_expiry_ns(&self) -> Option<u64> {
        self.state().files.values().filter_map(|files| Some(files.front()?.0)).min()
    }

    /// Adds the files whose removal a crash interrupted.
    #[must_use]
    pub fn with_half_removed(self, uids: Vec<Uid>) -> Spares {
        self.state().half_removed.extend(uids);
        self
    }

    pub(crate) fn set_log_count(&self, logs: usize) {
        self.state().logs = logs;
    }

    /// Sets whether the pool accepts files. Those already in it can be taken either way.
    pub fn set_open(&self, open: bool) {
        self.closed.store(!open, Ordering::Relaxed);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Takes the next file to remove: one that is queued for removal or, if the pool is closed, one of the largest.
    #[must_use]
    pub fn take_to_remove(&self) -> Option<Uid> {
        let mut state = self.state();
        if let Some(uid) = state.half_removed.pop() {
            return Some(uid);
        }
        let (size, uid) = state
            .files
            .iter_mut()
            .rev()
            .filter(|_| self.is_closed())
            .find_map(|(size, uids)| Some((*size, uids.pop_front()?.1)))?;
        state.bytes = state.bytes.saturating_sub(size);
        Some(uid)
    }

    /// How many files there are for [`Spares::take_to_remove`].
    #[must_use]
    pub fn count_to_remove(&self) -> usize {
        let state = self.state();
        state.half_removed.len() + state.files.values().filter(|_| self.is_closed()).map(VecDeque::len).sum::<usize>()
    }

    /// Whether new segments request this size, and the pool has space for another file.
    #[must_use]
    pub fn wants(&self, size: u64) -> bool {
        !self.is_closed() && self.state().wants(size, self.bytes_max)
    }

    /// Whether the pool has `files` files of this size, and space for `more_bytes`.
    pub(crate) fn is_stocked(&self, size: u64, files: usize, more_bytes: u64) -> bool {
        let state = self.state();
        !self.is_closed()
            && state.files.get(&size).is_some_and(|stock| stock.len() >= files)
            && state.bytes.saturating_add(more_bytes) <= self.bytes_max
    }

    /// Reserves space for one file. Returns false if the pool does not want it.
    #[must_use]
    pub fn reserve_slot(&self, size: u64) -> bool {
        let mut state = self.state();
        let fits = !self.is_closed() && state.wants(size, self.bytes_max);
        if fits {
            state.bytes += size;
        }
        fits
    }

    /// Releases an unused reservation.
    pub fn release_slot(&self, size: u64) {
        let mut state = self.state();
        state.bytes = state.bytes.saturating_sub(size);
    }

    /// Adds a file whose slot was reserved.
    pub fn put(&self, Spare { size, uid }: Spare, now_ns: u64) {
        self.recycled.fetch_add(1, Ordering::Relaxed);
        self.state().files.entry(size).or_default().push_back((now_ns + self.max_age_ns, uid));
    }

    /// Counts a spare file that has become a segment.
    pub fn note_reused(&self) {
        self.reused.fetch_add(1, Ordering::Relaxed);
    }

    /// The counts of files that entered the pool and that were reused, since the store was opened.
    #[must_use]
    pub fn turnover(&self) -> (u64, u64) {
        (self.recycled.load(Ordering::Relaxed), self.reused.load(Ordering::Relaxed))
    }

    /// Returns a file that was taken but not used. The pool may exceed its limit for a while as a result.
    pub fn put_back(&self, (spare, expires_ns): (Spare, u64)) {
        let mut state = self.state();
        state.bytes += spare.size;
        state.files.entry(spare.size).or_default().push_front((expires_ns, spare.uid));
    }

    /// Takes the oldest file of exactly this size, with its expiry time.
    #[must_use]
    pub fn take(&self, size: u64, now_ns: u64) -> Option<(Spare, u64)> {
        let mut state = self.state();
        state.requested_ns.insert(size, now_ns);
        if state.bytes > self.bytes_max / 2 && state.files.get(&size).is_none_or(VecDeque::is_empty) {
            state.evict_unwanted(now_ns);
        }
        let (expires_ns, uid) = state.files.get_mut(&size)?.pop_front()?;
        state.bytes = state.bytes.saturating_sub(size);
        Some((Spare { size, uid }, expires_ns))
    }

    /// How many files there are, and their bytes.
    #[must_use]
    pub fn count(&self) -> (usize, u64) {
        let state = self.state();
        let files = state.files.iter().map(|(size, uids)| (uids.len(), size * uids.len() as u64));
        files.fold((0, 0), |sum, files| (sum.0 + files.0, sum.1 + files.1))
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }
}

/// A spare file. Its directory under `spare/` is named after its uid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spare {
    /// Its size in bytes.
    pub size: u64,
    /// The uid in its header block.
    pub uid: Uid,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn pool<const N: usize>(bytes_max: u64, found: [Spare; N]) -> Spares {
        Spares::new(bytes_max, Duration::from_secs(1), found.map(|spare| (spare, Duration::ZERO)), 0)
    }

    #[test]
    fn a_spare_is_reused_only_for_its_exact_size() {
        let spares = pool(8 * MIB, [Spare { size: MIB, uid: Uid(1) }, Spare { size: 2 * MIB, uid: Uid(2) }]);
        assert_eq!(spares.count(), (2, 3 * MIB));
        assert_eq!(spares.take(4 * MIB, 0), None);
        assert_eq!(spares.take(2 * MIB, 0), Some((Spare { size: 2 * MIB, uid: Uid(2) }, 1_000_000_000)));
        assert_eq!(spares.take(2 * MIB, 0), None);
        assert_eq!(spares.count(), (1, MIB));
    }

    #[test]
    fn a_burst_leaves_one_file_for_each_log_or_a_quarter_of_the_limit() {
        for (logs, mib, expected) in [(1, 64, 16), (1, 4, 128), (1, 1, 256), (600, 1, 600), (5_000, 1, 1_024)] {
            let spares = pool(1_024 * MIB, []);
            let size = mib * MIB;
            spares.set_log_count(logs);
            assert_eq!(spares.take(size, 0), None);
            while spares.reserve_slot(size) {
                spares.put(Spare { size, uid: Uid(1) }, 0);
            }
            assert_eq!(spares.count().0, expected, "{logs} logs with {mib} MiB");
        }
    }

    #[test]
    fn reserved_slots_count_towards_the_limit() {
        let spares = pool(2 * MIB, []);
        assert_eq!(spares.take(MIB, 0), None);
        assert!(spares.reserve_slot(MIB));
        assert!(spares.reserve_slot(MIB));
        assert!(!spares.reserve_slot(MIB));
        spares.release_slot(MIB);
        assert!(spares.reserve_slot(MIB));
        spares.put(Spare { size: MIB, uid: Uid(1) }, 0);
        assert_eq!(spares.count(), (1, MIB), "the other slot is only reserved");
        assert!(spares.take(MIB, 0).is_some());
        assert!(spares.reserve_slot(MIB));
        let off = pool(0, []);
        assert!(off.take(MIB, 0).is_none() && !off.reserve_slot(MIB), "a pool of no bytes is off");
    }

    #[test]
    fn only_requested_sizes_are_kept() {
        let spares = pool(4 * MIB, [1, 2, 3].map(|uid| Spare { size: MIB, uid: Uid(uid) }));
        assert!(!spares.wants(MIB));
        assert_eq!(spares.take(2 * MIB, 0), None);
        assert!(spares.wants(2 * MIB));
        assert_eq!(spares.count_to_remove(), 3);
        spares.expire(1_000_000_000);
        assert!(!spares.wants(2 * MIB), "the request is too old");
    }

    #[test]
    fn a_closed_pool_accepts_nothing_and_removes_the_largest_files_first() {
        let found = [Spare { size: MIB, uid: Uid(1) }, Spare { size: 2 * MIB, uid: Uid(2) }];
        let spares = pool(8 * MIB, found).with_half_removed(vec![Uid(3)]);
        assert_eq!([4 * MIB, 8 * MIB].map(|size| spares.take(size, 0)), [None, None]);
        assert_eq!(spares.take_to_remove(), Some(Uid(3)));
        assert_eq!((spares.count_to_remove(), spares.take_to_remove()), (0, None));
        spares.set_open(false);
        assert!(!spares.wants(4 * MIB) && !spares.reserve_slot(4 * MIB));
        assert_eq!([spares.take_to_remove(), spares.take_to_remove()], [Some(Uid(2)), Some(Uid(1))]);
        assert_eq!((spares.count_to_remove(), spares.count()), (0, (0, 0)));
        spares.set_open(true);
        assert!(spares.reserve_slot(8 * MIB), "removing them freed their space");
    }

    #[test]
    fn a_pool_is_stocked_only_for_sizes_that_it_has_and_a_backlog_that_fits() {
        let found = [1, 2].map(|uid| (Spare { size: 10, uid: Uid(uid) }, Duration::ZERO));
        let spares = Spares::new(50, Duration::from_secs(1), found, 0);
        assert!(spares.is_stocked(10, 2, 30));
        assert!(!spares.is_stocked(10, 3, 0) && !spares.is_stocked(5, 1, 0) && !spares.is_stocked(10, 2, 31));
        spares.set_open(false);
        assert!(!spares.is_stocked(10, 2, 0));
    }
}
