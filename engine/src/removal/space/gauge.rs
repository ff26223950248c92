//! The latest sample of free disk space. The removal thread writes it, and shards and callers read it.

use super::pressure::{Pressure, Stage};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Mutex, PoisonError};

#[derive(Debug, Default)]
pub struct Gauge {
    /// A copy of the stage, which appends read without the lock.
    stage: AtomicU8,
    /// Space was used since the last sample.
    stale: AtomicBool,
    /// An operation ran out of space.
    full: AtomicBool,
    sample: Mutex<Pressure>,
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
        *self.sample.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes a sample.
    pub fn publish(&self, sample: Pressure) {
        *self.sample.lock().unwrap_or_else(PoisonError::into_inner) = sample;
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
