//! A short load like that of the default run, with batches that arrive at random and consumers that wake for each.

use super::decide::Trial;
use crate::arrivals;
use crate::bottleneck::Usage;
use crate::metrics::Metric;
use crate::resources::Needs;
use crate::subject::{Subject, config, with_consumers};
use crate::workload::Workload;
use anyhow::Result;
use std::path::Path;
use std::task::Waker;
use std::time::Duration;
use strandline_measure::partitions::wait_for_writes;
use strandline_measure::{Interrupt, Skew, Until, Window, noise, poisson_arrivals, workdir};

pub(crate) const NEEDS: Needs = Needs::mib(1_500, 300);

const LOGS: usize = 8;
const RECORD_BYTES: usize = 1 << 10;
const BATCH_RECORDS: u32 = 16;
/// `/proc/stat` counts in steps of 10 ms, so this resolves half a percent of one core.
const TIME: Duration = Duration::from_secs(2);
const PEAK_TIME: Duration = Duration::from_millis(500);
const PEAK_BYTES_MAX: u64 = 128 << 20;
/// Limits the data that a trial writes.
const RECORDS_PER_SECOND_MAX: f64 = 250_000.0;

/// Offers `rate` records per second to a new store, or else half of its saturated rate. Also returns the offered rate.
pub(crate) fn run(root: &Path, rate: Option<f64>, interrupt: &Interrupt) -> Result<(Trial, f64)> {
    let measured = Subject::open_many(config(root), LOGS).and_then(|subject| {
        // This also warms the store up, so both trials do it.
        let peak = saturate(&subject, interrupt)?;
        let rate = rate.unwrap_or((peak / 2.0).min(RECORDS_PER_SECOND_MAX));
        wait_for_writes(interrupt)?;
        let trial = offer(&subject, rate, interrupt)?;
        subject.close()?;
        Ok((trial, rate))
    });
    workdir::remove(root)?;
    measured
}

/// Returns records per second.
fn saturate(subject: &Subject, interrupt: &Interrupt) -> Result<f64> {
    let load = Workload { logs: subject.logs(), value: noise(RECORD_BYTES), batch_records: BATCH_RECORDS, interrupt };
    let window = load.saturate_until(64, Until::new(PEAK_TIME, PEAK_BYTES_MAX, interrupt))?;
    Ok(window.stats().records_per_second * f64::from(BATCH_RECORDS))
}

fn offer(subject: &Subject, rate: f64, interrupt: &Interrupt) -> Result<Trial> {
    let logs = subject.logs();
    let value = noise(RECORD_BYTES);
    let mut pick = Skew::Uniform.picker(logs.len(), 0);
    let times = poisson_arrivals((rate / f64::from(BATCH_RECORDS)).max(1.0), 1).take_while(|time| *time < TIME);
    let start = |due| {
        let append = logs[pick()].try_start_timed(&value, BATCH_RECORDS, due)?;
        Ok(append.map(|mut append| move |waker: &Waker| append.poll(waker)))
    };
    let batch_bytes = RECORD_BYTES as u64 * u64::from(BATCH_RECORDS);
    let mut window = Window::new();
    let before = Usage::of(subject);
    with_consumers(logs, || window.timed(|window| arrivals::follow(times, batch_bytes, window, interrupt, start)))?;
    let usage = Usage::of(subject).since(&before, &window);
    Ok(Trial {
        steal_percent: usage[&Metric::Steal],
        other_cpu_percent: usage[&Metric::OtherCpu],
        records_per_second: window.records as f64 * f64::from(BATCH_RECORDS) / window.seconds(),
        p99_all_ms: window.p99_all_us() / 1e3,
    })
}
