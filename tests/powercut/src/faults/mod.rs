//! File system fault injection under a store that uses real io_uring. An in-memory FUSE file system counts operations
//! and fails the k-th one of a kind while the store runs a script. The fault is then lifted, another process opens the
//! store, and all acknowledged data must be present.

pub(crate) mod fault;
mod inspect;
mod job;
mod load;
pub(crate) mod model;
mod options;
mod plan;
mod report;
mod run;
pub(crate) mod served;
mod session;
pub(crate) mod tree;

pub(crate) use options::Options;

use crate::controls::{expected_violations, judge};
use crate::error::{RunError, system};
use crate::{keep_record, next_seed, report_verdict};
use std::collections::BTreeSet;
use std::path::Path;
use strandline_measure::Interrupt;
use strandline_tests::tiers::controls::Tier;
use strandline_tests::tiers::promise::Promise;

/// Runs the cases, and returns whether the test passed.
pub(crate) fn run(options: &Options) -> Result<bool, RunError> {
    let seed = options.seed.unwrap_or_else(|| next_seed(options.record.as_deref(), report::TIER, report::FILE_SYSTEM));
    let options = &Options { seed: Some(seed), ..options.clone() };
    let report =
        run::Run::new(options, Interrupt::listen_without_exit().map_err(system("installing signal handlers"))?)?
            .run()?;
    print!("{report}");
    println!("{}", serde_json::to_string(&report).map_err(|error| system("the report")(error.into()))?);
    keep_record(options.record.as_deref(), &report.run());
    let verdict = match options.expect_violation {
        true => expected_violations(options.sabotage, Tier::T5Below)
            .and_then(|expected_violations| judge(expected_violations, &report.broken)),
        false => report.verdict(),
    };
    Ok(report_verdict(verdict))
}

/// Runs the cases of a negative control. Returns the violated guarantees and the number of cases run.
pub(crate) fn broken(options: &Options, interrupt: Interrupt) -> Result<(BTreeSet<Promise>, u64), RunError> {
    let report = run::Run::new(options, interrupt)?.run()?;
    let cases = report.cases();
    Ok((report.broken, cases))
}

/// The entry point of a child process.
pub(crate) fn run_job(file: &Path) -> Result<(), RunError> {
    job::run_job(file)
}
