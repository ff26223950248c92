//! The history of a workload's requests, and the states that it allows a log to have after a power cut.

use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use strandline_tests::tiers::promise::{Broken, Promise};

/// One request to a log. The steps of a log are in submission order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    pub log: usize,
    /// The disk's event count before the request was submitted.
    pub begun: u64,
    /// The disk's event count when the request was acknowledged as durable, if it was.
    pub answered: Option<u64>,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    /// Creates an empty log that starts at `start`.
    Create {
        start: u64,
    },
    Append(Held),
    /// Deletes the records before `start`.
    Trim {
        start: u64,
    },
    /// Deletes the records from `end` on. No other request to the log is in flight.
    Truncate {
        end: u64,
    },
    /// Deletes the log. No other request to it is in flight.
    Delete,
}

/// The position and identity of a batch that a log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Its first offset.
    pub first: u64,
    /// One past its last offset.
    pub end: u64,
    /// Its sequence number among the log's appends, which determines its contents.
    pub number: u64,
}

/// The observed contents of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    pub start: u64,
    pub end: u64,
    pub batches: Vec<Held>,
}

/// One allowed state of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Way {
    Absent,
    There {
        /// The lowest and highest allowed start offset.
        start: (u64, u64),
        /// Every batch that may be present.
        batches: Vec<Held>,
        /// The lowest allowed end offset.
        sure_end: u64,
    },
}

/// The allowed states of a log after a cut before event `position`.
pub fn ways(steps: &[Step], log: usize, position: u64) -> Vec<Way> {
    let mut ways = vec![Way::Absent];
    for step in steps.iter().filter(|step| step.log == log && step.begun < position) {
        let sure = step.answered.is_some_and(|answered| answered <= position);
        match &step.what {
            What::Create { start } => {
                let made = Way::There { start: (*start, *start), batches: Vec::new(), sure_end: *start };
                replace(&mut ways, vec![made], sure);
            }
            What::Delete => replace(&mut ways, vec![Way::Absent], sure),
            What::Truncate { end } => {
                let cut = ways.iter().map(|way| truncated(way, *end)).collect();
                replace(&mut ways, cut, sure);
            }
            What::Append(held) => ways.iter_mut().for_each(|way| append(way, *held, sure)),
            What::Trim { start } => ways.iter_mut().for_each(|way| trim(way, *start, sure)),
        }
    }
    ways
}

/// Adds the new states. The old ones stay allowed unless the change was acknowledged.
fn replace(ways: &mut Vec<Way>, now: Vec<Way>, sure: bool) {
    if sure {
        ways.clear();
    }
    ways.extend(now);
}

fn truncated(way: &Way, end: u64) -> Way {
    let mut way = way.clone();
    if let Way::There { batches, sure_end, .. } = &mut way {
        batches.retain(|held| held.end <= end);
        *sure_end = end;
    }
    way
}

fn append(way: &mut Way, held: Held, sure: bool) {
    if let Way::There { batches, sure_end, .. } = way {
        batches.push(held);
        if sure {
            *sure_end = held.end;
        }
    }
}

fn trim(way: &mut Way, to: u64, sure: bool) {
    if let Way::There { start, .. } = way {
        start.1 = start.1.max(to);
        if sure {
            start.0 = start.0.max(to);
        }
    }
}

impl Way {
    /// Checks that `found` matches this state.
    pub fn allows(&self, found: Option<&Found>) -> Result<(), Broken> {
        match (self, found) {
            (Way::Absent, None) => Ok(()),
            (Way::Absent, Some(found)) => wrong(format!("it is there, {}..{}", found.start, found.end)),
            (Way::There { .. }, None) => lost("it is not there".to_owned()),
            (Way::There { start, batches, sure_end }, Some(found)) => allows(*start, batches, *sure_end, found),
        }
    }
}

/// A violation in which acknowledged or previously read data is missing.
pub fn lost(seen: String) -> Result<(), Broken> {
    Err(Broken::new(Promise::Kept, seen))
}

/// A violation in which unexpected data is present.
pub fn wrong(seen: String) -> Result<(), Broken> {
    Err(Broken::new(Promise::Right, seen))
}

impl Found {
    /// Checks that the start offset is within `start` and that the end offset is at least `sure_end`.
    pub fn reaches(&self, start: (u64, u64), sure_end: u64) -> Result<(), Broken> {
        self.check_start(start.0..=start.1)?;
        if self.end < sure_end {
            return lost(format!("it ends at {}: what was acknowledged up to {sure_end} is lost", self.end));
        }
        Ok(())
    }

    /// Checks the log's start offset.
    ///
    /// # Errors
    /// Trimmed records have reappeared, or too many were trimmed.
    pub fn check_start(&self, allowed: RangeInclusive<u64>) -> Result<(), Broken> {
        if allowed.contains(&self.start) {
            return Ok(());
        }
        let detail = format!("it starts at {}, not at {allowed:?}", self.start);
        if self.start < *allowed.start() { wrong(detail) } else { lost(detail) }
    }

    /// Checks the log's end offset.
    ///
    /// # Errors
    /// It is not where the last batch ends.
    pub fn check_end(&self) -> Result<(), Broken> {
        match self.batches.last().map_or(self.start, |held| held.end) {
            end if end == self.end => Ok(()),
            end => wrong(format!("its batches end at {end}, and it says {}", self.end)),
        }
    }
}

fn allows(start: (u64, u64), batches: &[Held], sure_end: u64, found: &Found) -> Result<(), Broken> {
    found.reaches(start, sure_end)?;
    let mut expected = batches.iter().filter(|held| held.end > found.start);
    for held in &found.batches {
        match expected.next() {
            Some(wanted) if wanted == held => {}
            Some(wanted) => return wrong(format!("{held:?} stands where {wanted:?} was appended")),
            None => return wrong(format!("{held:?} was never appended, or was truncated")),
        }
    }
    found.check_end()
}

/// Checks a log after a second power cut, which interrupted a recovery that read up to `end` and appended a batch
/// there. The records that it read must survive, and so must the batch if it was acknowledged. Removes that batch,
/// whose number is at least `numbers_from`, from `found`.
pub fn after_recovery(found: &mut Found, end: u64, was: (bool, bool), numbers_from: u64) -> Result<(), Broken> {
    let (was_read, was_appended) = was;
    let last = found.batches.pop_if(|held| held.number >= numbers_from);
    if let Some(held) = last {
        found.end = held.first;
    }
    match last {
        Some(held) if held.first != end => wrong(format!("{held:?} was appended after a recovery, at {end}")),
        None if was_appended => lost(format!("the batch that was acknowledged after a recovery, at {end}, is lost")),
        _ if was_read && found.end < end => lost(format!("it ends at {}, and was read up to {end}", found.end)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(number: u64) -> Held {
        Held { first: number * 2, end: number * 2 + 2, number }
    }

    fn step(begun: u64, answered: u64, what: What) -> Step {
        Step { log: 0, begun, answered: Some(answered), what }
    }

    /// A log, three appends, a trim, a truncation to two batches, a deletion.
    fn history() -> Vec<Step> {
        vec![
            step(0, 2, What::Create { start: 0 }),
            step(2, 4, What::Append(held(0))),
            step(3, 6, What::Append(held(1))),
            step(4, 8, What::Append(held(2))),
            step(8, 10, What::Trim { start: 2 }),
            step(10, 12, What::Truncate { end: 4 }),
            step(12, 14, What::Delete),
        ]
    }

    fn found(start: u64, numbers: std::ops::Range<u64>) -> Found {
        let batches: Vec<Held> = numbers.map(held).collect();
        Found { start, end: batches.last().map_or(start, |last| last.end), batches }
    }

    fn allowed(position: u64, found: Option<&Found>) -> bool {
        ways(&history(), 0, position).iter().any(|way| way.allows(found).is_ok())
    }

    #[test]
    fn what_was_acknowledged_must_be_there_and_what_was_asked_may() {
        assert!(allowed(1, None) && allowed(1, Some(&found(0, 0..0))));
        assert!(!allowed(2, None), "the log was made");
        assert!(!allowed(4, Some(&found(0, 0..0))), "the first batch is lost");
        assert!(allowed(4, Some(&found(0, 0..1))) && allowed(4, Some(&found(0, 0..2))));
        assert!(!allowed(4, Some(&found(0, 0..3))), "the third was not asked yet");
        assert!(allowed(5, Some(&found(0, 0..3))));
        assert!(!allowed(8, Some(&found(0, 0..2))));
    }

    #[test]
    fn a_hole_another_batch_and_a_wrong_end_are_noticed() {
        let mut hole = found(0, 0..3);
        hole.batches.remove(1);
        assert!(!allowed(8, Some(&hole)));
        let mut other = found(0, 0..3);
        other.batches[1].number = 7;
        assert!(!allowed(8, Some(&other)));
        let longer = Found { end: 8, ..found(0, 0..3) };
        assert!(!allowed(8, Some(&longer)));
    }

    #[test]
    fn verbs_in_flight_have_happened_or_not_and_answered_ones_have() {
        assert!(allowed(9, Some(&found(0, 0..3))) && allowed(9, Some(&found(2, 1..3))));
        assert!(!allowed(10, Some(&found(0, 0..3))), "it was trimmed");
        assert!(allowed(11, Some(&found(2, 1..3))) && allowed(11, Some(&found(2, 1..2))));
        assert!(!allowed(12, Some(&found(2, 1..3))), "it was truncated");
        assert!(!allowed(12, Some(&found(2, 2..2))), "the truncation took too much");
        assert!(allowed(13, None) && allowed(13, Some(&found(2, 1..2))));
        assert!(!allowed(14, Some(&found(2, 1..2))), "it was deleted");
        assert!(allowed(14, None));
    }

    #[test]
    fn what_a_recovery_showed_and_appended_stays() {
        let other = Held { first: 4, end: 5, number: 100 };
        let with = Found { start: 0, end: 5, batches: vec![held(0), held(1), other] };
        let without = found(0, 0..2);
        let after = |mut found: Found, end, was| after_recovery(&mut found, end, was, 100).map(|()| found.end);
        assert_eq!(after(with.clone(), 4, (true, true)), Ok(4));
        assert_eq!(after(without.clone(), 4, (true, false)), Ok(4));
        assert!(after(without.clone(), 4, (true, true)).is_err(), "the append is lost");
        assert!(after(with, 2, (true, true)).is_err(), "it stands elsewhere");
        assert!(after(found(0, 0..1), 4, (true, false)).is_err(), "what was read is gone");
        assert_eq!(after(found(0, 0..1), 4, (false, false)), Ok(2));
    }

    #[test]
    fn a_trim_into_a_batch_leaves_it_whole() {
        let steps = [
            step(0, 1, What::Create { start: 0 }),
            step(1, 2, What::Append(held(0))),
            step(2, 3, What::Append(held(1))),
            step(3, 4, What::Trim { start: 1 }),
        ];
        let way = &ways(&steps, 0, 4)[0];
        assert_eq!(way.allows(Some(&found(1, 0..2))), Ok(()));
    }
}
