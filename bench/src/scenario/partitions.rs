//! The `partitions` scenario runs a broker's workload on a new store with default settings.
//!
//! The baseline is raw io_uring on one file: prewritten like the journal, or newly fallocated like a segment for
//! records that bypass the journal. Write amplification covers everything from the warm-up to the end of `close`, so
//! deferred writes count and the creation of the store and its logs does not.

use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::raw_baseline::{AppendBaseline, Payload};
use crate::rounds::Outcome;
use crate::subject::{Appending, LogHandle, Subject, config};
use anyhow::Result;
use std::path::Path;
use strandline_measure::partitions::{CASES, Case, ROUND_BYTES_MAX};
use strandline_measure::{Producers, Until, Window, mib, noise, process};

/// Records of this size go straight to their segment.
const BULK_RECORD_BYTES: usize = 256 << 10;

/// All cases, or with `core` those of the default run.
pub(crate) fn cases(core: bool) -> impl Iterator<Item = (&'static str, Case)> {
    CASES.into_iter().filter(move |(_, case)| !core || matches!((case.logs, case.record_bytes), (1, _) | (100, 1_024)))
}

pub(crate) fn run(context: &Context<'_>, name: &str, case: Case) -> Result<Outcome> {
    let directory = &context.new_directory()?;
    let bytes_max = context.plan.round_bytes_max(ROUND_BYTES_MAX);
    let (time, interrupt) = (context.plan.window(), context.interrupt);
    let until = Until::new(time, bytes_max, interrupt).at_least(context.plan.payload_bytes_min);
    let warm_up = Until::new(time / 5, bytes_max, interrupt);
    let mut raw = raw_baseline(context, case, directory)?;
    let store = NewStore::create(context, case, &directory.join("store"))?;
    let smaller = case.scaling_baseline().map(|case| NewStore::create(context, case, &directory.join("smaller")));
    let smaller = smaller.transpose()?;
    if let Some(smaller) = &smaller {
        smaller.append(warm_up)?;
    }

    let (written_before, mut baseline_bytes) = (process::disk_written_bytes(), 0);
    let mut payload_bytes = store.append(warm_up)?.bytes;
    let mut outcome = context.rounds(name, |rounds| {
        let window = store.append(until)?;
        if case.record_bytes >= BULK_RECORD_BYTES {
            raw.use_new_file(directory.join(format!("new-{payload_bytes}")), window.bytes.next_multiple_of(4 << 20))?;
        }
        context.wait_for_quiet_disk()?;
        let baseline = match &smaller {
            Some(smaller) => smaller.append(until)?,
            None => raw.window(time, interrupt)?,
        };
        rounds.store(&window, Figures::from([(Metric::Payload, mib(window.bytes))]));
        rounds.baseline(&baseline, Figures::from([(Metric::Payload, mib(baseline.bytes))]));
        payload_bytes += window.bytes;
        baseline_bytes += baseline.bytes;
        Ok(())
    })?;
    store.subject.close()?;
    match smaller {
        // The kernel counts writes per process, so it cannot separate those of two stores.
        Some(smaller) => smaller.subject.close()?,
        None => {
            let written = process::disk_written_bytes() - written_before - baseline_bytes as f64;
            outcome.add(Metric::WriteAmplification, written / payload_bytes as f64);
        }
    }
    Ok(outcome)
}

/// Keeps as many bytes in flight as the store's producers do, in writes of at most 1 MiB.
fn raw_baseline(context: &Context<'_>, case: Case, directory: &Path) -> Result<AppendBaseline> {
    let (Producers::Threads(in_flight) | Producers::Outstanding(in_flight)) = case.producers;
    let depth = (in_flight * case.record_bytes).div_ceil(1 << 20);
    let records = (in_flight / depth) as f64;
    let mut raw = context.append_baseline(directory, case.record_bytes)?;
    raw.reshape(Payload { bytes: records * case.record_bytes as f64, records }, depth)?;
    Ok(raw)
}

struct NewStore {
    logs: Vec<LogHandle>,
    subject: Subject,
    case: Case,
    value: Vec<u8>,
}

impl NewStore {
    fn create(context: &Context<'_>, case: Case, root: &Path) -> Result<NewStore> {
        let case = if context.plan.scale == Scale::Smoke { case.small() } else { case };
        let (subject, value) = (Subject::open_many(context.config(config(root)), 0)?, noise(case.record_bytes));
        let (open, append) = (|index| subject.default_log(index), |log: &LogHandle| log.append(&value).map(drop));
        let logs = case.create_logs(root, context.interrupt, open, append)?;
        Ok(NewStore { logs, subject, case, value })
    }

    fn append(&self, until: Until<'_>) -> Result<Window> {
        let (load, mut window) = (until.appending(self.value.len()), Window::new());
        let submitter = |thread| {
            let mut pick = self.case.picker(thread);
            move || self.logs[pick()].start(&self.value)
        };
        let wait = |append: Appending| append.wait().map(drop);
        self.subject.timed(&mut window, |window| match self.case.producers {
            Producers::Outstanding(depth) => load.pipelined(depth, window, submitter(0), wait),
            Producers::Threads(count) => load.threads(count, window, |thread| {
                let mut submit = submitter(thread);
                move || wait(submit()?)
            }),
        })?;
        Ok(window)
    }
}
