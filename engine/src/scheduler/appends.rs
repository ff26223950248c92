//! Measures the append rate, and spaces appends out while it is limited. No clock and no I/O.

use super::need::{bytes_per_second, duration_ns};

const WINDOW_NS: u64 = 100_000_000;

#[derive(Debug, Default)]
pub(crate) struct Appends {
    window_start_ns: u64,
    window_bytes: u64,
    rate: u64,
    /// The rate averaged over a few seconds, so that a limit derived from it causes no feedback loop.
    pub sustained_rate: u64,
    /// When the limit lets the next append start.
    next_ns: u64,
    /// The total time for which the limit has delayed appends.
    delayed_ns: u64,
}

impl Appends {
    /// Counts appended bytes, and returns when they may be written.
    pub(crate) fn admit(&mut self, bytes: u64, limit: Option<u64>, now_ns: u64) -> u64 {
        self.window_bytes += bytes;
        let elapsed_ns = now_ns.saturating_sub(self.window_start_ns);
        if elapsed_ns >= WINDOW_NS {
            self.rate = bytes_per_second(std::mem::take(&mut self.window_bytes), elapsed_ns);
            self.window_start_ns = now_ns;
            let weight = (elapsed_ns / WINDOW_NS).min(32);
            self.sustained_rate = (self.sustained_rate * (32 - weight) + self.rate * weight) / 32;
        }
        let Some(limit) = limit else {
            self.next_ns = 0;
            return now_ns;
        };
        // Producers that were just acknowledged arrive together, so a little unused time carries over.
        let start_ns = self.next_ns.max(now_ns.saturating_sub(WINDOW_NS / 10));
        self.next_ns = start_ns + duration_ns(bytes, limit);
        if start_ns > now_ns {
            self.delayed_ns += self.next_ns - start_ns;
        }
        start_ns.max(now_ns)
    }

    /// The recent append rate in bytes per second.
    pub(crate) fn rate(&self, now_ns: u64) -> u64 {
        if now_ns > self.window_start_ns + 10 * WINDOW_NS { 0 } else { self.rate }
    }

    pub(crate) fn delayed_ns(&self) -> u64 {
        self.delayed_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_limit_spaces_appends_evenly_and_leaves_no_debt_when_it_ends() {
        let mut appends = Appends::default();
        let mut delay_ms = |limit| (appends.admit(10, limit, SECOND) - SECOND) / 1_000_000;
        assert_eq!([Some(1_000); 5].map(&mut delay_ms), [0, 0, 10, 20, 30]);
        assert_eq!([None, Some(1_000)].map(&mut delay_ms), [0, 0]);
    }
}
