//! Measures how fast sealed segments are rewritten, and how much a compaction pass reads and writes.
//!
//! Compaction is not rate-limited here. In `copy`, every record is kept, and the baseline is one bare ring reading a
//! file while a second writes another. In `half of it old`, each key occurs twice, and a sweeper pass removes the older
//! half.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::raw_baseline::CopyBaseline;
use crate::rounds::Outcome;
use crate::subject::{Subject, config};
use anyhow::Result;
use strandline_measure::Window;

pub const COPY: &str = "copy";
pub const HALF: &str = "half of it old";

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let directory = context.new_directory()?;
    let bytes = context.plan.scale.pick(8 << 20, 256 << 20, 1 << 30);
    let mut config = context.config(config(&directory.join("store")));
    config.compaction_bytes_per_second = None;
    let subject = Subject::open(config)?;
    subject.fill_keyed(("copied", None), bytes, 1, context.interrupt)?;
    let mut baseline = CopyBaseline::create(&directory, bytes)?;
    let copy = context.rounds(COPY, |copy| {
        let mut window = Window::new();
        subject.timed(&mut window, |window| subject.copy_segments("copied", None).map(|bytes| window.bytes = bytes))?;
        copy.store(&window, Figures::new());
        context.wait_for_quiet_disk()?;
        copy.baseline(&baseline.window()?, Figures::new());
        Ok(())
    })?;
    let mut round = 0;
    let half = context.rounds(HALF, |half| {
        round += 1;
        let topic = format!("half-{round}");
        subject.fill_keyed((&topic, None), bytes, 2, context.interrupt)?;
        context.wait_for_quiet_disk()?;
        let (mut window, mut figures) = (Window::new(), Figures::new());
        subject.timed(&mut window, |window| {
            let moved = subject.compact(&topic)?;
            window.bytes = moved.before;
            let of_log = |bytes: u64| bytes as f64 / moved.before.max(1) as f64;
            figures.insert(Metric::ReadAmplification, of_log(moved.read));
            figures.insert(Metric::WriteAmplification, of_log(moved.written));
            Ok(())
        })?;
        half.store(&window, figures);
        subject.delete(&topic)
    })?;
    subject.close().map(|()| vec![copy, half])
}
