//! Sums up how long a shard's callers waited for their appends.

/// How often a shard reports.
const REPORT_INTERVAL_NS: u64 = 5_000_000;

/// When an append was submitted, and whether background work was idle then. Judging that at arrival keeps slow appends
/// from being blamed on work only because they last long enough to meet some.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival(u64);

impl Arrival {
    #[must_use]
    pub fn new(at_ns: u64, is_quiet: bool) -> Arrival {
        Arrival(at_ns << 1 | u64::from(is_quiet))
    }
}

/// The bounds against which latencies are counted.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A slower append is late.
    pub late_ns: u64,
    /// A slower append counts as this in `Tally::capped_ns`, which therefore behaves like a median.
    pub cap_ns: u64,
    /// A slower append has used up too much of the idle window after its commit.
    pub prompt_ns: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { late_ns: u64::MAX, cap_ns: u64::MAX, prompt_ns: u64::MAX }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub appends: u64,
    pub late: u64,
    pub total_ns: u64,
    /// The sum of the capped latencies of the appends that were not late.
    pub capped_ns: u64,
}

impl std::ops::Add for Tally {
    type Output = Tally;

    fn add(self, other: Tally) -> Tally {
        Tally {
            appends: self.appends + other.appends,
            late: self.late + other.late,
            total_ns: self.total_ns + other.total_ns,
            capped_ns: self.capped_ns + other.capped_ns,
        }
    }
}

/// The appends that arrived beside background work, and those that did not.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latency {
    pub disturbed: Tally,
    pub quiet: Tally,
}

#[derive(Debug, Default)]
pub struct Observer {
    limits: Limits,
    latency: Latency,
    report_ns: u64,
    /// The highest latency since [`Observer::take_acks_were_prompt`].
    slowest_ns: Option<u64>,
}

impl Observer {
    #[inline]
    pub fn note(&mut self, Arrival(arrival): Arrival, now_ns: u64) {
        let waited_ns = now_ns.saturating_sub(arrival >> 1);
        let tally = if arrival & 1 == 1 { &mut self.latency.quiet } else { &mut self.latency.disturbed };
        self.slowest_ns = self.slowest_ns.max(Some(waited_ns));
        tally.appends += 1;
        tally.total_ns += waited_ns;
        if waited_ns > self.limits.late_ns {
            tally.late += 1;
        } else {
            tally.capped_ns += waited_ns.min(self.limits.cap_ns);
        }
    }

    /// Whether appends were acknowledged since the last call, and all in about the usual time.
    pub fn take_acks_were_prompt(&mut self) -> bool {
        self.slowest_ns.take().is_some_and(|slowest_ns| slowest_ns <= self.limits.prompt_ns)
    }

    /// Passes the recorded latencies to `to` if a report is due, and adopts the limits that it returns.
    #[inline]
    pub fn report(&mut self, now_ns: u64, to: impl FnOnce(Latency) -> Limits) {
        if now_ns >= self.report_ns {
            self.report_ns = now_ns + REPORT_INTERVAL_NS;
            self.limits = to(std::mem::take(&mut self.latency));
        }
    }
}
