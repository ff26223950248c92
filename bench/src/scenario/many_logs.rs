//! The `many-logs` scenario appends 4 KiB to each of many logs per round. A round starts when the last one is durable.
//!
//! One producer appends to every log and then waits for all of them. The baseline is a bare ring that durably writes
//! 4 KiB to each of as many files at once. Raw I/O is the same without any sync.

use super::{Context, Scale};
use crate::metrics::{self, Figures, Metric};
use crate::raw_baseline::ManyFilesBaseline;
use crate::rounds::Outcome;
use crate::subject::{Appending, Subject, many_logs_config};
use anyhow::Result;
use std::time::{Duration, Instant};
use strandline_measure::{Window, noise};

pub(crate) const CASES: [(&str, usize); 4] = [("1 log", 1), ("16 logs", 16), ("128 logs", 128), ("1000 logs", 1_000)];

const VALUE_BYTES: usize = 4 << 10;
/// The maximum number of logs in a smoke run.
const SMOKE_LOGS_MAX: usize = 24;

pub(crate) fn run(context: &Context<'_>, name: &str, logs: usize) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let logs = if context.plan.scale == Scale::Smoke { logs.min(SMOKE_LOGS_MAX) } else { logs };
    let mut baseline = ManyFilesBaseline::create(&directory, logs)?;
    let subject = Subject::open_many(many_logs_config(&directory.join("store"), logs), logs)?;
    let value = noise(VALUE_BYTES);
    // The store, the baseline and raw I/O share the time planned for two measurements, so the case takes no longer.
    let window = context.plan.window() * 2 / 3;
    append_rounds(context, &subject, &value, window / 10)?;
    let outcome = context.rounds(name, |rounds| {
        let store = append_rounds(context, &subject, &value, window)?;
        context.wait_for_quiet_disk()?;
        let bare = baseline.window(window, false, context.interrupt)?;
        context.wait_for_quiet_disk()?;
        let per_file = baseline.window(window, true, context.interrupt)?;
        rounds.store(&store, per_write(&store));
        rounds.baseline(&per_file, per_write(&per_file));
        rounds.raw(&bare, per_write(&bare));
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}

/// Appends rounds for `time`. Each round counts as one operation.
fn append_rounds(context: &Context<'_>, subject: &Subject, value: &[u8], time: Duration) -> Result<Window> {
    let mut window = Window::new();
    subject.timed(&mut window, |window| {
        let end = Instant::now() + time;
        let mut in_flight: Vec<Appending> = Vec::with_capacity(subject.logs().len());
        loop {
            let started = Instant::now();
            if started >= end || window.bytes >= context.plan.round_bytes_max(u64::MAX) {
                return Ok(());
            }
            context.interrupt.check()?;
            for log in subject.logs() {
                in_flight.push(log.start(value)?);
            }
            in_flight.drain(..).try_for_each(|append| append.wait().map(drop))?;
            let records = subject.logs().len() as u64;
            window.completed(started, records, records * value.len() as u64);
        }
    })?;
    Ok(window)
}

/// Wall time per write.
fn per_write(window: &Window) -> Figures {
    let us = metrics::figures(window).get(&Metric::RecordsPerSecond).map_or(f64::NAN, |rate| 1e6 / rate);
    Figures::from([(Metric::UsPerWrite, us)])
}
