//! Samples commit latency and keeps a history for the dashboard.

use crate::runtime::thread::Thread;
use serde::Serialize;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use strandline::{CommitTimes, Counters, Store};

/// The standard sampling interval.
pub const EVERY: Duration = Duration::from_secs(10);

/// How many beats are kept: three hours.
const BEATS_MAX: usize = 1_080;

/// The activity in one sampling interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Beat {
    /// End of the interval, in Unix ms.
    pub at_ms: u64,
    /// The number of commits.
    pub commits: u64,
    /// Commit latency, p50.
    pub p50_us: u64,
    /// Commit latency, p99.
    pub p99_us: u64,
    /// Payload bytes that were acknowledged.
    pub appended_bytes: u64,
    /// Times deletion was throttled because of commit latency.
    pub held_back: u64,
}

/// A sampling thread that keeps the last 1,080 samples. Dropping it stops the thread.
#[derive(Debug)]
pub struct Pulse {
    beats: Arc<Mutex<VecDeque<Beat>>>,
    stop: Option<Sender<()>>,
    /// Ends behind that.
    _thread: Thread,
}

impl Pulse {
    /// Starts sampling at the given interval. Does not keep the store open.
    ///
    /// # Errors
    /// The thread could not be started.
    pub fn start(store: &Arc<Store>, every: Duration) -> io::Result<Pulse> {
        let beats = Arc::new(Mutex::new(VecDeque::new()));
        let (stop, stopped) = channel::<()>();
        let mut before = Before::of(store);
        let (store, noted) = (Arc::downgrade(store), beats.clone());
        let thread = Thread::start("strandline-pulse", move || {
            while stopped.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                let Some(store) = store.upgrade() else { return };
                let (beat, now) = before.beat(&store);
                before = now;
                let mut beats = lock(&noted);
                beats.truncate(BEATS_MAX - 1);
                beats.push_front(beat);
            }
        })?;
        Ok(Pulse { beats, stop: Some(stop), _thread: thread })
    }

    /// The samples, oldest first.
    #[must_use]
    pub fn beats(&self) -> Vec<Beat> {
        lock(&self.beats).iter().rev().copied().collect()
    }

    /// The latest sample, or zeros before the first.
    #[must_use]
    pub fn last(&self) -> Beat {
        lock(&self.beats).front().copied().unwrap_or_default()
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        drop(self.stop.take());
    }
}

/// Where the counts stood at the last beat.
struct Before {
    times: CommitTimes,
    counters: Counters,
}

impl Before {
    fn of(store: &Store) -> Before {
        Before { times: store.commit_times(), counters: store.counters() }
    }

    fn beat(&self, store: &Store) -> (Beat, Before) {
        let now = Before::of(store);
        let times = now.times.since(&self.times);
        let beat = Beat {
            at_ms: store.now().wall_ms,
            commits: times.count(),
            p50_us: times.percentile_ns(50) / 1_000,
            p99_us: times.percentile_ns(99) / 1_000,
            appended_bytes: now.counters.bytes - self.counters.bytes,
            held_back: now.counters.removal.held_back - self.counters.removal.held_back,
        };
        (beat, now)
    }
}

fn lock(beats: &Mutex<VecDeque<Beat>>) -> MutexGuard<'_, VecDeque<Beat>> {
    beats.lock().unwrap_or_else(PoisonError::into_inner)
}
