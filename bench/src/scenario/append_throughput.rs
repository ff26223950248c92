//! The `append-throughput` scenario keeps many durable single-record appends in flight.
//!
//! The store is warm and has a short retention, so segment files are recycled. The load is one pipelined producer or
//! many blocking ones. The baseline is the [reference log](crate::reference) with the same producers. Raw I/O writes
//! without the store, in writes as large as the store's mean commit in that round.

use super::produce::{append_on_threads, keep_in_flight};
use super::{Context, Plan};
use crate::metrics::Figures;
use crate::raw_baseline::{AppendBaseline, Payload};
use crate::reference;
use crate::rounds::Outcome;
use crate::subject::{Retention, Subject};
use anyhow::Result;
use std::time::Duration;
use strandline_measure::{Producers, Until, Window, noise};

/// The record size, the concurrency, and the queue depth of the raw writes.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub record_bytes: usize,
    pub producers: Producers,
    pub raw_depth: usize,
}

/// The load that other scenarios also use.
pub(crate) const BUSY: Case = Case { record_bytes: 1 << 10, producers: Producers::Outstanding(64), raw_depth: 1 };

pub(crate) const CASES: [(&str, Case); 5] = [
    ("64 outstanding", BUSY),
    ("64 threads", Case { producers: Producers::Threads(64), ..BUSY }),
    ("1024 outstanding", Case { producers: Producers::Outstanding(1024), ..BUSY }),
    ("16 x 16 KiB", Case { record_bytes: 16 << 10, producers: Producers::Outstanding(16), ..BUSY }),
    // Commits this large are pipelined, so raw writes are too.
    ("256 KiB", Case { record_bytes: 256 << 10, producers: Producers::Outstanding(16), raw_depth: 4 }),
];

pub(crate) fn run(context: &Context<'_>, name: &str, case: Case) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let raw = context.append_baseline(&directory, case.record_bytes)?;
    let subject = context.open(&directory)?;
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    compare(context, name, &case, subject, raw)
}

/// Warms up, then alternates between the store, the reference log and raw writes as large as the store's commits.
fn compare(context: &Context<'_>, name: &str, case: &Case, store: Subject, mut raw: AppendBaseline) -> Result<Outcome> {
    let time = context.plan.window();
    append(context, &store, case, time / 10)?;
    let outcome = context.rounds(name, |rounds| {
        let store = append(context, &store, case, time)?;
        raw.reshape(per_commit(&store, case.record_bytes), case.raw_depth)?;
        context.wait_for_quiet_disk()?;
        let until = Until::new(time, bytes_max(context.plan), context.interrupt);
        rounds.pair(&store, &reference::append(&raw, case.producers, &noise(case.record_bytes), until)?);
        rounds.raw(&raw.window(time / 2, context.interrupt)?, Figures::new());
        Ok(())
    })?;
    store.close().map(|()| outcome)
}

/// Appends for `time`.
pub(crate) fn append(context: &Context<'_>, subject: &Subject, case: &Case, time: Duration) -> Result<Window> {
    let value = noise(case.record_bytes);
    let mut window = Window::new();
    let until = Until::new(time, bytes_max(context.plan), context.interrupt);
    let mut retention = Retention::new(subject, case.record_bytes);
    let grown = |end| retention.grown_to(end);
    subject.timed(&mut window, |window| match case.producers {
        Producers::Outstanding(count) => keep_in_flight(subject.logs(), &value, count, until, window, grown),
        Producers::Threads(count) => append_on_threads(subject.log(), &value, count, until, window, grown),
    })?;
    Ok(window)
}

/// The mean payload per commit in a window.
pub(crate) fn per_commit(window: &Window, record_bytes: usize) -> Payload {
    let commits = window.commits.max(1) as f64;
    let records = (window.records as f64 / commits).max(1.0);
    Payload { bytes: records * record_bytes as f64, records }
}

/// The payload limit of one measurement. It bounds disk use, since not every scenario deletes data.
pub(crate) fn bytes_max(plan: Plan) -> u64 {
    let of_case: u64 = plan.scale.pick(256 << 20, 10 << 30, 16 << 30);
    plan.round_bytes_max(of_case / u64::from(plan.rounds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_writes_match_the_mean_commit() {
        let mut window = Window::new();
        (window.records, window.commits) = (90, 2);
        assert_eq!(per_commit(&window, 1 << 10), Payload { bytes: 46_080.0, records: 45.0 });
        // Commits from the previous round can complete in this one.
        window.commits = 100;
        assert_eq!(per_commit(&window, 1 << 10).records, 1.0);
    }
}
