//! A job is a set of a scenario's cases that are measured together, in one process.

use super::*;
use crate::resources::Needs;
use crate::rounds::Outcome;
use anyhow::Result;

type Run = Box<dyn Fn(&Context<'_>) -> Result<Vec<Outcome>>>;

/// For each job, the names of its cases and the function that measures them.
type Definition = Vec<(Vec<&'static str>, Run)>;

pub(crate) struct Job {
    pub scenario: Scenario,
    /// Its position among the scenario's jobs.
    pub index: usize,
    pub cases: Vec<&'static str>,
    pub needs: Needs,
    run: Run,
}

impl Job {
    pub(crate) fn run(&self, context: &Context<'_>) -> Result<Vec<Outcome>> {
        (self.run)(context)
    }

    /// Steps of progress: one per case and round.
    pub(crate) fn steps(&self, plan: Plan) -> u64 {
        self.cases.len() as u64 * u64::from(self.scenario.rounds(plan))
    }
}

/// One job that measures several cases together.
fn joint<const N: usize>(
    cases: [&'static str; N],
    run: impl Fn(&Context<'_>) -> Result<Vec<Outcome>> + 'static,
) -> Definition {
    vec![(cases.into(), Box::new(run))]
}

/// One job with a single case.
fn one(name: &'static str, run: impl Fn(&Context<'_>) -> Result<Outcome> + 'static) -> Definition {
    joint([name], move |context| Ok(vec![run(context)?]))
}

/// A separate job for each case.
fn each<T: Copy + 'static>(
    cases: &[(&'static str, T)],
    run: fn(&Context<'_>, &str, T) -> Result<Outcome>,
) -> Definition {
    cases.iter().flat_map(|&(name, case)| one(name, move |context| run(context, name, case))).collect()
}

impl Scenario {
    /// The names of its cases. With `core`, only those of the suite.
    pub(crate) fn cases(self, core: bool) -> Vec<&'static str> {
        self.definition(core).into_iter().flat_map(|(cases, _)| cases).collect()
    }

    pub(crate) fn jobs(self, plan: Plan) -> Vec<Job> {
        let job = |(index, (cases, run)): (usize, (Vec<_>, Run))| Job {
            scenario: self,
            index,
            needs: needs::of(self, cases[0], plan),
            cases,
            run,
        };
        self.definition(plan.core).into_iter().enumerate().map(job).collect()
    }

    fn definition(self, core: bool) -> Definition {
        use Scenario::*;
        match self {
            AppendLatency => each(&append_latency::CASES, append_latency::run),
            AppendThroughput => each(&append_throughput::CASES, append_throughput::run),
            Bandwidth => each(&bandwidth::CASES, bandwidth::run),
            LoadCurve => joint(load_curve::CASES.map(|case| case.0), load_curve::run),
            ManyLogs => each(&many_logs::CASES[if core { 3 } else { 0 }..], many_logs::run),
            Partitions => each(&Vec::from_iter(partitions::cases(core)), partitions::run),
            ReadCold => joint(read_cold::CASES.map(|case| case.0), read_cold::run),
            ReadTail => one(read_tail::CASE, read_tail::run),
            Mixed => joint(mixed::CASES, mixed::run),
            Recovery => one(recovery::CASE, recovery::run),
            Replay => one(replay::CASE, replay::run),
            CreateLogs => each(&create_logs::CASES, create_logs::run),
            Idle => one(idle::CASE, idle::run),
            ExpireMany => one(expire_many::CASE, expire_many::run),
            SteadyState => each(&steady_state::CASES, steady_state::run),
            Orphans => {
                let cases = [one(orphans::CASE, orphans::run), one(orphans::CASE_UNDER_LOAD, orphans::run_under_load)];
                cases.into_iter().flatten().collect()
            }
            Removal => joint(removal::CASES, removal::run),
            BrokerDay => one(broker_day::CASE, broker_day::run),
            Quick => joint(quick::CASES, quick::run),
        }
    }
}
