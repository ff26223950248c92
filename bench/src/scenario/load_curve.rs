//! Measures the append latency of 16 KiB batches that arrive at random, at shares of the store's saturated rate.
//!
//! A consumer and size retention run throughout. The baseline of every case is the same store at a light load.

use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::workload::{Trial, Workload};
use anyhow::Result;
use std::time::Duration;
use strandline_measure::{Until, noise};
use strandline_sweeper::schedule::Schedule;

/// Each case's name, and its load in percent of the saturated rate.
pub(crate) const CASES: [(&str, f64); 3] = [("30 % load", 30.0), ("50 % load", 50.0), ("70 % load", 70.0)];
pub(crate) const BASELINE_PERCENT: f64 = 10.0;

const RECORD_BYTES: usize = 1 << 10;
const BATCH_RECORDS: u32 = 16;
const LOG_BYTES_MAX: u64 = 8 << 20;
const SATURATING_DEPTH: usize = 64;
const WINDOW_MIN: Duration = Duration::from_millis(3_500);
/// Limits each step of a smoke run, which has no space for retention to lag.
const SMOKE_BYTES_MAX: u64 = 4 << 20;

pub(crate) fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let interrupt = context.interrupt;
    let is_smoke = context.plan.scale == Scale::Smoke;
    let subject = context.open_size_limited(&context.new_directory()?, LOG_BYTES_MAX)?;
    let sweeper = subject.sweeper(Schedule::default())?;
    let load = Workload { logs: subject.logs(), value: noise(RECORD_BYTES), batch_records: BATCH_RECORDS, interrupt };
    let time = if is_smoke { context.plan.window() } else { context.plan.window().max(WINDOW_MIN) };
    let bytes_max = if is_smoke { SMOKE_BYTES_MAX } else { u64::MAX };
    let retained_bytes = if is_smoke { 0 } else { LOG_BYTES_MAX * load.logs.len() as u64 };
    let until = Until::new(time, bytes_max, interrupt);

    let mut seed = 0;
    let mut offer = |rate: f64| {
        let records = ((rate * time.as_secs_f64()) as u64).min(bytes_max / RECORD_BYTES as u64);
        seed += 2;
        load.run_poisson(rate, records / 4, seed)?; // Warm-up.
        load.run_poisson(rate, records, seed + 1)
    };
    let outcomes = context.joint_rounds(CASES.map(|(name, _)| name), |cases| {
        // The warm-up fills the logs to their limits, so that retention runs from here on.
        load.delivered_peak(SATURATING_DEPTH, until.at_least(retained_bytes))?;
        let saturated = load.delivered_peak(SATURATING_DEPTH, until)?;
        // Work left over from saturation would raise the baseline, and with it every target.
        subject.wait_for_removal(interrupt)?;
        context.wait_for_quiet_disk()?;
        let light_rate = saturated * BASELINE_PERCENT / 100.0;
        let light = offer(light_rate)?;
        for (rounds, (_, percent)) in cases.iter_mut().zip(CASES) {
            let rate = saturated * percent / 100.0;
            let trial = offer(rate)?;
            let mut measured = figures(rate, &trial);
            measured.insert(Metric::SaturatedRate, saturated);
            rounds.store(&trial.window, measured);
            rounds.baseline(&light.window, figures(light_rate, &light));
        }
        Ok(())
    })?;
    drop(sweeper);
    subject.close()?;
    Ok(outcomes)
}

fn figures(rate: f64, trial: &Trial) -> Figures {
    Figures::from([
        (Metric::Offered, rate),
        (Metric::Unserved, trial.unserved_percent),
        (Metric::LeftOut, trial.window.left_out_percent()),
        (Metric::Backlog, trial.consumer_lag.as_secs_f64() * 1e3),
    ])
}
