//! The `append-latency` scenario has one producer and one record per batch, each durable before the next.
//!
//! The store is warm and has a short retention. Latency counts from before the record is pushed into a builder
//! until it is acknowledged. The baseline is the [reference log](crate::reference), and raw I/O is one durable io_uring
//! write of the same size in whole blocks. The last case compares the POSIX backend with a store on io_uring.

use super::Context;
use super::produce::keep_in_flight;
use crate::metrics::Figures;
use crate::reference;
use crate::rounds::Outcome;
use crate::subject::DrivenShard;
use crate::subject::{Retention, Subject, config};
use anyhow::Result;
use std::time::Duration;
use strandline::{Backend, Config};
use strandline_measure::{Producers, Until, Window, noise};

/// Where the I/O happens.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    ShardThread,
    /// The producer drives the shard on its own thread.
    Driven,
    Posix,
}

pub(crate) const COMPARE_BACKENDS: &str = "1 KiB, plain calls and a ring";

pub(crate) const CASES: [(&str, (usize, Mode)); 6] = [
    ("1 KiB, driven", (1 << 10, Mode::Driven)),
    ("1 KiB", (1 << 10, Mode::ShardThread)),
    ("4 KiB", (4 << 10, Mode::ShardThread)),
    ("16 KiB", (16 << 10, Mode::ShardThread)),
    ("64 KiB", (64 << 10, Mode::ShardThread)),
    (COMPARE_BACKENDS, (1 << 10, Mode::Posix)),
];

fn compare_backends(context: &Context<'_>, name: &str, record_bytes: usize) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let (value, window) = (noise(record_bytes), context.plan.window());
    let opened = |backend: Backend| {
        let config = Config { backend, ..config(&directory.join(backend.to_string())) };
        let subject = Subject::open(context.config(config))?;
        subject.warm(context.plan.spare_segments(), context.interrupt)?;
        append_for(context, &subject, &value, window / 10).map(|_| subject)
    };
    let (ring, posix) = (opened(Backend::Uring)?, opened(Backend::Posix)?);
    let outcome = context.rounds(name, |rounds| {
        let without = append_for(context, &posix, &value, window)?;
        context.wait_for_quiet_disk()?;
        let with = append_for(context, &ring, &value, window)?;
        rounds.pair(&without, &with);
        Ok(())
    })?;
    ring.close()?;
    posix.close().map(|()| outcome)
}

pub(crate) fn run(context: &Context<'_>, name: &str, (record_bytes, mode): (usize, Mode)) -> Result<Outcome> {
    if mode == Mode::Posix {
        return compare_backends(context, name, record_bytes);
    }
    let directory = context.new_directory()?;
    // Create the baseline first: it registers its whole buffer or nothing, while the store adapts to the locked memory
    // that is left.
    let mut raw = context.append_baseline(&directory, record_bytes)?;
    let (subject, driven) = match mode == Mode::Driven {
        true => DrivenShard::open(context.config(config(&directory.join("store"))))
            .map(|(subject, shard)| (subject, Some(shard)))?,
        false => (context.open(&directory)?, None),
    };
    let (value, window) = (noise(record_bytes), context.plan.window());
    let append = |time| match &driven {
        Some(shard) => shard.append_for(&subject, &value, time),
        None => append_for(context, &subject, &value, time),
    };
    // Warm up: fill the spare pool, create the first segment and fault in the buffers.
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    append(window / 10)?;
    raw.window(window / 10, context.interrupt)?;
    let outcome = context.rounds(name, |rounds| {
        let store = append(window)?;
        context.wait_for_quiet_disk()?;
        let until = Until::new(window, u64::MAX, context.interrupt);
        let baseline = match mode == Mode::Driven {
            true => reference::append_inline(&raw, &value, until)?,
            false => reference::append(&raw, Producers::Outstanding(1), &value, until)?,
        };
        rounds.pair(&store, &baseline);
        rounds.raw(&raw.window(window / 2, context.interrupt)?, Figures::new());
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}

/// Appends for `time`.
fn append_for(context: &Context<'_>, subject: &Subject, value: &[u8], time: Duration) -> Result<Window> {
    let (mut window, mut retention) = (Window::new(), Retention::new(subject, value.len()));
    let until = Until::new(time, u64::MAX, context.interrupt);
    let grown = |end| retention.grown_to(end);
    subject.timed(&mut window, |window| keep_in_flight(subject.logs(), value, 1, until, window, grown))?;
    Ok(window)
}
