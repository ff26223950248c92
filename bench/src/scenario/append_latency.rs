//! append-latency: one producer, one record per batch, each durable before the next.
//!
//! The store has been in use, with a short retention. Latency counts from before the record is pushed into a builder
//! until its receipt. The baseline is the [reference log](crate::reference), and raw I/O is one durable io_uring write
//! of the same size in whole blocks. The last case compares the POSIX backend with a store on io_uring.

use super::produce::keep_in_flight;
use super::{Context, Scenario};
use crate::metrics::Figures;
use crate::reference;
use crate::rounds::{Outcome, Rounds};
use crate::subject::DrivenShard;
use crate::subject::{Retention, Subject, config};
use anyhow::Result;
use std::time::Duration;
use strandline::{Backend, Config};
use strandline_measure::{Producers, Until, Window, noise};

/// A size of record.
pub struct Case {
    pub name: &'static str,
    pub record_bytes: usize,
    /// Whether the producer drives the shard on its own thread.
    is_driven: bool,
}

pub const CASES: [Case; 5] = [
    Case { name: "1 KiB, driven", record_bytes: 1_024, is_driven: true },
    Case { name: "1 KiB", record_bytes: 1 << 10, is_driven: false },
    Case { name: "4 KiB", record_bytes: 4 << 10, is_driven: false },
    Case { name: "16 KiB", record_bytes: 16 << 10, is_driven: false },
    Case { name: "64 KiB", record_bytes: 64 << 10, is_driven: false },
];

/// What a store without a ring has to be compared with: one that has a ring.
pub const CASE_WITHOUT_RING: &str = "1 KiB, plain calls and a ring";

/// Bytes of its records.
const WITHOUT_RING_BYTES: usize = 1 << 10;

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let mut outcomes: Vec<_> = CASES.iter().map(|case| run_case(context, case)).collect::<Result<_, _>>()?;
    outcomes.push(run_without_ring(context)?);
    Ok(outcomes)
}

/// Two stores in turn, one of them without a ring.
fn run_without_ring(context: &Context<'_>) -> Result<Outcome> {
    let scenario = Scenario::AppendLatency;
    context.preparing(scenario, CASE_WITHOUT_RING);
    let directory = context.subdirectory("append-latency-without-ring".to_owned())?;
    let (value, window) = (noise(WITHOUT_RING_BYTES), context.plan.window());
    let opened = |backend: Backend| {
        let config = Config { backend, ..config(&directory.join(backend.to_string())) };
        let subject = Subject::open(context.config(config))?;
        subject.warm(context.plan.spare_segments(), context.interrupt)?;
        append_for(context, &subject, &value, window / 10).map(|_| subject)
    };
    let (ring, posix) = (opened(Backend::Uring)?, opened(Backend::Posix)?);
    let mut rounds = Rounds::default();
    for round in 0..context.plan.rounds {
        context.next_round(scenario, CASE_WITHOUT_RING, round);
        context.settle()?;
        let without = append_for(context, &posix, &value, window)?;
        context.settle()?;
        let with = append_for(context, &ring, &value, window)?;
        rounds.pair(&without, &with);
    }
    ring.close()?;
    posix.close()?;
    context.progress.step();
    Ok(rounds.outcome(scenario.name(), CASE_WITHOUT_RING))
}

fn run_case(context: &Context<'_>, case: &Case) -> Result<Outcome> {
    let scenario = Scenario::AppendLatency;
    context.preparing(scenario, case.name);
    let directory = context.subdirectory(format!("append-latency-{}", case.name))?;
    // The ceiling first: were memory to lock scarce, the store could do with less of it, and the ceiling could not.
    let mut ceiling = context.append_ceiling(&directory, case.record_bytes)?;
    let (subject, driven) = match case.is_driven {
        true => DrivenShard::open(context.config(config(&directory.join("store"))))
            .map(|(subject, shard)| (subject, Some(shard)))?,
        false => (context.open(&directory)?, None),
    };
    let (value, window) = (noise(case.record_bytes), context.plan.window());
    let append = |time| match &driven {
        Some(shard) => shard.append_for(&subject, &value, time),
        None => append_for(context, &subject, &value, time),
    };
    // Unmeasured: files are there to be used again, the first segment is made, buffers are touched for the first time.
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    append(window / 10)?;
    ceiling.window(window / 10, context.interrupt)?;
    let mut rounds = Rounds::default();
    for round in 0..context.plan.rounds {
        context.next_round(scenario, case.name, round);
        context.settle()?;
        let store = append(window)?;
        context.settle()?;
        let until = Until::new(window, u64::MAX, context.interrupt);
        let baseline = match case.is_driven {
            true => reference::append_inline(&ceiling, &value, until)?,
            false => reference::append(&ceiling, Producers::Outstanding(1), &value, until)?,
        };
        rounds.pair(&store, &baseline);
        rounds.raw(&ceiling.window(window / 2, context.interrupt)?, Figures::new());
    }
    subject.close()?;
    context.progress.step();
    Ok(rounds.outcome(scenario.name(), case.name))
}

/// Appends for so long.
fn append_for(context: &Context<'_>, subject: &Subject, value: &[u8], time: Duration) -> Result<Window> {
    let (mut window, mut retention) = (Window::new(), Retention::new(subject, value.len()));
    let until = Until::new(time, u64::MAX, context.interrupt);
    let grown = |end| retention.grown_to(end);
    subject.timed(&mut window, |window| keep_in_flight(subject.lanes(), value, 1, until, window, grown))?;
    Ok(window)
}
