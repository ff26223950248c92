//! Benchmarks the store against baselines measured in the same run, and checks the results against
//! `bench/targets.toml`. The JSON report calls a baseline a `ceiling`.
#![forbid(unsafe_code)]

mod arrivals;
mod bottleneck;
mod confinement;
mod cores;
mod events;
mod html;
mod limits;
mod load_test;
mod metrics;
mod options;
mod output;
mod overview;
mod paced;
mod probe;
mod progress;
mod quick_text;
mod raw_baseline;
mod reference;
mod removal_chart;
mod report;
mod resources;
mod rounds;
mod scenario;
mod search;
mod subject;
mod supervisor;
mod table;
mod targets;
mod trace;
mod turnover;
mod workload;

use anyhow::{Result, ensure};
use confinement::Confinement;
use options::Options;
use output::print_line;
use report::Report;
use rounds::Outcome;
use scenario::{Scenario, quick};
use std::path::PathBuf;
use std::process::ExitCode;
use strandline_measure::{Interrupt, Load, describe, host, process, workdir};
use supervisor::Supervisor;
use targets::Targets;

/// A target was missed or inconclusive, and `--enforce` or `--p99` was given.
const EXIT_MISSED: u8 = 1;
/// A case failed, a signal cut the run short, or nothing could be measured.
const EXIT_FAILED: u8 = 2;
const DIRECTORY_PREFIX: &str = "strandline-bench-";

fn main() -> ExitCode {
    let options = Options::of(std::env::args_os());
    let done = match &options.part {
        Some(part) => scenario::Part::run(part).map(|()| ExitCode::SUCCESS),
        None if options.list => {
            print_line(list().trim_end());
            Ok(ExitCode::SUCCESS)
        }
        None => run(&options),
    };
    done.unwrap_or_else(|error| {
        let message = format!("strandline-bench: {}", describe(&error));
        output::print_error(if options.is_quick() { quick_text::wrapped(&message) } else { message });
        ExitCode::from(EXIT_FAILED)
    })
}

fn list() -> String {
    let mut text = String::new();
    for scenario in Scenario::ALL {
        let cases = scenario.cases(false).into_iter().map(|case| match scenario.is_core() {
            true if scenario.cases(true).contains(&case) => format!("{case} *"),
            _ => case.to_owned(),
        });
        let cases: Vec<String> = cases.collect();
        text += &format!("{:<24}{}\n{:24}cases: {}\n", scenario.name(), scenario.about(), "", cases.join("; "));
    }
    text + "\n* part of --suite\n"
}

fn run(options: &Options) -> Result<ExitCode> {
    process::raise_descriptor_limit();
    ensure!(options.json.as_ref() != Some(&options.html), "--json and --html name the same file");
    options.json.iter().chain(&options.svg).chain([&options.html]).try_for_each(|file| workdir::check_report(file))?;
    for path in workdir::leftovers(options.dir.as_deref(), DIRECTORY_PREFIX) {
        let warning = format!("warning: {} belongs to another run; if that was killed, remove it", path.display());
        print_line(if options.is_quick() { quick_text::wrapped(&warning) } else { warning });
    }
    let interrupt = Interrupt::listen_without_exit()?;
    if let Some(test) = &options.load_test {
        let passed = load_test::run(options, test, &interrupt)?;
        return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::from(EXIT_MISSED) });
    }
    let targets = Targets::load(&Scenario::ALL.map(Scenario::name))?;
    let scratch = workdir::create(options.dir.as_deref(), DIRECTORY_PREFIX, Some(options.allow_tmpfs))?;
    let is_quick = options.is_quick();
    let probe = if is_quick { probe::probe_briefly } else { probe::probe };
    let (mut host, resources) = probe(scratch.path())?;
    let announced_limits = limits::met().len();
    let confinement = Confinement::choose(options, scratch.path(), &resources, &mut host, &interrupt);
    let plan = options.plan();
    let jobs = Vec::from_iter(options.scenarios().into_iter().flat_map(|scenario| scenario.jobs(plan)));
    let cores = host.cores;
    let on_round = &|outcome: &Outcome| {
        // The conclusion comes last, after any warning.
        if is_quick && outcome.chart.case != quick::TARGET {
            quick_text::case(outcome, cores).iter().for_each(print_line);
        }
    };
    let supervisor = Supervisor { directory: scratch.path(), plan, resources, interrupt: &interrupt, on_round };
    for case in supervisor.shortages(&jobs).iter().filter(|_| !is_quick) {
        print_line(format_args!("{}: will not run: {}", case.name, case.reason));
    }
    let load = Load::watch();
    let mut results = supervisor.run(&jobs);
    host.cores_of_others = load.cores_of_others();
    // Remove it before writing the report, which may need the space.
    let removed = workdir::remove(scratch.path());
    results.check(&targets);
    let mut report = Report { limits: limits::met(), ..Report::new(host, host::commit(false), results, &targets) };
    report.confinement = Some(confinement);
    report.load_test = options.p99.and_then(|_| report.as_load_test());
    let written = output::write_reports(options, &report.to_json()?, &html::page(&report));
    let drawn = options.svg.iter().try_for_each(|file| workdir::write_report(file, &removal_chart::removal(&report)));
    if is_quick {
        if options.details {
            print_line(table::render(&report));
        }
        print_quick(&report, written.is_ok().then_some(&options.html), announced_limits);
        written.and(drawn).and(removed)?;
    } else {
        print(&report, options, announced_limits);
        written.and(drawn).and(removed)?;
        print_line(options.html.display());
    }
    Ok(verdict(&report, options.enforce))
}

/// Ends the default run, whose rows are already printed.
fn print_quick(report: &Report, html: Option<&PathBuf>, announced_limits: usize) {
    let mut notes = Vec::from_iter(report.limits[announced_limits..].iter().map(ToString::to_string));
    notes.extend(report.host.warnings().iter().map(|warning| format!("warning: {warning}")));
    // All cases are one job, and so share their reason.
    if let Some(case) = report.skipped.iter().chain(&report.failed).chain(&report.interrupted).next() {
        notes.push(format!("The run is incomplete: {}.", case.reason));
    }
    for note in notes {
        print_line(quick_text::wrapped(&note));
    }
    if let Some(file) = html {
        print_line(format_args!("Report: {}", file.display()));
    }
    if let Some(conclusion) = report.quick.iter().find(|outcome| outcome.chart.case == quick::TARGET) {
        quick_text::case(conclusion, report.host.cores).iter().for_each(print_line);
    }
}

fn print(report: &Report, options: &Options, announced_limits: usize) {
    let details = if options.shows_details() { table::render(report) } else { String::new() };
    report.broker_day_curve().iter().flat_map(|curve| &curve.points).for_each(print_line);
    print_line(table::overview(report) + &details + &table::summary(report) + &table::raw_limits(report));
    report.limits[announced_limits..].iter().for_each(print_line);
    if let Some(text) = report.confinement_text() {
        print_line(text);
    }
    report.gaps().iter().for_each(print_line);
    // The warning of a debug build came before the run.
    let warnings = report.host.warnings().into_iter().filter(|_| report.host.optimised);
    warnings.for_each(|warning| print_line(format_args!("warning: {warning}")));
    match report.results.is_empty() {
        true => print_line("nothing was measured"),
        false => print_line(report.tally()),
    }
}

fn verdict(report: &Report, enforce: bool) -> ExitCode {
    let is_complete = report.failed.is_empty() && report.interrupted.is_empty();
    let unmet = report.missed().chain(report.inconclusive()).count();
    let is_missed = enforce && (unmet > 0 || !report.skipped.is_empty());
    if is_complete && (is_missed || report.load_test.as_ref().is_some_and(|test| !test.passed())) {
        ExitCode::from(EXIT_MISSED)
    } else if is_complete && !report.results.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_FAILED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn a_missed_target_ends_with_1_only_when_enforced() {
        let report = report::tests::example();
        assert_eq!(verdict(&report, true), ExitCode::from(1));
        assert_eq!(verdict(&report, false), ExitCode::SUCCESS);
        let mut met = report;
        met.results.retain(|row| row.met != Some(false));
        assert_eq!(verdict(&met, true), ExitCode::SUCCESS);
    }

    #[test]
    fn an_inconclusive_trial_ends_with_1_when_enforced_or_with_a_p99_target() {
        assert_eq!(verdict(&report::tests::paused_day(2_500.0, 2.0, 0.0), true), ExitCode::SUCCESS);
        let mut report = report::tests::paused_day(2_500.0, 36.0, 0.0);
        assert_eq!(verdict(&report, false), ExitCode::SUCCESS);
        assert_eq!(verdict(&report, true), ExitCode::from(1));
        report.load_test = report.as_load_test();
        assert_eq!(verdict(&report, false), ExitCode::from(1));
        assert_eq!(serde_json::to_value(&report).expect("json")["variants"][0]["inconclusive"], true);
    }

    #[test]
    fn the_list_names_the_scenarios_and_their_cases() {
        assert!(Options::parse_from(["bench", "--list"]).list);
        let text = list();
        for name in ["append-latency", "recovery", "removal", "governed", "orphans", "10000 directories"] {
            assert!(text.contains(name), "{name} is missing: {text}");
        }
    }

    #[test]
    fn an_unknown_flag_is_rejected() {
        let error = Options::try_parse_from(["bench", "--no-such-thing"]).expect_err("an unknown flag");
        assert_eq!(error.exit_code(), 2);
        assert!(error.use_stderr() && error.to_string().contains("--no-such-thing"));
    }
}
