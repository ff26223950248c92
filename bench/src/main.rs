//! Benchmarks the store against baselines measured in the same run, and checks the results against
//! `bench/targets.toml`. The JSON report and the code call a baseline a `ceiling`.
#![forbid(unsafe_code)]

mod ceiling;
mod html;
mod load_test;
mod metrics;
mod options;
mod overview;
mod paced;
mod progress;
mod reference;
mod report;
mod rounds;
mod scenario;
mod subject;
mod table;
mod targets;
mod trace;
mod turnover;
mod workload;

use anyhow::{Context as _, Result};
use clap::Parser;
use options::Options;
use progress::Progress;
use report::Report;
use rounds::Outcome;
use scenario::{Context, Scenario};
use std::path::Path;
use std::process::ExitCode;
use strandline_measure::host::{self, Host};
use strandline_measure::{Interrupt, Load, process, workdir};
use subject::Subject;
use targets::Targets;

/// A target was missed and `--enforce` was given.
const EXIT_MISSED: u8 = 1;
/// There is no report.
const EXIT_FAILED: u8 = 2;

fn main() -> ExitCode {
    let options = Options::parse();
    let done = match &options.part {
        Some(part) => scenario::Part::run(part).map(|()| ExitCode::SUCCESS),
        None if options.list => {
            print!("{}", list());
            Ok(ExitCode::SUCCESS)
        }
        None => run(&options),
    };
    done.unwrap_or_else(|error| {
        eprintln!("strandline-bench: {}", strandline_measure::describe(&error));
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
    text + "\n* part of the default run\n"
}

fn run(options: &Options) -> Result<ExitCode> {
    process::raise_descriptor_limit();
    options.json.iter().chain([&options.html]).try_for_each(|file| workdir::check_report(file))?;
    if let Some(test) = &options.load_test {
        return Ok(if load_test::run(options, test)? { ExitCode::SUCCESS } else { ExitCode::from(EXIT_MISSED) });
    }
    let mut targets = Targets::load(&Scenario::ALL.map(Scenario::name))?;
    let interrupt = Interrupt::listen()?;
    let place = workdir::create(options.dir.as_deref(), "strandline-bench-", Some(options.allow_tmpfs))?;
    let mut host = Host { capabilities: probe(place.path())?, ..Host::probe(place.path()) };
    println!("{}", host.summary());
    let load = Load::watch();
    let measured = measure(options, place.path(), &interrupt);
    host.cores_of_others = load.cores_of_others();
    let removed = place.close().context("cannot remove the working directory");
    let measured = measured?;
    for scenario in options.scenarios() {
        let skipped =
            measured.iter().filter(|outcome| outcome.skipped.is_some() && outcome.chart.scenario == scenario.name());
        let planned = scenario.cases(options.plan().core);
        let unplanned = scenario.cases(false).into_iter().filter(|case| !planned.contains(case));
        skipped.for_each(|outcome| targets.remove(scenario.name(), &outcome.chart.case));
        unplanned.for_each(|case| targets.remove(scenario.name(), case));
    }
    let ran: Vec<_> = options.scenarios().into_iter().map(Scenario::name).collect();
    targets.all_produced(&ran, measured.iter().flat_map(|outcome| &outcome.measurements))?;
    let report = Report::new(host, host::commit(false), measured, &targets);
    print!("{}", table::overview(&report));
    if options.shows_details() {
        print!("{}", table::render(&report));
    }
    print!("{}{}", table::summary(&report), table::raw_limits(&report));
    if let Some(file) = &options.json {
        workdir::write_report(file, &report.to_json()?)?;
    }
    workdir::write_report(&options.html, &html::page(&report))?;
    removed?;
    let verdict = verdict(&report, options.enforce);
    println!("{}", options.html.display());
    Ok(verdict)
}

/// Opens a store only to hear what it found out about the host.
fn probe(directory: &Path) -> Result<serde_json::Value> {
    let subject = Subject::open(subject::config(&directory.join("probe")))?;
    let capabilities = subject.capabilities();
    subject.close()?;
    Ok(capabilities)
}

fn measure(options: &Options, directory: &Path, interrupt: &Interrupt) -> Result<Vec<Outcome>> {
    let (plan, scenarios) = (options.plan(), options.scenarios());
    let progress = Progress::over(scenarios.iter().map(|scenario| scenario.steps(plan)).sum());
    let mut measured = Vec::new();
    for scenario in scenarios {
        let context = Context { scenario, directory, plan, progress: &progress, interrupt };
        measured.extend(scenario.run(&context).context(scenario.name())?);
    }
    progress.end();
    Ok(measured)
}

/// Says how many targets were met; the exit code tells it too when that is asked for.
fn verdict(report: &Report, enforce: bool) -> ExitCode {
    let (aimed, missed) = (report.aimed(), report.missed().count());
    // The rest was said before the run.
    report
        .host
        .warnings()
        .iter()
        .filter(|_| report.host.optimised)
        .for_each(|warning| println!("\nwarning: {warning}"));
    println!("\n{} of {aimed} targets met", aimed - missed);
    if enforce && (missed > 0 || !report.skipped.is_empty()) { ExitCode::from(EXIT_MISSED) } else { ExitCode::SUCCESS }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn the_list_names_the_scenarios_and_their_cases() {
        assert!(Options::parse_from(["bench", "--list"]).list);
        let text = list();
        for name in ["append-latency", "recovery", "sweep-under-load", "governed", "fallback", "empty pool"] {
            assert!(text.contains(name), "{name} is missing: {text}");
        }
    }

    #[test]
    fn what_is_no_option_is_refused() {
        let error = Options::try_parse_from(["bench", "--no-such-thing"]).expect_err("an unknown flag");
        assert_eq!(error.exit_code(), 2);
        assert!(error.use_stderr() && error.to_string().contains("--no-such-thing"));
    }

    #[test]
    fn a_case_that_does_not_fit_is_reported_and_fails_enforcement() {
        let directory = tempfile::tempdir().expect("a directory");
        let (json, html) = (directory.path().join("json"), directory.path().join("html"));
        let mut options = Options::parse_from(
            "bench --scenario partitions --min-payload-mib 4000000000 --enforce --allow-tmpfs".split(' '),
        );
        (options.dir, options.json, options.html) = (Some(directory.path().into()), Some(json.clone()), html.clone());
        assert_eq!(run(&options).expect("a report"), ExitCode::from(EXIT_MISSED));
        for report in [json, html] {
            let text = std::fs::read_to_string(report).expect("a report");
            assert_eq!(text.matches("of the free space").count(), Scenario::Partitions.cases(false).len(), "{text}");
        }
    }
}
