//! Rate-limits reads of old data. Consumers that catch up would otherwise saturate the machine and delay producers.
//! While producers are active, old data is sent in small pieces at a rate that all consumers share. Each consumer
//! still gets at least twice the produce rate, or it might never catch up.

use antidote::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline::StoredBatch;
use strandline_sweeper::clock;
use tokio::time::Instant;

/// Data that was stored longer ago than this is old.
const OLD_MS: u64 = 10_000;
/// Producers count as active for this long after the last batch.
const ACTIVE_US: u64 = 1_000_000;
/// The most old data that is read or sent at once, unless a batch is larger. A write waits for at most one piece,
/// rather than for a response of several megabytes.
pub(crate) const PIECE_BYTES: usize = 64 << 10;

/// The rate limiter for old data.
#[derive(Debug)]
pub(crate) struct OldData {
    /// The combined limit for all consumers, or 0 for none.
    bytes_per_second: u64,
    begun: Instant,
    /// When the last batch arrived, and when the next piece may be sent, in microseconds since `begun`.
    produced_us: AtomicU64,
    next_us: AtomicU64,
    /// The number of throttled responses, which is one per consumer.
    waiting: AtomicU64,
    produced: Mutex<Produced>,
}

/// Measures the produce rate.
#[derive(Debug, Default)]
struct Produced {
    /// The current second. `bytes` counts what was produced in it, and `before` in the previous one.
    second: u64,
    bytes: u64,
    before: u64,
}

impl Produced {
    /// Adds `bytes`, and returns the total of the last whole second.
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

    /// Records that `bytes` were produced.
    pub(crate) fn note_produced(&self, bytes: usize) {
        if self.bytes_per_second == 0 {
            return;
        }
        let now_us = self.now_us().max(1);
        self.produced_us.store(now_us, Ordering::Relaxed);
        self.produced(now_us, bytes as u64);
    }

    fn produced(&self, now_us: u64, bytes: u64) -> u64 {
        self.produced.lock().note(now_us / 1_000_000, bytes)
    }

    /// The maximum size of a read that may return old data, or `None` if there is no limit now.
    pub(crate) fn piece_limit(&self) -> Option<usize> {
        let produced_us = self.produced_us.load(Ordering::Relaxed);
        let is_producing = produced_us > 0 && self.now_us().saturating_sub(produced_us) <= ACTIVE_US;
        (is_producing && self.bytes_per_second > 0).then_some(PIECE_BYTES)
    }

    /// Waits until `bytes` of old data may be sent.
    pub(crate) async fn throttle(&self, bytes: usize) {
        if bytes == 0 || self.piece_limit().is_none() {
            return;
        }
        let (now_us, waiting) = (self.now_us(), self.waiting.fetch_add(1, Ordering::Relaxed) + 1);
        let rate = self.bytes_per_second.max(2 * waiting * self.produced(now_us, 0));
        let cost_us = bytes as u64 * 1_000_000 / rate;
        let after = |next_us: u64| next_us.max(now_us) + cost_us;
        let before = self.next_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |next_us| Some(after(next_us)));
        let next_us = before.map_or(now_us, after);
        // The guard decrements the count even if the client disconnects during the wait.
        let _guard = WaitGuard(&self.waiting);
        tokio::time::sleep_until(self.begun + Duration::from_micros(next_us)).await;
    }

    fn now_us(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }
}

struct WaitGuard<'a>(&'a AtomicU64);

impl Drop for WaitGuard<'_> {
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

    #[tokio::test(start_paused = true)]
    async fn consumers_of_old_data_share_a_rate_while_producers_are_active() {
        let mut old = OldData::new(1 << 20);
        let begun = Instant::now();
        old.throttle(60 << 20).await; // A minute, if it were throttled.
        assert_eq!((old.piece_limit(), begun.elapsed().as_secs() < 30), (None, true), "no producer is active");
        let begun = Instant::now();
        old.note_produced(10);
        assert_eq!(old.piece_limit(), Some(PIECE_BYTES));
        tokio::join!(old.throttle(128 << 10), old.throttle(128 << 10));
        assert!(begun.elapsed() >= Duration::from_millis(249), "{:?}", begun.elapsed());
        old.begun -= Duration::from_micros(2 * ACTIVE_US); // Advances its clock.
        assert_eq!(old.piece_limit(), None);
        let mut produced = Produced::default();
        assert_eq!([(5, 7), (5, 8), (6, 1), (8, 1)].map(|(second, bytes)| produced.note(second, bytes)), [0, 0, 15, 0]);
        let free = OldData::new(0);
        free.note_produced(10);
        assert_eq!(free.piece_limit(), None, "without a limit");
    }
}
