//! Detects whether the records below an offset are still those that a consumer has read.

use super::{Log, ReadOptions};
use crate::error::ReadError;
use crate::id::Offset;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;

/// Identifies a log's history (its store, restarts, truncations and leaders) at one point in time. It is stored with
/// committed offsets, so its fields are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The lower half of the store's ID.
    store: u64,
    /// The log's incarnation, or 0.
    log: u64,
    /// The store's incarnation, which grows with each open.
    #[serde(rename = "life")]
    store_incarnation: u64,
    /// The log's own epoch, which grows with each truncation or restore.
    epoch: u64,
    /// Truncations since the store was opened.
    cuts: u64,
    leader_epoch: u64,
    /// An earlier leader epoch, and the offset at which it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous: Option<(u64, u64)>,
}

impl Stamp {
    /// Whether both are from one store. Of a stamp from another store, only the leader epoch applies to this one.
    #[must_use]
    pub fn has_store_of(&self, other: &Stamp) -> bool {
        self.store == other.store
    }

    /// A substitute for a missing stamp, dated before the log's first restore. `None` if the log was never restored.
    #[must_use]
    pub fn before_restore(self) -> Option<Stamp> {
        let epoch = crate::manifest::catalog::RESTORED_EPOCH_STEP - 1;
        (self.epoch > epoch).then_some(Stamp { store_incarnation: u64::MAX, epoch, ..self })
    }
}

impl Log {
    /// Its store's ID, and its incarnation or 0.
    pub fn identity(&self) -> (u128, u64) {
        (self.shared.lineage.origin().map_or(0, |origin| origin.store.0), self.stamp().log)
    }

    /// The log's current [`Stamp`].
    pub fn stamp(&self) -> Stamp {
        let lineage = &self.shared.lineage;
        let origin = lineage.origin();
        let leader_epoch = self.leader_epoch();
        let previous = leader_epoch.checked_sub(1).map(|epoch| self.epoch_end(epoch));
        Stamp {
            store: origin.map_or(0, |origin| origin.store.0 as u64),
            log: lineage.incarnation().map_or(0, NonZeroU64::get),
            store_incarnation: *lineage.store_incarnations().end(),
            // Read before `cuts`, since a truncation sets the epoch last.
            epoch: lineage.epoch().0,
            cuts: self.shared.cuts(),
            leader_epoch,
            previous: previous.map(|(epoch, end)| (epoch, end.0)),
        }
    }

    /// The stamp for a consumer that has reached `offset`. It names the leader epoch of the last record that was read,
    /// since a truncation can remove any number of later ones.
    pub fn stamp_at(&self, offset: Offset) -> Stamp {
        let mut stamp = self.stamp();
        let read_epoch = self.epoch_before(offset);
        if read_epoch < stamp.leader_epoch {
            let (epoch, end) = self.epoch_end(read_epoch);
            stamp.previous = Some((epoch, end.0));
        }
        stamp
    }

    /// The end of the records that this log is known to share with the leader of `stamp`. Two logs agree up to
    /// the end of the last leader epoch that they have in common.
    fn shared_end(&self, stamp: &Stamp) -> Offset {
        let end = std::iter::once((stamp.leader_epoch, u64::MAX)).chain(stamp.previous).find_map(|(epoch, theirs)| {
            let (found, end) = self.epoch_end(epoch);
            (found == epoch).then(|| end.min(Offset(theirs)))
        });
        end.unwrap_or_default().max(self.earliest())
    }

    /// Where a consumer that had reached `offset` at `stamp` continues, as far as that is known without I/O. `None` if
    /// the stamp is of an earlier log of this name.
    pub fn resume_from(&self, offset: Offset, stamp: &Stamp) -> Option<Offset> {
        let now = self.stamp();
        // A later leader may have replaced records.
        let offset = if now.leader_epoch > stamp.leader_epoch { offset.min(self.shared_end(stamp)) } else { offset };
        if stamp.store != now.store {
            return Some(offset);
        }
        let cuts =
            if self.shared.lineage.store_incarnations().contains(&stamp.store_incarnation) { stamp.cuts } else { 0 };
        let cut = (cuts < now.cuts).then(|| self.shared.lowest_cut_since(cuts)).flatten();
        (stamp.log == now.log).then(|| cut.map_or(offset, |cut| cut.min(offset)))
    }

    /// Whether the log was truncated or restored since `stamp`, or was restarted since and `may_have_lost` records.
    pub fn has_changed_since(&self, stamp: &Stamp, may_have_lost: bool) -> bool {
        let now = self.stamp();
        (stamp.store, stamp.log) == (now.store, now.log)
            && (stamp.epoch != now.epoch || (may_have_lost && stamp.store_incarnation != now.store_incarnation))
    }

    /// The end of the records that the log had at `stamp` and still has. Every batch records the store incarnation and
    /// the epoch that wrote it, and neither decreases along a log.
    pub async fn common_end(&self, stamp: &Stamp) -> Result<Offset, ReadError> {
        let (mut low, mut high) = (self.earliest(), self.latest());
        // Usually nothing was appended since, so probe the last record first.
        let mut probe = Offset(high.0.saturating_sub(1));
        while low < high {
            let batch = match self.read_stored(probe, ReadOptions { bytes: 1, past_durable: true }).await {
                Ok(read) => read.batches.into_iter().next().filter(|batch| batch.first() < high),
                Err(error) if error.is_retryable() => return Err(error),
                Err(_) => None, // What cannot be read counts as new, which skips nothing.
            };
            match batch.filter(|batch| {
                batch.header().store_incarnation.0 <= stamp.store_incarnation && batch.header().epoch.0 <= stamp.epoch
            }) {
                Some(old) => low = old.end(),
                None => high = probe,
            }
            probe = Offset(low.0.midpoint(high.0));
        }
        Ok(low)
    }

    /// The lowest offset that the log was truncated to since `stamp`, or else since the store was opened.
    pub fn lowest_cut(&self, since: Option<&Stamp>) -> Option<Offset> {
        let now = self.stamp();
        let is_own = |stamp: &&Stamp| {
            (stamp.store, stamp.log) == (now.store, now.log)
                && self.shared.lineage.store_incarnations().contains(&stamp.store_incarnation)
        };
        self.shared.lowest_cut_since(since.filter(is_own).map_or(0, |stamp| stamp.cuts))
    }

    /// The lowest offset that the log was truncated to since [`Log::cuts`] returned `cuts`.
    #[inline]
    pub fn lowest_cut_since(&self, cuts: u64) -> Option<Offset> {
        (cuts != self.shared.cuts()).then(|| self.shared.lowest_cut_since(cuts)).flatten()
    }

    /// The epoch that its batches get, which grows with each truncation or restore.
    pub fn own_epoch(&self) -> u64 {
        self.shared.lineage.epoch().0
    }

    /// Whether it was ever truncated or restored.
    pub fn was_rewound(&self) -> bool {
        self.cuts() > 0 || self.shared.lineage.epoch().0 > 0
    }

    /// How often it was truncated since the store was opened.
    #[inline]
    pub fn cuts(&self) -> u64 {
        self.shared.cuts()
    }

    /// Whether it copies from a leader, as far as this process has seen.
    pub fn is_replica(&self) -> bool {
        self.shared.lineage.is_replica.load(Ordering::Acquire)
    }

    /// Sets whether the log copies a leader.
    pub fn set_replica(&self, is_replica: bool) {
        if !self.shared.lineage.is_replica.swap(is_replica, Ordering::AcqRel) && is_replica {
            self.queue.has_replicas.store(true, Ordering::Release);
        }
    }

    /// Whether the log was truncated below `offset` since `stamp`, which must come from this handle.
    pub fn is_cut_below(&self, offset: Offset, stamp: &Stamp) -> bool {
        stamp.cuts < self.shared.cuts() && self.shared.lowest_cut_since(stamp.cuts).is_some_and(|cut| cut < offset)
    }
}
