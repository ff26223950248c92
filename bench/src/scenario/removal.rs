//! Measures append latency while expired segments or orphan directories are removed, throttled ("governed") or at full
//! speed.
//!
//! The appends follow a schedule, so a stall counts against every append that it keeps waiting. Each window is equally
//! long, whether the removal ends within it or not. The baseline is the same schedule alone, in the same store.

use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Expiry, Removal, Subject, config};
use crate::workload::Workload;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use strandline_measure::{mib, noise};

pub(crate) const CASES: [&str; 4] = [
    "expired segments, governed",
    "expired segments, naive",
    "orphan directories, governed",
    "orphan directories, naive",
];

const RECORDS_PER_SECOND: f64 = 5_000.0;
const TOPIC: &str = "expired";
const VALUE_BYTES: u64 = 256 << 10;

pub(crate) fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    context.joint_rounds(CASES, |[segments, naive_segments, orphans, naive_orphans]| {
        measure(context, Removal::Governed, segments, orphans)?;
        measure(context, Removal::Unpaced, naive_segments, naive_orphans)
    })
}

fn measure(context: &Context<'_>, removal: Removal, segments: &mut Rounds, orphans: &mut Rounds) -> Result<()> {
    let root = context.new_directory()?.join("store");
    let mut config = context.config(config(&root));
    (config.removal, config.spare_bytes_max) = (removal, 0);
    let subject = Subject::open(config)?;
    let (bytes, directories) = context.plan.scale.pick((16 << 20, 20), (1 << 30, 1_000), (1 << 30, 10_000));
    let expired = subject.logs_of(TOPIC, 1, subject.segment_bytes())?.remove(0);
    expired.fill(&noise(VALUE_BYTES as usize), bytes / VALUE_BYTES, context.interrupt)?;
    expired.seal().wait()?;
    super::orphans::create_orphans(&root, directories)?;

    let load = Workload { logs: subject.logs(), value: noise(1 << 10), batch_records: 1, interrupt: context.interrupt };
    let shortest = Duration::from_secs(u64::from(context.plan.scale != Scale::Smoke));
    let time = context.plan.window().max(shortest);
    load.run(RECORDS_PER_SECOND, 0, time / 4)?;
    context.wait_for_quiet_disk()?;
    let alone = load.run_excluding_pauses(RECORDS_PER_SECOND, time)?;
    let beside = |rounds: &mut Rounds, metric, amount: f64, work: &(dyn Fn() -> Result<()> + Sync)| {
        context.wait_for_quiet_disk()?;
        let (trial, elapsed) = std::thread::scope(|scope| {
            let started = Instant::now();
            let worker = scope.spawn(move || work().map(|()| started.elapsed()));
            (load.run_excluding_pauses(RECORDS_PER_SECOND, time), worker.join().expect("the work panicked"))
        });
        let window = trial?.window.without_cpu();
        let figures = [(metric, amount / elapsed?.as_secs_f64()), (Metric::LeftOut, window.left_out_percent())];
        rounds.store(&window, Figures::from(figures));
        rounds.baseline(&alone.window, Figures::new());
        anyhow::Ok(())
    };
    beside(segments, Metric::RemovedMibPerSecond, mib(bytes), &|| {
        subject.keep_bytes(TOPIC, 0)?;
        let mut expiry = Expiry::of(&subject);
        while expiry.pass()?.has_more {}
        ensure!(expired.offsets().start > 0, "no segment expired");
        subject.wait_for_removal(context.interrupt)
    })?;
    beside(orphans, Metric::DirectoriesPerSecond, directories as f64, &|| {
        subject.remove_orphans(directories).map(drop)
    })?;
    drop(expired);
    subject.close()
}
