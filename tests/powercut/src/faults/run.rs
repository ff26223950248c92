//! Runs each case on a fresh in-memory copy of a store.

use super::fault::{Counts, FailureMode, Fault, Fired, KINDS, Repeat};
use super::job::{Job, JobResult, Task};
use super::model::Model;
use super::options::Options;
use super::plan::{Case, End, Plan};
use super::report::Report;
use super::served::FaultServer;
use super::tree::{Loss, Tree};
use crate::child::{self, ChildSpec, Outcome};
use crate::clock::Clock;
use crate::error::{RunError, system};
use crate::fuse;
use crate::job::format_violations;
use crate::shape::{Io, Shape, Sync};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use strandline_measure::Interrupt;
use strandline_testkit::Random;
use strandline_tests::tiers::promise::{Broken, Promise};
use tempfile::TempDir;

/// A job that runs longer than this is considered hung. It normally makes a few hundred calls in well under a second.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// The configurations: four with the journal, and three on the direct path.
const CONFIGS: [(Io, Sync); 7] = [
    (Io::Direct, Sync::Auto),
    (Io::Direct, Sync::Auto),
    (Io::Buffered, Sync::Auto),
    (Io::Buffered, Sync::Auto),
    (Io::Direct, Sync::Dsync),
    (Io::Direct, Sync::File),
    (Io::Buffered, Sync::File),
];

/// The number of fault-free runs per configuration that establish the minimum operation counts.
const DRY_RUNS: usize = 3;

/// The field order is the drop order: the server must unmount before its directory is removed.
pub(crate) struct Run<'a> {
    options: &'a Options,
    interrupt: Interrupt,
    report: Report,
    server: FaultServer,
    temp_dir: TempDir,
}

/// A store that was created without faults.
struct Base {
    shape: Shape,
    tree: Tree,
    models: Vec<Model>,
}

/// A job's result and the state of the file system afterwards.
struct JobOutput {
    result: JobResult,
    tree: Tree,
    counts: Counts,
    fired: Fired,
}

impl<'a> Run<'a> {
    /// Mounts the file system in a temporary directory. Fails without FUSE or permission to mount.
    pub(crate) fn new(options: &'a Options, interrupt: Interrupt) -> Result<Run<'a>, RunError> {
        let temp_dir = fuse::temp_dir().map_err(system("a temporary directory"))?;
        let point = temp_dir.path().join("mounted");
        std::fs::create_dir(&point).map_err(system("a directory to mount at"))?;
        let server = FaultServer::start(&point).map_err(system("mounting FUSE: this needs root"))?;
        let report = Report::new(options.seed.unwrap_or(1), options.sabotage);
        Ok(Run { options, interrupt, report, server, temp_dir })
    }

    /// Runs the requested cases. Violations are part of the report, not errors.
    pub(crate) fn run(mut self) -> Result<Report, RunError> {
        let since = Instant::now();
        let mut bases = Vec::new();
        let mut counts = Vec::new();
        for config in 0..CONFIGS.len() {
            let base = self.create(config)?;
            counts.push(self.count_operations(&base)?);
            bases.push(base);
        }
        let plan = Plan::new(self.seed(), &counts);
        let until = self.options.seconds.map(|seconds| since + Duration::from_secs(seconds));
        let (first, cases) = self.options.case.map_or((0, self.options.cases), |case| (case, 1));
        for number in first..first.saturating_add(cases) {
            let late = until.is_some_and(|until| Instant::now() >= until);
            if late || self.options.expect_violation && !self.report.violations.is_empty() {
                break;
            }
            let mut case = plan.case(number);
            case.fault.k = self.options.k.unwrap_or(case.fault.k);
            let base = &bases[case.config];
            self.case(&case, base)?;
        }
        self.report.took(since.elapsed().as_millis() as u64);
        Ok(self.report)
    }

    fn seed(&self) -> u64 {
        self.options.seed.unwrap_or(1)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join(name)
    }

    /// Runs a job on `tree` with `fault` armed.
    fn send(&self, shape: Shape, tree: Tree, fault: Option<Fault>, task: Task) -> Result<JobOutput, RunError> {
        self.interrupt.check().or(Err(RunError::Interrupted))?;
        let (root, clock, result_path) = (self.path("mounted/store"), self.path("clock"), self.path("answer"));
        self.server.start_serving(tree, fault, Some(Clock::create(&clock).map_err(system("the clock"))?));
        let (job, temp_dir) = (Job { root, clock, result_path, shape, task }, self.temp_dir.path());
        let release = || self.server.disarm();
        let (arguments, limit) = (&["faults"], HANG_TIMEOUT);
        let spec = ChildSpec { arguments, result_path: &job.result_path, temp_dir, limit, release: &release };
        let outcome = child::run::<JobResult>(&job, &spec, &self.interrupt);
        let (tree, counts, fired) = self.server.stop_serving();
        let result = match outcome? {
            Outcome::Finished(result) => result,
            Outcome::Died(why) => {
                JobResult { violations: vec![Broken::new(Promise::Survives, why)], ..JobResult::default() }
            }
        };
        Ok(JobOutput { result, tree, counts, fired })
    }

    fn create(&self, config: usize) -> Result<Base, RunError> {
        let ((io, sync), seed) = (CONFIGS[config], self.seed() * CONFIGS.len() as u64 + config as u64);
        let shape = Shape { io, sync, defect: None, mixes_features: false, seed };
        let JobOutput { result, tree, .. } = self.send(shape, Tree::default(), None, Task::Create)?;
        require_no_violation(&result, shape)?;
        Ok(Base { shape: Shape { defect: self.options.sabotage, ..shape }, tree, models: result.models })
    }

    /// The minimum number of operations of each kind in fault-free runs.
    fn count_operations(&self, base: &Base) -> Result<Counts, RunError> {
        let mut least = [u64::MAX; KINDS.len()];
        let shape = Shape { defect: None, ..base.shape };
        for _ in 0..DRY_RUNS {
            let models = base.models.clone();
            let task = Task::Load { models, once: true, drops: false, end: End::Close };
            let JobOutput { result, counts, .. } = self.send(shape, base.tree.clone(), None, task)?;
            require_no_violation(&result, shape)?;
            least.iter_mut().zip(counts).for_each(|(least, count)| *least = (*least).min(count));
        }
        Ok(least)
    }

    fn case(&mut self, case: &Case, base: &Base) -> Result<(), RunError> {
        let Case { fault, end, number, .. } = *case;
        let (once, drops) =
            (fault.times == Repeat::Once, matches!(fault.failure, FailureMode::DropsFile | FailureMode::DropsAll));
        let task = Task::Load { models: base.models.clone(), once, drops, end };
        let JobOutput { mut result, mut tree, fired, .. } =
            self.send(base.shape, base.tree.clone(), Some(fault), task)?;
        judge(&fault, &fired, &mut result);
        let mut random = Random::salted(self.seed(), 3_000 + number);
        match end {
            End::Close | End::Kill => {}
            End::PowerAll => tree.cut(Loss::All, &mut random),
            End::PowerSome => tree.cut(Loss::Some, &mut random),
        }
        let (mut models, mut checked) = (std::mem::take(&mut result.models), 0);
        for closes in [number.is_multiple_of(2), true] {
            if !result.violations.is_empty() {
                break;
            }
            let shape = Shape { defect: base.shape.defect, ..base.shape };
            let left = self.send(shape, tree.clone(), None, Task::Check { models, closes })?;
            result.violations = left.result.violations;
            checked += left.result.checked;
            (models, tree) = (left.result.models, left.tree);
            if !closes {
                tree.cut(Loss::All, &mut random);
            }
        }
        self.report.add(case, fired.times, &result, checked);
        if !result.violations.is_empty() {
            self.violated(case, base, &fired, &result);
        }
        Ok(())
    }

    fn violated(&mut self, case: &Case, base: &Base, fired: &Fired, result: &JobResult) {
        let Case { number, fault, end, .. } = case;
        let (seed, shape) = (self.seed(), base.shape);
        let (what, refusals) = (format_violations(&result.violations), result.refusals.join("\n  refused: "));
        let again = format!("strandline-powercut faults --seed {seed} --case {number} --k {}", fault.k);
        let first = fired.first.as_deref().unwrap_or("nothing");
        let text = format!(
            "case {number}, {fault}, struck {} times, first {first}; end {end:?}, {shape:?}:\n  {what}\n  refused: {refusals}\n  again: {again}",
            fired.times
        );
        eprintln!("violation: {text}");
        self.report.violations.push(text);
        self.report.broken.extend(result.violations.iter().map(|broken| broken.promise));
    }
}

/// Aborts the run if a fault-free job had a violation.
fn require_no_violation(result: &JobResult, shape: Shape) -> Result<(), RunError> {
    match result.violations.first() {
        None => Ok(()),
        Some(first) => Err(RunError::Workload(format!("{first} ({shape:?})"))),
    }
}

/// Adds the checks that need to know the fault, which the child does not: a harmless fault must cause no errors, and a
/// fault in one log must not affect an idle one.
fn judge(fault: &Fault, fired: &Fired, result: &mut JobResult) {
    if fault.is_harmless() && result.refused > 0 {
        let seen = format!("{} calls were refused for what harms nobody", result.refused);
        result.violations.push(Broken::new(Promise::GoesOn, seen));
    }
    let elsewhere = |path: &String| !path.contains("/manifest") && !path.contains("/strandline.");
    if let (Some(why), true) = (&result.quiet, fired.first.as_ref().is_some_and(elsewhere)) {
        let seen = format!("a log that was at rest when the fault struck is refused: {why}");
        result.violations.push(Broken::new(Promise::Apart, seen));
    }
}

#[cfg(test)]
mod tests {
    use super::super::fault::Kind;
    use super::*;
    use rustix::io::Errno;

    fn judged(failure: FailureMode, path: &str, result: JobResult) -> bool {
        let fault = Fault { kind: Kind::Write, k: 1, failure, times: Repeat::Once };
        let mut result = result;
        judge(&fault, &Fired { times: 1, first: Some(path.to_owned()) }, &mut result);
        result.violations.is_empty()
    }

    #[test]
    fn harmless_faults_stay_hidden_and_only_manifest_faults_affect_idle_logs() {
        let refused = || JobResult { refused: 1, ..JobResult::default() };
        assert!(judged(FailureMode::Torn(Errno::IO), "/store/a", refused()));
        assert!(
            !judged(FailureMode::Delay, "/store/a", refused())
                && judged(FailureMode::Delay, "/store/a", JobResult::default())
        );
        let quiet = || JobResult { quiet: Some(String::new()), ..JobResult::default() };
        assert!(
            judged(FailureMode::Torn(Errno::IO), "/store/manifest/a", quiet())
                && !judged(FailureMode::Torn(Errno::IO), "/store/rye-r0-s0/data", quiet())
        );
    }
}
