//! A size limit holds with the default segment size, and without waiting for the next scheduled pass.

use std::time::{Duration, Instant};
use strandline_embed::{Policy, Record, Strandline};

const RECORD_BYTES: u64 = 10_000;
const LIMIT: u64 = 1 << 20;

/// Appends 8 MB, and returns how much is kept once that is within `wanted` or after `patience`.
fn kept_bytes(store: &Strandline, wanted: u64, patience: Duration) -> u64 {
    let (log, value) = (store.log("t", 0).expect("a log"), [7; RECORD_BYTES as usize]);
    for _ in 0..800 {
        let mut batch = log.engine().batch();
        batch.push(&Record { value: Some(&value), ..Record::default() }).expect("a record");
        log.engine().append(batch.build().expect("a batch")).expect("queued").wait().expect("durable");
    }
    let (kept, started) = (|| (log.offsets().end - log.offsets().start) * RECORD_BYTES, Instant::now());
    while kept() > wanted && started.elapsed() < patience {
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
        assert!((LIMIT / 4..=LIMIT / 2 * 3).contains(&kept), "{is_default}: {kept} bytes");
    }
}

#[test]
fn a_chosen_segment_size_is_kept() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = Strandline::builder(directory.path()).configure(|config| config.segment_bytes = 16 << 20);
    let store = builder.retention_bytes(LIMIT).open().expect("a store");
    assert_eq!(kept_bytes(&store, 0, Duration::ZERO), 800 * RECORD_BYTES);
    let segments = store.log("t", 0).expect("a log").engine().stats().wait().expect("statistics").segments;
    assert_eq!(segments.len(), 1);
}
