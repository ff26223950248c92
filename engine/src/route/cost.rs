//! Estimates what a request costs on the drive, in bytes.
//!
//! A busy drive takes `(bytes + cost * requests) / bandwidth` for its writes. Each window is compared with the mean of
//! those before it, in which the bandwidth cancels out, and a Kalman filter weighs the results. So a drive that only
//! slows down keeps its cost.

/// No higher cost would change a route.
pub(super) const COST_MAX: f64 = 96.0 * 1024.0;
/// The standard deviation of a cost that was never measured.
const DEVIATION_UNKNOWN: f64 = COST_MAX / 3.0;
/// The least by which a drive's speed is taken to vary between windows. At first it is three times that.
const NOISE_MIN: f64 = 0.1;
/// A lower cost is ignored. The file system's own commits seem to cost this much, although more writes would share them.
const NEGLIGIBLE_BYTES: f64 = 8.0 * 1024.0;
/// By how much the cost may change in a window. It is in doubt again after about half a minute of congestion.
const DRIFT: f64 = 0.03;
/// The same while the cost narrowly keeps appends in an overloaded journal. It is then in doubt after about a second.
const DRIFT_IF_NEAR: f64 = 0.2;
/// A window's weight in the mean.
const WEIGHT: f64 = 0.15;
/// A cost of fewer standard deviations may be chance.
const CLEAR_FACTOR: f64 = 1.5;
/// Only a change of routes by this share shows a cause. Sizes and speed also change together while a store warms up.
const ROUTE_CHANGE_MIN: f64 = 0.1;

/// A window's length and requests, per byte.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub ns: f64,
    pub requests: f64,
    /// The share of the payload that was written directly, less the share that was spilled.
    pub route: f64,
}

impl Sample {
    /// The logarithm of the time that a byte takes apart from its request, if a request has this cost.
    fn log_transfer_ns(self, cost: f64) -> f64 {
        (self.ns / (1.0 + cost * self.requests)).ln()
    }

    /// How fast that falls as the cost rises.
    fn sensitivity(self, cost: f64) -> f64 {
        self.requests / (1.0 + cost * self.requests)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RequestCost {
    bytes: f64,
    variance: f64,
    /// The variance of what the cost does not explain.
    noise: f64,
    mean: Option<Sample>,
    /// The fastest window before the drive was first saturated.
    fastest: Option<Sample>,
}

impl Default for RequestCost {
    fn default() -> RequestCost {
        RequestCost {
            bytes: 0.0,
            variance: DEVIATION_UNKNOWN.powi(2),
            noise: (3.0 * NOISE_MIN).powi(2),
            mean: None,
            fastest: None,
        }
    }
}

impl RequestCost {
    /// The estimate, once the drive has been saturated.
    pub(crate) fn measured(&self) -> Option<usize> {
        self.mean.map(|_| self.bytes as usize)
    }

    /// The estimate, or 0 while noise could explain it. Direct writes then increase, and so measure it.
    pub(crate) fn proven(&self) -> usize {
        if self.bytes < CLEAR_FACTOR * self.variance.sqrt() {
            return 0;
        }
        self.bytes.min(2.0 * (self.bytes - NEGLIGIBLE_BYTES)) as usize
    }

    /// The highest plausible cost.
    pub(crate) fn upper_bound(&self) -> usize {
        (self.bytes + self.variance.sqrt()) as usize
    }

    /// Takes a window in which the drive was saturated.
    pub(crate) fn observe(&mut self, sample: Sample) {
        let mean = self.mean.or(self.fastest.filter(|fastest| fastest.ns < sample.ns)).unwrap_or(sample);
        self.variance += (DRIFT * self.bytes.max(DEVIATION_UNKNOWN)).powi(2);
        self.variance = self.variance.min(COST_MAX.powi(2));
        if (sample.route - mean.route).abs() < ROUTE_CHANGE_MIN {
            let error = sample.log_transfer_ns(self.bytes) - mean.log_transfer_ns(self.bytes);
            self.noise += WEIGHT * (error.abs().clamp(NOISE_MIN, 5.0 * NOISE_MIN).powi(2) - self.noise);
        } else {
            self.compare(sample, mean);
        }
        let towards = |old: f64, new: f64| old + WEIGHT * (new - old);
        let mean = Sample {
            // A stall says little about the windows after it.
            ns: towards(mean.ns, sample.ns.min(2.0 * mean.ns)),
            requests: towards(mean.requests, sample.requests),
            route: towards(mean.route, sample.route),
        };
        self.mean = Some(mean);
    }

    /// Takes a window in which the journal could not carry appends of this size. Only direct writes can correct a cost
    /// that a stall or new files have inflated, and trying them loses little if it is below twice that size.
    pub(crate) fn doubt_if_near(&mut self, append_bytes: u64) {
        if self.proven() > 0 && self.bytes < 2.0 * append_bytes as f64 {
            self.variance += (DRIFT_IF_NEAR * self.bytes).powi(2);
        }
    }

    /// Moves the cost towards the one at which both samples have the same bandwidth.
    fn compare(&mut self, one: Sample, other: Sample) {
        let before = *self;
        // The relation is not linear, so the step is refined from its own result.
        for _ in 0..3 {
            let error = one.log_transfer_ns(self.bytes) - other.log_transfer_ns(self.bytes);
            let slope = one.sensitivity(self.bytes) - other.sensitivity(self.bytes);
            let gain = before.variance * slope / (before.variance * slope.powi(2) + self.noise);
            self.bytes = (before.bytes + gain * (error + slope * (self.bytes - before.bytes))).clamp(0.0, COST_MAX);
            self.variance = before.variance * (1.0 - gain * slope);
        }
    }

    /// Takes a window in which the drive was not saturated, which shows only that it is at least this fast.
    pub(crate) fn observe_if_faster(&mut self, sample: Sample) {
        match self.mean {
            Some(mean) if sample.ns < mean.ns => self.observe(sample),
            None if self.fastest.is_none_or(|fastest| sample.ns < fastest.ns) => self.fastest = Some(sample),
            _ => {}
        }
    }
}
