//! Derives the cases from a seed. Each combination of operation and failure mode runs once, in shuffled order, before
//! any is repeated.

use super::fault::{Counts, FailureMode, Fault, KINDS, Kind, Repeat};
use serde::{Deserialize, Serialize};
use strandline_testkit::Random;

/// How the script ends before the store is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    /// The store is closed cleanly.
    Close,
    /// The process exits with appends in flight.
    Kill,
    /// A power cut loses all unsynced data.
    PowerAll,
    /// A power cut loses some unsynced data.
    PowerSome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    pub number: u64,
    /// The index of the store configuration.
    pub config: usize,
    pub fault: Fault,
    pub end: End,
}

/// The cases of one seed.
#[derive(Debug)]
pub(crate) struct Plan {
    seed: u64,
    /// For each configuration, the number of operations of each kind that a fault may target.
    counts: Vec<Counts>,
    failure_modes: Vec<(Kind, FailureMode, Repeat)>,
}

impl Plan {
    /// `observed` holds each configuration's minimum operation counts. The last eighth of the operations is not
    /// targeted, because a run may not reach it. Kinds that never occur are skipped.
    pub(crate) fn new(seed: u64, observed: &[Counts]) -> Plan {
        let counts: Vec<Counts> = observed.iter().map(|counts| counts.map(|count| count - count.div_ceil(8))).collect();
        let occurs = |kind: &Kind| counts.iter().any(|counts| counts[kind.index()] > 0);
        let of = |kind: Kind| kind.failure_modes().into_iter().map(move |(failure, times)| (kind, failure, times));
        let mut failure_modes: Vec<_> = KINDS.into_iter().filter(occurs).flat_map(of).collect();
        let mut random = Random::salted(seed, 21);
        for left in (1..failure_modes.len()).rev() {
            failure_modes.swap(left, random.below_u64(left as u64 + 1) as usize);
        }
        Plan { seed, counts, failure_modes }
    }

    /// Returns case `number`. Cases are distinct until every operation has been targeted.
    pub(crate) fn case(&self, number: u64) -> Case {
        let (index, round) = (number as usize % self.failure_modes.len(), number / self.failure_modes.len() as u64);
        let (kind, failure, times) = self.failure_modes[index];
        let mut random = Random::salted(self.seed, 1_000 + index as u64);
        let configs: Vec<usize> =
            (0..self.counts.len()).filter(|config| self.counts[*config][kind.index()] > 0).collect();
        let config = configs[(random.below_u64(configs.len() as u64) + round) as usize % configs.len()];
        let count = self.counts[config][kind.index()];
        let k = 1 + (random.below_u64(count) + round / configs.len() as u64) % count;
        let end =
            Random::salted(self.seed, 2_000 + number).pick(&[End::Close, End::Kill, End::PowerAll, End::PowerSome]);
        Case { number, config, fault: Fault { kind, k, failure, times }, end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts() -> Vec<Counts> {
        let mut most = [40; KINDS.len()];
        most[Kind::Sync.index()] = 0;
        let mut few = [5; KINDS.len()];
        few[Kind::Rename.index()] = 0;
        vec![most, few]
    }

    #[test]
    fn a_seed_gives_distinct_reachable_cases() {
        let plan = Plan::new(7, &counts());
        let cases: Vec<Case> = (0..600).map(|number| plan.case(number)).collect();
        for case in &cases {
            let count = counts()[case.config][case.fault.kind.index()];
            assert!((1..=count).contains(&case.fault.k), "{case:?}");
        }
        for (at, case) in cases.iter().enumerate() {
            let same = |other: &Case| (other.config, other.fault) == (case.config, case.fault);
            assert!(!cases[at + 1..].iter().any(same), "{case:?} comes twice");
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_cases_and_another_one_does_not() {
        let fault = |seed: u64| (0..50).map(|number| Plan::new(seed, &counts()).case(number).fault).collect::<Vec<_>>();
        assert_eq!(fault(1), fault(1));
        assert_ne!(fault(1), fault(2));
    }

    #[test]
    fn kinds_that_never_occur_are_skipped() {
        let mut none = [2; KINDS.len()];
        none[Kind::List.index()] = 0;
        let plan = Plan::new(1, &[none]);
        assert!((0..400).all(|number| plan.case(number).fault.kind != Kind::List));
    }
}
