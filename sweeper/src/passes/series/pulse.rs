//! Samples commit latency and throughput, and keeps a history for the dashboard.

use crate::thread::Thread;
use antidote::Mutex;
use serde::Serialize;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use strandline::{CommitTimes, Counters, Store};

/// The standard sampling interval.
pub const EVERY: Duration = Duration::from_secs(10);

/// The number of samples kept, which is three hours at the standard interval.
const SAMPLES_MAX: usize = 1_080;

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

/// The throughput in one sampling interval, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Throughput {
    /// End of the interval, in Unix ms.
    pub at_ms: u64,
    /// Records acknowledged.
    pub records_in: u64,
    /// Payload bytes acknowledged.
    pub bytes_in: u64,
    /// Bytes sent to consumers, if the application counts them.
    pub bytes_out: Option<u64>,
}

type Samples = VecDeque<(Beat, Throughput)>;

/// A sampling thread that keeps the last 1,080 samples. Dropping it stops the thread.
#[derive(Debug)]
pub struct Pulse {
    beats: Arc<Mutex<Samples>>,
    stop: Option<Sender<()>>,
    /// Joined after `stop` is dropped.
    _thread: Thread,
}

impl Pulse {
    /// Starts sampling at the given interval. Does not keep the store open.
    ///
    /// # Errors
    /// The thread could not be started.
    pub fn start(store: &Arc<Store>, every: Duration) -> io::Result<Pulse> {
        Pulse::start_summing(store, |store| vec![store.clone()], every, || None)
    }

    /// Samples the totals of the stores that `drives` finds from one of them.
    pub(crate) fn start_summing(
        store: &Arc<Store>,
        drives: fn(&Arc<Store>) -> Vec<Arc<Store>>,
        every: Duration,
        bytes_out: impl Fn() -> Option<u64> + Send + 'static,
    ) -> io::Result<Pulse> {
        let beats = Arc::new(Mutex::new(VecDeque::new()));
        let (stop, stopped) = channel::<()>();
        let mut before = CounterSnapshot::of(&drives(store), bytes_out());
        let (store, noted) = (Arc::downgrade(store), beats.clone());
        let thread = Thread::start("strandline-pulse", move || {
            while stopped.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                let Some(store) = store.upgrade() else { return };
                let now = CounterSnapshot::of(&drives(&store), bytes_out());
                let beat = before.sample(&now, store.now().wall_ms);
                before = now;
                let mut beats = noted.lock();
                beats.truncate(SAMPLES_MAX - 1);
                beats.push_front(beat);
            }
        })?;
        Ok(Pulse { beats, stop: Some(stop), _thread: thread })
    }

    /// The samples, oldest first.
    #[must_use]
    pub fn beats(&self) -> Vec<Beat> {
        self.beats.lock().iter().rev().map(|(beat, _)| *beat).collect()
    }

    /// The throughput of each sample, oldest first.
    #[must_use]
    pub fn throughput(&self) -> Vec<Throughput> {
        self.beats.lock().iter().rev().map(|(_, throughput)| *throughput).collect()
    }

    /// The latest sample, or zeros before the first.
    #[must_use]
    pub fn last(&self) -> Beat {
        self.beats.lock().front().map(|(beat, _)| *beat).unwrap_or_default()
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        drop(self.stop.take());
    }
}

/// The counters at the time of a sample.
struct CounterSnapshot {
    times: CommitTimes,
    counters: Counters,
    bytes_out: Option<u64>,
    at: Instant,
}

impl CounterSnapshot {
    fn of(stores: &[Arc<Store>], bytes_out: Option<u64>) -> CounterSnapshot {
        let times = stores.iter().fold(CommitTimes::default(), |times, store| times.and(&store.commit_times()));
        let mut counters = Counters::default();
        for own in stores.iter().map(|store| store.counters()) {
            counters.records += own.records;
            counters.bytes += own.bytes;
            counters.removal.held_back += own.removal.held_back;
        }
        CounterSnapshot { times, counters, bytes_out, at: Instant::now() }
    }

    fn sample(&self, now: &CounterSnapshot, at_ms: u64) -> (Beat, Throughput) {
        let times = now.times.since(&self.times);
        let beat = Beat {
            at_ms,
            commits: times.count(),
            p50_us: times.percentile_ns(50) / 1_000,
            p99_us: times.percentile_ns(99) / 1_000,
            appended_bytes: now.counters.bytes.saturating_sub(self.counters.bytes),
            held_back: now.counters.removal.held_back.saturating_sub(self.counters.removal.held_back),
        };
        let rate = |count: u64| (count as f64 / (now.at - self.at).as_secs_f64()).ceil() as u64;
        let throughput = Throughput {
            at_ms,
            records_in: rate(now.counters.records.saturating_sub(self.counters.records)),
            bytes_in: rate(beat.appended_bytes),
            bytes_out: now.bytes_out.zip(self.bytes_out).map(|(now, before)| rate(now.saturating_sub(before))),
        };
        (beat, throughput)
    }
}
