//! The rate that work needs to keep up, and when that makes its next piece due. No clock and no I/O.

/// Consumers and uploads need this many times the rate of the appends that they follow.
pub(crate) const CATCH_UP_FACTOR: u64 = 2;
/// Older appends count for less and less in a log's rate.
const RATE_MEMORY_NS: f64 = 2e9;

pub(crate) fn duration_ns(bytes: u64, rate: u64) -> u64 {
    (u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1))) as u64
}

pub(crate) fn bytes_per_second(bytes: u64, elapsed_ns: u64) -> u64 {
    duration_ns(bytes, elapsed_ns) // The same quotient.
}

/// A guaranteed rate. Work that does not use it saves up a little.
#[derive(Clone, Copy, Debug, Default)]
pub struct Need {
    /// In bytes per second.
    rate: u64,
    savings_ns: u64,
    /// The time by which this rate would have covered the bytes done so far.
    paid_ns: u64,
}

impl Need {
    /// A need that has saved nothing yet.
    #[must_use]
    pub fn starting_at(now_ns: u64) -> Need {
        Need { paid_ns: now_ns, ..Need::default() }
    }

    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// Up to `savings_ns` of the rate can be used later.
    pub fn set_rate(&mut self, rate: u64, savings_ns: u64) {
        (self.rate, self.savings_ns) = (rate, savings_ns);
    }

    /// Sets the need of a consumer whose log grows at `append_rate`. One that reads many logs in turns takes a whole
    /// response from each, however slowly that log grows.
    pub fn follow(&mut self, append_rate: u64) {
        let rate = CATCH_UP_FACTOR * append_rate;
        self.set_rate(rate, duration_ns(2 << 20, rate).max(250_000_000));
    }

    /// When the next piece is due, which may be in the past.
    pub(super) fn due_ns(&self, now_ns: u64) -> u64 {
        if self.rate == 0 { u64::MAX } else { self.paid_ns.max(now_ns.saturating_sub(self.savings_ns)) }
    }

    /// From this time on the savings are full, so that further waiting loses some of the rate.
    pub(super) fn deadline_ns(&self) -> u64 {
        self.paid_ns.saturating_add(self.savings_ns)
    }

    /// The bytes by which the work is behind this rate.
    pub(super) fn owed_bytes(&self, now_ns: u64) -> u64 {
        (u128::from(now_ns.saturating_sub(self.due_ns(now_ns))) * u128::from(self.rate) / 1_000_000_000) as u64
    }

    /// Counts a piece that starts at `start_ns`. One that starts before it is due leaves no debt beyond its own size.
    pub(super) fn charge(&mut self, bytes: u64, start_ns: u64, now_ns: u64) {
        if self.rate > 0 {
            self.paid_ns = self.due_ns(now_ns).min(start_ns).saturating_add(duration_ns(bytes, self.rate));
        }
    }
}

/// The rate that finishes each piece of work within a fixed time of its arrival.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deadline {
    within_ns: Option<u64>,
    /// The current window, which is twice that long, and the bytes that arrived in it and in the one before.
    window: u64,
    bytes: [u64; 2],
}

impl Deadline {
    /// With `None` there is no deadline, and the rate is 0.
    pub(super) fn new(within_ns: Option<u64>) -> Deadline {
        Deadline { within_ns: within_ns.map(|ns| ns.max(1)), ..Deadline::default() }
    }

    pub(super) fn add(&mut self, bytes: u64, now_ns: u64) {
        self.rate(now_ns);
        self.bytes[0] = self.bytes[0].saturating_add(bytes);
    }

    pub(super) fn rate(&mut self, now_ns: u64) -> u64 {
        let Some(within_ns) = self.within_ns else { return 0 };
        let window = self.window.max(now_ns / 2 / within_ns);
        match window - std::mem::replace(&mut self.window, window) {
            0 => {}
            1 => self.bytes = [0, self.bytes[0]],
            _ => self.bytes = [0; 2],
        }
        bytes_per_second(self.bytes[0].saturating_add(self.bytes[1]), within_ns)
    }
}

/// A log's append rate, from irregular samples of its total.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendRate {
    total: u64,
    sampled_ns: u64,
    recent_bytes: f64,
    recent_ns: f64,
}

impl AppendRate {
    #[must_use]
    pub(crate) fn new(total: u64, now_ns: u64) -> AppendRate {
        // Starts with some elapsed time, so that one early append does not look like a huge rate.
        AppendRate { total, sampled_ns: now_ns, recent_bytes: 0.0, recent_ns: RATE_MEMORY_NS / 64.0 }
    }

    /// Returns bytes per second.
    pub(crate) fn sample(&mut self, total: u64, now_ns: u64) -> u64 {
        let elapsed_ns = now_ns.saturating_sub(self.sampled_ns) as f64;
        let kept = RATE_MEMORY_NS / (RATE_MEMORY_NS + elapsed_ns);
        // The mean of a long interval must not outweigh what follows it.
        let weight = (RATE_MEMORY_NS / 8.0 / elapsed_ns).min(1.0);
        self.recent_bytes = self.recent_bytes * kept + weight * total.saturating_sub(self.total) as f64;
        self.recent_ns = self.recent_ns * kept + weight * elapsed_ns;
        (self.total, self.sampled_ns) = (total, now_ns);
        (self.recent_bytes * 1e9 / self.recent_ns) as u64
    }
}
