//! In the `expire-many` scenario, thousands of small segments in many logs expire at once.
//!
//! Retention passes run back to back with their default per-pass limits, while one producer appends to a separate log.
//! The baseline is the same producer in the same round, with nothing to expire. The target is two sweeper intervals.

use super::beside;
use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Config, Expiry, LogHandle, Subject, config};
use anyhow::{Result, bail};
use std::time::{Duration, Instant};
use strandline_measure::noise;

pub(crate) const CASE: &str = "10000 segments";

const TOPIC: &str = "many";
const SEGMENT_BYTES: u64 = 64 << 10;
/// Exactly four records of this size fit in a segment, with its header and index.
const RECORD_BYTES: u64 = 12 << 10;
const RECORDS_PER_SEGMENT: u64 = 4;
const BATCH_BYTES_MAX: u32 = 20 << 10;
/// The latest segments are sealed at the next checkpoint, and cannot expire before.
const SEAL_WAIT_MAX: Duration = Duration::from_secs(60);
const SEAL_POLL: Duration = Duration::from_millis(10);

/// The number of logs, and of expiring segments in each.
#[derive(Clone, Copy)]
struct Size {
    logs: usize,
    segments_per_log: u64,
}

pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let config = Config { batch_bytes_max: BATCH_BYTES_MAX, ..config(&context.new_directory()?.join("store")) };
    let subject = Subject::open(context.config(config))?;
    let size = match context.plan.scale {
        Scale::Smoke => Size { logs: 10, segments_per_log: 30 },
        _ => Size { logs: 100, segments_per_log: 100 },
    };
    let logs = subject.logs_of(TOPIC, size.logs, SEGMENT_BYTES)?;
    let prepare = |subject: &Subject| subject.keep_bytes(TOPIC, u64::MAX).and_then(|()| fill(context, &logs, size));
    beside::compare(context, CASE, subject, prepare, |subject| expire(subject, size))
}

/// Writes the segments that will expire, and starts one more per log, since the active segment never expires.
fn fill(context: &Context<'_>, logs: &[LogHandle], size: Size) -> Result<()> {
    let value = noise(RECORD_BYTES as usize);
    for _ in 0..size.segments_per_log * RECORDS_PER_SEGMENT {
        context.interrupt.check()?;
        let in_flight: Vec<_> = logs.iter().map(|log| log.start(&value)).collect::<Result<_, _>>()?;
        in_flight.into_iter().try_for_each(|append| append.wait().map(drop))?;
    }
    Ok(())
}

/// Runs passes until nothing is left to expire, except perhaps the last two segments of each log.
fn expire(subject: &Subject, size: Size) -> Result<Figures> {
    let (started, mut expiry) = (Instant::now(), Expiry::of(subject));
    subject.keep_bytes(TOPIC, 0)?;
    let due = size.logs as u64 * (size.segments_per_log - 2);
    let (mut passes, mut expired) = (0, 0);
    loop {
        let pass = expiry.pass()?;
        (passes, expired) = (passes + 1, expired + pass.expired);
        if pass.has_more {
            continue;
        }
        if expired >= due {
            break;
        }
        if started.elapsed() > SEAL_WAIT_MAX {
            bail!("only {expired} of {due} due segments expired");
        }
        std::thread::sleep(SEAL_POLL);
    }
    let time = started.elapsed();
    Ok(Figures::from([
        (Metric::Backlog, time.as_secs_f64() * 1e3),
        (Metric::Passes, f64::from(passes)),
        (Metric::SegmentsPerSecond, expired as f64 / time.as_secs_f64()),
    ]))
}
