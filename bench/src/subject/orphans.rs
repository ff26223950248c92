//! Runs one orphan pass with its safety limits lifted, and removes the directories that it finds.

use super::Subject;
use anyhow::{Context as _, Result, bail};
use std::time::{Duration, Instant};
use strandline_sweeper::clock;
use strandline_sweeper::decide::{ClockGuard, Mode, ReviewLimits};
use strandline_sweeper::orphans::{OrphanLimits, OrphanSweep};

/// How long orphans stay in quarantine. It only keeps the pass from removing them itself; the benchmark never waits for
/// it.
const HOLD_MS: u64 = 3_600_000;

impl Subject {
    /// Quarantines `directories` orphans in one pass, without a confirming scan and whatever their age, then removes
    /// them at once. Returns the time of the removal alone.
    pub(crate) fn remove_orphans(&self, directories: u64) -> Result<Duration> {
        let limits = OrphanLimits {
            review: ReviewLimits {
                mode: Mode::Delete,
                sightings: 1,
                removals_per_pass: usize::MAX,
                tracked_max: usize::MAX,
                mass_confirmed: true,
            },
            age_min_ms: 0,
            hold_ms: HOLD_MS,
            ..OrphanLimits::default()
        };
        let mut sweep = OrphanSweep::new(ClockGuard::open(clock::read(), None));
        let passed = sweep.pass(&self.store, clock::read(), &limits);
        let report = passed.context("cannot sweep orphans")?;
        let quarantined_at = Instant::now();
        let held_until_ms = clock::read().wall_ms + HOLD_MS;
        let removal = self.store.remove_held_orphans(held_until_ms).context("cannot remove orphans")?;
        let gone = removal.gone.len() as u64;
        if gone < directories {
            bail!("cannot sweep orphans: removed only {gone} of {directories} directories: {report}{:?}", removal.kept);
        }
        Ok(quarantined_at.elapsed())
    }
}
