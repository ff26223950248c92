//! A moving average of a byte rate that is cheap enough for every append.

/// The count halves every 2^27 ns, which is 134 ms.
const PERIOD_BITS: u32 = 27;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate {
    bytes: u32,
    period: u32,
}

impl Rate {
    #[inline]
    pub(crate) fn add(&mut self, bytes: usize, now_ns: u64) {
        self.bytes = self.count(now_ns).saturating_add(bytes as u32);
        self.period = (now_ns >> PERIOD_BITS) as u32;
    }

    /// The bytes to expect in the next `ns`.
    #[inline]
    pub(crate) fn bytes_in(&self, ns: u64, now_ns: u64) -> usize {
        // The earlier periods together weigh as much as one.
        let counted_ns = (1 << PERIOD_BITS) + now_ns % (1 << PERIOD_BITS);
        (f64::from(self.count(now_ns)) * ns as f64 / counted_ns as f64) as usize
    }

    #[inline]
    fn count(&self, now_ns: u64) -> u32 {
        let periods = ((now_ns >> PERIOD_BITS) as u32).wrapping_sub(self.period);
        self.bytes.checked_shr(periods).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_a_steady_rate_and_forgets_it() {
        const MS: u64 = 1_000_000;
        let mut rate = Rate::default();
        for ms in 0..2_000 {
            rate.add(1_000, ms * MS);
            assert!(ms < 1_000 || (9_800..10_200).contains(&rate.bytes_in(10 * MS, ms * MS)), "at {ms} ms");
        }
        assert_eq!(rate.bytes_in(10 * MS, 60_000 * MS), 0);
    }
}
