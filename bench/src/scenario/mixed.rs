//! The `mixed` scenario appends at full rate while one reader tails the log and another scans a cold log.
//!
//! The baseline is the same appends without readers, so the ratio shows the cost of the readers. Their own throughput
//! is reported as separate cases.

use super::Context;
use super::append_throughput::{BUSY, bytes_max};
use super::produce::keep_in_flight;
use crate::metrics::Figures;
use crate::rounds::Outcome;
use crate::subject::{LogHandle, Subject, config};
use anyhow::Result;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use strandline_measure::{Producers, Until, Window, noise};

pub(crate) const CASES: [&str; 3] = ["appends", "tail reader", "cold scan"];

const COLD_RECORD_BYTES: u64 = 16 << 10;
const COLD_READ_BYTES: usize = 1 << 20;
const TAIL_READ_BYTES: usize = 64 << 10;
/// How long the tail reader sleeps when it has caught up.
const TAIL_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// What the readers share with the producer.
struct ProducerState {
    durable: AtomicU64,
    over: AtomicBool,
}

pub(crate) fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let directory = context.new_directory()?;
    let cold_bytes: u64 = context.plan.scale.pick(8 << 20, 256 << 20, 1 << 30);
    // The scan repeats, and must not find its log in the block cache.
    let options = context.config(config(&directory.join("store"))).block_cache_bytes(cold_bytes as usize / 4);
    let (subject, cold_records) = (Subject::open_many(options, 2)?, cold_bytes / COLD_RECORD_BYTES);
    subject.logs()[1].fill(&noise(COLD_RECORD_BYTES as usize), cold_records, context.interrupt)?;
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    let window = context.plan.window();
    let mut end = append(context, &subject, window / 10, |_| {})?.1;
    let outcomes = context.joint_rounds(CASES, |outcomes| {
        let (alone, alone_end) = append(context, &subject, window, |_| {})?;
        context.wait_for_quiet_disk()?;
        let (with_readers, with_end) =
            append_beside_readers(context, &subject, window, end.max(alone_end), cold_records)?;
        end = with_end;
        outcomes[0].baseline(&alone, Figures::new());
        for (rounds, window) in outcomes.iter_mut().zip(&with_readers) {
            rounds.store(window, Figures::new());
        }
        Ok(())
    })?;
    subject.close().map(|()| outcomes)
}

/// Appends for `time`. Also returns the log end offset.
fn append(context: &Context<'_>, subject: &Subject, time: Duration, durable: impl Fn(u64)) -> Result<(Window, u64)> {
    let Producers::Outstanding(in_flight) = BUSY.producers else { unreachable!("one thread appends") };
    let (value, mut window, mut last) = (noise(BUSY.record_bytes), Window::new(), 0);
    // Each round appends twice, with and without readers, so each measurement gets half of the limit.
    let until = Until::new(time, bytes_max(context.plan) / 2, context.interrupt);
    subject.timed(&mut window, |window| {
        keep_in_flight(&subject.logs()[..1], &value, in_flight, until, window, |end| {
            last = end;
            durable(end);
        })
    })?;
    Ok((window, last))
}

/// Appends with both readers running. Returns all three windows and the log end offset.
fn append_beside_readers(
    context: &Context<'_>,
    subject: &Subject,
    time: Duration,
    end: u64,
    cold_records: u64,
) -> Result<([Window; 3], u64)> {
    let producer = ProducerState { durable: AtomicU64::new(end), over: AtomicBool::new(false) };
    let (mut tail, mut cold) = (Window::new(), Window::new());
    let appended = std::thread::scope(|scope| {
        let tail = scope.spawn(|| tail.timed(|window| follow(&subject.logs()[0], end, &producer, window)));
        let cold = scope.spawn(|| cold.timed(|window| scan(&subject.logs()[1], cold_records, &producer, window)));
        let appended = strandline_measure::set_after(&producer.over, || {
            append(context, subject, time, |end| producer.durable.store(end, Ordering::Release))
        });
        for reader in [tail, cold] {
            reader.join().expect("a reader does not panic")?;
        }
        appended
    })?;
    let (mut appends, end) = appended;
    // The count includes the readers' `io_uring_enter` calls.
    appends.enters = 0;
    Ok(([appends, tail, cold].map(Window::without_cpu), end))
}

/// Tails the durable records, starting at `next`.
fn follow(log: &LogHandle, mut next: u64, producer: &ProducerState, window: &mut Window) -> Result<()> {
    while !producer.over.load(Ordering::Acquire) {
        if next < producer.durable.load(Ordering::Acquire) {
            next = read(log, next, TAIL_READ_BYTES, window)?;
        } else {
            std::thread::sleep(TAIL_POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Scans the cold log repeatedly.
fn scan(log: &LogHandle, records: u64, producer: &ProducerState, window: &mut Window) -> Result<()> {
    let mut next = 0;
    while !producer.over.load(Ordering::Acquire) {
        next = read(log, next, COLD_READ_BYTES, window)?;
        next = if next < records { next } else { 0 };
    }
    Ok(())
}

fn read(log: &LogHandle, next: u64, bytes: usize, window: &mut Window) -> Result<u64> {
    let started = Instant::now();
    let read = log.read(next, bytes)?;
    window.completed(started, read.records, read.bytes);
    Ok(read.next)
}
