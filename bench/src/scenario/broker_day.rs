//! broker-day: an open-loop load on 100 logs while everything else that a broker does is running.
//!
//! Background work is sized as in a steady state: retention expires as much as is appended, and a twentieth of that is
//! compacted. Both work on prewritten topics, since a round is too short for the live logs to fill a segment.

use super::{Context, Scale, Scenario};
use crate::metrics::{Figures, Metric};
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Expiry, Lane, Subject, config};
use crate::workload::Workload;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use strandline_measure::{mib, noise};

pub const CASE: &str = "100 logs";
const RECORD_BYTES: usize = 1 << 10;
const HISTORY_RECORD_BYTES: u64 = 64 << 10;
const CONSUMERS: usize = 2;
const ORPHANS: u64 = 16;
const RETENTION_PASSES: u32 = 4;

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    context.preparing(Scenario::BrokerDay, CASE);
    let (directory, interrupt) = (context.subdirectory("broker-day".to_owned())?, context.interrupt);
    let (root, is_smoke) = (directory.join("store"), context.plan.scale == Scale::Smoke);
    let subject = Subject::open_many(context.config(config(&root)), if is_smoke { 4 } else { 100 })?;
    let load = Workload { logs: subject.lanes(), value: noise(RECORD_BYTES), batch_records: 1, interrupt };
    let time = context.plan.window().max(Duration::from_secs(if is_smoke { 0 } else { 3 }));
    let fill = |topic: &str, bytes: u64| -> Result<Lane> {
        let log = subject.logs_of(topic, 1, subject.segment_bytes())?.remove(0);
        log.fill(&noise(HISTORY_RECORD_BYTES as usize), bytes.div_ceil(HISTORY_RECORD_BYTES), interrupt)?;
        Lane::sealed(log.seal()).map(|()| log)
    };
    let history = fill("history", 4 * subject.segment_bytes())?;
    // The warm-up fills the journal and the write-back buffer.
    load.peak(64, time / 3)?;
    context.settle()?;
    let (peak, mut rounds) = (load.saturate(64, time)?.stats(), Rounds::default());
    rounds.overall(Metric::PeakRate, peak.records_per_second);
    rounds.overall(Metric::PeakP99, peak.p99_us);
    let rate = peak.records_per_second / 2.0;
    let bytes = (rate * time.as_secs_f64()) as u64 * RECORD_BYTES as u64;
    for round in 0..context.plan.rounds {
        context.next_round(Scenario::BrokerDay, CASE, round);
        let table = format!("table-{round}");
        fill("expiring", bytes)?;
        subject.fill_keyed((&table, None), (bytes / 20).max(64 << 10), 2, interrupt)?;
        super::orphans::make_orphans(&root, ORPHANS)?;
        context.settle()?;
        let alone = load.run(rate, 0, time)?;
        let end = Instant::now() + time;
        let (busy, read) = std::thread::scope(|scope| {
            let jobs = [
                scope.spawn(|| expire(context, &subject, bytes, time)),
                // Each of retention's policy changes may cancel a pass.
                scope.spawn(|| {
                    (0..2 * RETENTION_PASSES)
                        .fold(subject.compact(&table), |result, _| result.or_else(|_| subject.compact(&table)))
                        .map(drop)
                }),
                scope.spawn(|| subject.empty_orphans(ORPHANS).map(drop)),
            ];
            let reader = scope.spawn(|| catch_up(&history, end));
            let busy = load.run(rate, CONSUMERS, time)?;
            jobs.into_iter().try_for_each(|job| job.join().expect("a job panicked"))?;
            anyhow::Ok((busy, reader.join().expect("the reader panicked")?))
        })?;
        subject.wait_for_removal(interrupt)?;
        let figures = [
            (Metric::Offered, rate),
            (Metric::Unserved, busy.unserved_percent),
            (Metric::Backlog, end.elapsed().as_secs_f64() * 1e3),
            (Metric::CatchUp, mib(read) / mib(bytes)),
        ];
        rounds.store(&busy.window, Figures::from(figures));
        rounds.ceiling(&alone.window, Figures::from([(Metric::Unserved, alone.unserved_percent)]));
    }
    context.finish(subject, &directory)?;
    Ok(vec![rounds.outcome(Scenario::BrokerDay.name(), CASE)])
}

/// Lowers the topic's size limit from `bytes` to 0, with a pass after each step.
fn expire(context: &Context<'_>, subject: &Subject, bytes: u64, time: Duration) -> Result<()> {
    let (mut expiry, mut expired) = (Expiry::of(subject), 0);
    for left in (0..RETENTION_PASSES).rev() {
        subject.keep_bytes("expiring", bytes * u64::from(left) / u64::from(RETENTION_PASSES))?;
        expired += expiry.pass()?.expired;
        context.interrupt.sleep(time * left.min(1) / RETENTION_PASSES)?;
    }
    ensure!(expired > 0, "retention expired nothing");
    Ok(())
}

/// Reads an old log over and over. Returns the bytes read.
fn catch_up(log: &Lane, end: Instant) -> Result<u64> {
    let (mut next, mut bytes) = (0, 0);
    while Instant::now() < end {
        let read = log.read(next, 1 << 20)?;
        (next, bytes) = (read.next % log.offsets().end, bytes + read.bytes);
    }
    Ok(bytes)
}
