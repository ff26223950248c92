//! The pulse: how long commits took, noted every few seconds, so that a page which is opened at night shows the hours before it.

use crate::runtime::thread::Thread;
use serde::Serialize;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use strandline::{CommitTimes, Counters, Store};

/// How often it beats.
pub const EVERY: Duration = Duration::from_secs(10);

/// How many beats are kept: three hours.
const BEATS_MAX: usize = 1_080;

/// What happened from one beat to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Beat {
    /// When it ended, wall ms.
    pub at_ms: u64,
    /// How many commits there were.
    pub commits: u64,
    /// What half of them did not exceed, in microseconds.
    pub p50_us: u64,
    /// What 99 of 100 did not exceed, in microseconds.
    pub p99_us: u64,
    /// Payload bytes that were acknowledged.
    pub appended_bytes: u64,
    /// How often removal went slower because commits took too long.
    pub held_back: u64,
}

/// A thread that notes it. Dropping this ends it.
#[derive(Debug)]
pub struct Pulse {
    beats: Arc<Mutex<VecDeque<Beat>>>,
    stop: Option<Sender<()>>,
    /// Ends behind that.
    _thread: Thread,
}

impl Pulse {
    /// Begins to note, so often. It does not keep the store open.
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

    /// What was noted, the oldest first.
    #[must_use]
    pub fn beats(&self) -> Vec<Beat> {
        lock(&self.beats).iter().rev().copied().collect()
    }

    /// What was noted last.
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
