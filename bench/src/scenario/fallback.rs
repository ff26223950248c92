//! The `fallback` scenario runs one durable append at a time, on small segments without recycled files.
//!
//! New segments are fallocated. The two `preallocate` values are synonyms; both cases remain because external scripts
//! read them. The baseline is the same producer in the same round, in a store with enough prewritten spare files for
//! the whole window.

use super::beside::append_alone;
use super::{Context, Scale};
use crate::rounds::Outcome;
use crate::subject::{Config, Preallocate, Subject, config, with_segments_of};
use anyhow::Result;
use std::time::Duration;
use strandline_measure::Window;

pub const CASES: [(&str, Preallocate); 2] =
    [("allocated", Preallocate::Allocated), ("empty pool", Preallocate::Written)];

/// A segment holds a few hundred appends, so that rolls are frequent.
const SEGMENT_BYTES: u64 = 4 << 20;

/// An upper bound on the segments that one producer of 16 KiB records fills per second.
const SEGMENTS_PER_SECOND: u64 = 48;

pub fn run(context: &Context<'_>, name: &str, case: Preallocate) -> Result<Outcome> {
    context.rounds(name, |rounds| {
        rounds.pair(&window_of(context, Some(case))?, &window_of(context, None)?);
        Ok(())
    })
}

/// Appends to a new store, configured for `case` or, if that is `None`, with a spare pool.
fn window_of(context: &Context<'_>, case: Option<Preallocate>) -> Result<Window> {
    let directory = context.new_directory()?;
    let time = context.plan.window();
    let needed = (time.as_secs_f64() * SEGMENTS_PER_SECOND as f64) as u64 + 8;
    let spares = if context.plan.scale == Scale::Smoke { 4 } else { needed };
    let config = with_segments_of(config(&directory.join("store")), SEGMENT_BYTES);
    let subject = Subject::open(match case {
        Some(preallocate) => Config { preallocate, spare_bytes_max: 0, ..config },
        None => Config { spare_bytes_max: config.spare_bytes_max.max(2 * spares * SEGMENT_BYTES), ..config },
    })?;
    if case.is_none() {
        subject.warm(spares, context.interrupt)?;
    }
    // Warm up, to fault in the buffers.
    append_alone(context, &subject, Duration::ZERO)?;
    context.wait_for_quiet_disk()?;
    let window = append_alone(context, &subject, time)?;
    subject.close()?;
    Ok(window)
}
