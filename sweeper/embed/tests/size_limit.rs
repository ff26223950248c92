//! A size limit holds with the default segment size, and without waiting for the next scheduled pass.

use std::time::{Duration, Instant};
use strandline::{LogOptions, SegmentState};
use strandline_embed::{Log, Policy, Record, Strandline};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::pass::{Limits, Sweep};

const RECORD_BYTES: u64 = 10_000;
const LIMIT: u64 = 1 << 20;

/// Appends 8 MB, and returns how much is kept once that is within `wanted` or after `timeout`.
fn kept_bytes(store: &Strandline, wanted: u64, timeout: Duration) -> u64 {
    let (log, value) = (store.log("t", 0).expect("a log"), [7; RECORD_BYTES as usize]);
    for _ in 0..800 {
        let mut batch = log.engine().batch();
        batch.push(&Record { value: Some(&value), ..Record::default() }).expect("a record");
        log.engine().append(batch.build().expect("a batch")).expect("queued").wait().expect("durable");
    }
    let (kept, started) = (|| (log.offsets().end - log.offsets().start) * RECORD_BYTES, Instant::now());
    while kept() > wanted && started.elapsed() < timeout {
        std::thread::sleep(Duration::from_millis(20));
    }
    kept()
}

#[test]
fn a_log_stays_near_its_limit_from_the_builder_or_a_later_policy() {
    for is_default in [true, false] {
        let directory = tempfile::tempdir().expect("a directory");
        let builder = Strandline::builder(directory.path());
        let store = if is_default { builder.retention_bytes(LIMIT) } else { builder }.open().expect("a store");
        if !is_default {
            store.create_topic("t", 1, &Policy::default().with_max_bytes(LIMIT)).expect("a topic");
        }
        let kept = kept_bytes(&store, LIMIT / 2 * 3, Duration::from_secs(30));
        assert!((LIMIT / 2..=LIMIT / 2 * 3).contains(&kept), "{is_default}: {kept} bytes");
    }
}

#[test]
fn a_chosen_segment_size_is_kept_under_a_large_limit() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = Strandline::builder(directory.path()).configure(|config| config.segment_bytes = 16 << 20);
    let store = builder.retention_bytes(64 * LIMIT).open().expect("a store");
    assert_eq!(kept_bytes(&store, 0, Duration::ZERO), 800 * RECORD_BYTES);
    let segments = store.log("t", 0).expect("a log").engine().stats().wait().expect("statistics").segments;
    assert_eq!(segments.len(), 1);
}

fn sweep(store: &Strandline) {
    let pass = || {
        store.with(|store, _| {
            Sweep::new(SharedClock::of(store)).pass_in_detail(store, read_of(store), &Limits::default())
        })
    };
    while pass().expect("open").expect("a pass").budget_spent {}
}

/// Submits all records at once, so that they share writes.
fn append(log: &Log, count: u64, bytes: u64) {
    let value = vec![7; bytes as usize];
    let appends = Vec::from_iter((0..count).map(|_| log.submit(&Record { value: Some(&value), ..Record::default() })));
    appends.into_iter().for_each(|append| _ = append.expect("queued").wait().expect("durable"));
}

#[test]
fn half_of_the_limit_stays_wherever_the_log_rolls() {
    for segment_bytes in [2 << 20, 64 << 20] {
        let directory = tempfile::tempdir().expect("a directory");
        let builder = Strandline::builder(directory.path());
        let store = builder.configure(move |config| config.segment_bytes = segment_bytes).open().expect("a store");
        for (limit, bytes) in [(LIMIT, 100_000), (1_000_000, 240_000), (300_000, 30_000), (20_000, 2_000)] {
            let policy = Policy::default().with_max_bytes(limit);
            let log = store.create_topic(&format!("t{limit}"), 1, &policy).expect("a topic").remove(0);
            for count in [11, 21, 1, 6] {
                append(&log, count, bytes);
                log.engine().seal().wait().expect("sealed, as by an age roll");
                sweep(&store);
                let info = log.engine().stats().wait().expect("statistics");
                let readable = info.segments.iter().filter(|segment| segment.end > info.bounds.start);
                let kept: u64 = readable.map(|segment| segment.byte_size).sum();
                assert!((limit / 2..=limit).contains(&kept), "{kept} of {limit} bytes after {count} records");
            }
        }
    }
}

#[test]
fn a_batch_that_exceeds_the_preallocated_segment_gets_a_larger_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let open = || Strandline::builder(directory.path()).retention_bytes(LIMIT).open().expect("a store");
    let store = open();
    let log = store.log("t", 0).expect("a log");
    for bytes in [1_000_000, 100, 300_000, 100, 1_000_000] {
        append(&log, 1, bytes);
    }
    store.close().expect("closes");
    let store = open();
    let last = store.log("t", 0).expect("a log").records(4).next().expect("a record").expect("readable");
    assert_eq!(last.value().map(<[u8]>::len), Some(1_000_000));
    assert_eq!(store.with(|store, _| store.report().strays.clone()).expect("open"), [""; 0]);
}

#[test]
fn a_lowered_limit_or_segment_size_applies_without_another_append() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = Strandline::builder(directory.path()).open().expect("a store");
    let [limited, resized] = ["limited", "resized"].map(|topic| store.log(topic, 0).expect("a log"));
    append(&limited, 30, 100_000);
    store.set_policy("limited", &Policy::default().with_max_bytes(LIMIT)).expect("a policy");
    sweep(&store);
    assert_eq!(limited.offsets(), 23..30);
    wait_until(|| limited.engine().stats().wait().expect("statistics").file_bytes() <= LIMIT);
    sweep(&store);
    assert_eq!(limited.records(23).map_while(Result::ok).count(), 7);

    append(&resized, 30, 100_000);
    let id = resized.engine().id();
    let options = LogOptions { segment_bytes: Some(2 << 20), ..LogOptions::default() };
    store.with(|store, _| store.log_with(&id.topic, id.partition, options)).expect("open").expect("a log");
    wait_until(|| resized.engine().stats().wait().expect("statistics").segments[0].state == SegmentState::Sealed);
}

#[track_caller]
fn wait_until(is_done: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < Duration::from_secs(30), "timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A pass can list a segment just before the rewrite that an earlier pass has started replaces it.
#[test]
fn half_of_a_lowered_limit_stays_when_passes_follow_each_other() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = Strandline::builder(directory.path()).configure(|config| config.segment_bytes = 4 << 20);
    let store = store.open().expect("a store");
    for topic in (0..8).map(|number| format!("t{number}")) {
        let log = store.log(&topic, 0).expect("a log");
        append(&log, 60, 30_000);
        log.engine().seal().wait().expect("sealed");
        append(&log, 1, 30_000);
        store.set_policy(&topic, &Policy::default().with_max_bytes(300_000)).expect("a policy");
        let started = Instant::now();
        while log.engine().stats().wait().expect("statistics").byte_size() > 330_000 {
            assert!(started.elapsed() < Duration::from_secs(30), "timed out");
            sweep(&store);
        }
        assert!(log.offsets().count() >= 6, "{:?}", log.offsets());
    }
}
