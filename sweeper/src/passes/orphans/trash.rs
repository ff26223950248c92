//! Empties the trash, with exponential backoff for entries that cannot be deleted.

use crate::passes::runtime::stopping::Stopping;
use std::cell::Cell;
use std::collections::HashMap;
use std::time::Instant;
use strandline::id::Uid;
use strandline::{OrphanError, PurgeReport, Removed, Store};

/// Measured on the boot clock.
const BACKOFF_MS: u64 = 5 * 60_000;
const BACKOFF_MAX_MS: u64 = 6 * 3_600_000;

/// The backoff is not persisted.
#[derive(Debug, Default)]
pub(crate) struct TrashCleaner(HashMap<Uid, Retry>);

#[derive(Clone, Copy, Debug)]
struct Retry {
    failures: u32,
    until_ms: u64,
}

pub(crate) struct Emptied {
    pub(crate) deletions: PurgeReport,
    /// Entries awaiting a retry.
    pub(crate) awaiting_retry: usize,
    pub(crate) ended: Result<(), OrphanError>,
}

impl TrashCleaner {
    /// Deletes the entries that are due. Reports progress, because throttled deletion can be slow.
    pub(crate) fn empty(&mut self, store: &Store, (now_ms, boot_ms): (u64, u64), stopping: &Stopping) -> Emptied {
        let count = || {
            let Removed { files, bytes, waiting, .. } = store.counters().removal;
            (files, bytes, waiting)
        };
        let (began, seen) = (Instant::now(), Cell::new(count()));
        let should_continue = || {
            let counted = count();
            if seen.replace(counted) != counted {
                stopping.note_progress();
            }
            !stopping.is_asked()
        };
        let (deletions, ended) =
            store.remove_held_orphans_while(now_ms, |uid| self.is_due(uid, boot_ms), should_continue);
        let tried_ms = boot_ms.saturating_add(began.elapsed().as_millis() as u64);
        self.note(&deletions, tried_ms);
        if ended.is_ok() && !stopping.is_asked() {
            // A due entry that was not attempted has left the trash.
            self.0.retain(|_, retry| retry.until_ms > boot_ms);
        }
        Emptied { deletions, awaiting_retry: self.count(tried_ms), ended }
    }

    fn is_due(&self, uid: Uid, boot_ms: u64) -> bool {
        self.0.get(&uid).is_none_or(|retry| retry.until_ms <= boot_ms)
    }

    fn note(&mut self, deletions: &PurgeReport, tried_ms: u64) {
        for uid in &deletions.gone {
            self.0.remove(uid);
        }
        for (uid, _) in &deletions.kept {
            let retry = self.0.entry(*uid).or_insert(Retry { failures: 0, until_ms: 0 });
            let backoff_ms = BACKOFF_MS.saturating_mul(1 << retry.failures.min(16)).min(BACKOFF_MAX_MS);
            retry.failures = retry.failures.saturating_add(1);
            retry.until_ms = tried_ms.saturating_add(backoff_ms);
        }
    }

    /// The number of entries still backing off.
    fn count(&self, boot_ms: u64) -> usize {
        self.0.values().filter(|retry| retry.until_ms > boot_ms).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_doubles_the_backoff_up_to_a_limit_and_success_resets_it() {
        let (mut cleaner, uid) = (TrashCleaner::default(), Uid(7));
        let failed = PurgeReport { gone: Vec::new(), kept: vec![(uid, "it is busy".to_owned())] };
        let mut now_ms = 1_000;
        for backoff_ms in [BACKOFF_MS, 2 * BACKOFF_MS, 4 * BACKOFF_MS, 8 * BACKOFF_MS] {
            assert!(cleaner.is_due(uid, now_ms));
            cleaner.note(&failed, now_ms);
            assert!(!cleaner.is_due(uid, now_ms + backoff_ms - 1) && cleaner.is_due(uid, now_ms + backoff_ms));
            assert_eq!((cleaner.count(now_ms), cleaner.count(now_ms + backoff_ms)), (1, 0));
            now_ms += backoff_ms;
        }
        (0..100).for_each(|_| cleaner.note(&failed, now_ms));
        assert!(cleaner.is_due(uid, now_ms + BACKOFF_MAX_MS) && !cleaner.is_due(uid, now_ms + BACKOFF_MAX_MS - 1));
        cleaner.note(&PurgeReport::default(), now_ms + BACKOFF_MAX_MS);
        assert_eq!(cleaner.0[&uid].failures, 104, "one that was not tried has failed as often as before");
        cleaner.note(&PurgeReport { gone: vec![uid], kept: Vec::new() }, now_ms);
        assert!(cleaner.is_due(uid, now_ms) && cleaner.0.is_empty());
    }
}
