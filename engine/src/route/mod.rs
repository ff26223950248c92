//! Decides how a store's appends reach their segments, from what bytes and requests cost on its drive now.
//!
//! The shards share the drive, so they report their [`Traffic`] to one [`Routing`], and all follow its [`Plan`].

mod counters;
mod plan;
mod policy;
#[cfg(test)]
mod tests;

pub use counters::{Destination, WriteCounters};
pub use plan::{Candidate, Plan, WRITE_ONCE_FROM};
pub use policy::WINDOW_NS;

use crate::config::WriteRoute;
use policy::{Policy, decide};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What shards did in some interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// For how long the busiest shard had a commit in flight, or appends that waited for one.
    pub busy_ns: u64,
    /// For how long the busiest shard's thread was not asleep.
    pub awake_ns: u64,
    /// The appends that were written, their payload, and the sum of their latencies.
    pub appends: u64,
    pub appended_bytes: u64,
    pub waited_ns: u64,
    /// The journalled bytes that could have been delayed and combined into direct writes.
    pub gatherable_bytes: u64,
    /// The bytes of batches that went straight to their segments, and the bytes written to spill files.
    pub direct_bytes: u64,
    pub spilled_bytes: u64,
    /// How often appends had to wait for a new segment.
    pub segment_waits: u64,
    /// The change of the bytes that still have to be written back.
    pub backlog_growth: i64,
    /// Completed writes of any route, and their length.
    pub writes: u64,
    pub written_bytes: u64,
    /// The duration of the shortest commit.
    pub quickest_commit_ns: Option<u64>,
}

impl Traffic {
    pub fn note_commit(&mut self, ns: u64) {
        self.quickest_commit_ns = Some(self.quickest_commit_ns.map_or(ns, |quickest| quickest.min(ns)));
    }

    fn add(&mut self, other: &Traffic) {
        self.busy_ns = self.busy_ns.max(other.busy_ns);
        self.awake_ns = self.awake_ns.max(other.awake_ns);
        self.appends += other.appends;
        self.appended_bytes += other.appended_bytes;
        self.waited_ns += other.waited_ns;
        self.gatherable_bytes += other.gatherable_bytes;
        self.direct_bytes += other.direct_bytes;
        self.spilled_bytes += other.spilled_bytes;
        self.segment_waits += other.segment_waits;
        self.backlog_growth += other.backlog_growth;
        self.writes += other.writes;
        self.written_bytes += other.written_bytes;
        other.quickest_commit_ns.inspect(|ns| self.note_commit(*ns));
    }
}

#[derive(Debug, Default)]
struct State {
    policy: Policy,
    window: Traffic,
    window_start_ns: u64,
    times: Vec<ShardTime>,
    mix: RouteMix,
}

/// How one shard has spent the window.
#[derive(Clone, Copy, Debug, Default)]
struct ShardTime {
    busy_ns: u64,
    awake_ns: u64,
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
        let add = |old: u64, new: u64| if window.appends > 0 { old * 3 / 4 + new } else { old + new };
        RouteMix {
            appended: add(self.appended, window.appended_bytes),
            direct: add(self.direct, window.direct_bytes),
            spilled: add(self.spilled, window.spilled_bytes),
        }
    }
}

/// One store's routing policy and the traffic that it is based on.
#[derive(Debug, Default)]
pub struct Routing(Mutex<State>);

impl Routing {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number under which a shard reports.
    pub fn join(&self) -> usize {
        let mut state = self.state();
        state.times.push(ShardTime::default());
        state.times.len() - 1
    }

    /// Adds what a shard has done since its last report, and returns the plan to follow.
    pub fn report(&self, shard: usize, traffic: &Traffic, setting: WriteRoute, now_ns: u64) -> Plan {
        let prescribed = Plan::prescribed(setting);
        let mut state = self.state();
        let ShardTime { busy_ns, awake_ns } = &mut state.times[shard];
        *busy_ns += traffic.busy_ns;
        *awake_ns += traffic.awake_ns;
        let totals = Traffic { busy_ns: *busy_ns, awake_ns: *awake_ns, ..*traffic };
        state.window.add(&totals);
        let elapsed_ns = now_ns.saturating_sub(state.window_start_ns);
        if elapsed_ns >= WINDOW_NS {
            let window = std::mem::take(&mut state.window);
            state.window_start_ns = now_ns;
            state.times.fill(ShardTime::default());
            if prescribed.is_none() {
                state.policy = decide(state.policy, &window, elapsed_ns);
            }
            state.mix = state.mix.with(&window);
        }
        prescribed.unwrap_or_else(|| state.policy.plan())
    }

    /// The measured cost of a request in bytes, if the drive has been saturated.
    pub fn request_cost(&self) -> Option<usize> {
        self.state().policy.request_cost()
    }

    /// The route that most of the latest appends took, or `None` before the first.
    pub fn route(&self) -> Option<WriteRoute> {
        let state = self.state();
        match state.mix.with(&state.window) {
            RouteMix { appended: 0, .. } => None,
            mix if 2 * mix.direct > mix.appended => Some(WriteRoute::Direct),
            mix if 8 * mix.spilled > mix.appended => Some(WriteRoute::Spill),
            _ => Some(WriteRoute::Journal),
        }
    }
}
