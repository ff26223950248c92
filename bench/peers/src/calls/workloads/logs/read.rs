//! Scans and random reads of filled logs.

use super::{Cache, Data, EPOCH_MS, Key, Logs, Readers};
use crate::calls::measure::{Figures, Run, Tally, Window, on_threads};
use crate::calls::part::Setup;
use crate::calls::values::{Random, check, number_of};
use crate::calls::workloads::make_cold;
use anyhow::{Result, ensure};
use std::time::Instant;

/// A scan's latency is the time for this many bytes.
const SCAN_STEP_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 4 << 10;

/// Evicts the cache, or warms each log with `warm_up`. Returns the run, and the number of logs that it reads.
fn prepare(setup: &Setup, data: Data, cache: Cache, warm_up: impl Fn(usize) -> Result<()>) -> Result<(Run<'_>, usize)> {
    match cache {
        Cache::Cold => {
            make_cold(&setup.directory)?;
            Ok((Run::new(setup).without_warm_up(), data.logs))
        }
        Cache::Warm { logs } => {
            for log in 0..logs {
                warm_up(log)?;
            }
            Ok((Run::new(setup), logs))
        }
    }
}

/// Each thread scans its share of the logs: once if they are cold, and otherwise until the run is over.
pub fn scan(setup: &Setup, logs: &impl Logs, data: Data, readers: Readers) -> Result<Figures> {
    let (run, span) = prepare(setup, data, readers.cache, |log| logs.scan(log, |_| true))?;
    let passes = if readers.cache == Cache::Cold { 1 } else { usize::MAX };
    run.measure(|window| {
        on_threads(readers.threads, |thread| {
            let own_logs = (thread..span).step_by(readers.threads);
            let mut tally = Tally::default();
            for log in std::iter::repeat_n(own_logs, passes).flatten() {
                if window.is_over() {
                    break;
                }
                scan_log(logs, log, data, window, &mut tally)?;
            }
            Ok(tally)
        })
    })
}

fn scan_log(logs: &impl Logs, log: usize, data: Data, window: &Window, tally: &mut Tally) -> Result<()> {
    let step = SCAN_STEP_BYTES / data.record_bytes;
    let mut offset = 0;
    let mut uncounted = 0;
    let mut since = Instant::now();
    logs.scan(log, |value| {
        check(value, data.record_bytes, number_of(log, offset));
        offset += 1;
        uncounted += 1;
        if uncounted < step {
            return true;
        }
        window.note(tally, uncounted, since);
        uncounted = 0;
        since = Instant::now();
        !window.is_over()
    })?;
    ensure!(window.is_over() || offset == data.records(), "log {log} ends at {offset}");
    window.note(tally, uncounted, since);
    Ok(())
}

/// The threads read random records, up to `calls` of them together.
pub fn seek(
    setup: &Setup,
    logs: &impl Logs,
    data: Data,
    readers: Readers,
    key: Key,
    calls: Option<usize>,
) -> Result<Figures> {
    let (run, span) = prepare(setup, data, readers.cache, |log| warm_up_reads(logs, log, data))?;
    let records = data.records();
    run.measure(|window| {
        on_threads(readers.threads, |thread| {
            let mut random = Random::new(thread);
            let mut calls_left = calls.unwrap_or(usize::MAX) / readers.threads;
            window.repeat(|| {
                if calls_left == 0 {
                    return Ok(0);
                }
                calls_left -= 1;
                read_record(logs, data, key, random.below(span), random.below(records))?;
                Ok(1)
            })
        })
    })
}

/// Also reads in the way that the run does, since a cache may not keep what was only scanned.
fn warm_up_reads(logs: &impl Logs, log: usize, data: Data) -> Result<()> {
    logs.scan(log, |_| true)?;
    let step = data.batch.max(PAGE_BYTES / data.record_bytes);
    for offset in (0..data.records()).step_by(step).rev() {
        logs.read(log, offset, |_| {})?;
    }
    Ok(())
}

fn read_record(logs: &impl Logs, data: Data, key: Key, log: usize, offset: usize) -> Result<()> {
    let batch = offset / data.batch;
    let found = match key {
        Key::Offset => offset,
        Key::Time => logs.offset_at(log, EPOCH_MS + batch as i64)?,
    };
    ensure!(found / data.batch == batch, "the search has found another batch");
    logs.read(log, found, |value| check(value, data.record_bytes, number_of(log, found)))
}
