//! Fixtures for running passes over a small store with controlled clocks.

use std::path::Path;
use std::time::{Duration, Instant};
use strandline::policy::{Bound, Policy};
use strandline::{Config, Log, LogId, LogInfo, RangeNumber, Record, SegmentState, Store, Topic};
use strandline_sweeper::clock;
use strandline_sweeper::decide::{ClockGuard, ClockReading};
use strandline_sweeper::orphans::OrphanLimits;
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_sweeper::report::Report;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::worker::Every;

pub(crate) const MINUTE: u64 = 60_000;
pub(crate) const HOUR: u64 = 60 * MINUTE;

pub(crate) fn config(root: &Path) -> Config {
    let mut config = Config::new(root.join("store"));
    config.segment_bytes = 64 << 10;
    config.batch_bytes_max = 6 << 10;
    config.commit_bytes_max = 16 << 10;
    config.arena_bytes = 4 << 20;
    config
}

pub(crate) fn topic(name: &str) -> Topic {
    Topic::new(name).expect("a plain name")
}

pub(crate) fn log(store: &Store, name: &str) -> Log {
    store.log(&topic(name), RangeNumber::default()).expect("a log")
}

/// Appends until `sealed` segments are sealed.
pub(crate) fn fill(store: &Store, name: &str, sealed: usize) {
    let log = log(store, name);
    loop {
        let segments = log.stats().wait().expect("statistics").segments;
        let open = segments.iter().filter(|segment| segment.state != SegmentState::Sealed).count();
        if segments.len() - open >= sealed && open == 1 {
            return; // No seal is still in progress.
        }
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&[7; 5_000]), ..Record::default() }).expect("space");
        log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
    }
}

pub(crate) fn info(store: &Store, name: &str) -> LogInfo {
    log(store, name).stats().wait().expect("statistics")
}

pub(crate) fn segments(store: &Store, name: &str) -> usize {
    info(store, name).segments.len()
}

pub(crate) fn log_id(name: &str) -> LogId {
    LogId { topic: topic(name), partition: RangeNumber::default() }
}

/// Appends one record.
pub(crate) fn append(store: &Store, name: &str) {
    let log = log(store, name);
    let mut batch = log.batch();
    batch.push(&Record { value: Some(b"one"), ..Record::default() }).expect("space");
    log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
}

/// Advances both clocks by `ms`.
pub(crate) fn later(from: ClockReading, ms: u64) -> ClockReading {
    ClockReading { wall_ms: from.wall_ms + ms, boot_ms: from.boot_ms + ms }
}

/// Runs a retention pass, which must not be skipped.
pub(crate) fn pass(sweep: &mut Sweep, store: &Store, at: ClockReading) -> Report {
    sweep.pass_in_detail(store, at, &Limits::default()).expect("a pass")
}

/// Gives a topic a policy of its own.
pub(crate) fn set_policy(store: &Store, name: &str, policy: Policy) {
    store.policies().define(name, &policy, "test").expect("defined");
    store.policies().bind(&topic(name), name, "test").expect("bound");
}

/// A schedule whose intervals are longer than any test.
pub(crate) fn hourly(limits: Limits) -> Schedule {
    let interval = Duration::from_secs(3_600);
    let orphans = Every { interval, limits: OrphanLimits::default() };
    Schedule { retention: Every { interval, limits }, orphans, scrub: None, compaction: None }
}

pub(crate) fn sweep() -> Sweep {
    Sweep::new(ClockGuard::open(clock::read(), None))
}

/// Binds a topic to the shared policy `small`, and sets that policy's size limit.
pub(crate) fn keep_bytes(store: &Store, name: &str, bytes: u64) {
    let policy = Policy { max_bytes: Bound::Is(bytes), ..Policy::default() };
    store.policies().define("small", &policy, "test").expect("defined");
    store.policies().bind(&topic(name), "small", "test").expect("bound");
}

/// Polls until a condition holds.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < end, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Waits until the retention worker has completed `passes` passes.
pub(crate) fn wait_for_passes(sweeper: &Sweeper, passes: u64) {
    until("the expected number of passes", || sweeper.retention().health().passes >= passes);
}
