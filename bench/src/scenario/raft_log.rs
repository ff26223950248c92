//! In the `raft-log` scenario, Raft groups share one log. Each has one durable entry of 1 KiB in flight.
//!
//! It drives `strandline-openraft` as openraft would. The baseline is plain appends to a log of the same store at the
//! same concurrency, so the ratio shows the cost of the groups and their encoding.

use super::append_throughput::bytes_max;
use super::produce::keep_in_flight;
use super::{Context, Scale};
use crate::rounds::Outcome;
use crate::subject::Retention;
use anyhow::Result;
use std::time::Duration;
use strandline_measure::{Until, Window, noise};

pub const CASES: [(&str, usize); 3] = [("1 group", 1), ("100 groups", 100), ("1000 groups", 1_000)];

const ENTRY_BYTES: usize = 1 << 10;

pub fn run(context: &Context<'_>, name: &str, count: usize) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let subject = context.open(&directory)?;
    subject.warm(context.plan.spare_segments(), context.interrupt)?;
    let mut groups = subject.raft_groups(count)?;
    let value = noise(ENTRY_BYTES);
    let entry: String = value.iter().map(|byte| char::from(b' ' + byte % 95)).collect();
    // Fill the first segment of the groups' log, so that the measurement writes to recycled files.
    let (large, mut filled) = (entry.repeat(64_usize.div_ceil(count)), Window::without_series());
    while filled.bytes < subject.segment_bytes() {
        context.interrupt.check()?;
        groups.append(&large, Duration::from_millis(20), &mut filled)?;
    }
    let window = context.plan.window();
    let warm = if context.plan.scale == Scale::Smoke { window } else { window / 5 };
    subject.timed(&mut Window::new(), |unmeasured| groups.append(&entry, warm, unmeasured))?;
    let outcome = context.rounds(name, |rounds| {
        let (mut grouped, mut plain) = (Window::new(), Window::new());
        subject.timed(&mut grouped, |grouped| groups.append(&entry, window, grouped))?;
        context.wait_for_quiet_disk()?;
        let until = Until::new(window, bytes_max(context.plan), context.interrupt);
        let mut retention = Retention::new(&subject, ENTRY_BYTES);
        let grown = |end| retention.grown_to(end);
        subject.timed(&mut plain, |plain| keep_in_flight(subject.logs(), &value, count, until, plain, grown))?;
        rounds.pair(&grouped, &plain);
        Ok(())
    })?;
    drop(groups);
    subject.close().map(|()| outcome)
}
