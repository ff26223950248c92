//! Decides an interrupted round from the state of its drives. No I/O.
//!
//! The decision relies on three invariants. No part is durable unless every drive has its record. A drive keeps the
//! record of a committed round until all drives have their parts. And it frees the logs of an abandoned round only
//! after it has trimmed the record.

/// What one drive knows of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vote {
    /// It has not been online since the node was opened.
    Unknown,
    Retired,
    /// It has no record.
    Missing,
    /// It has its record.
    Prepared,
    /// It has its record, and has appended a part or has seen the commit.
    Committed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Commit,
    Abandon,
}

/// Returns `None` while the outcome depends on an offline drive.
#[must_use]
pub(super) fn decide(votes: &[Vote]) -> Option<Outcome> {
    let any = |vote| votes.contains(&vote);
    if any(Vote::Committed) {
        Some(Outcome::Commit)
    } else if any(Vote::Missing) {
        Some(Outcome::Abandon)
    } else if any(Vote::Unknown) {
        None
    } else {
        Some(if any(Vote::Retired) { Outcome::Abandon } else { Outcome::Commit })
    }
}

#[cfg(test)]
mod tests {
    use super::Vote::*;
    use super::*;

    #[test]
    fn a_round_commits_only_if_all_drives_were_prepared_and_waits_only_if_it_must() {
        for (votes, outcome) in [
            (&[Prepared][..], Some(Outcome::Commit)),
            (&[Prepared, Prepared], Some(Outcome::Commit)),
            (&[Prepared, Committed, Unknown], Some(Outcome::Commit)),
            (&[Prepared, Committed, Retired], Some(Outcome::Commit)),
            (&[Prepared, Missing, Unknown], Some(Outcome::Abandon)),
            (&[Prepared, Retired], Some(Outcome::Abandon)),
            (&[Prepared, Unknown], None),
            (&[Prepared, Retired, Unknown], None),
        ] {
            assert_eq!(decide(votes), outcome, "{votes:?}");
        }
    }
}
