//! A user's own load test: does this workload meet a p99 target, and up to which rate?

mod report;

use crate::confinement::Confinement;
use crate::limits;
use crate::options::Options;
use crate::options::load_test::LoadTest;
use crate::output::{print_line, write_reports};
use crate::paced::Schedule;
use crate::probe::probe;
use crate::raw_baseline::{APPEND_FILE_BYTES, AppendBaseline};
use crate::resources::Needs;
use crate::search::{Point, Variant, bisect};
use crate::subject::Subject;
use crate::workload::Workload;
use anyhow::{Result, bail};
use report::{RawDisk, Report};
use std::path::Path;
use std::time::Duration;
use strandline_disk::BLOCK;
use strandline_measure::partitions::{ensure_fits, wait_for_writes};
use strandline_measure::{Interrupt, describe, noise, workdir};
use strandline_settings::settings::Settings;

/// The resources needed before the trials, each of which checks the space for its own payload.
const NEEDS: Needs = Needs::mib(512, 200);

/// Returns whether the test passed for every variant. After an error or a signal, the report has the finished trials.
pub(crate) fn run(options: &Options, test: &LoadTest, interrupt: &Interrupt) -> Result<bool> {
    let time = options.plan().time;
    let scratch = workdir::create(options.dir.as_deref(), crate::DIRECTORY_PREFIX, Some(options.allow_tmpfs))?;
    let root = scratch.path().join("store");
    let environment = Vec::from_iter(std::env::vars_os());
    let mut variants = test.variants(&root, time, &environment)?;
    ensure_fits(scratch.path(), u64::from(test.rate.unwrap_or(0)).saturating_mul(test.record_bytes * time.as_secs()))?;
    let (mut host, resources) = probe(scratch.path())?;
    let announced_limits = limits::met().len();
    if let Some(shortage) = resources.shortage(NEEDS) {
        bail!("the load test {shortage}");
    }
    let confinement = Confinement::choose(options, scratch.path(), &resources, &mut host, interrupt);
    if confinement.is_kept() {
        // The default number of shards depends on the cores.
        variants = test.variants(&root, time, &environment)?;
    }
    let mut report = Report::new(host, test);
    report.confinement = Some(confinement);
    let mut errors = Vec::new();
    for (name, settings) in variants {
        let mut variant = Variant { name, ..Variant::default() };
        let measured = interrupt.check().and_then(|()| measure(test, &mut variant, &settings, time, interrupt));
        variant.points.sort_by(|one, other| one.rate.total_cmp(&other.rate));
        variant.error = measured.as_ref().err().map(describe);
        report.variants.push(variant);
        errors.extend(measured.and(workdir::remove(&root)).err());
    }
    if let Some(rate) = report.failed_rate() {
        match measure_raw_disk(test, &scratch.path().join("raw"), rate, time, interrupt) {
            Ok(raw_disk) => report.raw_disk = Some(raw_disk),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(workdir::remove(scratch.path()).err());
    report.limits = limits::met();
    let written = write_reports(options, &serde_json::to_string_pretty(&report)?, &report.page());
    report.limits[announced_limits..].iter().for_each(print_line);
    print_line(format_args!("\n{}", report.to_string().trim_end()));
    written?;
    print_line(options.html.display());
    errors.into_iter().next().map_or(Ok(report.variants.iter().all(|variant| variant.passed)), Err)
}

/// Adds each trial to `variant` as it ends.
fn measure(
    test: &LoadTest,
    variant: &mut Variant,
    settings: &Settings,
    time: Duration,
    interrupt: &Interrupt,
) -> Result<()> {
    let (subject, config) = (Subject::open_many(settings.options(), test.logs as usize)?, &settings.config);
    test.retention.iter().try_for_each(|policy| subject.bind("bench", policy))?;
    // Every trial has to include retention passes.
    let mut schedule = settings.schedule();
    schedule.retention.interval = schedule.retention.interval.min(time / 3);
    let sweeper = subject.sweeper(schedule)?;
    let load = Workload {
        logs: subject.logs(),
        value: noise(test.record_bytes as usize),
        batch_records: test.batch_records,
        interrupt,
    };
    let depth = (config.outstanding_max.min(config.outstanding_bytes_max / test.batch_bytes() as usize) / 4).max(1);
    load.peak(depth, time / 6)?;
    wait_for_writes(interrupt)?;
    let peak = load.peak(depth, time / 3)?;
    let mut meets_target = |rate: f64| {
        ensure_fits(&config.root, (rate * time.as_secs_f64()) as u64 * test.record_bytes)?;
        wait_for_writes(interrupt)?;
        let point = Point::new(rate, &load.run(rate, test.consumers.into(), time)?, test.p99, time);
        print_line(format_args!("{}: {point}", variant.name));
        if variant.points.is_empty() && test.rate.is_some() {
            variant.at_rate = Some(point);
        }
        if point.holds() {
            variant.highest_rate = Some(rate); // The search only goes up from a rate that passes.
        }
        variant.points.push(point);
        Ok(point.holds())
    };
    let given = test.rate.map(|rate| meets_target(rate.into()).map(|passed| (rate.into(), passed))).transpose()?;
    let lowest = crate::options::load_test::BATCHES_MIN * f64::from(test.batch_records) / time.as_secs_f64();
    let highest_rate = bisect(given, lowest..peak, meets_target)?;
    let expired_segments = sweeper.retention().metrics().counts.expired.values().map(|expired| expired.segments).sum();
    drop(sweeper);
    subject.close()?;
    variant.passed = given.map_or(highest_rate.is_some(), |(_, passed)| passed);
    variant.expired_segments = test.retention.as_ref().map(|_| expired_segments);
    Ok(())
}

/// Offers the same batches to one prewritten file, to show whether the disk itself can meet the target.
fn measure_raw_disk(test: &LoadTest, file: &Path, rate: f64, time: Duration, interrupt: &Interrupt) -> Result<RawDisk> {
    let (batches, bytes) = (rate / f64::from(test.batch_records), test.batch_bytes() as usize);
    let disk = AppendBaseline::create(file, APPEND_FILE_BYTES, BLOCK)?;
    wait_for_writes(interrupt)?;
    let count = (batches * time.as_secs_f64()).ceil() as u64;
    let window = disk.open_loop(Schedule { rate: batches, count, bytes, interrupt })?;
    Ok(RawDisk { rate, p50_ms: window.quantile_us(0.5) / 1e3, p99_ms: window.quantile_us(0.99) / 1e3 })
}
