//! Pacer: how fast something that reads or writes beside appends may go: never faster than a rate, and slower where their commits suffer.

use super::governor::{Allowed, Governor};
use super::latencies::Latencies;

/// It never goes slower than this part of its rate, whatever appends say.
const RATE_PARTS: u64 = 16;
/// How long the first piece waits, so that it is seen what commits take without, in nanoseconds.
const CALM_NS: u64 = 200_000_000;

/// How fast it may go.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// Slower, where appends suffer.
    pub(crate) governed: bool,
    /// Bytes a second at most.
    pub(crate) rate: u64,
    /// The p99 that commits may have beside it, in nanoseconds.
    pub(crate) budget_ns: u64,
}

/// Says when the next piece may go.
#[derive(Debug)]
pub(crate) struct Pacer {
    pace: Pace,
    governor: Governor,
    is_governing: bool,
    next_ns: u64,
}

impl Pacer {
    /// Nothing has gone yet.
    pub(crate) fn new(pace: Pace) -> Pacer {
        let governor = Governor::new(Allowed { budget_ns: pace.budget_ns, rate_min: pace.rate / RATE_PARTS });
        Pacer { pace, governor, is_governing: false, next_ns: 0 }
    }

    /// When the next piece may go, since boot in nanoseconds.
    pub(crate) fn next_ns(&self) -> u64 {
        self.next_ns
    }

    /// Something is about to begin: what commits take without it is to be seen first, and now and then.
    pub(crate) fn look_first(&mut self, latencies: &Latencies, now_ns: u64) {
        if self.pace.governed && (!self.is_governing || self.governor.wants_calm(now_ns)) {
            self.rest(latencies);
            self.next_ns = self.next_ns.max(now_ns.saturating_add(CALM_NS));
        }
    }

    /// A piece is about to go: looks what commits took beside the last ones.
    pub(crate) fn look(&mut self, latencies: &Latencies, now_ns: u64) {
        if !std::mem::replace(&mut self.is_governing, true) {
            self.governor.begin(latencies.seen(), now_ns);
        } else if self.governor.wants_to_look(now_ns) {
            self.governor.look(latencies.seen(), now_ns);
        }
    }

    /// A piece of so many bytes went from `from_ns` on.
    pub(crate) fn went(&mut self, from_ns: u64, bytes: u64) {
        let at_most = u128::from(bytes) * 1_000_000_000 / u128::from(self.pace.rate.max(1));
        let governed = if self.pace.governed { self.governor.pause(bytes).as_nanos() } else { 0 };
        self.next_ns = from_ns.saturating_add(at_most.max(governed).try_into().unwrap_or(u64::MAX));
    }

    /// Nothing goes.
    pub(crate) fn rest(&mut self, latencies: &Latencies) {
        if std::mem::take(&mut self.is_governing) {
            self.governor.end(latencies.seen());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn cp_05_bytes_go_at_the_rate_and_never_slower_than_a_sixteenth_of_it() {
        const PIECE: u64 = 1 << 20;
        let pace = Pace { governed: false, rate: 1_000 * PIECE, budget_ns: 1 };
        let mut pacer = Pacer::new(pace);
        pacer.went(SECOND, PIECE / 2);
        assert_eq!(pacer.next_ns(), SECOND + SECOND / 2_000);
        // Commits are quick without it, and beside it never quick enough, the less so the faster it goes.
        let (latencies, mut pacer) = (Latencies::default(), Pacer::new(Pace { governed: true, ..pace }));
        (0..10_000).for_each(|_| latencies.note(1_000));
        let (mut now_ns, mut slowest_ns) = (SECOND, 0);
        for _ in 0..2_000 {
            pacer.look(&latencies, now_ns);
            pacer.went(now_ns, PIECE);
            let took_ns = pacer.next_ns() - now_ns;
            (slowest_ns, now_ns) = (slowest_ns.max(took_ns), pacer.next_ns());
            (0..100).for_each(|_| latencies.note(SECOND * 1_000_000 / took_ns));
        }
        assert_eq!(slowest_ns, 16 * SECOND / 1_000);
    }
}
