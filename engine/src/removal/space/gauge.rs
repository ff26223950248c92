//! The latest sample of free disk space. The removal thread writes it, and shards and callers read it.

use super::pressure::{Pressure, Stage};
use crate::claimant::Claimant;
use antidote::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use strandline_disk::Disk;

#[derive(Debug, Default)]
pub struct Gauge {
    /// A copy of the stage, which appends read without the lock.
    stage: AtomicU8,
    /// Space was used since the last sample.
    stale: AtomicBool,
    /// An operation ran out of space.
    full: AtomicBool,
    sample: Mutex<Pressure>,
    /// The bytes that are being allocated.
    granted: AtomicU64,
    /// Removal or a queue's commit needs the emergency reserve.
    pub(crate) needs_reserve: AtomicBool,
}

/// Permission to allocate. Until it is dropped, its bytes do not count as free.
pub(crate) struct Grant<'a> {
    gauge: &'a Gauge,
    pub bytes: u64,
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        self.gauge.granted.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Gauge {
    /// The current pressure level.
    #[must_use]
    pub fn stage(&self) -> Stage {
        match self.stage.load(Ordering::Relaxed) {
            0 => Stage::Calm,
            1 => Stage::Soft,
            _ => Stage::Hard,
        }
    }

    /// The latest sample.
    #[must_use]
    pub fn read(&self) -> Pressure {
        *self.sample.lock()
    }

    /// Lets a segment allocate the bytes that `choose` takes, given those above the hard threshold. The sample is up to a
    /// second old, and many files can grow in that time, so this measures again.
    pub(crate) fn grant(
        &self,
        disk: &impl Disk,
        claimant: Claimant,
        choose: impl FnOnce(u64) -> u64,
    ) -> Option<Grant<'_>> {
        let hard = self.read().marks.hard;
        let free = self.free_now(disk);
        if free < claimant.least_free(hard) {
            return None;
        }
        let bytes = choose(free.saturating_sub(hard));
        self.granted.fetch_add(bytes, Ordering::Relaxed);
        Some(Grant { gauge: self, bytes })
    }

    pub(crate) fn free_now(&self, disk: &impl Disk) -> u64 {
        let granted = self.granted.load(Ordering::Relaxed);
        disk.space().map_or(u64::MAX, |space| space.free).saturating_sub(granted)
    }

    /// Publishes a sample.
    pub fn publish(&self, sample: Pressure) {
        *self.sample.lock() = sample;
        self.stage.store(sample.stage as u8, Ordering::Relaxed);
    }

    /// Records a use of space. Returns true for the first use, or the first shortage, since the last sample. The caller
    /// should then wake the removal thread.
    #[must_use]
    pub(crate) fn note_space_use(&self, full: bool) -> bool {
        let is_first_shortage = full && !self.full.swap(true, Ordering::Relaxed);
        !self.stale.swap(true, Ordering::Relaxed) || is_first_shortage
    }

    /// Whether something has run out of space since the last sample.
    pub(crate) fn ran_out_of_space(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Whether space was used since the last sample.
    #[must_use]
    pub(crate) fn is_stale(&self) -> bool {
        self.stale.load(Ordering::Relaxed)
    }

    /// Resets the flags before a sample, so that later uses set them again. Returns whether something ran out of space.
    pub(crate) fn begin_sample(&self) -> bool {
        self.stale.store(false, Ordering::Relaxed);
        self.full.swap(false, Ordering::Relaxed)
    }
}
