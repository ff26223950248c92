//! The `read-tail` scenario reads each record at the end of a growing log as soon as it is durable.
//!
//! It times each read. A read starts after the append is acknowledged, so it always finds its record. The kernel's
//! count of disk reads should stay at zero. The baseline is a `pread` of as many bytes from the page cache on the same
//! schedule, which is how a log without a cache of its own serves its tail.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{LogHandle, ReadBack, Subject};
use anyhow::Result;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use strandline_measure::{Window, noise, process};

pub(crate) const CASE: &str = "1 KiB";

const RECORD_BYTES: usize = 1 << 10;
/// Slow enough that each append is acknowledged before the next is due, so that appends do not queue.
const RECORDS_PER_SECOND: u32 = 2_000;
const CACHED_RECORDS: u64 = 64;

/// Reads the record at an offset.
type Source<'a> = &'a (dyn Fn(u64) -> Result<ReadBack> + Sync);

pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let subject = context.open(&directory)?;
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    let window = context.plan.window();
    let cached = directory.join("cached");
    std::fs::write(&cached, noise(CACHED_RECORDS as usize * RECORD_BYTES))?;
    let cached = File::open(cached)?;
    let from_store = |next| subject.log().read(next, RECORD_BYTES);
    let from_page_cache = |next: u64| {
        let mut record = vec![0; RECORD_BYTES];
        cached.read_exact_at(&mut record, next % CACHED_RECORDS * RECORD_BYTES as u64)?;
        Ok(ReadBack { bytes: RECORD_BYTES as u64, records: 1, next: next + 1 })
    };
    follow(context, &subject, window / 5, &from_store)?;
    let outcome = context.rounds(CASE, |rounds| {
        let before = process::disk_read_bytes();
        let read = follow(context, &subject, window, &from_store)?;
        let kib = (process::disk_read_bytes() - before) / 1024.0;
        rounds.store(&read, Figures::from([(Metric::DiskRead, kib)]));
        rounds.baseline(&follow(context, &subject, window, &from_page_cache)?, Figures::new());
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}

/// Appends at the fixed rate for `time`, with a tail reader.
fn follow(context: &Context<'_>, subject: &Subject, time: Duration, source: Source<'_>) -> Result<Window> {
    let next = subject.log().append(&noise(RECORD_BYTES))?;
    let mut window = Window::new();
    let mut reads = window.helper();
    subject.timed(&mut window, |_| {
        let (sender, receiver) = channel();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| read(source, next, receiver, &mut reads));
            let appended = append(context, subject.log(), time, &sender);
            // Closing the channel stops the reader.
            drop(sender);
            reader.join().expect("the reader does not panic").and(appended)
        })
    })?;
    // Commits and CPU time of the producer are not the reader's.
    (window.commits, window.enters) = (0, 0);
    window.absorb(&reads);
    Ok(window.without_cpu())
}

/// Appends on schedule, and sends each new end offset to the reader.
fn append(context: &Context<'_>, log: &LogHandle, time: Duration, sender: &Sender<u64>) -> Result<()> {
    let (value, started) = (noise(RECORD_BYTES), Instant::now());
    for number in 0..(time.as_secs_f64() * f64::from(RECORDS_PER_SECOND)).max(1.0) as u32 {
        context.interrupt.check()?;
        let due = started + Duration::from_secs(1) * number / RECORDS_PER_SECOND;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let end = log.append(&value)?;
        if sender.send(end).is_err() {
            // The reader has failed, and returns the error itself.
            break;
        }
    }
    Ok(())
}

/// Reads one record at a time, up to each end offset that it receives.
fn read(source: Source<'_>, mut next: u64, receiver: Receiver<u64>, window: &mut Window) -> Result<()> {
    for end in receiver {
        while next < end {
            let started = Instant::now();
            let read = source(next)?;
            window.completed(started, read.records, read.bytes);
            next = read.next;
        }
    }
    Ok(())
}
