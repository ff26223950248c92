//! The pure function that chooses the plan.
//!
//! Latencies say little about a drive's limits: under a token bucket they are either short or very long. So a saturated
//! drive is measured by what it delivers, in two short trials. The first uses few requests, and the second few bytes.
//! The bandwidth that the second loses, divided by its requests, is the cost of a request in bytes. With thousands of
//! logs, the first trial moves small write-back backlogs to the spill file and the second does not, which shows whether
//! spilling pays. Spilling saves requests and costs CPU, so it does not begin while a shard's thread is the limit.
//!
//! *Gathering* means that each log delays its write to make it larger, and then bypasses the journal.

use super::Traffic;
use super::plan::{Plan, UNMEASURED_SPILL_BELOW};
use crate::config::SPILL_BELOW_BYTES;

/// A multiple of the 100 ms in which cgroups and cloud volumes hand out their budget.
pub const WINDOW_NS: u64 = 200_000_000;
/// A drive is saturated if it is busy for this share of the time, and appends wait for this many of its quickest commits.
const BUSY_SHARE: f64 = 0.85;
const QUEUED_COMMITS: u64 = 4;
/// If appends wait for new segments more often than this fraction (1/n) of the writes, creating files is the limit.
const SEGMENT_WAIT_FRACTION: u64 = 8;
/// Trials begin after so many saturated windows in a row.
const SATURATED_WINDOWS: u32 = 2;
/// A trial waits up to this many windows for the backlog and the rate to level off, and then measures so many.
const SETTLING_WINDOWS_MAX: u32 = 5;
const MEASURED_WINDOWS: u32 = 2;
/// The cost that the first trial assumes. It cannot show a higher one.
const REQUEST_COST_MAX: usize = 96 << 10;
/// Gathering has to beat the journal by this factor, and ends when it has not for so many windows in a row.
const GAIN_MIN: f64 = 1.1;
const LOSSES_MAX: u32 = 3;
/// The sustainable share of a spill trial's rate. The trial ends before anything is read back and written a third time.
const SPILL_LASTING_SHARE: f64 = 0.7;
/// A shard's thread is the limit if it is awake for this share of the time.
const CPU_BOUND_SHARE: f64 = 0.75;
/// Rates that differ by this factor do so beyond noise.
const CLEAR_FACTOR: f64 = 1.4;
/// The pause between trials grows by this factor each time. A clear result is kept for at least half of the longest.
const PAUSE_GROWTH: u64 = 4;
const PAUSE_MIN_NS: u64 = 1_000_000_000;
const PAUSE_MAX_NS: u64 = 64 * PAUSE_MIN_NS;
/// A clear change of the rate shortens the pause by this factor.
const PAUSE_CUT: u64 = 16;

/// A window's traffic, per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    /// Payload bytes. Those that still have to be written back count half.
    progress: f64,
    gatherable: f64,
    spilled: f64,
    bytes: f64,
    writes: f64,
}

impl Rates {
    pub(super) fn of(window: &Traffic, elapsed_ns: u64) -> Rates {
        let seconds = elapsed_ns as f64 / 1e9;
        Rates {
            progress: (window.appended_bytes as f64 - window.backlog_growth as f64 / 2.0) / seconds,
            gatherable: window.gatherable_bytes as f64 / seconds,
            spilled: window.spilled_bytes as f64 / seconds,
            bytes: window.written_bytes as f64 / seconds,
            writes: window.writes as f64 / seconds,
        }
    }

    /// The mean of `count` windows with these rates and one with `next`.
    fn mean(self, count: u32, next: Rates) -> Rates {
        let mean = |old: f64, new: f64| (old * f64::from(count) + new) / f64::from(count + 1);
        Rates {
            progress: mean(self.progress, next.progress),
            gatherable: mean(self.gatherable, next.gatherable),
            spilled: mean(self.spilled, next.spilled),
            bytes: mean(self.bytes, next.bytes),
            writes: mean(self.writes, next.writes),
        }
    }

    /// The progress that the drive could keep up.
    fn sustainable_progress(&self) -> f64 {
        self.progress * if self.spills() { SPILL_LASTING_SHARE } else { 1.0 }
    }

    fn spills(&self) -> bool {
        self.spilled > self.progress / 4.0
    }

    /// Whether writing once could save enough to be tried. It saves at most half of what it covers.
    fn can_gather(&self) -> bool {
        self.gatherable / 2.0 > self.progress * (GAIN_MIN - 1.0)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Trial {
    skipped: u32,
    measured: u32,
    rates: Rates,
}

impl Trial {
    /// Adds a window. One that `is_settling` still shows the effects of the previous plan.
    fn add(self, rates: Rates, is_settling: bool) -> Trial {
        let may_skip = self.skipped < SETTLING_WINDOWS_MAX;
        if may_skip && self.measured == 0 && is_settling {
            return Trial { skipped: self.skipped + 1, ..self };
        }
        // One of the two windows included a stall or a burst of saved-up credit.
        if may_skip && self.measured > 0 && differ_clearly(self.rates.bytes, rates.bytes) {
            return Trial { skipped: self.skipped + 1, measured: 1, rates };
        }
        Trial { measured: self.measured + 1, rates: self.rates.mean(self.measured, rates), ..self }
    }

    /// A trial that clearly loses to `rival` ends early.
    fn is_complete(&self, rival: f64) -> bool {
        self.measured >= MEASURED_WINDOWS || (self.measured > 0 && self.rates.progress * CLEAR_FACTOR < rival)
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Writes prefer the journal. Counts the windows in a row that call for trials.
    Latency(u32),
    /// The first trial, with the rate that the journal had before it, or 0.
    FewRequests(Trial, f64),
    /// The second trial, with the result of the first.
    FewBytes(Trial, Rates),
    /// Logs gather direct writes. Counts the windows in a row in which that did not pay.
    Bandwidth(u32),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    phase: Phase,
    request_cost: Option<usize>,
    spill_below: usize,
    /// Whether a shard's thread is the limit. Not even a trial spills then, since that slows write-back for seconds.
    is_cpu_bound: bool,
    /// The payload bytes per second that the drive sustained without gathering, and with the best plan, in the last
    /// trials.
    journal_rate: f64,
    best_rate: f64,
    /// Whether a break in the load ended gathering, so that the next burst needs no trials.
    was_gathering: bool,
    quickest_commit_ns: u64,
    since_trials_ns: u64,
    pause_ns: u64,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            phase: Phase::Latency(0),
            request_cost: None,
            spill_below: UNMEASURED_SPILL_BELOW,
            is_cpu_bound: false,
            journal_rate: 0.0,
            best_rate: 0.0,
            was_gathering: false,
            quickest_commit_ns: u64::MAX,
            since_trials_ns: PAUSE_MIN_NS,
            pause_ns: PAUSE_MIN_NS,
        }
    }
}

impl Policy {
    pub(super) fn plan(&self) -> Plan {
        let request_cost = self.request_cost.unwrap_or(0);
        let plan = match self.phase {
            Phase::Latency(_) => Plan::for_latency(request_cost, self.spill_below),
            Phase::FewRequests(..) => Plan::for_latency(REQUEST_COST_MAX, SPILL_BELOW_BYTES),
            Phase::FewBytes(_, first) if first.can_gather() => Plan::for_bandwidth(0, 0),
            Phase::FewBytes(..) => Plan::for_latency(0, 0),
            Phase::Bandwidth(_) => Plan::for_bandwidth(request_cost, self.spill_below),
        };
        if self.may_spill() { plan } else { Plan { spill_below: 0, ..plan } }
    }

    /// Spilling that has won its trial continues, even if it is so fast that the thread becomes the limit.
    fn may_spill(&self) -> bool {
        !self.is_cpu_bound || self.spill_below == SPILL_BELOW_BYTES
    }

    pub(super) fn request_cost(&self) -> Option<usize> {
        self.request_cost
    }

    fn are_trials_due(&self, rate: f64) -> bool {
        let has_changed = differ_clearly(rate, self.best_rate);
        self.since_trials_ns >= if has_changed { self.pause_ns / PAUSE_CUT } else { self.pause_ns }
    }

    fn has_gathering_paid(&self) -> bool {
        self.best_rate >= GAIN_MIN * self.journal_rate
    }

    fn abort_trials(&mut self) -> Phase {
        self.since_trials_ns = 0;
        self.pause_ns = (self.pause_ns * PAUSE_GROWTH).min(PAUSE_MAX_NS);
        Phase::Latency(0)
    }

    /// Takes the results of both trials, and returns the phase that follows.
    fn conclude(&mut self, first: Rates, second: Rates) -> Phase {
        // If the plans made no difference to the size of the writes, they say nothing about their cost.
        let is_informative = second.writes * first.bytes > CLEAR_FACTOR * first.writes * second.bytes;
        if is_informative && (first.can_gather() || !first.spills()) {
            // At worst a drive limits only requests. The journal then wins below half of its bandwidth per request.
            let lost = (first.bytes - second.bytes).clamp(0.0, first.bytes / 2.0);
            self.request_cost = Some(((lost / second.writes) as usize).min(REQUEST_COST_MAX));
        }
        if first.spills() {
            self.spill_below = if first.sustainable_progress() > second.progress { SPILL_BELOW_BYTES } else { 0 };
        }
        let is_clear = differ_clearly(first.sustainable_progress(), second.progress);
        let shortest_ns = if is_clear { PAUSE_MAX_NS / 2 } else { 0 };
        self.pause_ns = (self.pause_ns * PAUSE_GROWTH).clamp(shortest_ns, PAUSE_MAX_NS);
        self.since_trials_ns = 0;
        self.best_rate = self.journal_rate.max(second.progress);
        match first.can_gather() {
            true if second.progress >= GAIN_MIN * self.journal_rate => Phase::Bandwidth(0),
            // Under a skewed load it may still pay for the busiest logs, at the measured cost.
            true if is_informative => Phase::Bandwidth(LOSSES_MAX - 1),
            _ => Phase::Latency(0),
        }
    }
}

fn differ_clearly(one: f64, other: f64) -> bool {
    one.max(other) > CLEAR_FACTOR * one.min(other)
}

/// Returns the policy's next state after a `window` of traffic that lasted `elapsed_ns`.
pub(super) fn decide(mut policy: Policy, window: &Traffic, elapsed_ns: u64) -> Policy {
    policy.quickest_commit_ns = policy.quickest_commit_ns.min(window.quickest_commit_ns.unwrap_or(u64::MAX));
    policy.since_trials_ns = policy.since_trials_ns.saturating_add(elapsed_ns);
    let rates = Rates::of(window, elapsed_ns);
    let is_busy = window.busy_ns as f64 >= BUSY_SHARE * elapsed_ns as f64;
    let has_queue =
        window.waited_ns / window.appends.max(1) >= policy.quickest_commit_ns.saturating_mul(QUEUED_COMMITS);
    let drift_max = window.appended_bytes as i64 / 4;
    let creates_files = window.segment_waits > window.writes / SEGMENT_WAIT_FRACTION;
    let writes_once = window.direct_bytes as f64 / 2.0 > window.appended_bytes as f64 * (GAIN_MIN - 1.0);
    let is_cpu_bound = window.awake_ns as f64 >= CPU_BOUND_SHARE * elapsed_ns as f64;
    if matches!(policy.phase, Phase::Latency(_) | Phase::Bandwidth(_)) {
        policy.is_cpu_bound = is_cpu_bound;
    }
    policy.phase = match policy.phase {
        Phase::Latency(count) if is_busy && has_queue && !creates_files => {
            if count + 1 < SATURATED_WINDOWS {
                Phase::Latency(count + 1)
            } else if std::mem::take(&mut policy.was_gathering) {
                Phase::Bandwidth(0)
            } else if policy.are_trials_due(rates.progress) {
                Phase::FewRequests(Trial::default(), rates.progress)
            } else {
                Phase::Latency(count)
            }
        }
        Phase::Latency(_) => Phase::Latency(0),
        Phase::Bandwidth(_) if !is_busy => {
            policy.was_gathering = policy.has_gathering_paid();
            Phase::Latency(0)
        }
        // The load has fallen, or the journal keeps up with it.
        _ if !is_busy => policy.abort_trials(),
        Phase::FewRequests(..) if creates_files => policy.abort_trials(),
        // The drive has become the limit, so the trial starts again, with spilling.
        Phase::FewRequests(_, before) if !policy.may_spill() && !is_cpu_bound => {
            policy.is_cpu_bound = false;
            Phase::FewRequests(Trial::default(), before)
        }
        Phase::FewRequests(trial, before) => match trial.add(rates, window.backlog_growth > drift_max) {
            trial if trial.is_complete(before.max(policy.best_rate)) => {
                policy.journal_rate = trial.rates.sustainable_progress().max(before);
                Phase::FewBytes(Trial::default(), trial.rates)
            }
            trial => Phase::FewRequests(trial, before),
        },
        Phase::FewBytes(trial, first) => {
            // Spilling leaves young backlogs, which need no write-back for a moment.
            let is_settling = -window.backlog_growth > drift_max || (first.spills() && trial.skipped == 0);
            match trial.add(rates, is_settling) {
                trial if trial.is_complete(policy.journal_rate) => policy.conclude(first, trial.rates),
                trial => Phase::FewBytes(trial, first),
            }
        }
        Phase::Bandwidth(_) if policy.since_trials_ns >= policy.pause_ns => Phase::FewRequests(Trial::default(), 0.0),
        Phase::Bandwidth(_) if writes_once && rates.progress >= GAIN_MIN * policy.journal_rate => {
            policy.best_rate = rates.progress;
            Phase::Bandwidth(0)
        }
        Phase::Bandwidth(losses) if losses + 1 < LOSSES_MAX => Phase::Bandwidth(losses + 1),
        Phase::Bandwidth(_) => {
            // If gathering has paid before, the drive or the load has changed since.
            if policy.has_gathering_paid() {
                policy.pause_ns = PAUSE_MIN_NS;
            }
            Phase::Latency(0)
        }
    };
    policy
}
