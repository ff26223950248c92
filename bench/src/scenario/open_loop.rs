//! open-loop: records come by a schedule, whether the store has answered the ones before or not.
//!
//! Store: the schedule is a part of the peak that the same store reached just before; latency counts from when a record
//! was due. Baseline: direct durable writes on the same schedule.

use super::append_throughput::{BUSY, append, bytes_max};
use super::{Context, Scenario};
use crate::metrics::{self, Figures, Metric};
use crate::paced::Schedule;
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Level, Retention, Subject};
use anyhow::Result;
use std::time::Duration;
use strandline_measure::{Window, noise};

/// A part of the peak.
pub struct Case {
    pub name: &'static str,
    pub part: f64,
}

pub const CASES: [Case; 2] = [Case { name: "50 % of peak", part: 0.5 }, Case { name: "80 % of peak", part: 0.8 }];

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    CASES.iter().map(|case| run_case(context, case)).collect()
}

fn run_case(context: &Context<'_>, case: &Case) -> Result<Outcome> {
    let scenario = Scenario::OpenLoop;
    context.preparing(scenario, case.name);
    let directory = context.subdirectory(format!("open-loop-{:.0}", case.part * 100.0))?;
    let ceiling = context.append_ceiling(&directory, BUSY.record_bytes)?;
    let subject = context.open(&directory)?;
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    let window = context.plan.window();
    append(context, &subject, &BUSY, window / 10)?;
    let mut rounds = Rounds::default();
    for round in 0..context.plan.rounds {
        context.next_round(scenario, case.name, round);
        context.settle()?;
        let peak = metrics::figures(&append(context, &subject, &BUSY, window / 2)?);
        let rate = peak.get(&Metric::RecordsPerSecond).copied().unwrap_or(1.0) * case.part;
        context.settle()?;
        let (store, given_up) = follow(context, &subject, rate, window)?;

        context.settle()?;
        let bare = ceiling.open_loop(Schedule {
            rate,
            count: store.records + given_up,
            bytes: BUSY.record_bytes,
            interrupt: context.interrupt,
        })?;
        let due = (store.records + given_up).max(1) as f64;
        let of_schedule = [(Metric::Offered, rate), (Metric::Unserved, 100.0 * given_up as f64 / due)];
        rounds.store(&store, Figures::from(of_schedule));
        rounds.ceiling(&bare, Figures::new());
    }
    context.finish(subject, &directory)?;
    Ok(rounds.outcome(scenario.name(), case.name))
}

/// Appends `rate` records a second for so long, and says how many it gave up.
fn follow(context: &Context<'_>, subject: &Subject, rate: f64, time: Duration) -> Result<(Window, u64)> {
    let value = noise(BUSY.record_bytes);
    let count = ((rate * time.as_secs_f64()) as u64).clamp(1, bytes_max(context.plan) / value.len() as u64);
    let schedule = Schedule { rate, count, bytes: value.len(), interrupt: context.interrupt };
    let (mut window, mut given_up, mut retention) = (Window::new(), 0, Retention::new(subject, value.len()));
    subject.timed(&mut window, |window| {
        given_up = schedule.follow(window, || {
            retention.asked();
            subject.lane().try_start(&value, Level::Durable)
        })?;
        Ok(())
    })?;
    Ok((window, given_up))
}
