//! In `open-loop` and `levels`, records arrive on a schedule, and latency counts from when each was due.
//!
//! The baseline is direct durable writes on the same schedule, or for `accepted` a round trip between two threads.

use super::append_throughput::{BUSY, append, bytes_max};
use super::{Context, round_trip};
use crate::metrics::{Figures, Metric};
use crate::paced::Schedule;
use crate::rounds::Outcome;
use crate::subject::{Level, Retention};
use anyhow::Result;
use strandline_measure::{Window, noise};

/// The acknowledgement level, and the rate as a share of the peak rate measured just before. `None` means
/// [`FIXED_RATE`].
type Case = (Level, Option<f64>);

pub const SHARES: [(&str, Case); 2] =
    [("50 % of peak", (Level::Durable, Some(0.5))), ("80 % of peak", (Level::Durable, Some(0.8)))];
pub const LEVELS: [(&str, Case); 3] =
    [("accepted", (Level::Accepted, None)), ("written", (Level::Written, None)), ("durable", (Level::Durable, None))];

const FIXED_RATE: f64 = 100_000.0;

pub fn run(context: &Context<'_>, name: &str, (level, share): Case) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let raw = context.append_baseline(&directory, BUSY.record_bytes)?;
    let subject = context.open(&directory)?;
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    let (time, value) = (context.plan.window(), noise(BUSY.record_bytes));
    append(context, &subject, &BUSY, time / 10)?;
    let outcome = context.rounds(name, |rounds| {
        let rate = match share {
            Some(share) => append(context, &subject, &BUSY, time / 2)?.stats().records_per_second * share,
            None => FIXED_RATE,
        };
        let count = ((rate * time.as_secs_f64()) as u64).clamp(1, bytes_max(context.plan) / value.len() as u64);
        let schedule = || Schedule { rate, count, bytes: value.len(), interrupt: context.interrupt };
        let mut retention = Retention::new(&subject, value.len());
        let submit = || {
            retention.submitted();
            subject.log().try_start(&value, level)
        };
        context.wait_for_quiet_disk()?;
        let (mut window, mut dropped) = (Window::new(), 0);
        subject.timed(&mut window, |window| schedule().follow(window, submit).map(|count| dropped = count))?;
        let unserved = 100.0 * dropped as f64 / count as f64;
        let figures = [(Metric::Offered, rate), (Metric::Unserved, unserved), (Metric::P99All, window.p99_all_us())];
        rounds.store(&window, Figures::from(figures));
        context.wait_for_quiet_disk()?;
        let mut baseline = Window::new();
        match level {
            Level::Accepted => _ = round_trip::follow(schedule(), &mut baseline)?,
            Level::Durable => baseline = raw.open_loop(schedule())?,
            _ => return Ok(()),
        }
        rounds.baseline(&baseline, Figures::from([(Metric::P99All, baseline.p99_all_us())]));
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}
