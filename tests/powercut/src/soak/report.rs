//! The results of a soak run: a table, entries for the `--record` file, and a verdict.

use super::leak::Leak;
use super::results::{PartResult, RunResult};
use super::slope::{Evaluation, MEASURES, Measure, Window, judge};
use std::collections::BTreeSet;
use std::fmt;
use strandline_measure::table::header;
use strandline_tests::record::{Host, Run};
use strandline_tests::tiers::Tally;

/// The tier's name in the `--record` file.
pub(crate) const TIER: &str = "t10";

#[derive(Debug)]
pub(crate) struct Report {
    result: RunResult,
    judged: Vec<Vec<Evaluation>>,
}

impl Report {
    /// Evaluates a run.
    pub(crate) fn new(result: RunResult) -> Report {
        let judged = result.courses.iter().map(|part| judge(&part.samples)).collect();
        Report { result, judged }
    }

    /// The raw results.
    pub(crate) fn result(&self) -> &RunResult {
        &self.result
    }

    /// The entries for the `--record` file, one per part.
    pub(crate) fn runs(&self) -> Vec<Run> {
        let of = |(part, judged): (&PartResult, &Vec<Evaluation>)| {
            let RunResult { seed, kernel, commit, date, .. } = &self.result;
            let host = Host { kernel: kernel.clone(), file_system: part.on.clone(), commit: commit.clone() };
            let faults = part.faults.values().sum::<u64>();
            Run {
                date: date.clone(),
                runs: part.ends.len() as u64,
                tally: Tally { crashes: part.crashes, dropped: 0, faults },
                seconds: part.took_s,
                violations: (part.broken.len() + judged.iter().filter(|judged| judged.grows).count()) as u64,
                ..Run::ended(TIER, (*seed, seed + 1), host)
            }
        };
        self.result.courses.iter().zip(&self.judged).map(of).collect()
    }

    /// The metrics that grow in any part.
    fn grown(&self) -> BTreeSet<Measure> {
        self.judged.iter().flatten().filter(|judged| judged.grows).map(|judged| judged.measure).collect()
    }

    /// Succeeds if nothing grew, there was no violation, and there were enough samples.
    pub(crate) fn verdict(&self) -> Result<(), String> {
        let broken: Vec<String> =
            self.result.courses.iter().flat_map(|part| &part.broken).map(ToString::to_string).collect();
        let grown: Vec<&str> = self.grown().into_iter().map(Measure::name).collect();
        let is_judged = |judged: &Vec<Evaluation>| MEASURES.iter().all(|measure| has_whole(judged, *measure));
        match () {
            () if !broken.is_empty() => Err(format!("promises were broken:\n  {}", broken.join("\n  "))),
            () if !grown.is_empty() => Err(format!("this grows: {}", grown.join("; "))),
            () if self.judged.is_empty() || !self.judged.iter().all(is_judged) => {
                Err("there are too few samples to judge: run it longer".to_owned())
            }
            () => Ok(()),
        }
    }

    /// Succeeds if the injected leak was detected in the expected metrics and in no others.
    pub(crate) fn notices(&self, leak: Leak) -> Result<(), String> {
        let (must, may): (&[Measure], &[Measure]) = match leak {
            Leak::Memory => (&[Measure::Anonymous], &[Measure::Resident]),
            Leak::Descriptor => (&[Measure::Descriptors], &[]),
            Leak::Disk => (&[Measure::Bytes, Measure::Files], &[]),
        };
        let grown = self.grown();
        let broken: usize = self.result.courses.iter().map(|part| part.broken.len()).sum();
        let other: Vec<&Measure> = grown.iter().filter(|grown| !must.contains(grown) && !may.contains(grown)).collect();
        match () {
            () if broken > 0 => self.verdict(),
            () if !must.iter().all(|must| grown.contains(must)) => {
                Err(format!("the leak of {leak:?} was not noticed; what grows: {grown:?}"))
            }
            () if !other.is_empty() => {
                Err(format!("the leak of {leak:?} was noticed, and this grows as well: {other:?}"))
            }
            () => Ok(()),
        }
    }
}

fn has_whole(judged: &[Evaluation], measure: Measure) -> bool {
    judged.iter().any(|judged| judged.measure == measure && judged.window == Window::Whole)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RunResult { seed, kernel, commit, date, .. } = &self.result;
        for (part, judged) in self.result.courses.iter().zip(&self.judged) {
            writeln!(f, "on {}, {:.1} min, {} processes", part.on, part.took_s / 60.0, part.ends.len())?;
            table(f, judged)?;
            let faults: Vec<String> = part.faults.iter().map(|(what, times)| format!("{what} {times}")).collect();
            writeln!(f, "what happened: {}; operations that went wrong: {}", faults.join(", "), part.struck)?;
            writeln!(f, "{:?}", part.counted)?;
            let PartResult { checked, refused, refusals, .. } = part;
            writeln!(f, "acknowledged batches looked for: {checked}; calls refused while something failed: {refused}")?;
            refusals.iter().try_for_each(|refusal| writeln!(f, "  {refusal}"))?;
            part.broken.iter().try_for_each(|broken| writeln!(f, "broken: {broken}"))?;
        }
        writeln!(f, "soak, seed {seed}, kernel {kernel}, commit {commit}, {date}")
    }
}

/// Prints each metric's trend for the whole part, for the process and the open period that grow most relative to the
/// tolerance, and for every window that grows.
fn table(f: &mut fmt::Formatter<'_>, judged: &[Evaluation]) -> fmt::Result {
    f.write_str(&header("measure | of | level | slope an hour | 99 % interval | comes to | may come to | grows"))?;
    for measure in MEASURES {
        for kind in 0..3 {
            let of = judged.iter().filter(|judged| judged.measure == measure && window_kind(judged.window) == kind);
            let of: Vec<&Evaluation> = of.collect();
            let share = |judged: &Evaluation| judged.slope.growth() / measure.tolerance(judged.slope.level);
            let worst = of.iter().copied().max_by(|one, other| share(one).total_cmp(&share(other)));
            let grown = of.iter().copied().filter(|judged| judged.grows);
            for judged in worst.filter(|worst| !worst.grows).into_iter().chain(grown) {
                line(f, judged, of.len())?;
            }
        }
    }
    Ok(())
}

fn window_kind(window: Window) -> u8 {
    match window {
        Window::Whole => 0,
        Window::Process(_) => 1,
        Window::Opening(_) => 2,
    }
}

fn line(f: &mut fmt::Formatter<'_>, judged: &Evaluation, count: usize) -> fmt::Result {
    let Evaluation { measure, window, slope, grows } = judged;
    let name = measure.name();
    let of = match window {
        Window::Whole => "the whole part".to_owned(),
        Window::Process(store_incarnation) => format!("process {store_incarnation}, the steepest of {count}"),
        Window::Opening(opening) => format!("opening {opening}, the steepest of {count}"),
    };
    let hourly = |per_s: f64| per_s * 3_600.0;
    let (level, per_hour, low, high) = (slope.level, hourly(slope.per_s), hourly(slope.low), hourly(slope.high));
    let (growth, tolerance) = (slope.growth(), measure.tolerance(slope.level));
    let grows = if *grows { "yes" } else { "no" };
    writeln!(
        f,
        "| {name} | {of} | {level:.0} | {per_hour:+.0} | {low:+.0} to {high:+.0} | {growth:+.1} | {tolerance:.0} | {grows} |"
    )
}

#[cfg(test)]
mod tests {
    use super::super::sample::Sample;
    use super::*;
    use strandline_tests::tiers::promise::{Broken, Promise};

    /// A part of 330 s in one process, that leaks.
    fn of(leak: Option<Leak>, broken: bool) -> Report {
        let sample = |at: u64| {
            let by = |of: Leak| if leak == Some(of) { at } else { 0 };
            Sample {
                at_s: at as f64,
                age_s: at as f64,
                open_s: at as f64,
                store_incarnation: 1,
                opening: 1,
                anonymous: (10 << 20) + (by(Leak::Memory) << 16),
                resident: (20 << 20) + (by(Leak::Memory) << 16),
                descriptors: 40 + by(Leak::Descriptor),
                threads: 20,
                bytes: (9 << 20) + (by(Leak::Disk) << 16),
                files: 90 + by(Leak::Disk),
            }
        };
        let broken = if broken { vec![Broken::new(Promise::Kept, "x")] } else { Vec::new() };
        let part = PartResult {
            samples: (0..330).map(sample).collect(),
            broken,
            on: "ext4".to_owned(),
            ..PartResult::default()
        };
        Report::new(RunResult { courses: vec![part], ..RunResult::default() })
    }

    #[test]
    fn only_a_run_without_growth_or_violations_passes() {
        assert_eq!(of(None, false).verdict(), Ok(()));
        assert!(of(None, true).verdict().is_err());
        assert_eq!(of(None, false).runs()[0].violations, 0);
        assert_eq!(of(None, true).runs()[0].violations, 1);
        assert!(Report::new(RunResult::default()).verdict().is_err(), "nothing was judged");
        let short = RunResult { courses: vec![PartResult::default()], ..RunResult::default() };
        assert!(Report::new(short).verdict().is_err(), "nothing was judged");
    }

    #[test]
    fn each_leak_fails_the_run_and_is_identified() {
        for leak in [Leak::Memory, Leak::Descriptor, Leak::Disk] {
            let report = of(Some(leak), false);
            assert!(report.verdict().is_err());
            assert_eq!(report.notices(leak), Ok(()));
            let other = if leak == Leak::Disk { Leak::Memory } else { Leak::Disk };
            assert!(report.notices(other).is_err());
            assert!(of(None, false).notices(leak).is_err());
            assert!(of(Some(leak), true).notices(leak).is_err(), "a broken promise is no leak");
        }
    }
}
