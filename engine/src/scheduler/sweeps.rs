//! Asks a sweeper for passes when appends have made work for it, or need space.

use crate::id::LogId;
use antidote::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The sealed bytes that are worth a pass.
const PASS_BYTES: u64 = 32 << 20;
/// The same for logs that are over their size limit.
const OVERRUN_BYTES: u64 = 4 << 20;
/// The same for consumer offsets on a full disk.
const BOOKKEEPING_BYTES_MIN: u64 = 64 << 10;
/// Further logs wait for a pass that lists all.
const GROWN_MAX: usize = 1 << 16;
/// For this long after a retention pass, nothing more is assumed to expire, unless a segment is sealed.
const CURRENT_NS: u64 = 1_000_000_000;
/// How long appends wait for a pass.
const TIMEOUT_NS: u64 = 5_000_000_000;

/// Why a pass is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// Enough was sealed that any job may have work.
    Sealed,
    /// Appends are waiting for retention to free space.
    Space,
    /// A queue may have consumed records that its producers wait for.
    Consumed,
    /// Consumer offsets are using up the last free space.
    Compaction,
}

/// Runs on a shard's thread, so it must not block.
pub type Listener = dyn Fn(Demand) + Send + Sync;

#[derive(Debug, Default)]
pub struct Sweeps(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    listener: Option<Weak<Listener>>,
    sealed_bytes: u64,
    overrun_bytes: u64,
    /// The bytes by which logs have grown since retention last asked. `None` until it does.
    grown: Option<HashMap<LogId, u64>>,
    last_seal_ns: u64,
    current_until_ns: u64,
    requested_ns: Option<u64>,
    /// Whether a log was trimmed or consumed since the last pass began.
    has_consumption: bool,
    /// What bookkeeping has written on a full disk, since compaction was last requested.
    bookkeeping_bytes: u64,
}

impl State {
    fn note_growth(&mut self, log: &LogId, bytes: u64) {
        if let Some(grown) = self.grown.as_mut().filter(|grown| grown.len() < GROWN_MAX) {
            let sum = grown.entry(log.clone()).or_default();
            *sum = sum.saturating_add(bytes);
        }
    }
}

impl Sweeps {
    /// Sends demands to `listener` until it is dropped.
    pub fn listen(&self, listener: &Arc<Listener>) {
        self.state().listener = Some(Arc::downgrade(listener));
    }

    /// Records a retention pass, even one that was skipped.
    pub fn note_retention_pass(&self, started_ns: u64, now_ns: u64) {
        let mut state = self.state();
        state.requested_ns = None;
        if started_ns >= state.last_seal_ns && !state.has_consumption {
            state.current_until_ns = now_ns + CURRENT_NS;
        }
    }

    /// Precedes a pass that reads all logs.
    pub fn begin_retention_pass(&self) {
        self.state().has_consumption = false;
    }

    #[must_use]
    pub fn has_consumption(&self) -> bool {
        self.state().has_consumption
    }

    /// Notes a trim, or a commit in a topic with retention by consumption.
    pub fn note_consumption(&self) {
        let mut state = self.state();
        state.current_until_ns = 0;
        state.has_consumption = true;
    }

    /// Requests a retention pass that plans for this log, without listing the others.
    pub fn request_pass_for(&self, log: &LogId) {
        let mut state = self.state();
        state.note_growth(log, OVERRUN_BYTES);
        notify(state, Demand::Consumed);
    }

    pub(crate) fn note_bookkeeping(&self, bytes: u64, free: u64) {
        let mut state = self.state();
        state.bookkeeping_bytes += bytes;
        if state.bookkeeping_bytes >= (free / 8).clamp(BOOKKEEPING_BYTES_MIN, PASS_BYTES) {
            state.bookkeeping_bytes = 0;
            notify(state, Demand::Compaction);
        }
    }

    /// The logs that have sealed a segment or neared their backlog limit since the last call, with those bytes.
    #[must_use]
    pub fn take_grown(&self) -> HashMap<LogId, u64> {
        self.state().grown.replace(HashMap::new()).unwrap_or_default()
    }

    pub(crate) fn note_growth(&self, log: &LogId, sealed_bytes: u64, is_over_limit: bool) {
        let mut state = self.state();
        state.note_growth(log, sealed_bytes);
        if is_over_limit {
            state.overrun_bytes += sealed_bytes;
        }
        if state.overrun_bytes >= OVERRUN_BYTES {
            state.overrun_bytes = 0;
            notify(state, Demand::Sealed);
        }
    }

    pub(crate) fn note_seal(&self, bytes: u64, now_ns: u64) {
        let mut state = self.state();
        state.last_seal_ns = now_ns;
        state.current_until_ns = 0;
        state.sealed_bytes += bytes;
        if state.sealed_bytes >= PASS_BYTES {
            state.sealed_bytes = 0;
            notify(state, Demand::Sealed);
        }
    }

    /// Requests a retention pass unless the last is current. Returns whether there is one to wait for.
    pub(crate) fn request_space(&self, now_ns: u64) -> bool {
        let mut state = self.state();
        if now_ns < state.current_until_ns
            || state.listener.as_ref().is_none_or(|listener| listener.strong_count() == 0)
        {
            return false;
        }
        if let Some(requested_ns) = state.requested_ns {
            return now_ns < requested_ns + TIMEOUT_NS;
        }
        state.requested_ns = Some(now_ns);
        notify(state, Demand::Space);
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

fn notify(state: MutexGuard<'_, State>, demand: Demand) {
    let listener = state.listener.as_ref().and_then(Weak::upgrade);
    drop(state);
    listener.inspect(|listener| listener(demand));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_wait_for_a_pass_that_saw_the_last_seal_but_not_for_a_stuck_sweeper() {
        let sweeps = Sweeps::default();
        assert!(!sweeps.request_space(0), "there is no sweeper");
        let listener: Arc<Listener> = Arc::new(|_| {});
        sweeps.listen(&listener);
        sweeps.note_seal(1, 2);
        sweeps.note_retention_pass(1, 3);
        assert!(sweeps.request_space(4));
        sweeps.note_retention_pass(5, 6);
        assert!(!sweeps.request_space(7));
        assert!(sweeps.request_space(2 * CURRENT_NS));
        assert!(!sweeps.request_space(2 * CURRENT_NS + TIMEOUT_NS));
    }
}
