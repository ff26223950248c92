//! The `idle` scenario measures an open store with many logs and no requests.
//!
//! It reports the CPU time of the whole process, including io_uring's kernel threads, as a share of one core. An idle
//! bare ring uses none, so there is no baseline.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Subject, many_logs_config};
use anyhow::Result;
use strandline_measure::{Window, mib, noise, process};

pub(crate) const CASE: &str = "100 logs";

const LOGS: usize = 100;

pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let subject = Subject::open_many(many_logs_config(&directory.join("store"), LOGS), LOGS)?;
    let value = noise(1 << 10);
    // Use each log once, so that it has state that could cause background work.
    subject.logs().iter().try_for_each(|log| log.append(&value).map(drop))?;
    let outcome = context.rounds(CASE, |rounds| {
        // Wait until the idle logs have written their durable markers and preallocated their next segments.
        context.wait_for_quiet_disk()?;
        let mut window = Window::new();
        // Without a baseline, the store also gets the baseline's share of the time.
        window.timed(|_| context.interrupt.sleep(context.plan.window() * 2))?;
        let resident = mib(process::resident_bytes());
        rounds.store(
            &window,
            Figures::from([
                (Metric::CpuPercent, 100.0 * window.cpu_seconds() / window.seconds()),
                (Metric::Rss, resident),
            ]),
        );
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}
