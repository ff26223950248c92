//! idle: an open store of many logs that nobody asks anything of.
//!
//! Store: CPU time of the whole process, kernel threads of its rings included, as a part of one core. A bare ring that has
//! nothing to do does nothing, so there is no ceiling.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Subject, config_of_many};
use anyhow::Result;
use strandline_measure::{Window, mib, noise, process};

pub const CASE: &str = "100 logs";

const LOGS: usize = 100;

pub fn run(context: &Context<'_>) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let subject = Subject::open_many(config_of_many(&directory.join("store"), LOGS), LOGS)?;
    let value = noise(1 << 10);
    // Each log has been used, and has something that it might look after.
    subject.lanes().iter().try_for_each(|lane| lane.append(&value).map(drop))?;
    let outcome = context.rounds(CASE, |rounds| {
        // Marks of resting logs and successors in the making are no idleness yet.
        context.settle()?;
        let mut window = Window::new();
        // No ceiling takes its half of the time.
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
