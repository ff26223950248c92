//! The majority rules of the drive layout: choosing the latest copy, committing, confirming and forcing a layout, and
//! adding or retiring drives.

use super::{Change, DriveRecord, Layout, Number};
use std::collections::BTreeSet;
use strandline::format::manifest::PolicyEdit;
use strandline::outlined;
use strandline::policy::RETENTION_HOLD;
use strandline::{Bound, Policy, PolicyName};

/// A forced layout skips more terms than the absent drives can have used.
const FORCED_TERMS: u64 = 1 << 32;
/// The minimum compaction lag with which a forced layout suspends compaction.
const CENTURY_MS: u64 = 100 * 365 * 86_400_000;

/// A store's ID, and the copy of the layout in its directory.
pub type StoredCopy<'a> = (u128, &'a Layout);

/// The latest of a node's copies. A drive that does not know of its retirement may have kept committing alone, so its
/// copy ranks last. The copy of a drive that was rolled back is ignored.
pub fn latest<'a>(copies: &[StoredCopy<'a>]) -> Option<&'a Layout> {
    let is_rolled_back = |(store, own): &StoredCopy<'_>| {
        copies
            .iter()
            .any(|(_, other)| other.find(*store).is_some_and(|drive| other.is_rolled_back(drive, own.number())))
    };
    let copies = Vec::from_iter(copies.iter().filter(|copy| !is_rolled_back(copy)));
    let counts =
        |store: u128, own: &Layout| own.has_retired(store) || copies.iter().all(|(_, other)| !other.has_retired(store));
    copies.iter().max_by_key(|(store, copy)| (counts(*store, copy), copy.number())).map(|(_, copy)| *copy)
}

/// The first of the `members` breaks a tie.
fn is_majority_of(members: &BTreeSet<usize>, present: &[usize]) -> bool {
    let votes = members.iter().filter(|drive| present.contains(drive)).count();
    2 * votes + usize::from(members.first().is_some_and(|first| present.contains(first))) > members.len()
}

fn is_majority(drives: &[DriveRecord], transition: Option<usize>, present: &[usize]) -> bool {
    let members: BTreeSet<_> = outlined::collect((0..drives.len()).filter(|number| !drives[*number].is_retired));
    is_majority_of(&members, present)
        && is_majority_of(&(&members ^ &outlined::collect::<BTreeSet<_>, _>(transition)), present)
}

/// The fields of a retention hold that suspends compaction too, for policies that may be outdated.
#[must_use]
pub fn hold_of_everything() -> Policy {
    Policy { min_compaction_lag_ms: Bound::Is(CENTURY_MS), ..Policy::default() }
}

impl Layout {
    pub fn is_majority(&self, present: &[usize]) -> bool {
        is_majority(&self.drives, self.transition, present)
    }

    /// Whether a drive with this copy has lost what it is known to have stored.
    pub fn is_rolled_back(&self, drive: usize, copy: Number) -> bool {
        self.drives.get(drive).is_some_and(|record| copy < record.seen)
    }

    /// Why a directory with this copy cannot serve as `drive` until the operator accepts it.
    pub fn objection_to(&self, drive: usize, copy: Option<&Layout>) -> Option<&'static str> {
        if copy.is_some_and(|copy| !self.shares_history(copy)) {
            return Some("it belongs to another restore of this node");
        }
        let is_older = self.is_rolled_back(drive, copy.map(Layout::number).unwrap_or_default());
        is_older.then_some("it is an older copy, which lacks later records")
    }

    /// Numbers a change as the next version.
    pub fn number_next(&self, change: &mut Change) {
        change.version = self.version + 1;
        change.drives.iter_mut().zip(&self.drives).for_each(|(new, old)| new.seen = old.seen);
    }

    /// Applies a change if the drives that have `stored` it are a majority both before and after it. Otherwise the next
    /// version supersedes it, but it can still take effect at the next start.
    pub fn conclude(&mut self, change: &Change, stored: &[usize]) -> bool {
        let is_committed = match change.is_forced {
            true => !stored.is_empty(),
            false => self.is_majority(stored) && is_majority(&change.drives, change.transition, stored),
        };
        if is_committed {
            self.apply(change);
            stored.iter().for_each(|drive| self.drives[*drive].seen = (change.term, change.version));
        } else if !change.is_unconfirmed {
            // An outdated layout must not come to outrank a later copy in this way.
            self.version += 2;
        }
        is_committed
    }

    /// The changes that start a term, so that no copy of a failed commit can win later. Returns `None` unless the
    /// `read` drives are a majority. `self` must be the [`latest`] of their `copies`.
    pub fn confirm(&self, read: &[usize], copies: &[StoredCopy<'_>]) -> Option<Vec<Change>> {
        let reserved = copies.iter().map(|(_, copy)| copy.reserved_term).fold(self.reserved_term, u64::max);
        let term = reserved.max(self.term) + 1;
        let reservation = Change { reserved_term: term, ..self.propose() };
        let start = Change { term, ..reservation.clone() };
        self.is_majority(read).then(|| vec![reservation, start])
    }

    /// The changes that add or retire a drive. The first starts the transition, and `last` makes the change.
    pub fn change_members(&self, drive: usize, last: Change) -> [Change; 2] {
        assert_eq!(self.transition, None, "one drive joins or retires at a time");
        [Change { transition: Some(drive), ..self.propose() }, last]
    }

    /// The next change that rolls back a failed commit or an interrupted [`Layout::change_members`], if one is left. A
    /// transition ends only once both of its majorities have superseded the failed commit.
    pub fn repair(&self) -> Option<Change> {
        match self.drives.iter().any(|drive| drive.seen == self.number()) {
            true => self.transition.map(|_| Change { transition: None, ..self.propose() }),
            false => Some(self.propose()),
        }
    }

    /// Lets a change commit without a majority. Unless this layout `is_confirmed`, it may be outdated, so its deletions
    /// are dropped and retention and compaction are suspended.
    pub fn force(&self, mut change: Change, is_confirmed: bool) -> Change {
        if !is_confirmed {
            change.drives.iter_mut().for_each(|drive| drive.pending.clear_deletions());
            let name = PolicyName::new(RETENTION_HOLD).expect("a valid name");
            change.policies.push(PolicyEdit::Defined { name, policy: hold_of_everything() });
        }
        let reserved_term = self.term.max(self.reserved_term) + FORCED_TERMS;
        Change { reserved_term, transition: None, is_forced: true, is_unconfirmed: !is_confirmed, ..change }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_any_two_disjoint_sets_of_drives_exactly_one_is_a_majority() {
        for count in 1..=6 {
            let layout = Layout { drives: vec![DriveRecord::default(); count], ..Layout::default() };
            for set in 0..1 << count {
                let (some, others): (Vec<_>, Vec<_>) = (0..count).partition(|drive| set >> drive & 1 == 1);
                assert_ne!(layout.is_majority(&some), layout.is_majority(&others), "{some:?} of {count}");
            }
        }
    }
}
