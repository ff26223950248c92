//! Models what a log must, may and must not contain after calls that succeeded, failed or never returned.

use crate::content;
use crate::history::{Held, LogContents, lost, wrong};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline::Level;
use strandline_testkit::oracle::first_unmatched;
use strandline_tests::tiers::promise::Broken;

/// What is known about a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum BatchState {
    /// Durable at this offset.
    Durable(u64),
    /// Acknowledged at this offset but not durable. The flag is true if it was written, and false if only in memory.
    Volatile(u64, bool),
    /// Written by a process that has exited, so it survives unless the power is cut.
    InPageCache(u64),
    /// Possibly present. The offset is known if the batch was acknowledged.
    Maybe(Option<u64>),
    /// Must be absent.
    Absent,
}

/// Whether a log exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Existence {
    Yes,
    No,
    Maybe,
}

/// How the store was shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shutdown {
    /// The store was closed cleanly.
    Closed,
    /// The process was killed, and the page cache survived.
    Killed,
    /// Any data that was not durable may be lost.
    Lost,
}

/// The expected state of one log. Batch numbers keep increasing when the log is deleted and recreated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Model {
    /// The log index, which determines the contents of its batches.
    log: usize,
    exists: Existence,
    /// The lowest and highest allowed start offset.
    start: (u64, u64),
    /// The offset up to which the log was read. Those records must survive.
    seen: u64,
    /// The target of an unacknowledged truncation, or 0 for a deletion. It may take effect when the store is reopened.
    cut: Option<u64>,
    next: u64,
    batches: BTreeMap<u64, BatchState>,
}

impl Model {
    /// Models a log that does not exist yet.
    pub(crate) fn new(log: usize) -> Model {
        Model { log, exists: Existence::No, start: (0, 0), seen: 0, cut: None, next: 0, batches: BTreeMap::new() }
    }

    /// The log index, which determines the contents of its batches.
    pub(crate) fn log(&self) -> usize {
        self.log
    }

    fn end_of(&self, number: u64, first: u64) -> u64 {
        first + content::records(self.log, number)
    }

    /// The end offsets of the durable batches, in order.
    pub(crate) fn durable_ends(&self) -> Vec<u64> {
        let ends = self.batches.iter().filter_map(|(number, state)| match state {
            BatchState::Durable(first) => Some(self.end_of(*number, *first)),
            _ => None,
        });
        ends.filter(|end| *end > self.start.1).collect()
    }

    /// The number of durable batches.
    pub(crate) fn durable_count(&self) -> u64 {
        self.durable_ends().len() as u64
    }

    /// Records that the log was created or found.
    pub(crate) fn created(&mut self) {
        if self.cut != Some(0) {
            self.exists = Existence::Yes;
        }
    }

    /// Records an attempt to create the log whose outcome is unknown.
    pub(crate) fn maybe_created(&mut self) {
        if self.exists == Existence::No {
            self.exists = Existence::Maybe;
        }
    }

    /// Records that a batch is about to be submitted, and returns its number.
    pub(crate) fn append(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        self.batches.insert(number, BatchState::Maybe(None));
        number
    }

    /// Like [`Model::append`], with a given number, which must exceed all earlier ones.
    pub(crate) fn append_as(&mut self, number: u64) {
        self.next = number + 1;
        self.batches.insert(number, BatchState::Maybe(None));
    }

    /// Records an acknowledgement during a fault, when earlier batches that were not durable may still be lost.
    pub(crate) fn appended_during_fault(&mut self, number: u64, first: u64, level: Level) {
        let state = if level == Level::Durable {
            BatchState::Durable(first)
        } else {
            BatchState::Volatile(first, level == Level::Written)
        };
        self.batches.insert(number, state);
        self.exists = if level == Level::Durable { Existence::Yes } else { self.exists };
    }

    /// Records an acknowledgement. A durable batch makes all earlier batches durable.
    pub(crate) fn appended(&mut self, number: u64, first: u64, level: Level) {
        let state = if level == Level::Durable {
            BatchState::Durable(first)
        } else {
            BatchState::Volatile(first, level == Level::Written)
        };
        self.batches.insert(number, state);
        if level == Level::Durable {
            self.exists = Existence::Yes;
            self.update_batches(|state| match state {
                BatchState::Volatile(before, _) if before < first => BatchState::Durable(before),
                state => state,
            });
        }
    }

    /// Records that an append was rejected without effect.
    pub(crate) fn rejected(&mut self, number: u64) {
        self.batches.insert(number, BatchState::Absent);
    }

    /// Records a trim to `to`, which may or may not have been acknowledged.
    pub(crate) fn trimmed(&mut self, to: u64, acknowledged: bool) {
        self.start.1 = self.start.1.max(to);
        if acknowledged {
            self.start.0 = self.start.0.max(to);
        }
    }

    /// Records a truncation to `end`, which may or may not have been acknowledged. No appends may be in flight.
    pub(crate) fn truncated(&mut self, end: u64, acknowledged: bool) {
        self.seen = self.seen.min(end);
        if !acknowledged {
            self.cut = Some(self.cut.map_or(end, |cut| cut.min(end)));
        }
        self.update_batches(|state| match state {
            BatchState::Durable(first)
            | BatchState::Volatile(first, _)
            | BatchState::InPageCache(first)
            | BatchState::Maybe(Some(first))
                if first >= end =>
            {
                if acknowledged {
                    BatchState::Absent
                } else {
                    BatchState::Maybe(Some(first))
                }
            }
            state => state,
        });
    }

    /// Records a deletion of the log, which may or may not have been acknowledged.
    pub(crate) fn deleted(&mut self, acknowledged: bool) {
        self.seen = 0;
        if acknowledged {
            (self.exists, self.start) = (Existence::No, (0, 0));
            self.update_batches(|_| BatchState::Absent);
        } else {
            (self.exists, self.start, self.cut) = (Existence::Maybe, (0, self.start.1), Some(0));
            self.update_batches(|state| match state {
                BatchState::Durable(first) | BatchState::Volatile(first, _) | BatchState::InPageCache(first) => {
                    BatchState::Maybe(Some(first))
                }
                state => state,
            });
        }
    }

    /// Records that the store was shut down.
    pub(crate) fn shut_down(&mut self, how: Shutdown) {
        self.cut = None;
        self.update_batches(|state| match (state, how) {
            (BatchState::Volatile(first, _) | BatchState::InPageCache(first), Shutdown::Closed) => {
                BatchState::Durable(first)
            }
            (BatchState::Volatile(first, true) | BatchState::InPageCache(first), Shutdown::Killed) => {
                BatchState::InPageCache(first)
            }
            (BatchState::Volatile(first, _) | BatchState::InPageCache(first), _) => BatchState::Maybe(Some(first)),
            (state, _) => state,
        });
    }

    fn update_batches(&mut self, update: impl Fn(BatchState) -> BatchState) {
        self.batches.values_mut().for_each(|state| *state = update(*state));
    }

    /// Records a read up to `end`. Those records must survive.
    pub(crate) fn read_to(&mut self, end: u64) {
        self.seen = self.seen.max(end);
    }

    /// The number, first offset and end of each batch that may be present at a known offset, in order.
    pub(crate) fn positions(&self) -> impl DoubleEndedIterator<Item = (u64, u64, u64)> + '_ {
        self.batches.iter().filter_map(|(number, state)| match state {
            BatchState::Durable(first)
            | BatchState::Volatile(first, _)
            | BatchState::InPageCache(first)
            | BatchState::Maybe(Some(first)) => Some((*number, *first, self.end_of(*number, *first))),
            BatchState::Maybe(None) | BatchState::Absent => None,
        })
    }

    /// Forgets the batches that must be absent. If one is found later, it counts as never appended.
    pub(crate) fn forget(&mut self) {
        let (log, start) = (self.log, self.start.0);
        self.batches.retain(|number, state| match state {
            BatchState::Durable(first)
            | BatchState::Volatile(first, _)
            | BatchState::InPageCache(first)
            | BatchState::Maybe(Some(first)) => *first + content::records(log, *number) > start,
            BatchState::Maybe(None) => true,
            BatchState::Absent => false,
        });
    }

    /// Whether an unacknowledged truncation may already have cleared the data at `offset`.
    pub(crate) fn may_be_cleared(&self, offset: u64) -> bool {
        self.cut.is_some_and(|cut| offset >= cut)
    }

    /// Records that a reader saw `found`, which must survive from now on.
    pub(crate) fn observed(&mut self, found: &LogContents) {
        let cut = self.cut.unwrap_or(u64::MAX);
        self.seen = self.seen.max(found.end.min(cut));
        for held in found.batches.iter().filter(|held| held.end <= cut) {
            self.batches.insert(held.number, BatchState::Durable(held.first));
        }
    }

    /// Resets the model to `found`, the log's complete contents after an open without faults.
    pub(crate) fn reset_to(&mut self, found: Option<&LogContents>) {
        self.update_batches(|_| BatchState::Absent);
        match found {
            None => (self.exists, self.seen, self.start) = (Existence::No, 0, (0, 0)),
            Some(found) => {
                (self.exists, self.seen, self.start) = (Existence::Yes, found.end, (found.start, found.start));
                self.observed(found);
            }
        }
    }

    /// Checks `found` against the model.
    pub(crate) fn allows(&self, found: Option<&LogContents>) -> Result<(), Broken> {
        match (self.exists, found) {
            (Existence::Yes, None) => lost("it is not there".to_owned()),
            (_, None) => Ok(()),
            (Existence::No, Some(found)) => {
                wrong(format!("it was deleted, and is there: {}..{}", found.start, found.end))
            }
            (_, Some(found)) => self.allows_found(found),
        }
    }

    fn allows_found(&self, found: &LogContents) -> Result<(), Broken> {
        found.check_start(self.start.0..=self.start.1)?;
        if self.exists == Existence::Yes && found.end < self.seen {
            return lost(format!("it ends at {}, and was read up to {}", found.end, self.seen));
        }
        self.in_order(found)?;
        let acknowledged = self.batches.iter().filter_map(|(number, state)| {
            let (BatchState::Durable(first) | BatchState::InPageCache(first)) = state else { return None };
            Some(Held { first: *first, end: self.end_of(*number, *first), number: *number })
        });
        match first_unmatched(acknowledged.filter(|held| held.end > found.start), found.batches.iter().copied()) {
            Some(held) => lost(format!("{held:?} was acknowledged, and is not there: it ends at {}", found.end)),
            None => Ok(()),
        }
    }

    /// Checks that the batches are contiguous, were all appended, and are in append order.
    fn in_order(&self, found: &LogContents) -> Result<(), Broken> {
        let mut before: Option<&Held> = None;
        for held in &found.batches {
            match self.batches.get(&held.number) {
                Some(
                    BatchState::Durable(first)
                    | BatchState::Volatile(first, _)
                    | BatchState::InPageCache(first)
                    | BatchState::Maybe(Some(first)),
                ) if *first != held.first => {
                    return wrong(format!("{held:?} was answered at {first}"));
                }
                None => return wrong(format!("{held:?} was never appended")),
                Some(BatchState::Absent) => {
                    return wrong(format!("{held:?} was refused, truncated or deleted, and is there"));
                }
                Some(_) => {}
            }
            match before {
                None if held.first > found.start => return wrong(format!("there is nothing before {held:?}")),
                Some(before) if before.end != held.first || before.number >= held.number => {
                    return wrong(format!("{held:?} stands behind {before:?}"));
                }
                _ => before = Some(held),
            }
        }
        found.check_end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with `batches` batches, all acknowledged at `level`.
    fn of(batches: u64, level: Level) -> (Model, LogContents) {
        let (mut model, mut found) = (Model::new(0), LogContents { start: 0, end: 0, batches: Vec::new() });
        model.created();
        for _ in 0..batches {
            let number = model.append();
            let held = Held { first: found.end, end: model.end_of(number, found.end), number };
            model.appended(number, held.first, level);
            found.end = held.end;
            found.batches.push(held);
        }
        (model, found)
    }

    fn without(found: &LogContents, last: usize) -> LogContents {
        let mut found = found.clone();
        found.batches.truncate(found.batches.len() - last);
        found.end = found.batches.last().map_or(found.start, |held| held.end);
        found
    }

    #[test]
    fn durable_batches_must_survive_and_others_depend_on_the_shutdown() {
        let (mut model, found) = of(4, Level::Durable);
        assert_eq!(model.allows(Some(&found)), Ok(()));
        assert!(model.allows(Some(&without(&found, 1))).is_err());
        assert!(model.allows(None).is_err());
        model.append();
        assert_eq!(model.allows(Some(&found)), Ok(()));
        let (weak, found) = of(4, Level::Written);
        for (how, allowed) in [(Shutdown::Closed, false), (Shutdown::Killed, false), (Shutdown::Lost, true)] {
            let mut model = weak.clone();
            model.shut_down(how);
            assert_eq!(model.allows(Some(&without(&found, 2))).is_ok(), allowed, "{how:?}");
            model.shut_down(Shutdown::Lost);
            assert_eq!(model.allows(Some(&without(&found, 2))).is_ok(), how != Shutdown::Closed, "{how:?}");
        }
    }

    #[test]
    fn durable_is_a_prefix() {
        let (mut model, mut found) = of(2, Level::Accepted);
        let number = model.append();
        model.appended(number, found.end, Level::Durable);
        model.shut_down(Shutdown::Lost);
        assert!(model.allows(Some(&without(&found, 1))).is_err());
        found.batches.push(Held { first: found.end, end: model.end_of(number, found.end), number });
        found.end = model.end_of(number, found.end);
        assert_eq!(model.allows(Some(&found)), Ok(()));
    }

    #[test]
    fn rejected_and_unknown_batches_must_be_absent() {
        let (mut model, mut found) = of(2, Level::Durable);
        let number = model.append();
        let held = Held { first: found.end, end: model.end_of(number, found.end), number };
        found.batches.push(held);
        found.end = held.end;
        assert_eq!(model.allows(Some(&found)), Ok(()), "its outcome is unknown");
        model.rejected(number);
        assert!(model.allows(Some(&found)).is_err());
        found.batches[2].number += 1;
        assert!(model.allows(Some(&found)).is_err(), "it was never appended");
    }

    #[test]
    fn holes_moved_batches_and_wrong_ends_are_seen() {
        let (model, found) = of(4, Level::Written);
        let mut hole = found.clone();
        hole.batches.remove(1);
        let mut moved = found.clone();
        moved.batches[0].first += 1;
        let mut end = found.clone();
        end.end += 1;
        for wrong in [hole, moved, end] {
            assert!(model.allows(Some(&wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_truncation_must_apply_if_acknowledged_and_may_otherwise() {
        let (model, found) = of(4, Level::Durable);
        let end = found.batches[2].first;
        let cut = without(&found, 2);
        let mut acknowledged = model.clone();
        acknowledged.truncated(end, true);
        assert!(acknowledged.allows(Some(&cut)).is_ok() && acknowledged.allows(Some(&found)).is_err());
        let mut open = model.clone();
        open.truncated(end, false);
        assert!(open.allows(Some(&cut)).is_ok() && open.allows(Some(&found)).is_ok());
        assert!(open.allows(Some(&without(&found, 3))).is_err());
        assert!(open.may_be_cleared(end) && !open.may_be_cleared(end - 1));
        open.observed(&found);
        open.shut_down(Shutdown::Killed);
        assert!(open.allows(Some(&cut)).is_ok(), "the truncation may have taken effect");
        open.observed(&found);
        assert!(open.allows(Some(&cut)).is_err(), "it has not");
    }

    #[test]
    fn trims_and_deletions_must_apply_if_acknowledged_and_may_otherwise() {
        let (model, found) = of(4, Level::Durable);
        let start = found.batches[1].first;
        let trimmed = LogContents { start, batches: found.batches[1..].to_vec(), ..found };
        for (is_sure, old) in [(true, false), (false, true)] {
            let mut after = model.clone();
            after.trimmed(start, is_sure);
            assert!(after.allows(Some(&trimmed)).is_ok());
            assert_eq!(after.allows(Some(&found)).is_ok(), old);
            let mut after = model.clone();
            after.deleted(is_sure);
            assert!(after.allows(None).is_ok());
            assert_eq!(after.allows(Some(&found)).is_ok(), old);
            after.created();
            after.shut_down(Shutdown::Killed);
            assert_eq!(after.allows(None).is_ok(), old, "an unacknowledged deletion may take effect");
        }
        assert!(model.allows(Some(&trimmed)).is_err());
    }

    #[test]
    fn forgetting_trimmed_batches_keeps_the_checks_on_the_rest() {
        let (mut model, found) = of(4, Level::Durable);
        let start = found.batches[2].first;
        let trimmed = LogContents { start, batches: found.batches[2..].to_vec(), ..found.clone() };
        model.trimmed(start, true);
        model.forget();
        assert_eq!(model.positions().count(), 2);
        assert!(model.allows(Some(&trimmed)).is_ok() && model.allows(Some(&without(&trimmed, 1))).is_err());
        assert!(model.allows(Some(&found)).is_err(), "it was trimmed");
        model.append_as(77);
        model.appended_during_fault(77, found.end, Level::Durable);
        assert!(model.allows(Some(&trimmed)).is_err(), "that one is missing");
    }

    #[test]
    fn during_a_fault_a_durable_batch_does_not_cover_earlier_ones() {
        let (mut model, found) = of(2, Level::Accepted);
        model.append_as(7);
        model.appended_during_fault(7, found.start, Level::Durable);
        model.shut_down(Shutdown::Lost);
        let end = model.end_of(7, found.start);
        let other = LogContents { start: 0, end, batches: vec![Held { first: 0, end, number: 7 }] };
        assert_eq!(model.allows(Some(&other)), Ok(()), "it reuses the offsets of the lost batches");
        model.read_to(end + 1);
        assert!(model.allows(Some(&other)).is_err(), "more was read");
    }

    #[test]
    fn what_was_read_stays() {
        let (mut model, found) = of(3, Level::Accepted);
        model.observed(&without(&found, 1));
        model.shut_down(Shutdown::Lost);
        assert!(model.allows(Some(&without(&found, 1))).is_ok());
        assert!(model.allows(Some(&without(&found, 2))).is_err());
        model.reset_to(Some(&without(&found, 1)));
        assert!(model.allows(Some(&found)).is_err(), "it was opened without the last one");
    }
}
