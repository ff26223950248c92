//! The history of a workload's requests, and the states that it allows a log to have after a power cut.

use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use strandline_tests::tiers::promise::{Broken, Promise};

/// One request to a log. The steps of a log are in submission order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub log: usize,
    /// The disk's event count before the request was submitted.
    pub begun: u64,
    /// The disk's event count when the request was acknowledged as durable, if it was.
    pub responded: Option<u64>,
    pub what: Request,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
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
pub(crate) struct Held {
    /// Its first offset.
    pub first: u64,
    /// One past its last offset.
    pub end: u64,
    /// Its sequence number among the log's appends, which determines its contents.
    pub number: u64,
}

/// The observed contents of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogContents {
    pub start: u64,
    pub end: u64,
    pub batches: Vec<Held>,
}

/// One allowed state of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogState {
    Absent,
    Present {
        /// The lowest and highest allowed start offset.
        start: (u64, u64),
        /// Every batch that may be present.
        batches: Vec<Held>,
        /// The lowest allowed end offset.
        min_end: u64,
    },
}

/// The allowed states of a log after a cut before event `position`.
pub(crate) fn allowed_states(steps: &[Step], log: usize, position: u64) -> Vec<LogState> {
    let mut allowed_states = vec![LogState::Absent];
    for step in steps.iter().filter(|step| step.log == log && step.begun < position) {
        let acknowledged = step.responded.is_some_and(|responded| responded <= position);
        match &step.what {
            Request::Create { start } => {
                let created = LogState::Present { start: (*start, *start), batches: Vec::new(), min_end: *start };
                replace(&mut allowed_states, vec![created], acknowledged);
            }
            Request::Delete => replace(&mut allowed_states, vec![LogState::Absent], acknowledged),
            Request::Truncate { end } => {
                let cut = allowed_states.iter().map(|state| truncated(state, *end)).collect();
                replace(&mut allowed_states, cut, acknowledged);
            }
            Request::Append(held) => allowed_states.iter_mut().for_each(|state| append(state, *held, acknowledged)),
            Request::Trim { start } => allowed_states.iter_mut().for_each(|state| trim(state, *start, acknowledged)),
        }
    }
    allowed_states
}

/// Adds the new states. The old ones stay allowed unless the change was acknowledged.
fn replace(allowed_states: &mut Vec<LogState>, now: Vec<LogState>, acknowledged: bool) {
    if acknowledged {
        allowed_states.clear();
    }
    allowed_states.extend(now);
}

fn truncated(state: &LogState, end: u64) -> LogState {
    let mut state = state.clone();
    if let LogState::Present { batches, min_end, .. } = &mut state {
        batches.retain(|held| held.end <= end);
        *min_end = end;
    }
    state
}

fn append(state: &mut LogState, held: Held, acknowledged: bool) {
    if let LogState::Present { batches, min_end, .. } = state {
        batches.push(held);
        if acknowledged {
            *min_end = held.end;
        }
    }
}

fn trim(state: &mut LogState, to: u64, acknowledged: bool) {
    if let LogState::Present { start, .. } = state {
        start.1 = start.1.max(to);
        if acknowledged {
            start.0 = start.0.max(to);
        }
    }
}

impl LogState {
    /// Checks that `found` matches this state.
    pub(crate) fn allows(&self, found: Option<&LogContents>) -> Result<(), Broken> {
        match (self, found) {
            (LogState::Absent, None) => Ok(()),
            (LogState::Absent, Some(found)) => wrong(format!("it is there, {}..{}", found.start, found.end)),
            (LogState::Present { .. }, None) => lost("it is not there".to_owned()),
            (LogState::Present { start, batches, min_end }, Some(found)) => allows(*start, batches, *min_end, found),
        }
    }
}

/// A violation in which acknowledged or previously read data is missing.
pub(crate) fn lost(seen: String) -> Result<(), Broken> {
    Err(Broken::new(Promise::Kept, seen))
}

/// A violation in which unexpected data is present.
pub(crate) fn wrong(seen: String) -> Result<(), Broken> {
    Err(Broken::new(Promise::Right, seen))
}

impl LogContents {
    /// Checks that the start offset is within `start` and that the end offset is at least `min_end`.
    pub(crate) fn reaches(&self, start: (u64, u64), min_end: u64) -> Result<(), Broken> {
        self.check_start(start.0..=start.1)?;
        if self.end < min_end {
            return lost(format!("it ends at {}: what was acknowledged up to {min_end} is lost", self.end));
        }
        Ok(())
    }

    /// Checks the log's start offset.
    ///
    /// # Errors
    /// Trimmed records have reappeared, or too many were trimmed.
    pub(crate) fn check_start(&self, allowed: RangeInclusive<u64>) -> Result<(), Broken> {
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
    pub(crate) fn check_end(&self) -> Result<(), Broken> {
        match self.batches.last().map_or(self.start, |held| held.end) {
            end if end == self.end => Ok(()),
            end => wrong(format!("its batches end at {end}, and it says {}", self.end)),
        }
    }
}

fn allows(start: (u64, u64), batches: &[Held], min_end: u64, found: &LogContents) -> Result<(), Broken> {
    found.reaches(start, min_end)?;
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
pub(crate) fn after_recovery(
    found: &mut LogContents,
    end: u64,
    was: (bool, bool),
    numbers_from: u64,
) -> Result<(), Broken> {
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

    fn step(begun: u64, responded: u64, what: Request) -> Step {
        Step { log: 0, begun, responded: Some(responded), what }
    }

    /// A log, three appends, a trim, a truncation to two batches, a deletion.
    fn history() -> Vec<Step> {
        vec![
            step(0, 2, Request::Create { start: 0 }),
            step(2, 4, Request::Append(held(0))),
            step(3, 6, Request::Append(held(1))),
            step(4, 8, Request::Append(held(2))),
            step(8, 10, Request::Trim { start: 2 }),
            step(10, 12, Request::Truncate { end: 4 }),
            step(12, 14, Request::Delete),
        ]
    }

    fn found(start: u64, numbers: std::ops::Range<u64>) -> LogContents {
        let batches: Vec<Held> = numbers.map(held).collect();
        LogContents { start, end: batches.last().map_or(start, |last| last.end), batches }
    }

    fn allowed(position: u64, found: Option<&LogContents>) -> bool {
        allowed_states(&history(), 0, position).iter().any(|state| state.allows(found).is_ok())
    }

    #[test]
    fn acknowledged_requests_must_survive_and_submitted_ones_may() {
        assert!(allowed(1, None) && allowed(1, Some(&found(0, 0..0))));
        assert!(!allowed(2, None), "the log was created");
        assert!(!allowed(4, Some(&found(0, 0..0))), "the first batch is lost");
        assert!(allowed(4, Some(&found(0, 0..1))) && allowed(4, Some(&found(0, 0..2))));
        assert!(!allowed(4, Some(&found(0, 0..3))), "the third was not submitted yet");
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
        let longer = LogContents { end: 8, ..found(0, 0..3) };
        assert!(!allowed(8, Some(&longer)));
    }

    #[test]
    fn operations_must_apply_if_acknowledged_and_may_if_in_flight() {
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
    fn records_read_or_appended_after_a_recovery_survive() {
        let other = Held { first: 4, end: 5, number: 100 };
        let with = LogContents { start: 0, end: 5, batches: vec![held(0), held(1), other] };
        let without = found(0, 0..2);
        let after = |mut found: LogContents, end, was| after_recovery(&mut found, end, was, 100).map(|()| found.end);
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
            step(0, 1, Request::Create { start: 0 }),
            step(1, 2, Request::Append(held(0))),
            step(2, 3, Request::Append(held(1))),
            step(3, 4, Request::Trim { start: 1 }),
        ];
        let state = &allowed_states(&steps, 0, 4)[0];
        assert_eq!(state.allows(Some(&found(1, 0..2))), Ok(()));
    }
}
