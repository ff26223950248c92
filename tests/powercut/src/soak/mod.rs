//! The soak test runs a store in a child process under a broker-like load for minutes or hours, with faults, pauses,
//! kills and restarts. Memory, descriptors, threads and disk use are sampled each second and must not grow, and
//! acknowledged data must survive. A run has two parts: one on disk, and one on an in-memory FUSE file system that can
//! inject faults.

mod admin_load;
mod backend;
mod leak;
mod ledger;
mod options;
mod part;
mod plan;
mod plot;
mod protocol;
mod reader;
mod report;
mod reporter;
mod results;
mod role;
mod sample;
mod slope;
mod store_process;
mod tables;
mod workload;
mod writer;

pub(crate) use options::Options;

use crate::error::{RunError, system};
use crate::job::{load, save};
use crate::{keep_record, next_seed, report_verdict};
use backend::Backend;
use options::On;
use part::Part;
use report::Report;
use results::RunResult;
use std::path::Path;
use std::time::Duration;
use strandline_measure::Interrupt;
use strandline_tests::record::{Host, Run};

/// Runs the soak test, and returns whether it passed.
pub(crate) fn run(options: &Options) -> Result<bool, RunError> {
    let report = Report::new(match &options.again {
        Some(samples) => load(samples).map_err(system("reading samples"))?,
        None => run_parts(options)?,
    });
    print!("{report}");
    if let Some(samples) = &options.samples {
        save(samples, report.result()).map_err(system("keeping samples"))?;
    }
    if let Some(plot) = &options.plot {
        std::fs::write(plot, plot::draw(report.result())).map_err(system("the plot"))?;
    }
    for run in report.runs() {
        keep_record(options.record.as_deref(), &run);
    }
    Ok(report_verdict(match options.sabotage.filter(|_| options.expect_violation) {
        Some(leak) => report.notices(leak),
        None => report.verdict(),
    }))
}

/// Runs the parts in order, and stops after a violation.
fn run_parts(options: &Options) -> Result<RunResult, RunError> {
    let seed = options.seed.unwrap_or_else(|| next_seed(options.record.as_deref(), report::TIER, "fuse"));
    let backends: &[fn() -> Result<Backend, RunError>] = match options.on {
        On::Disk => &[Backend::disk],
        On::Fuse => &[Backend::fuse],
        On::Both => &[Backend::disk, Backend::fuse],
    };
    let (interrupt, duration) = (
        Interrupt::listen_without_exit().map_err(system("installing signal handlers"))?,
        Duration::from_secs_f64(options.minutes.max(0.0) * 60.0),
    );
    let mut result = RunResult { seed, ..RunResult::default() };
    for backend in backends {
        let duration = duration / backends.len() as u32;
        let part = Part::new(backend()?, (seed, duration), options, interrupt.clone());
        result.courses.push(part.run()?);
        if result.courses.iter().any(|part| !part.broken.is_empty()) {
            break;
        }
    }
    let Run { date, kernel, commit, .. } = Run::ended(report::TIER, (seed, seed + 1), Host::probe("fuse"));
    Ok(RunResult { kernel, commit, date, ..result })
}

/// The entry point of a child process.
pub(crate) fn run_job(file: &Path) -> Result<(), RunError> {
    workload::run(file)
}
