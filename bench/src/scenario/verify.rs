//! verify: all segments of a store that is closed and in no cache of this machine, as `strandline verify` reads them.
//!
//! Store: several segments at once, every header, checksum and index. Baseline: a bare ring that reads and checksums
//! as many bytes, with as many 1 MiB reads in flight. Raw I/O: the same without checksums.

use super::{Context, Scale};
use crate::ceiling::ReadCeiling;
use crate::metrics::Figures;
use crate::rounds::Outcome;
use crate::subject::{Subject, config, verify, with_segments_of};
use anyhow::Result;
use strandline_disk::bare::Shape;
use strandline_measure::{Window, noise, workdir};

/// The only case.
pub const CASE: &str = "8 at once";

const RECORD_BYTES: u64 = 16 << 10;
const READ_BYTES: u64 = 1 << 20;
/// As many as the command reads at once on two cores.
const JOBS: usize = 8;

pub fn run(context: &Context<'_>) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let root = directory.join("store");
    // Many for each job, so that all of them end together.
    let (bytes, segments) = if context.plan.scale == Scale::Smoke { (32 << 20, 8) } else { (2 << 30, 128) };
    let subject = Subject::open(with_segments_of(config(&root), bytes / segments))?;
    subject.lane().fill(&noise(RECORD_BYTES as usize), bytes / RECORD_BYTES, context.interrupt)?;
    subject.close()?;
    let shape = Shape { block: READ_BYTES as usize, depth: JOBS };
    let mut ceiling = ReadCeiling::create(&directory.join("ceiling"), bytes, shape, RECORD_BYTES)?;
    context.rounds(CASE, |rounds| {
        workdir::drop_cached(&directory)?;
        context.settle()?;
        let (mut store, mut bare, mut raw) = (Window::new(), Window::new(), Window::new());
        verify(&root, JOBS, &mut store)?;
        context.settle()?;
        ceiling.verify(&mut bare, (0..bytes).step_by(shape.block))?;
        rounds.pair(&store, &bare);
        workdir::drop_cached(&directory)?;
        ceiling.stretch(&mut raw, (0..bytes).step_by(shape.block))?;
        rounds.raw(&raw, Figures::new());
        Ok(())
    })
}
