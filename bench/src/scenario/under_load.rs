//! In `scrub-under-load` and `compaction-under-load`, a producer appends while another log is read or rewritten.

use super::{Context, beside};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Subject, config};
use anyhow::Result;
use std::time::Instant;
use strandline_measure::{mib, noise};

pub const SCRUB: &str = "16 KiB";

/// Only whole segments count, so several have to fit in a window.
const SEGMENT_BYTES: u64 = 4 << 20;

pub fn scrub(context: &Context<'_>) -> Result<Outcome> {
    let subject = context.open(&context.new_directory()?)?;
    let records = context.plan.scale.pick(32, 1_024, 4_096);
    subject.logs_of("cold", 1, subject.segment_bytes())?[0].fill(&noise(256 << 10), records, context.interrupt)?;
    let job = |subject: &Subject| {
        let bytes_per_second = subject.scrub("cold", Instant::now() + context.plan.window())?;
        Ok(Figures::from([(Metric::ScrubbedMibPerSecond, mib(bytes_per_second as u64))]))
    };
    beside::compare(context, SCRUB, subject, |_| Ok(()), job)
}

pub fn compaction(context: &Context<'_>, name: &str, is_capped: bool) -> Result<Outcome> {
    let mut config = context.config(config(&context.new_directory()?.join("store")));
    config.compaction_bytes_per_second = config.compaction_bytes_per_second.filter(|_| is_capped);
    let subject = Subject::open(config)?;
    let bytes = context.plan.scale.pick(4, 256, 256) << 20;
    subject.fill_keyed(("table", Some(SEGMENT_BYTES)), bytes, 1, context.interrupt)?;
    let job = |subject: &Subject| {
        let started = Instant::now();
        let copied = subject.copy_segments("table", Some(started + context.plan.window()))?;
        Ok(Figures::from([(Metric::CompactedMibPerSecond, mib(copied) / started.elapsed().as_secs_f64())]))
    };
    beside::compare(context, name, subject, |_| Ok(()), job)
}
