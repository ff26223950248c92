//! The results of a fault injection run.

use super::fault::{KINDS, Kind};
use super::job::JobResult;
use super::plan::{Case, End};
use crate::shape::Defect;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use strandline_measure::table::header;
use strandline_tests::record::{Host, Run};
use strandline_tests::tiers::Tally;
use strandline_tests::tiers::promise::Promise;

/// The tier and file system names in the `--record` file.
pub(crate) const TIER: &str = "t5-below";
pub(crate) const FILE_SYSTEM: &str = "fuse";

/// The share of faults that must fire. A fault that never fires tests nothing.
const FIRED_PERCENT_MIN: u64 = 90;

/// Totals over a set of cases.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Sums {
    pub cases: u64,
    /// Faults that fired at least once.
    pub fired: u64,
    /// Calls that returned while a fault was armed.
    pub calls: u64,
    /// Calls that failed.
    pub refused: u64,
    /// Durably acknowledged batches that were checked.
    pub checked: u64,
    /// Cases that ended with a kill or a power cut.
    pub crashes: u64,
    /// Cases with a violation.
    pub violations: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    seed: u64,
    sabotage: Option<Defect>,
    kernel: String,
    commit: String,
    took_ms: u64,
    total: Sums,
    #[serde(skip)]
    kinds: BTreeMap<Kind, Sums>,
    /// A description of each violation, with the command that reproduces it.
    pub violations: Vec<String>,
    /// The violated guarantees.
    pub broken: BTreeSet<Promise>,
    unfired: Vec<String>,
}

impl Sums {
    fn add(&mut self, other: Sums) {
        self.cases += other.cases;
        self.fired += other.fired;
        self.calls += other.calls;
        self.refused += other.refused;
        self.checked += other.checked;
        self.crashes += other.crashes;
        self.violations += other.violations;
    }
}

impl Report {
    pub(crate) fn new(seed: u64, sabotage: Option<Defect>) -> Report {
        let Host { kernel, commit, .. } = Host::probe(FILE_SYSTEM);
        let (kinds, total) = (BTreeMap::new(), Sums::default());
        let (violations, broken, unfired) = (Vec::new(), BTreeSet::new(), Vec::new());
        Report { seed, sabotage, kernel, commit, took_ms: 0, total, kinds, violations, broken, unfired }
    }

    /// The number of cases run.
    pub(crate) fn cases(&self) -> u64 {
        self.total.cases
    }

    /// Sets the run's duration.
    pub(crate) fn took(&mut self, ms: u64) {
        self.took_ms = ms;
    }

    /// Adds the result of one case.
    pub(crate) fn add(&mut self, case: &Case, fired: u64, result: &JobResult, checked: u64) {
        let violations = u64::from(!result.violations.is_empty());
        let JobResult { calls, refused, .. } = *result;
        let crashes = u64::from(case.end != End::Close);
        let sums = Sums { cases: 1, fired: u64::from(fired > 0), calls, refused, checked, crashes, violations };
        self.total.add(sums);
        self.kinds.entry(case.fault.kind).or_default().add(sums);
        if fired == 0 {
            self.unfired.push(format!("case {}: {}", case.number, case.fault));
        }
    }

    /// The run's entry for the `--record` file.
    pub(crate) fn run(&self) -> Run {
        let host =
            Host { kernel: self.kernel.clone(), file_system: FILE_SYSTEM.to_owned(), commit: self.commit.clone() };
        Run {
            runs: self.total.cases,
            tally: Tally { crashes: self.total.crashes, dropped: 0, faults: self.total.fired },
            seconds: self.took_ms as f64 / 1e3,
            violations: self.total.violations,
            ..Run::ended(TIER, (self.seed, self.seed + 1), host)
        }
    }

    /// Succeeds if there was no violation and enough faults fired.
    pub(crate) fn verdict(&self) -> Result<(), String> {
        let Sums { cases, fired, .. } = self.total;
        match self.violations.len() {
            0 if fired * 100 < cases * FIRED_PERCENT_MIN || cases == 0 => {
                Err(format!("{fired} faults of {cases} struck: this run shows too little"))
            }
            0 => Ok(()),
            broken => Err(format!("{broken} cases broke a promise")),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&header("kind | cases | fired | calls | refused | acknowledged batches checked | violations"))?;
        let line = |f: &mut fmt::Formatter<'_>, name: &str, sums: &Sums| {
            let Sums { cases, fired, calls, refused, checked, violations, .. } = sums;
            writeln!(f, "| {name} | {cases} | {fired} | {calls} | {refused} | {checked} | {violations} |")
        };
        for kind in KINDS {
            if let Some(sums) = self.kinds.get(&kind) {
                line(f, &format!("{kind:?}"), sums)?;
            }
        }
        line(f, "all", &self.total)?;
        for unfired in &self.unfired {
            writeln!(f, "did not strike: {unfired}")?;
        }
        let Sums { cases, fired, refused, checked, violations, .. } = self.total;
        let Report { seed, kernel, commit, took_ms, .. } = self;
        write!(f, "faults, seed {seed}, kernel {kernel}, commit {commit}: {cases} cases, {fired} fired, ")?;
        write!(f, "{refused} calls refused, {checked} acknowledged batches checked, {violations} violations; ")?;
        writeln!(f, "{:.1} s", *took_ms as f64 / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fault::{FailureMode, Fault, Repeat};
    use super::*;

    fn of(fired: u64, violations: u64) -> Report {
        let mut report = Report::new(1, None);
        let fault = Fault { kind: Kind::Sync, k: 1, failure: FailureMode::Delay, times: Repeat::Once };
        let case = Case { number: 0, config: 0, fault, end: End::Close };
        for number in 0..10 {
            report.add(&case, u64::from(number < fired), &JobResult::default(), 0);
        }
        report.violations = (0..violations).map(|number| number.to_string()).collect();
        report
    }

    #[test]
    fn a_run_whose_faults_did_not_fire_fails() {
        assert!(of(9, 0).verdict().is_ok());
        assert!(of(8, 0).verdict().is_err());
        assert!(Report::new(1, None).verdict().is_err(), "no case at all");
    }

    #[test]
    fn a_violation_fails() {
        assert!(of(10, 1).verdict().is_err() && of(10, 0).verdict().is_ok());
    }
}
