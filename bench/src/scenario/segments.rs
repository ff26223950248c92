//! Measures open time, memory and append latency with up to 500,000 sealed segments in 100 logs.

use super::beside::{append_alone, append_beside};
use super::part::{Part, report};
use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Subject, config, large};
use anyhow::Result;
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_measure::{Window, mib, process, workdir};

macro_rules! sizes {
    ($($count:literal),*) => { [$(($count, [
        concat!($count, ", open"),
        concat!($count, ", checkpoints"),
        concat!($count, ", retention passes"),
        concat!($count, ", orphan passes"),
        concat!($count, ", scrapes"),
        concat!($count, ", dashboard"),
    ])),*] };
}

/// Each number of segments with its cases: opening, then one for each of [`JOBS`].
pub const SIZES: [(u32, [&str; 6]); 3] = sizes![5000, 50000, 500000];
const JOBS: [fn(&Subject) -> Result<()>; 5] =
    [Subject::checkpoint, Subject::retention_pass, Subject::orphan_pass, Subject::scrape, Subject::explain_all];
/// Between repetitions of a job. By default they are many seconds apart.
const PAUSE: Duration = Duration::from_millis(100);

pub fn run(context: &Context<'_>, (segments, [open, cases @ ..]): (u32, [&str; 6])) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    let segments = if context.plan.scale == Scale::Smoke { 200 } else { segments };
    let directory = context.new_directory()?;
    let (full, empty) = (directory.join("full"), directory.join("empty"));
    large::generate(&full, segments)?;
    large::generate(&empty, 0)?;
    workdir::sync(&directory)?;
    outcomes.push(measure_open(context, open, segments, [&full, &empty])?);
    let (full, empty) = (Subject::open(config(&full))?, Subject::open(config(&empty))?);
    full.keep_bytes(large::TOPIC, 1 << 50)?;
    [&full, &empty].into_iter().try_for_each(|store| append_alone(context, store, Duration::ZERO).map(drop))?;
    for (case, job) in cases.into_iter().zip(JOBS) {
        let outcome = context.rounds(case, |rounds| {
            rounds.baseline(&append_alone(context, &empty, context.plan.window())?, Figures::new());
            context.wait_for_quiet_disk()?;
            let (window, job_ms) = append_beside(context, &full, || repeat(context, || job(&full)))?;
            rounds.store(&window, Figures::from([(Metric::Job, job_ms)]));
            Ok(())
        })?;
        outcomes.push(outcome);
    }
    empty.close()?;
    full.close()?;
    Ok(outcomes)
}

/// Repeats a job for one window, and returns its median time in ms.
fn repeat(context: &Context<'_>, job: impl Fn() -> Result<()>) -> Result<f64> {
    let (end, mut times) = (Instant::now() + context.plan.window(), Vec::new());
    while Instant::now() < end {
        context.interrupt.sleep(PAUSE)?;
        let started = Instant::now();
        job()?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(strandline_measure::median(times.into_iter()).unwrap_or_default())
}

fn measure_open(context: &Context<'_>, case: &str, segments: u32, roots: [&Path; 2]) -> Result<Outcome> {
    context.rounds(case, |rounds| {
        let [full, empty] = roots.map(|root| Part::SegmentsOpener(root.into()).run_in_child());
        let (mut full, empty) = (full?, empty?);
        full.insert(
            Metric::BytesPerSegment,
            (full[&Metric::Rss] - empty[&Metric::Rss]) * f64::from(1 << 20) / f64::from(segments),
        );
        rounds.store(&Window::new(), full);
        rounds.baseline(&Window::new(), empty);
        Ok(())
    })
}

/// Runs in a child process, so that resident memory covers only the store.
pub fn open(root: &Path) -> Result<()> {
    let started = Instant::now();
    let subject = Subject::open_many(config(root), 0)?;
    let figures =
        [(Metric::OpenClean, started.elapsed().as_secs_f64() * 1e3), (Metric::Rss, mib(process::resident_bytes()))];
    subject.close()?;
    report(&Figures::from(figures))
}
