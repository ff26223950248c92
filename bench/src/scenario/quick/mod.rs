//! The `quick` scenario is the default run. It shows rates and percentiles of one broker-like workload on this drive.
//!
//! Each case is measured once, and is sent when it ends. No append is left out of its figures, and it has no target.

mod traffic;
mod trials;

use super::part::{Part, report};
use super::{Context, Scale, Scenario};
use crate::events::Event;
use crate::metrics::{Figures, Metric};
use crate::raw_baseline::Payload;
use crate::rounds::{Outcome, Rounds};
use crate::search::LoadCurve;
use crate::subject::{Config, Removal, config};
use crate::workload::Workload;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use strandline_disk::BLOCK;
use strandline_measure::{Until, Window, mib, noise, workdir};
use traffic::{BATCH_RECORDS, Load, Measured, RECORD_BYTES, Traffic, catch_up};
use trials::Trials;

pub(crate) const RAW: &str = "raw drive";
pub(crate) const SINGLE: &str = "one at a time";
const LOADS: [(&str, f64); 2] = [("30 % load", 0.3), ("70 % load", 0.7)];
pub(crate) const SATURATED: &str = "saturated";
pub(crate) const UNBATCHED: &str = "saturated, unbatched";
const DELETIONS: [(&str, Removal); 2] =
    [("beside deletion, governed", Removal::Governed), ("beside deletion, naive", Removal::Unpaced)];
const CATCH_UP: &str = "beside catch-up consumers";
pub(crate) const RESTART: &str = "restart after a kill";
pub(crate) const TARGET: &str = "p99 target";

/// In the order in which they are sent.
pub(crate) const CASES: [&str; 11] = [
    RAW,
    SINGLE,
    LOADS[0].0,
    LOADS[1].0,
    SATURATED,
    UNBATCHED,
    DELETIONS[0].0,
    DELETIONS[1].0,
    CATCH_UP,
    RESTART,
    TARGET,
];

const SATURATING: Load = Load::Closed { batches: 64, batch_records: BATCH_RECORDS };
/// A slow drive is measured before its logs are full, after this many times a row's duration.
const WARM_UPS_MAX: usize = 4;
const SEARCH_TRIALS: usize = 3;
const CATCH_UP_THREADS: usize = 4;
const DELETED_TOPIC: &str = "deleted";

struct Run<'a> {
    context: &'a Context<'a>,
    drive_mib_per_second: f64,
    outcomes: Vec<Outcome>,
    trials: Trials,
    /// The use of resources at the lowest rate that failed, or else at saturation.
    at_limit: Figures,
}

pub(crate) fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let mut run = Run {
        context,
        drive_mib_per_second: 0.0,
        outcomes: Vec::new(),
        trials: Trials::default(),
        at_limit: Figures::new(),
    };
    run.raw_drive()?;
    let saturated = run.loads()?;
    let light = Load::Open(LOADS[0].1 * saturated);
    run.deletions(light)?;
    let traffic = Traffic::open(context, default_config(context))?;
    run.catch_up(&traffic, light)?;
    for _ in 0..SEARCH_TRIALS {
        run.try_rate(&traffic, run.trials.next_rate(saturated))?;
    }
    traffic.close()?;
    run.restart()?;
    run.conclude();
    Ok(run.outcomes)
}

pub(crate) fn is_own(outcome: &Outcome) -> bool {
    outcome.chart.scenario == Scenario::Quick.name()
}

fn default_config(context: &Context<'_>) -> Config {
    context.config(config(&context.directory.join("store")))
}

impl Run<'_> {
    fn send(&mut self, outcome: Outcome) {
        (self.context.send)(Event::Round(outcome.clone()));
        self.outcomes.push(outcome);
    }

    fn send_row(&mut self, case: &str, measured: Measured) {
        self.send(outcome(case, &measured.trial.window, measured.figures));
    }

    fn raw_drive(&mut self) -> Result<()> {
        let Context { plan, interrupt, .. } = *self.context;
        let directory = self.context.new_directory()?;
        self.context.status(RAW);
        let mut raw = self.context.append_baseline(&directory, BLOCK)?;
        let syncs = raw.window(plan.time / 8, interrupt)?;
        raw.reshape(Payload { bytes: f64::from(1 << 20), records: 1.0 }, 4)?;
        let large = raw.window(plan.time / 3, interrupt)?;
        self.drive_mib_per_second = mib(large.bytes) / large.seconds();
        let figures = [(Metric::MibPerSecond, self.drive_mib_per_second), (Metric::Logs, self.context.logs() as f64)];
        self.send(outcome(RAW, &syncs, figures.into()));
        Ok(())
    }

    /// The rows without other work. Returns the saturated rate.
    fn loads(&mut self) -> Result<f64> {
        let time = self.context.plan.time;
        let traffic = Traffic::open(self.context, default_config(self.context))?;
        self.context.status(SINGLE);
        let single = Load::Closed { batches: 1, batch_records: 1 };
        traffic.run(single, time / 8)?;
        traffic.settle()?;
        self.send_row(SINGLE, traffic.run(single, time / 2)?);

        self.context.status("filling the logs");
        for _ in 0..WARM_UPS_MAX {
            traffic.run(SATURATING, time)?;
            if traffic.is_full() || self.context.plan.scale == Scale::Smoke {
                break;
            }
        }
        let saturated = self.saturate(&traffic, SATURATED, SATURATING)?;
        let rate = saturated.rate();
        self.at_limit = saturated.usage.clone();
        for (case, share) in LOADS {
            let measured = self.try_rate(&traffic, share * rate)?;
            self.send_row(case, measured);
        }
        self.send_row(SATURATED, saturated);

        let unbatched = Load::Closed { batches: 1_024, batch_records: 1 };
        traffic.run(unbatched, time / 2)?;
        self.send_row(UNBATCHED, self.saturate(&traffic, UNBATCHED, unbatched)?);
        traffic.close()?;
        Ok(rate)
    }

    fn saturate(&self, traffic: &Traffic<'_>, case: &str, load: Load) -> Result<Measured> {
        self.context.status(case);
        let mut measured = traffic.run(load, self.context.plan.time)?;
        let share = 100.0 * measured.figures[&Metric::MibPerSecond] / self.drive_mib_per_second;
        measured.figures.insert(Metric::BandwidthShare, share);
        Ok(measured)
    }

    fn warm_up(&self, traffic: &Traffic<'_>, load: Load) -> Result<()> {
        traffic.settle()?;
        traffic.run(load, self.context.plan.time / 4).map(drop)
    }

    /// Measures a rate, and judges it against the target.
    fn try_rate(&mut self, traffic: &Traffic<'_>, rate: f64) -> Result<Measured> {
        self.context.status(&format!("{rate:.0} records/s"));
        self.warm_up(traffic, Load::Open(rate))?;
        let mut measured = traffic.run(Load::Open(rate), self.context.plan.time)?;
        measured.figures.insert(Metric::Offered, rate);
        self.trials.add(measured.point(rate, self.context));
        if self.trials.failing_rate() == Some(rate) {
            self.at_limit = measured.usage.clone();
        }
        Ok(measured)
    }

    /// Deletes a topic under load, with and without throttling. Both get as much as the first can write in time.
    fn deletions(&mut self, load: Load) -> Result<()> {
        let Context { plan, interrupt, .. } = *self.context;
        let mut until = Until::new(plan.time * 3 / 4, plan.scale.pick(16 << 20, 1 << 30, 1 << 30), interrupt);
        for (case, removal) in DELETIONS {
            self.context.status(case);
            let mut config = default_config(self.context);
            config.removal = removal;
            // The pool takes the logs' small files, and none of the deleted segments.
            config.spare_bytes_max = config.segment_bytes * 3 / 4;
            let traffic = Traffic::open(self.context, config)?;
            let subject = &traffic.subject;
            let logs = subject.logs_of(DELETED_TOPIC, 1, subject.segment_bytes())?;
            let filling = Workload { logs: &logs, value: noise(256 << 10), batch_records: 1, interrupt };
            let bytes = filling.saturate_until(32, until)?.bytes;
            until = Until::new(Duration::MAX, bytes, interrupt);
            drop(logs);
            self.warm_up(&traffic, load)?;
            let mut measured = traffic.run_beside(load, |_| subject.delete(DELETED_TOPIC))?;
            measured.figures.insert(Metric::Deleted, mib(bytes));
            self.send_row(case, measured);
            traffic.settle()?;
            traffic.close()?;
        }
        Ok(())
    }

    fn catch_up(&mut self, traffic: &Traffic<'_>, load: Load) -> Result<()> {
        self.context.status(CATCH_UP);
        self.warm_up(traffic, load)?;
        let subject = &traffic.subject;
        let mut read_bytes = 0;
        let mut measured = traffic.run_beside(load, |is_over| {
            std::thread::scope(|scope| {
                let readers = [(); CATCH_UP_THREADS].map(|()| scope.spawn(|| catch_up(subject, is_over)));
                for reader in readers {
                    read_bytes += reader.join().expect("a reader panicked")?;
                }
                Ok(())
            })
        })?;
        measured.figures.insert(Metric::CatchUp, mib(read_bytes) / mib(measured.trial.window.bytes));
        self.send_row(CATCH_UP, measured);
        Ok(())
    }

    /// Kills a process that has just saturated the store, and times the next open.
    fn restart(&mut self) -> Result<()> {
        self.context.status(RESTART);
        let Context { plan, directory, .. } = *self.context;
        let written = Part::QuickWriter(plan, directory.to_owned()).run_in_child()?;
        workdir::drop_cached(directory)?;
        let started = Instant::now();
        let traffic = Traffic::open(self.context, default_config(self.context))?;
        let open_ms = started.elapsed().as_secs_f64() * 1e3;
        ensure!(payload_mib(&traffic) >= written[&Metric::Payload].floor(), "the restarted store lacks records");
        self.send(outcome(RESTART, &Window::new(), Figures::from([(Metric::Open, open_ms)])));
        traffic.close()
    }

    fn conclude(&mut self) {
        let target_ms = self.context.plan.p99.as_secs_f64() * 1e3;
        let mut figures = self.at_limit.clone();
        figures.insert(Metric::TargetP99, target_ms * 1e3);
        if let Some(rate) = self.trials.holding_rate() {
            figures.insert(Metric::WithinTarget, rate);
        }
        let mut rounds = Rounds::default();
        rounds.store(&Window::new(), figures);
        rounds.baseline(&Window::new(), Figures::from([(Metric::Traffic, self.drive_mib_per_second)]));
        let mut outcome = rounds.outcome(Scenario::Quick.name(), TARGET);
        outcome.chart.load = Some(LoadCurve { target_ms, points: self.trials.points().to_vec() });
        self.send(outcome);
    }
}

fn outcome(case: &str, window: &Window, figures: Figures) -> Outcome {
    let mut rounds = Rounds::default();
    rounds.store(window, figures);
    rounds.outcome(Scenario::Quick.name(), case)
}

fn payload_mib(traffic: &Traffic<'_>) -> f64 {
    mib(traffic.appended() * RECORD_BYTES as u64)
}

/// Saturates the store, then waits to be killed.
pub(crate) fn write(context: &Context<'_>) -> Result<()> {
    let traffic = Traffic::open(context, default_config(context))?;
    traffic.run(SATURATING, context.plan.time / 2)?;
    report(&Figures::from([(Metric::Payload, payload_mib(&traffic))]))
}
