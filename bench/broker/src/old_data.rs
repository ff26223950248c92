//! Old data: consumers that catch up read as fast as the machine can, and whoever produces waits behind them. So while somebody produces they go in small pieces, at a rate
//! that all of them share; and each of them at twice the rate at which is produced, or none would ever catch up.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use strandline::StoredBatch;
use strandline_sweeper::clock;
use tokio::time::Instant;

/// What was stored longer ago than this is old, in milliseconds.
const OLD_MS: u64 = 10_000;
/// Somebody produces as long as the last batch came no longer ago.
const PRODUCES_US: u64 = 1_000_000;
/// No more of old data is read, where batches are smaller, and sent at once: what is to be stored waits for that, and not for an answer of megabytes.
pub(crate) const PIECE_BYTES: usize = 64 << 10;

/// How fast old data is read.
#[derive(Debug)]
pub(crate) struct OldData {
    /// Of all consumers together; 0 is no limit.
    bytes_per_second: u64,
    begun: Instant,
    /// When a batch came last, and when the next piece may go, in microseconds since then.
    produced_us: AtomicU64,
    next_us: AtomicU64,
    /// Answers that wait for their turn: one of each consumer.
    waiting: AtomicU64,
    produced: Mutex<Produced>,
}

/// How much is produced.
#[derive(Debug, Default)]
struct Produced {
    /// Since this second, and in the one before it, in bytes.
    second: u64,
    bytes: u64,
    before: u64,
}

impl Produced {
    /// In the last whole second, after so many more bytes.
    fn note(&mut self, second: u64, bytes: u64) -> u64 {
        if second != self.second {
            self.before = if second == self.second + 1 { self.bytes } else { 0 };
            (self.second, self.bytes) = (second, 0);
        }
        self.bytes += bytes;
        self.before
    }
}

impl OldData {
    pub(crate) fn new(bytes_per_second: u64) -> OldData {
        let (produced_us, next_us, waiting) = Default::default();
        OldData { bytes_per_second, begun: Instant::now(), produced_us, next_us, waiting, produced: Mutex::default() }
    }

    /// A batch of so many bytes has come.
    pub(crate) fn note_produced(&self, bytes: usize) {
        if self.bytes_per_second == 0 {
            return;
        }
        let now_us = self.now_us().max(1);
        self.produced_us.store(now_us, Ordering::Relaxed);
        self.produced(now_us, bytes as u64);
    }

    fn produced(&self, now_us: u64, bytes: u64) -> u64 {
        self.produced.lock().unwrap_or_else(PoisonError::into_inner).note(now_us / 1_000_000, bytes)
    }

    /// How much may be read at once of what may be old; `None` is as much as is wanted.
    pub(crate) fn piece(&self) -> Option<usize> {
        let produced_us = self.produced_us.load(Ordering::Relaxed);
        let somebody_produces = produced_us > 0 && self.now_us().saturating_sub(produced_us) <= PRODUCES_US;
        (somebody_produces && self.bytes_per_second > 0).then_some(PIECE_BYTES)
    }

    /// Waits until so many bytes of old data may go.
    pub(crate) async fn pass(&self, bytes: usize) {
        if bytes == 0 || self.piece().is_none() {
            return;
        }
        let (now_us, waiting) = (self.now_us(), self.waiting.fetch_add(1, Ordering::Relaxed) + 1);
        let rate = self.bytes_per_second.max(2 * waiting * self.produced(now_us, 0));
        let took_us = bytes as u64 * 1_000_000 / rate;
        let after = |next_us: u64| next_us.max(now_us) + took_us;
        let before = self.next_us.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |next_us| Some(after(next_us)));
        let next_us = before.map_or(now_us, after);
        // Also when its client leaves meanwhile.
        let _waits = Waits(&self.waiting);
        tokio::time::sleep_until(self.begun + Duration::from_micros(next_us)).await;
    }

    fn now_us(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }
}

struct Waits<'a>(&'a AtomicU64);

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether a batch is old.
pub(crate) fn is_old(batch: &StoredBatch) -> bool {
    clock::read().wall_ms.saturating_sub(batch.store_time_ms()) > OLD_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn while_somebody_produces_all_consumers_of_old_data_share_a_rate() {
        let mut old = OldData::new(1 << 20);
        let begun = Instant::now();
        old.pass(1 << 20).await;
        assert_eq!((old.piece(), begun.elapsed().as_millis() < 500), (None, true), "nobody produces");
        let begun = Instant::now();
        old.note_produced(10);
        assert_eq!(old.piece(), Some(PIECE_BYTES));
        tokio::join!(old.pass(128 << 10), old.pass(128 << 10));
        assert!(begun.elapsed() >= Duration::from_millis(249), "{:?}", begun.elapsed());
        old.begun -= Duration::from_micros(2 * PRODUCES_US); // Advances its clock.
        assert_eq!(old.piece(), None);
        let mut produced = Produced::default();
        assert_eq!([(5, 7), (5, 8), (6, 1), (8, 1)].map(|(second, bytes)| produced.note(second, bytes)), [0, 0, 15, 0]);
        let free = OldData::new(0);
        free.note_produced(10);
        assert_eq!(free.piece(), None, "without a limit");
    }
}
