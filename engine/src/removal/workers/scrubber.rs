//! Scrubber: reads segments again, where somebody asked for it, at a rate that appends do not notice. It goes when nothing is to be removed, a
//! piece at a time, and writes nothing.

use super::exchange::Exchange;
use crate::error::VerbError;
use crate::pending::Answer;
use crate::removal::throttle::pacer::{Pace, Pacer};
use crate::segment::scrub::{Found, Scrub, Step, Target};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_disk::{Disk, DiskError};

/// What is read at once, in bytes. An append that meets a piece waits for it, however small: few large ones are met by few.
const PIECE: u64 = 1 << 20;

/// What a segment that was read again answers.
pub type ScrubAnswer = Result<Found, VerbError>;

/// A segment is to be read again.
pub struct ScrubAsked {
    /// Which.
    pub target: Target,
    /// Who waits for it.
    pub answer: Answer<ScrubAnswer>,
}

impl fmt::Debug for ScrubAsked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScrubAsked").field("target", &self.target).finish_non_exhaustive()
    }
}

/// What was read again since the store was opened, as it is counted.
#[derive(Debug, Default)]
pub struct ScrubbedSoFar {
    segments: AtomicU64,
    bytes: AtomicU64,
    damaged: AtomicU64,
    indexes: AtomicU64,
    failures: AtomicU64,
}

/// Scrub counters since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubCounters {
    /// Completed segment scrubs.
    pub segments: u64,
    /// Bytes that were read.
    pub bytes: u64,
    /// Scrubs that found corrupt data.
    pub damaged: u64,
    /// Scrubs that found an invalid index or footer.
    pub indexes: u64,
    /// Scrubs that failed to read the segment.
    pub failures: u64,
}

impl ScrubbedSoFar {
    /// In numbers.
    #[must_use]
    pub fn counters(&self) -> ScrubCounters {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ScrubCounters {
            segments: get(&self.segments),
            bytes: get(&self.bytes),
            damaged: get(&self.damaged),
            indexes: get(&self.indexes),
            failures: get(&self.failures),
        }
    }

    /// A segment that is still what it was could not be read.
    pub fn note_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// A segment was read to its end, and was still what it had been.
    pub fn note(&self, found: &Found) {
        self.segments.fetch_add(1, Ordering::Relaxed);
        self.damaged.fetch_add(u64::from(!found.damage.is_empty()), Ordering::Relaxed);
        self.indexes.fetch_add(u64::from(found.index.is_some()), Ordering::Relaxed);
    }
}

/// Reads one segment at a time.
pub(super) struct Scrubber<D: Disk> {
    disk: D,
    exchange: Arc<Exchange>,
    pacer: Pacer,
    at_work: Option<(Scrub, Answer<ScrubAnswer>)>,
    /// A segment is wanted: the governor looks what commits take until the first piece.
    asked: Option<ScrubAsked>,
}

impl<D: Disk> Scrubber<D> {
    /// Begins with nothing.
    pub(super) fn new(disk: D, exchange: Arc<Exchange>, pace: Pace) -> Scrubber<D> {
        Scrubber { disk, exchange, pacer: Pacer::new(pace), at_work: None, asked: None }
    }

    /// How long it rests until its next piece; `None` while it has nothing to read.
    pub(super) fn rests_for(&self) -> Option<Duration> {
        let has_work = self.at_work.is_some() || self.asked.is_some();
        has_work.then(|| Duration::from_nanos(self.pacer.next_ns().saturating_sub(self.now_ns())))
    }

    /// Reads a piece, when it is time for one.
    pub(super) async fn work(&mut self) {
        if self.at_work.is_none() && self.asked.is_none() {
            self.asked = self.exchange.scrubs.take();
            match self.asked {
                Some(_) => self.pacer.look_first(&self.exchange.latencies, self.disk.now().boot_ns),
                None => return self.pacer.rest(&self.exchange.latencies),
            }
        }
        if self.pacer.next_ns() > self.now_ns() {
            return;
        }
        let result = self.step().await;
        if let Err(error) = result {
            let answer = self.at_work.take().map(|(_, answer)| answer);
            if let Some(answer) = answer.or(self.asked.take().map(|asked| asked.answer)) {
                answer.give(Err(error.into()));
            }
        }
    }

    async fn step(&mut self) -> Result<(), DiskError> {
        self.pacer.look(&self.exchange.latencies, self.disk.now().boot_ns);
        if let Some(asked) = &self.asked {
            let scrub = Scrub::begin(&self.disk, asked.target.clone()).await?;
            self.at_work = self.asked.take().map(|asked| (scrub, asked.answer));
        }
        let Some((scrub, _)) = &mut self.at_work else { return Ok(()) };
        let from_ns = self.disk.now().boot_ns;
        let bytes = match scrub.step(&self.disk, PIECE as usize).await? {
            Step::More(bytes) => bytes,
            Step::Done(bytes, found) => {
                if let Some((_, answer)) = self.at_work.take() {
                    answer.give(Ok(found));
                }
                bytes
            }
        };
        self.exchange.scrubbed.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pacer.went(from_ns, bytes);
        Ok(())
    }

    fn now_ns(&self) -> u64 {
        self.disk.now().boot_ns
    }
}
