//! The pure function that adjusts the plan.
//!
//! The journal has the lower latency, but writes every byte twice. So the share of small appends that bypass it grows
//! while the drive is congested, and shrinks slowly while it is not. Unless the write-back buffer is filling, it never
//! runs far ahead of the share that did bypass the journal, so that a drive that is short of requests shows their
//! [cost](super::cost) early.

use super::cost::{COST_MAX, RequestCost, Sample};
use super::plan::{PROBE_SHARE, Plan};
use super::{Load, Traffic};
use strandline_disk::BLOCK;

/// The period in which cgroups and cloud volumes hand out their budget.
pub const WINDOW_NS: u64 = 100_000_000;
/// The largest step towards direct writes.
const STEP_UP: f64 = 0.3;
/// Above this share, the step back is small enough to keep the route through the pauses between bursts.
const ESTABLISHED_SHARE: f64 = 0.4;
const STEP_DOWN: f64 = 0.003;
/// If direct writes leave the drive saturated for so many windows, one window in the journal checks whether their
/// requests are the cause. The write-back buffer absorbs it.
const CHECK_AFTER_WINDOWS: [f64; 3] = [8.0, 128.0, 256.0];
/// One congested window in this many spills whatever could pay, which measures the cost among very many logs.
const SPILL_PROBE_WINDOWS: u64 = 3;
/// About how many bytes pass through the journal for each request.
const JOURNALLED_PER_REQUEST: usize = 192 << 10;
/// A shard's thread is the limit if it is awake for this share of the time.
const CPU_BOUND_SHARE: f64 = 0.75;
/// If appends wait for new segments more often than this fraction (1/n) of the writes, creating files is the limit.
const SEGMENT_WAIT_FRACTION: u64 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Policy {
    direct_share: f64,
    cost: RequestCost,
    /// The moving average of the threads' share of time awake.
    awake_share: f64,
    /// How many windows in a row were congested.
    congested_windows: u64,
    /// Rises while direct writes leave the drive saturated, and falls otherwise.
    unrelieved_windows: f64,
    /// How many checks had a clear result, and whether this window is one.
    checks: usize,
    is_checking: bool,
}

impl Policy {
    pub(super) fn plan(&self) -> Plan {
        let spill_below = if self.awake_share >= CPU_BOUND_SHARE {
            // Spilling saves requests, but costs CPU.
            Some(0)
        } else if self.congested_windows % SPILL_PROBE_WINDOWS == SPILL_PROBE_WINDOWS - 1 {
            Some(self.cost.upper_bound())
        } else {
            self.cost.measured().map(|_| self.cost.proven())
        };
        if self.is_checking {
            return Plan::new(0.0, COST_MAX as usize, spill_below);
        }
        // The journal and write-back need requests too.
        let cost = self.cost.proven();
        Plan::new(self.direct_share, cost * JOURNALLED_PER_REQUEST / (JOURNALLED_PER_REQUEST + cost), spill_below)
    }

    pub(super) fn request_cost(&self) -> Option<usize> {
        self.cost.measured()
    }

    /// The share to allow after a window in which this one was `diverted`, and this one added to the `debt` of
    /// write-back.
    fn next_share(&self, load: Load, diverted: f64, debt: f64, lacks_cpu: bool) -> f64 {
        let share = self.direct_share;
        let within_reach = 3.0 * diverted + PROBE_SHARE;
        // A queue alone may come from requests, so only overload leads away from the journal.
        let is_established = share > ESTABLISHED_SHARE;
        let is_needed = load >= if is_established { Load::Congested } else { Load::Behind };
        if is_needed && !lacks_cpu {
            // Each window in the journal makes the move dearer, since a backlog has to be written first.
            (share + STEP_UP).min(within_reach).max(diverted + debt)
        } else if is_needed || !is_established || (self.cost.proven() > 0 && share > within_reach) {
            share - PROBE_SHARE / 2.0
        } else {
            share - STEP_DOWN
        }
    }

    fn plan_check(&mut self, is_unrelieved: bool) {
        if self.cost.take_slowdown() || (self.direct_share <= PROBE_SHARE && !is_unrelieved) {
            self.checks = 0;
        }
        self.unrelieved_windows = (self.unrelieved_windows + if is_unrelieved { 1.0 } else { -2.0 }).max(0.0);
        if is_unrelieved && self.unrelieved_windows >= CHECK_AFTER_WINDOWS[self.checks.min(2)] {
            self.unrelieved_windows = 0.0;
            self.is_checking = true;
        }
    }
}

/// Returns the policy's next state after a `window` of traffic that lasted `elapsed_ns`.
pub(super) fn decide(mut policy: Policy, window: &Traffic, elapsed_ns: u64) -> Policy {
    let was_checking = std::mem::take(&mut policy.is_checking);
    let awake_share = window.time.awake_ns as f64 / elapsed_ns as f64;
    policy.awake_share += (awake_share - policy.awake_share) / 2.0;
    let payload = (window.direct_bytes + window.journalled_bytes) as f64;
    if payload == 0.0 || window.requests == 0 || window.segment_waits > window.requests / SEGMENT_WAIT_FRACTION {
        return policy;
    }
    let load = window.load(elapsed_ns);
    let sample = Sample {
        ns: elapsed_ns as f64 / window.written_bytes as f64,
        requests: window.requests as f64 / window.written_bytes as f64,
        route: (window.direct_bytes as f64 - window.spilled_bytes as f64) / payload,
    };
    if was_checking {
        policy.checks += usize::from(policy.cost.check(sample));
        return policy;
    }
    if load == Load::Saturated {
        policy.cost.observe(sample);
    } else {
        policy.cost.observe_if_faster(sample);
    }
    let debt = window.backlog_growth as f64 / payload;
    // A drive that still writes back what the journal left is saturated for that reason.
    policy.plan_check(load == Load::Saturated && sample.route > STEP_UP && debt.abs() < PROBE_SHARE);
    policy.congested_windows = if load == Load::Light { 0 } else { policy.congested_windows + 1 };

    let diverted = window.diverted_bytes as f64 / (window.diverted_bytes + window.journalled_bytes).max(1) as f64;
    // Write-back that a busy thread has put off may lack CPU time, and not bandwidth.
    let debt = if awake_share < 0.5 { debt } else { 0.0 };
    // A direct write costs more CPU time than the journal, unless it combines several small appends.
    let lacks_cpu = policy.awake_share >= CPU_BOUND_SHARE && window.appended_bytes >= window.appends * BLOCK as u64 / 2;
    policy.direct_share = policy.next_share(load, diverted, debt, lacks_cpu).clamp(0.0, 1.0);
    policy
}
