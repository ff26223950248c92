//! Derives the faults, their timing and the process lifetimes from a seed.

use crate::faults::fault::{Fault, KINDS, Kind, Times, Way};
use crate::faults::tree::Loss;
use rustix::io::Errno;
use std::fmt;
use std::time::Duration;
use strandline_testkit::Random;

/// The share of a part for which its first process runs. Only a long-lived process reveals a memory leak, and the
/// short-lived ones after it add crashes.
const FIRST_LIFE: f64 = 0.75;

/// What happens to a store while it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The process is paused for this long.
    Stop(Duration),
    /// The store is closed and opened again by the same process.
    Reopen,
    /// A fault that the store must hide from callers.
    Gentle(Fault),
    /// A fault that may cause errors, armed for this long. The same process then reopens the store.
    Harsh(Fault, Duration),
    /// The disk is full for this long.
    Full(Duration),
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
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
            Event::Gentle(_) => "short, late, interrupted",
            Event::Harsh(..) => "failing operations",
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
pub struct Plan {
    random: Random,
    below: bool,
    first_life: Option<Duration>,
}

impl Plan {
    /// Plans a part of this duration. `below` is whether the file system can inject faults.
    pub fn new(seed: u64, takes: Duration, below: bool) -> Plan {
        let first_life = Some(takes.mul_f64(FIRST_LIFE));
        Plan { random: Random::salted(seed, 300 + u64::from(below)), below, first_life }
    }

    fn between(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(low_ms + self.random.below_u64(high_ms - low_ms))
    }

    /// How long the next process lives.
    pub fn life(&mut self) -> Duration {
        self.first_life.take().unwrap_or_else(|| self.between(15_000, 45_000))
    }

    /// The time until the next event.
    pub fn pause(&mut self) -> Duration {
        self.between(2_000, 7_000)
    }

    /// How the current process ends.
    pub fn end(&mut self) -> End {
        let ends = [End::Kill, End::Close, End::Power(Loss::Some), End::Power(Loss::All)];
        let ends = if self.below { &ends[..] } else { &ends[..2] };
        self.random.pick(ends)
    }

    /// The next event. It reopens the store only if `reopens` is set, because state that an open store leaks takes a
    /// long time to show.
    pub fn event(&mut self, reopens: bool) -> Event {
        loop {
            let event = self.any();
            if reopens || !matches!(event, Event::Reopen | Event::Harsh(..)) {
                return event;
            }
        }
    }

    fn any(&mut self) -> Event {
        match (self.below, self.random.below_u64(12)) {
            (_, 0..=1) => Event::Stop(self.between(300, 1_500)),
            (_, 2) | (false, 3..=4) => Event::Reopen,
            (false, _) => Event::Stop(self.between(50, 300)),
            (true, 3) => Event::Full(self.between(500, 2_000)),
            (true, 4..=7) => self.strike(true),
            (true, _) => self.strike(false),
        }
    }

    fn strike(&mut self, gentle: bool) -> Event {
        loop {
            let kind = self.random.pick(&KINDS);
            let (way, times) = self.random.pick(&kind.ways());
            let k = 1 + self.random.below_u64(if times == Times::Once { 20 } else { 3 });
            let fault = Fault { kind, k, way, times };
            if fault.is_harmless() == gentle {
                return if gentle { Event::Gentle(fault) } else { Event::Harsh(fault, self.between(100, 800)) };
            }
        }
    }
}

/// Fails every allocation with ENOSPC.
pub const NO_ROOM: Fault = Fault { kind: Kind::Allocate, k: 1, way: Way::Errno(Errno::NOSPC), times: Times::Forever };

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const TAKES: Duration = Duration::from_secs(900);

    #[test]
    fn a_seed_repeats_itself_and_another_is_another() {
        let events = |seed: u64| {
            let mut plan = Plan::new(seed, TAKES, true);
            (0..50).map(|_| plan.event(true)).collect::<Vec<_>>()
        };
        assert_eq!(events(1), events(1));
        assert_ne!(events(1), events(2));
    }

    #[test]
    fn everything_happens_where_it_can() {
        let named = |below: bool| {
            let mut plan = Plan::new(1, TAKES, below);
            let mut events: BTreeSet<String> = (0..100).map(|_| plan.event(true).to_string()).collect();
            events.extend((0..100).map(|_| plan.end().to_string()));
            events.len()
        };
        assert_eq!((named(true), named(false)), (8, 4));
        let mut plan = Plan::new(1, TAKES, true);
        let stays_open = |event: Event| !matches!(event, Event::Reopen | Event::Harsh(..));
        assert!((0..100).all(|_| stays_open(plan.event(false))));
    }

    #[test]
    fn one_long_life_is_followed_by_short_ones() {
        let mut plan = Plan::new(1, TAKES, false);
        assert_eq!(plan.life(), Duration::from_secs(675));
        let lives: Vec<u64> = (0..100).map(|_| plan.life().as_secs()).collect();
        assert!(lives.iter().all(|life| (15..45).contains(life)), "{lives:?}");
    }
}
