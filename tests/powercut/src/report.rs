//! The results of a power-cut run, as a table and as a line of JSON.

use crate::cut::Mode;
use crate::mounted::FileSystem;
use crate::operation::{OPERATIONS, Operation, Span};
use crate::shape::{Defect, Io, Sync};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use strandline_measure::table::header;
use strandline_tests::record::{Host, Run};
use strandline_tests::tiers::Tally;
use strandline_tests::tiers::promise::Promise;

/// The tier's name in the `--record` file.
pub(crate) const TIER: &str = "t3";

/// Totals over a set of cuts.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Counts {
    /// Cuts that were checked.
    pub cuts: u64,
    /// Writes that were lost entirely.
    pub dropped: u64,
    /// Writes that were applied in part.
    pub torn: u64,
    /// Batches that were read and compared.
    pub batches: u64,
    /// Bytes that opening cleared.
    pub cleared: u64,
    /// Torn images that the kernel refused to mount. This is a limit of the file system, and the store was not checked.
    pub refused: u64,
    /// Cuts with a violation.
    pub violations: u64,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    pub file_system: FileSystem,
    /// The first seed.
    pub seed: u64,
    /// The deliberate defect, if any.
    pub sabotage: Option<Defect>,
    pub kernel: String,
    /// The source commit, with `+` if there were uncommitted changes.
    pub commit: String,
    /// Workloads that were cut.
    pub workloads: u64,
    /// Always 0; kept for readers of the JSON line.
    pub barrier_refused: u64,
    /// The coverage of each operation other than appends.
    pub operations: BTreeMap<Operation, Exercised>,
    /// Journal frames with several entries.
    pub barriers: u64,
    /// How often another program cloned or defragmented a file.
    pub moves: u64,
    /// How often a journal wrapped.
    pub laps: u64,
    /// Cuts during the recovery from an earlier cut.
    pub again: u64,
    pub took_ms: u64,
    pub total: Counts,
    /// The counts for each effective I/O mode, sync mode and cut mode.
    #[serde(skip)]
    pub by_mode: BTreeMap<(Io, Sync, &'static str), Counts>,
    /// A description of each violation, with its seed and position.
    pub violations: Vec<String>,
    /// The violated guarantees.
    pub broken: BTreeSet<Promise>,
}

/// The coverage of one operation.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Exercised {
    /// How often it ran.
    pub done: u64,
    /// How many cuts interrupted it.
    pub cut: u64,
}

/// The number of cuts that CI runs on this file system. A run of this size must interrupt every operation.
fn ci_cuts(file_system: FileSystem) -> u64 {
    match file_system {
        FileSystem::Btrfs => 80,
        _ => 400,
    }
}

pub(crate) fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Prefix => "prefix",
        Mode::Subset => "subset",
        Mode::Torn => "torn",
        Mode::Drop => "drop",
        Mode::Strict => "strict",
    }
}

impl Counts {
    pub(crate) fn add(&mut self, other: Counts) {
        self.cuts += other.cuts;
        self.dropped += other.dropped;
        self.torn += other.torn;
        self.batches += other.batches;
        self.cleared += other.cleared;
        self.refused += other.refused;
        self.violations += other.violations;
    }
}

impl Report {
    pub(crate) fn new(file_system: FileSystem, seed: u64, sabotage: Option<Defect>) -> Report {
        let Host { kernel, commit, .. } = Host::probe(file_system.name());
        Report {
            file_system,
            seed,
            sabotage,
            kernel,
            commit,
            workloads: 0,
            barrier_refused: 0,
            operations: OPERATIONS.into_iter().map(|operation| (operation, Exercised::default())).collect(),
            barriers: 0,
            moves: 0,
            laps: 0,
            again: 0,
            took_ms: 0,
            total: Counts::default(),
            by_mode: BTreeMap::new(),
            violations: Vec::new(),
            broken: BTreeSet::new(),
        }
    }

    /// The run's entry for the `--record` file.
    pub(crate) fn run(&self) -> Run {
        let host = Host {
            kernel: self.kernel.clone(),
            file_system: self.file_system.name().to_owned(),
            commit: self.commit.clone(),
        };
        Run {
            runs: self.total.cuts,
            tally: Tally { crashes: self.total.cuts, dropped: self.total.dropped, faults: 0 },
            seconds: self.took_ms as f64 / 1e3,
            violations: self.total.violations,
            ..Run::ended(TIER, (self.seed, self.seed + self.workloads), host)
        }
    }

    /// Succeeds if there was no violation and the run had enough coverage.
    pub(crate) fn verdict(&self, drops: bool) -> Result<(), String> {
        if !self.violations.is_empty() {
            return Err(format!("{} cuts broke a promise", self.violations.len()));
        }
        if drops && self.total.dropped == 0 {
            return Err("no write was dropped: this run shows nothing".to_owned());
        }
        if self.lacks_coverage() {
            let missed: Vec<Operation> = self.missed().collect();
            return Err(format!("no cut of {} met these in flight: {missed:?}", self.total.cuts));
        }
        Ok(())
    }

    /// Whether the run is large enough that it must interrupt every operation, but has missed one.
    pub(crate) fn lacks_coverage(&self) -> bool {
        self.total.cuts >= ci_cuts(self.file_system) && self.missed().next().is_some()
    }

    /// The operations that no cut interrupted.
    fn missed(&self) -> impl Iterator<Item = Operation> {
        self.operations.iter().filter(|(_, exercised)| exercised.cut == 0).map(|(operation, _)| *operation)
    }

    /// Counts the operations that a cut at `position` interrupts.
    pub(crate) fn count_interrupted(&mut self, spans: &[Span], position: u64) {
        let interrupted: BTreeSet<Operation> =
            spans.iter().filter(|span| span.is_cut_at(position)).map(|span| span.operation).collect();
        for operation in interrupted {
            self.operations.entry(operation).or_default().cut += 1;
        }
    }

    /// Adds the result of one cut.
    pub(crate) fn add(&mut self, io: Io, sync: Sync, mode: Mode, counts: Counts) {
        self.total.add(counts);
        self.by_mode.entry((io, sync, mode_name(mode))).or_default().add(counts);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&header(
            "io | sync | mode | cuts | dropped | torn | batches read | bytes cleared | not mounted | violations",
        ))?;
        let line = |f: &mut fmt::Formatter<'_>, label: &str, of: &Counts| {
            let Counts { cuts, dropped, torn, batches, cleared, refused, violations } = of;
            writeln!(f, "| {label} | {cuts} | {dropped} | {torn} | {batches} | {cleared} | {refused} | {violations} |")
        };
        for ((io, sync, mode), counts) in &self.by_mode {
            line(f, &format!("{io:?} | {sync:?} | {mode}").to_lowercase(), counts)?;
        }
        line(f, "all | | ", &self.total)?;
        write!(f, "\n{}", header("verb | done | cut in flight"))?;
        for (operation, Exercised { done, cut }) in &self.operations {
            writeln!(f, "| {} | {done} | {cut} |", format!("{operation:?}").to_lowercase())?;
        }
        writeln!(f, "journal laps: {}", self.laps)?;
        let missed: Vec<Operation> = self.missed().collect();
        if !missed.is_empty() {
            writeln!(f, "NO CUT MET THESE IN FLIGHT: {missed:?}")?;
        }
        let Report { file_system, seed, kernel, commit, workloads, barriers, moves, again, took_ms, .. } = self;
        let name = file_system.name();
        write!(
            f,
            "{name}, seed {seed}, kernel {kernel}, commit {commit}: {workloads} workloads, {barriers} shared frames, {moves} moved files, "
        )?;
        writeln!(f, "{again} of the cuts during a recovery; {:.1} s", *took_ms as f64 / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(cuts: u64, dropped: u64) -> Report {
        let mut report = Report::new(FileSystem::Ext4, 7, None);
        report.add(Io::Direct, Sync::Dsync, Mode::Drop, Counts { cuts, dropped, ..Counts::default() });
        report.operations.values_mut().for_each(|exercised| exercised.cut = 1);
        report
    }

    #[test]
    fn a_run_that_dropped_nothing_fails_unless_nothing_was_to_be_dropped() {
        assert!(of(400, 1).verdict(true).is_ok());
        assert!(of(400, 0).verdict(true).is_err() && of(400, 0).verdict(false).is_ok());
    }

    #[test]
    fn a_ci_sized_run_fails_if_an_operation_was_never_interrupted() {
        for operation in OPERATIONS {
            let never_cut = |cuts| {
                let mut report = of(cuts, 1);
                report.operations.insert(operation, Exercised { done: 9, cut: 0 });
                report
            };
            assert!(never_cut(400).verdict(true).is_err(), "{operation:?}");
            assert!(never_cut(399).verdict(true).is_ok() && never_cut(399).to_string().contains("NO CUT MET"));
        }
    }

    #[test]
    fn the_record_has_the_seeds_of_the_workloads() {
        let mut report = of(400, 3);
        report.workloads = 10;
        let run = report.run();
        assert_eq!((run.from, run.to, run.runs, run.tally.dropped, &*run.file_system), (7, 17, 400, 3, "ext4"));
    }
}
