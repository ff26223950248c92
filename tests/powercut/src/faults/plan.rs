//! Derives the cases from a seed. Each combination of operation and failure mode runs once, in shuffled order, before
//! any is repeated.

use super::fault::{Counts, Fault, KINDS, Kind, Times, Way};
use serde::{Deserialize, Serialize};
use strandline_testkit::Random;

/// How the script ends before the store is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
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
pub struct Case {
    pub number: u64,
    /// The index of the store configuration.
    pub turn: usize,
    pub fault: Fault,
    pub end: End,
}

/// The cases of one seed.
#[derive(Debug)]
pub struct Plan {
    seed: u64,
    /// For each configuration, the number of operations of each kind that a fault may target.
    counts: Vec<Counts>,
    ways: Vec<(Kind, Way, Times)>,
}

impl Plan {
    /// `met` holds each configuration's minimum operation counts. The last eighth of the operations is not targeted,
    /// because a run may not reach it. Kinds that never occur are skipped.
    pub fn new(seed: u64, met: &[Counts]) -> Plan {
        let counts: Vec<Counts> = met.iter().map(|counts| counts.map(|count| count - count.div_ceil(8))).collect();
        let met = |kind: &Kind| counts.iter().any(|counts| counts[kind.place()] > 0);
        let of = |kind: Kind| kind.ways().into_iter().map(move |(way, times)| (kind, way, times));
        let mut ways: Vec<_> = KINDS.into_iter().filter(met).flat_map(of).collect();
        let mut random = Random::salted(seed, 21);
        for left in (1..ways.len()).rev() {
            ways.swap(left, random.below_u64(left as u64 + 1) as usize);
        }
        Plan { seed, counts, ways }
    }

    /// Returns case `number`. Cases are distinct until every operation has been targeted.
    pub fn case(&self, number: u64) -> Case {
        let (place, round) = (number as usize % self.ways.len(), number / self.ways.len() as u64);
        let (kind, way, times) = self.ways[place];
        let mut random = Random::salted(self.seed, 1_000 + place as u64);
        let turns: Vec<usize> = (0..self.counts.len()).filter(|turn| self.counts[*turn][kind.place()] > 0).collect();
        let turn = turns[(random.below_u64(turns.len() as u64) + round) as usize % turns.len()];
        let count = self.counts[turn][kind.place()];
        let k = 1 + (random.below_u64(count) + round / turns.len() as u64) % count;
        let end =
            Random::salted(self.seed, 2_000 + number).pick(&[End::Close, End::Kill, End::PowerAll, End::PowerSome]);
        Case { number, turn, fault: Fault { kind, k, way, times }, end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts() -> Vec<Counts> {
        let mut most = [40; KINDS.len()];
        most[Kind::Sync.place()] = 0;
        let mut few = [5; KINDS.len()];
        few[Kind::Rename.place()] = 0;
        vec![most, few]
    }

    #[test]
    fn a_seed_gives_distinct_cases_that_can_be_met() {
        let plan = Plan::new(7, &counts());
        let cases: Vec<Case> = (0..600).map(|number| plan.case(number)).collect();
        for case in &cases {
            let count = counts()[case.turn][case.fault.kind.place()];
            assert!((1..=count).contains(&case.fault.k), "{case:?}");
        }
        for (at, case) in cases.iter().enumerate() {
            let same = |other: &Case| (other.turn, other.fault) == (case.turn, case.fault);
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
    fn what_is_never_met_is_left_out() {
        let mut none = [2; KINDS.len()];
        none[Kind::List.place()] = 0;
        let plan = Plan::new(1, &[none]);
        assert!((0..400).all(|number| plan.case(number).fault.kind != Kind::List));
    }
}
