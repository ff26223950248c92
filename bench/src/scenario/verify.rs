//! The `verify` scenario reads all segments of a closed, uncached store, as `strandline verify` does.
//!
//! It checks every header, checksum and index, several segments at a time. The baseline is a bare ring that reads and
//! checksums as many bytes, with as many 1 MiB reads in flight. Raw I/O is the same without checksums.

use super::{Context, Scale};
use crate::metrics::Figures;
use crate::raw_baseline::ReadBaseline;
use crate::rounds::Outcome;
use crate::subject::{Subject, config, verify, with_segments_of};
use anyhow::Result;
use strandline_disk::bare::Shape;
use strandline_measure::{Window, noise, workdir};

/// The only case.
pub const CASE: &str = "8 at once";

const RECORD_BYTES: u64 = 16 << 10;
const READ_BYTES: u64 = 1 << 20;
/// The command's concurrency on two cores.
const JOBS: usize = 8;

pub fn run(context: &Context<'_>) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let root = directory.join("store");
    // Use many segments per job, so that all jobs finish at about the same time.
    let (bytes, segments) = if context.plan.scale == Scale::Smoke { (32 << 20, 8) } else { (2 << 30, 128) };
    let subject = Subject::open(with_segments_of(config(&root), bytes / segments))?;
    subject.log().fill(&noise(RECORD_BYTES as usize), bytes / RECORD_BYTES, context.interrupt)?;
    subject.close()?;
    let shape = Shape { block: READ_BYTES as usize, depth: JOBS };
    let mut baseline = ReadBaseline::create(&directory.join("ceiling"), bytes, shape, RECORD_BYTES)?;
    context.rounds(CASE, |rounds| {
        workdir::drop_cached(&directory)?;
        context.wait_for_quiet_disk()?;
        let (mut store, mut bare, mut raw) = (Window::new(), Window::new(), Window::new());
        verify(&root, JOBS, &mut store)?;
        context.wait_for_quiet_disk()?;
        baseline.verify(&mut bare, (0..bytes).step_by(shape.block))?;
        rounds.pair(&store, &bare);
        workdir::drop_cached(&directory)?;
        baseline.read_raw(&mut raw, (0..bytes).step_by(shape.block))?;
        rounds.raw(&raw, Figures::new());
        Ok(())
    })
}
