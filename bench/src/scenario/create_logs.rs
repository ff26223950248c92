//! Measures the time and disk space to create logs with one record each, in a new store with default settings.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Subject, config};
use anyhow::Result;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;
use strandline_measure::partitions::allocated_bytes;
use strandline_measure::{Window, noise, workdir};

/// Each case with its number of threads. `Store::log` blocks, so a thread creates one log at a time. With `None`, one
/// `create_topic` call creates them all, and nothing is appended.
pub(crate) const CASES: [(&str, Option<usize>); 3] =
    [("1000 logs", Some(1)), ("1000 logs, 16 threads", Some(16)), ("10000 logs, one call", None)];

pub(crate) fn run(context: &Context<'_>, name: &str, threads: Option<usize>) -> Result<Outcome> {
    let round = || threads.map_or_else(|| measure_bulk(context), |threads| measure(context, threads));
    context.rounds(name, |rounds| {
        rounds.store(&Window::new(), round()?);
        let record = noise(if threads.is_some() { 1 << 10 } else { 0 });
        let directory = context.new_directory()?;
        context.wait_for_quiet_disk()?;
        let create_ms = plain_logs(&directory, logs(context, threads.is_none()), &record, threads.is_some())?;
        rounds.baseline(&Window::new(), Figures::from([(Metric::Create, create_ms)]));
        Ok(())
    })
}

fn logs(context: &Context<'_>, is_bulk: bool) -> usize {
    context.plan.scale.pick(20, 1_000, 1_000) * if is_bulk { 10 } else { 1 }
}

/// Durably creates a directory with a file of `content` for each log. Returns the elapsed milliseconds.
pub(crate) fn plain_logs(parent: &Path, logs: usize, content: &[u8], syncs_each: bool) -> Result<f64> {
    let started = Instant::now();
    for log in 0..logs {
        let directory = parent.join(format!("plain-{log}"));
        std::fs::create_dir(&directory)?;
        let mut file = File::create(directory.join("data"))?;
        file.write_all(content)?;
        if syncs_each {
            file.sync_data()?;
            File::open(&directory)?.sync_all()?;
        }
    }
    workdir::sync(parent)?;
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

fn measure(context: &Context<'_>, threads: usize) -> Result<Figures> {
    let logs = logs(context, false);
    let (directory, value) = (context.new_directory()?, noise(1 << 10));
    let (subject, interrupt) = (Subject::open_many(config(&directory.join("store")), 0)?, context.interrupt);
    let create = &|thread: usize| -> Result<()> {
        let open = |index| interrupt.check().and_then(|()| subject.default_log(index));
        let created = (thread..logs).step_by(threads).map(open).collect::<Result<Vec<_>>>()?;
        let appends = created.iter().map(|log| log.start(&value)).collect::<Result<Vec<_>>>()?;
        appends.into_iter().try_for_each(|append| append.wait().map(drop))
    };
    context.wait_for_quiet_disk()?;
    let (empty_bytes, started) = (allocated_bytes(&directory), Instant::now());
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|thread| scope.spawn(move || create(thread))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker panicked"))
    })?;
    let create_ms = started.elapsed().as_secs_f64() * 1e3;
    let added_kib = allocated_bytes(&directory).saturating_sub(empty_bytes) as f64 / 1024.0;
    subject.close()?;
    Ok(Figures::from([(Metric::Create, create_ms), (Metric::DiskPerLog, added_kib / logs as f64)]))
}

fn measure_bulk(context: &Context<'_>) -> Result<Figures> {
    let directory = context.new_directory()?;
    let subject = Subject::open_many(config(&directory.join("store")), 0)?;
    context.wait_for_quiet_disk()?;
    let started = Instant::now();
    subject.create_topic(logs(context, true) as u32)?;
    let create_ms = started.elapsed().as_secs_f64() * 1e3;
    subject.close()?;
    Ok(Figures::from([(Metric::Create, create_ms)]))
}
