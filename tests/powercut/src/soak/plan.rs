//! Derives the faults, their timing and the process lifetimes from a seed.

use crate::faults::fault::{FailureMode, Fault, KINDS, Kind, Repeat};
use crate::faults::tree::Loss;
use rustix::io::Errno;
use std::fmt;
use std::time::Duration;
use strandline_testkit::Random;

/// The share of a part for which its first process runs. Only a long-lived process reveals a memory leak, and the
/// short-lived ones after it add crashes.
const FIRST_LIFETIME_SHARE: f64 = 0.75;

/// What happens to a store while it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The process is paused for this long.
    Stop(Duration),
    /// The store is closed and opened again by the same process.
    Reopen,
    /// A fault that the store must hide from callers.
    Harmless(Fault),
    /// A fault that may cause errors, armed for this long. The same process then reopens the store.
    Disruptive(Fault, Duration),
    /// The disk is full for this long.
    Full(Duration),
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// It closes the store and exits.
    Close,
    /// It is killed.
    Kill,
    /// It is killed, and the power is cut.
    Power(Loss),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Event::Stop(_) => "stopped for a moment",
            Event::Reopen => "closed and opened again",
            Event::Harmless(_) => "short, late, interrupted",
            Event::Disruptive(..) => "failing operations",
            Event::Full(_) => "full disk",
        })
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            End::Close => "closed, next process",
            End::Kill => "kill -9",
            End::Power(_) => "power cut",
        })
    }
}

/// The random choices of one part.
#[derive(Debug)]
pub(crate) struct Plan {
    random: Random,
    injects_faults: bool,
    first_lifetime: Option<Duration>,
}

impl Plan {
    /// Plans a part of this duration.
    pub(crate) fn new(seed: u64, duration: Duration, injects_faults: bool) -> Plan {
        let first_lifetime = Some(duration.mul_f64(FIRST_LIFETIME_SHARE));
        Plan { random: Random::salted(seed, 300 + u64::from(injects_faults)), injects_faults, first_lifetime }
    }

    fn between(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(low_ms + self.random.below_u64(high_ms - low_ms))
    }

    /// How long the next process lives.
    pub(crate) fn lifetime(&mut self) -> Duration {
        self.first_lifetime.take().unwrap_or_else(|| self.between(15_000, 45_000))
    }

    /// The time until the next event.
    pub(crate) fn pause(&mut self) -> Duration {
        self.between(2_000, 7_000)
    }

    /// How the current process ends.
    pub(crate) fn end(&mut self) -> End {
        let ends = [End::Kill, End::Close, End::Power(Loss::Some), End::Power(Loss::All)];
        let ends = if self.injects_faults { &ends[..] } else { &ends[..2] };
        self.random.pick(ends)
    }

    /// The next event. It reopens the store only if `reopens` is set, because state that an open store leaks duration a
    /// long time to show.
    pub(crate) fn event(&mut self, reopens: bool) -> Event {
        loop {
            let event = self.any();
            if reopens || !matches!(event, Event::Reopen | Event::Disruptive(..)) {
                return event;
            }
        }
    }

    fn any(&mut self) -> Event {
        match (self.injects_faults, self.random.below_u64(12)) {
            (_, 0..=1) => Event::Stop(self.between(300, 1_500)),
            (_, 2) | (false, 3..=4) => Event::Reopen,
            (false, _) => Event::Stop(self.between(50, 300)),
            (true, 3) => Event::Full(self.between(500, 2_000)),
            (true, 4..=7) => self.random_fault(true),
            (true, _) => self.random_fault(false),
        }
    }

    fn random_fault(&mut self, harmless: bool) -> Event {
        loop {
            let kind = self.random.pick(&KINDS);
            let (failure, times) = self.random.pick(&kind.failure_modes());
            let k = 1 + self.random.below_u64(if times == Repeat::Once { 20 } else { 3 });
            let fault = Fault { kind, k, failure, times };
            if fault.is_harmless() == harmless {
                return if harmless {
                    Event::Harmless(fault)
                } else {
                    Event::Disruptive(fault, self.between(100, 800))
                };
            }
        }
    }
}

/// Fails every allocation with ENOSPC.
pub(crate) const DISK_FULL: Fault =
    Fault { kind: Kind::Allocate, k: 1, failure: FailureMode::Errno(Errno::NOSPC), times: Repeat::Forever };

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const DURATION: Duration = Duration::from_secs(900);

    #[test]
    fn events_are_determined_by_the_seed() {
        let events = |seed: u64| {
            let mut plan = Plan::new(seed, DURATION, true);
            (0..50).map(|_| plan.event(true)).collect::<Vec<_>>()
        };
        assert_eq!(events(1), events(1));
        assert_ne!(events(1), events(2));
    }

    #[test]
    fn every_event_that_the_backend_supports_occurs() {
        let named = |injects_faults: bool| {
            let mut plan = Plan::new(1, DURATION, injects_faults);
            let mut events: BTreeSet<String> = (0..100).map(|_| plan.event(true).to_string()).collect();
            events.extend((0..100).map(|_| plan.end().to_string()));
            events.len()
        };
        assert_eq!((named(true), named(false)), (8, 4));
        let mut plan = Plan::new(1, DURATION, true);
        let stays_open = |event: Event| !matches!(event, Event::Reopen | Event::Disruptive(..));
        assert!((0..100).all(|_| stays_open(plan.event(false))));
    }

    #[test]
    fn one_long_lived_process_is_followed_by_short_lived_ones() {
        let mut plan = Plan::new(1, DURATION, false);
        assert_eq!(plan.lifetime(), Duration::from_secs(675));
        let lifetimes: Vec<u64> = (0..100).map(|_| plan.lifetime().as_secs()).collect();
        assert!(lifetimes.iter().all(|lifetime| (15..45).contains(lifetime)), "{lifetimes:?}");
    }
}
