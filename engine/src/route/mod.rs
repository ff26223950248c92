//! Decides how a store's appends reach their segments, from what bytes and requests cost on its drive now.
//!
//! The shards share the drive, so they report their [`Traffic`] to one [`Routing`], and all follow its [`Plan`].

mod comparison;
mod cost;
mod counters;
mod load;
#[cfg(test)]
mod model;
mod plan;
mod policy;
#[cfg(test)]
mod tests;

pub(crate) use counters::{Destination, WriteCounters};
pub(crate) use load::{CommitTimer, Load, ShardTime};
pub(crate) use plan::{Candidate, Flush, Plan, WRITE_ONCE_FROM};
pub(crate) use policy::WINDOW_NS;

use crate::config::WriteRoute;
use antidote::{Mutex, MutexGuard};
use policy::{Policy, decide};

/// Drives read about twice as fast as they write.
const READ_WEIGHT: f64 = 0.5;

/// What shards did in some interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub time: ShardTime,
    /// Whether write-back does not keep up.
    pub is_behind: bool,
    /// The change of the bytes that still have to be written back.
    pub backlog_growth: i64,
    /// The appends that were written, and their payload.
    pub appends: u64,
    pub appended_bytes: u64,
    /// The bytes of batches that went to the journal, and straight to their segments.
    pub journalled_bytes: u64,
    pub direct_bytes: u64,
    /// The part of `direct_bytes` that bypassed the journal only to save bandwidth.
    pub diverted_bytes: u64,
    /// The bytes written to spill files.
    pub spilled_bytes: u64,
    /// How often appends had to wait for a new segment.
    pub segment_waits: u64,
    /// The requests and the length of the completed writes of any route.
    pub requests: u64,
    pub written_bytes: u64,
    /// The bytes of paced reads.
    pub read_bytes: u64,
}

impl Traffic {
    /// The drive's work, in written bytes.
    fn drive_bytes(&self) -> f64 {
        self.written_bytes as f64 + READ_WEIGHT * self.read_bytes as f64
    }

    /// The work that the drive would have needed for the same progress, had all appends gone through the journal.
    fn journal_equivalent_bytes(&self) -> f64 {
        let payload = (self.direct_bytes + self.journalled_bytes) as f64;
        2.0 * payload - self.backlog_growth as f64 + READ_WEIGHT * self.read_bytes as f64
    }

    fn add(&mut self, other: &Traffic) {
        self.time.add(other.time);
        self.is_behind |= other.is_behind;
        self.backlog_growth += other.backlog_growth;
        self.appends += other.appends;
        self.appended_bytes += other.appended_bytes;
        self.journalled_bytes += other.journalled_bytes;
        self.direct_bytes += other.direct_bytes;
        self.diverted_bytes += other.diverted_bytes;
        self.spilled_bytes += other.spilled_bytes;
        self.segment_waits += other.segment_waits;
        self.read_bytes += other.read_bytes;
        self.requests += other.requests;
        self.written_bytes += other.written_bytes;
    }

    /// The traffic of all shards. Each one's times count by its share of the written bytes, so that one hot shard
    /// decides for the others only if it makes most of the drive's load.
    fn of_drive(shards: &[Traffic]) -> Traffic {
        let written_bytes: u64 = shards.iter().map(|shard| shard.written_bytes).sum();
        let mut total = Traffic::default();
        let mut behind = 0.0;
        for shard in shards {
            let weight = shard.written_bytes as f64 / written_bytes.max(1) as f64;
            total.add(&Traffic { time: shard.time.scaled(weight), ..*shard });
            if shard.is_behind {
                behind += weight;
            }
        }
        Traffic { is_behind: behind > 0.5, ..total }
    }
}

#[derive(Debug, Default)]
struct State {
    policy: Policy,
    /// Each shard's traffic in the current window.
    shards: Vec<Traffic>,
    window_start_ns: u64,
    load: Load,
    mix: RouteMix,
}

/// The bytes that lately took each route. A window's weight falls with each later one that has appends.
#[derive(Clone, Copy, Debug, Default)]
struct RouteMix {
    appended: u64,
    direct: u64,
    spilled: u64,
}

impl RouteMix {
    fn with(self, window: &Traffic) -> RouteMix {
        let add = |old: u64, new: u64| if window.appended_bytes > 0 { old * 3 / 4 + new } else { old + new };
        RouteMix {
            appended: add(self.appended, window.appended_bytes),
            direct: add(self.direct, window.direct_bytes),
            spilled: add(self.spilled, window.spilled_bytes),
        }
    }
}

/// One store's routing policy and the traffic that it is based on.
#[derive(Debug, Default)]
pub(crate) struct Routing(Mutex<State>);

impl Routing {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns the number under which a shard reports.
    pub(crate) fn join(&self) -> usize {
        let mut state = self.state();
        state.shards.push(Traffic::default());
        state.shards.len() - 1
    }

    /// Adds what a shard has done since its last report, and returns the plan to follow.
    pub(crate) fn report(&self, shard: usize, traffic: &Traffic, setting: WriteRoute, now_ns: u64) -> Plan {
        let prescribed = Plan::prescribed(setting);
        let mut state = self.state();
        state.shards[shard].add(traffic);
        let elapsed_ns = now_ns.saturating_sub(state.window_start_ns);
        if elapsed_ns >= WINDOW_NS {
            let window = Traffic::of_drive(&state.shards);
            state.shards.fill(Traffic::default());
            state.window_start_ns = now_ns;
            state.load = Load::of(&window, elapsed_ns);
            if prescribed.is_none() {
                state.policy = decide(state.policy, &window, elapsed_ns);
            }
            state.mix = state.mix.with(&window);
        }
        let plan = prescribed.unwrap_or_else(|| state.policy.plan());
        Plan { load: state.load, ..plan }
    }

    /// The measured cost of a request in bytes, if the drive has been saturated.
    pub(crate) fn request_cost(&self) -> Option<usize> {
        self.state().policy.request_cost()
    }

    /// The route that most of the latest appends took, or `None` before the first.
    pub(crate) fn route(&self) -> Option<WriteRoute> {
        let state = self.state();
        match state.mix.with(&Traffic::of_drive(&state.shards)) {
            RouteMix { appended: 0, .. } => None,
            mix if 2 * mix.direct > mix.appended => Some(WriteRoute::Direct),
            mix if 8 * mix.spilled > mix.appended => Some(WriteRoute::Spill),
            _ => Some(WriteRoute::Journal),
        }
    }
}
