//! Compares Strandline with other engines: durable appends, and with `calls` everything else. See docs/benchmarks.md.
#![forbid(unsafe_code)]

mod calls;
mod curve;
mod engine;
mod host;
mod loop_drive;
mod matrix;
mod options;
mod part;
mod producing;
mod ratios;
mod report;
mod rounds;
mod smooth_drive;
mod syncs;
mod verdict;
mod workload;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use engine::Kind;
use host::Host;
use loop_drive::{FileSystem, LoopDrive};
use options::{Action, Options};
use report::Report;
use smooth_drive::SmoothDrive;
use std::path::Path;
use std::process::ExitCode;
use strandline_measure::partitions::Skipped;
use strandline_measure::{Interrupt, Load, process, workdir};
use workload::{Layout, WORKLOADS};

const SMOOTH_GIB: usize = 12;

fn main() -> ExitCode {
    let options = Options::parse();
    let done = match &options.action {
        Some(Action::Calls(calls)) => on_drive(&options, |parent, interrupt| calls::run(calls, parent, interrupt)),
        Some(Action::CallsPart { request }) => calls::part::run(request),
        Some(Action::Part { part }) => part::run(part),
        Some(Action::Syncs { appends, unsynced }) => {
            on_drive(&options, |parent, interrupt| count_syncs(&options, parent, interrupt, *appends, *unsynced))
        }
        Some(Action::SmoothDrive { speed, file_system, gib }) => smooth_drive::serve(*speed, *file_system, *gib),
        None => run(&options),
    };
    strandline_measure::runner::exit("strandline-peers", done)
}

/// Runs `work` in the chosen directory, or on the chosen drive in memory.
fn on_drive(options: &Options, work: impl FnOnce(Option<&Path>, &Interrupt) -> Result<()>) -> Result<()> {
    process::raise_descriptor_limit();
    // First, so that Ctrl-C leaves nothing mounted.
    let interrupt = Interrupt::listen()?;
    let fast = (options.fast || options.capped).then(|| LoopDrive::fast(options.capped)).transpose()?;
    let smooth = options.smooth.map(|speed| SmoothDrive::mount(speed, FileSystem::Xfs, SMOOTH_GIB)).transpose()?;
    let parent = fast.as_ref().map(LoopDrive::path).or(options.dir.clone());
    work(smooth.as_ref().map(SmoothDrive::path).or(parent.as_deref()), &interrupt)
}

fn count_syncs(
    options: &Options,
    parent: Option<&Path>,
    interrupt: &Interrupt,
    appends: u64,
    unsynced: bool,
) -> Result<()> {
    let scratch = workdir::create(parent, "strandline-peers-", None)?;
    let kinds = options.engines();
    let found = match unsynced {
        false => syncs::check(scratch.path(), &kinds, appends, interrupt),
        true => {
            let supported = kinds.into_iter().filter(|kind| kind.can_be_unsynced());
            supported.map(|kind| syncs::check_engine(scratch.path(), kind, appends, false)).collect()
        }
    };
    scratch.close().context("cannot remove the working directory")?;
    let found = found?;
    print!("{}", report::durability_table(&found));
    found.iter().filter(|_| unsynced).try_for_each(syncs::CheckResult::ensure_not_durable)
}

fn run(options: &Options) -> Result<()> {
    let names: Vec<&str> = WORKLOADS.iter().map(|workload| workload.name.as_str()).collect();
    if let Some(text) = options.workload.iter().find(|text| !names.iter().any(|name| name.contains(*text))) {
        bail!("no workload name contains {text:?}; the workloads are:\n  {}", names.join("\n  "));
    }
    on_drive(options, |parent, interrupt| {
        let scratch = workdir::create(parent, "strandline-peers-", None)?;
        let done = if !options.matrix.is_empty() {
            run_matrix(options, scratch.path(), interrupt)
        } else if options.loads().is_empty() {
            run_workloads(options, scratch.path(), interrupt)
        } else {
            run_curve(options, scratch.path(), interrupt)
        };
        done.and(scratch.close().context("cannot remove the working directory"))
    })
}

/// Checks that Strandline and raft-engine sync before they acknowledge.
fn ensure_durable(options: &Options, scratch: &Path, interrupt: &Interrupt) -> Result<()> {
    if !options.unchecked {
        for found in syncs::check(scratch, &curve::ENGINES, options.appends(), interrupt)? {
            ensure!(found.is_durable, "{} acknowledges appends before they are durable", found.engine);
        }
    }
    Ok(())
}

/// Prints and saves the rows after each drive, so that an interrupted run keeps them.
fn run_matrix(options: &Options, scratch: &Path, interrupt: &Interrupt) -> Result<()> {
    let drives = matrix::select(&options.matrix)?;
    ensure_durable(options, scratch, interrupt)?;
    let plan = options.plan();
    let mut report = matrix::Report::new(Host::probe(scratch), command(), plan);
    let mut printed = 0;
    for drive in drives {
        let cells = matrix::run(&drive, plan, scratch, interrupt);
        interrupt.check()?;
        report.cells.extend(cells?);
        let markdown = report.markdown();
        print!("{}", &markdown[printed..]);
        printed = markdown.len();
        write(options.markdown.as_deref(), &markdown)?;
        write(options.json.as_deref(), &serde_json::to_string_pretty(&report)?)?;
    }
    let misses = report.cells.iter().filter(|cell| !cell.is_met).count();
    ensure!(misses == 0 || plan.small, "auto missed a target in {misses} of {} cells", report.cells.len());
    Ok(())
}

fn run_curve(options: &Options, scratch: &Path, interrupt: &Interrupt) -> Result<()> {
    let mut host = Host::probe(scratch);
    let load = Load::watch();
    ensure_durable(options, scratch, interrupt)?;
    let plan = options.plan();
    let curve = curve::run(&options.loads(), plan, scratch, interrupt);
    interrupt.check()?; // Ctrl-C stops the engines too, which causes other errors.
    host.machine.cores_of_others = load.cores_of_others();
    let drive = match options.smooth {
        Some(speed) => format!("Simulated drive: {}", speed.describe()),
        None => format!("Drive: {}", host.machine.mount.device),
    };
    let window_s = plan.window.as_secs_f64();
    let report = curve::Report { host, command: command(), drive, window_s, rounds: plan.rounds, curve: curve? };
    publish(options, &report, &report.markdown(), &report.chart())
}

fn run_workloads(options: &Options, scratch: &Path, interrupt: &Interrupt) -> Result<()> {
    let mut host = Host::probe(scratch);
    let load = Load::watch();
    let (syncs, rows, skipped) = measure(options, scratch, interrupt)?;
    host.machine.cores_of_others = load.cores_of_others();
    let plan = options.plan();
    let report = Report::new(host, command(), (plan.window.as_secs_f64(), plan.rounds), syncs, rows);
    let mut report = Report { skipped, ..report };
    let excluded = Report::excluded(report.syncs.as_deref());
    report.verdicts.extend(verdict::judge_appends(&report.rows, &excluded, options.fast));
    publish(options, &report, &report.markdown(), &report.chart())
}

fn publish(options: &Options, report: &impl serde::Serialize, markdown: &str, svg: &str) -> Result<()> {
    print!("{markdown}");
    write(options.markdown.as_deref(), markdown)?;
    write(options.json.as_deref(), &serde_json::to_string_pretty(report)?)?;
    write(options.svg.as_deref(), svg)
}

type Measured = (Option<Vec<syncs::CheckResult>>, Vec<rounds::Row>, Vec<Skipped>);

fn measure(options: &Options, scratch: &Path, interrupt: &Interrupt) -> Result<Measured> {
    let kinds: Vec<Kind> = options.engines();
    let syncs = match options.unchecked {
        true => None,
        false => Some(syncs::check(scratch, &kinds, options.appends(), interrupt)?),
    };
    let (mut rows, mut skipped) = (Vec::new(), Vec::new());
    for workload in WORKLOADS.iter().filter(|workload| options.workload.iter().any(|text| workload.name.contains(text)))
    {
        let able: Vec<Kind> = kinds.iter().copied().filter(|kind| workload.runs_on(*kind)).collect();
        if !able.is_empty() {
            let measured = rounds::run(workload, &able, options.plan(), scratch, interrupt);
            interrupt.check()?;
            match (measured, workload.layout) {
                // A smoke run is a functional check, so there an error is fatal.
                (Err(error), Layout::Partitions(_)) if !options.plan().small => {
                    skipped.push(Skipped::new(workload.name.clone(), &error))
                }
                (measured, _) => rows.extend(measured?),
            }
        }
    }
    Ok((syncs, rows, skipped))
}

/// The command line of this run, without local paths.
fn command() -> String {
    let mut arguments = std::env::args().skip(1);
    let mut shown = vec!["strandline-peers".to_owned()];
    while let Some(argument) = arguments.next() {
        // The working directory and output files do not belong in a published report.
        if ["--dir", "--json", "--svg", "--markdown"].contains(&argument.as_str()) {
            arguments.next();
        } else {
            shown.push(argument);
        }
    }
    shown.join(" ")
}

fn write(file: Option<&Path>, text: &str) -> Result<()> {
    file.map_or(Ok(()), |file| workdir::write_report(file, text))
}
