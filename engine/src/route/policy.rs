//! The pure function that adjusts the plan.
//!
//! The journal has the lower latency, but writes every byte twice. So the share of small appends that bypass it grows
//! while the drive is congested, and shrinks slowly while it is not. Unless the write-back buffer is filling, it never
//! runs far ahead of the share that did bypass the journal, so that a drive that is short of requests shows their
//! [cost](super::cost) early. Whatever the share, direct writes stay only while they
//! [carry more than the journal](super::comparison).

use super::comparison::Comparison;
use super::cost::{COST_MAX, RequestCost, Sample};
use super::plan::{PROBE_SHARE, Plan};
use super::{Load, Traffic};
use strandline_disk::BLOCK;

/// The period in which cgroups and cloud volumes hand out their budget.
pub(crate) const WINDOW_NS: u64 = 100_000_000;
/// The largest step towards direct writes.
const STEP_UP: f64 = 0.3;
/// Above this share, the step back is small enough to keep the route through the pauses between bursts.
const ESTABLISHED_SHARE: f64 = 0.4;
const STEP_DOWN: f64 = 0.003;
/// One congested window in this many spills whatever could pay, which measures the cost among very many logs.
const SPILL_PROBE_WINDOWS: u64 = 3;
/// About how many bytes pass through the journal for each request.
const JOURNALLED_PER_REQUEST: usize = 192 << 10;
/// A stall or new files can inflate the cost by this much. Only direct writes correct that, so they are preferred.
const COST_ERROR_BYTES: usize = 12 << 10;
/// A shard's thread is the limit if it is awake for this share of the time.
const CPU_BOUND_SHARE: f64 = 0.75;
/// If appends wait for new segments more often than this fraction (1/n) of the writes, creating files is the limit.
const SEGMENT_WAIT_FRACTION: u64 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Policy {
    direct_share: f64,
    cost: RequestCost,
    comparison: Comparison,
    /// The moving average of the threads' share of time awake.
    awake_share: f64,
    /// How many windows in a row were congested.
    congested_windows: u64,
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
        if self.comparison.is_journals_turn() {
            return Plan::new(0.0, COST_MAX as usize, spill_below);
        }
        // The journal and write-back need requests too.
        let cost = self.cost.proven();
        let cost = cost * JOURNALLED_PER_REQUEST / (JOURNALLED_PER_REQUEST + cost);
        Plan::new(self.direct_share, cost - (cost / 2).min(COST_ERROR_BYTES), spill_below)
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
}

/// Returns the policy's next state after a `window` of traffic that lasted `elapsed_ns`.
pub(super) fn decide(mut policy: Policy, window: &Traffic, elapsed_ns: u64) -> Policy {
    let awake_share = window.time.awake_ns as f64 / elapsed_ns as f64;
    policy.awake_share += (awake_share - policy.awake_share) / 2.0;
    let payload = (window.direct_bytes + window.journalled_bytes) as f64;
    if payload == 0.0 || window.requests == 0 || window.segment_waits > window.requests / SEGMENT_WAIT_FRACTION {
        return policy;
    }
    let load = Load::of(window, elapsed_ns);
    let was_journals_turn = policy.comparison.is_journals_turn();
    if policy.plan().saves_bandwidth() {
        policy.comparison.observe_direct(window, load, elapsed_ns);
    } else {
        policy.comparison.observe_journal(window, load, elapsed_ns);
    }
    if was_journals_turn && policy.comparison.has_journal_lost(load) {
        // Direct writes resume with the share that they had.
        return policy;
    }
    let sample = Sample {
        ns: elapsed_ns as f64 / window.drive_bytes(),
        requests: window.requests as f64 / window.drive_bytes(),
        route: (window.direct_bytes as f64 - window.spilled_bytes as f64) / payload,
    };
    if load == Load::Saturated {
        policy.cost.observe(sample);
    } else {
        policy.cost.observe_if_faster(sample);
    }
    if load >= Load::Behind && window.journalled_bytes > window.direct_bytes {
        policy.cost.doubt_if_near(window.appended_bytes / window.appends.max(1));
    }
    let debt = window.backlog_growth as f64 / payload;
    policy.congested_windows = if load == Load::Light { 0 } else { policy.congested_windows + 1 };

    // With a high cost, few writes are large enough to be diverted without bypassing the journal anyway.
    let diverted_bytes = if policy.cost.proven() > 0 { window.direct_bytes } else { window.diverted_bytes };
    let diverted = diverted_bytes as f64 / (diverted_bytes + window.journalled_bytes).max(1) as f64;
    // Write-back that a busy thread has put off may lack CPU time, and not bandwidth.
    let debt = if awake_share < 0.5 { debt } else { 0.0 };
    // A direct write costs more CPU time than the journal, unless it combines several small appends.
    let lacks_cpu = policy.awake_share >= CPU_BOUND_SHARE && window.appended_bytes >= window.appends * BLOCK as u64 / 2;
    if !was_journals_turn {
        policy.direct_share = policy.next_share(load, diverted, debt, lacks_cpu).clamp(0.0, 1.0);
    } else if !policy.comparison.is_journals_turn() {
        // The journal has lasted its whole turn.
        policy.direct_share = 0.0;
    }
    policy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::ShardTime;
    use crate::route::model::{KIB, candidate};

    /// A policy that has measured this cost on a drive that writes about 12 MiB in a window, and diverts all that it can.
    fn with_cost(bytes: usize) -> Policy {
        let mut cost = RequestCost::default();
        for _ in 0..20 {
            for (route, request_bytes) in [(0.0, 192 * KIB), (1.0, 16 * KIB)] {
                let requests = 1.0 / request_bytes as f64;
                cost.observe(Sample { ns: 6.6 * (1.0 + bytes as f64 * requests), requests, route });
            }
        }
        assert!(cost.proven().abs_diff(bytes) < bytes / 10, "{cost:?}");
        Policy { cost, direct_share: 1.0, ..Policy::default() }
    }

    #[test]
    fn only_a_cost_well_above_a_write_keeps_it_in_the_journal() {
        let write = candidate(24 * KIB);
        assert!(with_cost(26 * KIB).plan().break_even(write) <= write.bytes);
        assert!(with_cost(48 * KIB).plan().break_even(write) > write.bytes);
    }

    #[test]
    fn a_cost_that_narrowly_keeps_appends_in_an_overloaded_journal_is_measured_again() {
        for (append_bytes, is_measured_again) in [(24 << 10, true), (4 << 10, false)] {
            let window = Traffic {
                appends: (6 << 20) / append_bytes,
                appended_bytes: 6 << 20,
                journalled_bytes: 6 << 20,
                written_bytes: 12 << 20,
                requests: 64,
                time: ShardTime { queued_ns: WINDOW_NS, ..ShardTime::default() },
                ..Traffic::default()
            };
            let mut policy = with_cost(40 * KIB);
            let mut is_in_doubt = false;
            for _ in 0..20 {
                policy = decide(policy, &window, WINDOW_NS);
                is_in_doubt |= policy.cost.proven() == 0;
            }
            assert_eq!(is_in_doubt, is_measured_again, "{policy:?}");
        }
    }
}
