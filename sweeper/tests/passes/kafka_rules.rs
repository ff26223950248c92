//! Under Kafka's rules, a segment expires exactly when its newest record is too old, even if others are unreadable.

use super::common::*;
use std::time::Duration;
use strandline::policy::{Policy, RetentionRules};
use strandline::{Record, Store};
use strandline_sweeper::clock;
use strandline_testkit::Random;

const DAY: u64 = 24 * HOUR;

fn open(root: &std::path::Path) -> Store {
    Store::open(config(root)).expect("a store")
}

fn keep_a_week(store: &Store, name: &str) {
    set_policy(
        store,
        name,
        Policy::default().with_max_age(Duration::from_millis(7 * DAY)).with_rules(RetentionRules::Kafka),
    );
}

/// Appends one batch of records with these ages in days. `None` has no timestamp.
fn append_aged(store: &Store, name: &str, ages: &[Option<u64>]) {
    let log = log(store, name);
    let mut batch = log.batch();
    for age in ages {
        let timestamp_ms = age.map(|days| (clock::read().wall_ms - days * DAY) as i64);
        batch.push(&Record { value: Some(b"v"), timestamp_ms, ..Record::default() }).expect("space");
    }
    log.append_blocking(batch.build().expect("a batch")).expect("durable");
}

#[test]
fn a_record_without_a_timestamp_counts_from_its_store_time() {
    let root = tempfile::tempdir().expect("a directory");
    let mut store = open(root.path());
    let mut random = Random::new(86);
    // The end offset and minimum record age of each log's segments.
    let mut models = Vec::new();
    for name in (0..24).map(|number| format!("t{number}")) {
        let mut segments = Vec::new();
        for is_sealed in [true, true, random.one_in(2)] {
            let ages = [(); 4].map(|()| random.pick(&[None, Some(3), Some(8), Some(8), Some(9), Some(9), Some(20)]));
            ages.chunks(2).for_each(|ages| append_aged(&store, &name, ages));
            segments.push((log(&store, &name).latest().0, ages.iter().map(|age| age.unwrap_or(0)).min().unwrap_or(0)));
            is_sealed.then(|| log(&store, &name).seal().wait().expect("sealed"));
        }
        keep_a_week(&store, &name);
        models.push((name, segments));
    }
    // A lost segment ages from its seal time.
    store.close().expect("closed");
    for (name, segments) in models.iter_mut().step_by(3) {
        let lost = random.below(2);
        std::fs::remove_file(root.path().join(format!("store/{name}-r0-s{lost}/data.0"))).expect("removed");
        segments[lost].1 = 0;
    }
    store = open(root.path());
    for days in [0, 5, 8] {
        let mut sweep = sweep();
        (0..3).for_each(|_| _ = pass(&mut sweep, &store, later(clock::read(), days * DAY)));
        for (name, segments) in &models {
            let expired = segments.iter().take_while(|(_, age)| age + days > 7).map(|(end, _)| *end);
            let (due, start) = (expired.last().unwrap_or(0), log(&store, name).earliest().0);
            // An active segment may wait for its roll.
            assert!(
                start <= due && start >= due.min(segments[1].0),
                "{name} after {days} days: {start} of {segments:?}"
            );
        }
        store.close().expect("closed");
        store = open(root.path());
    }
}

#[test]
fn a_lost_segment_ages_from_its_seal_time_and_does_not_block_expiry() {
    for lost in 0..3 {
        let root = tempfile::tempdir().expect("a directory");
        let store = open(root.path());
        for _ in 0..3 {
            append_aged(&store, "t", &[Some(0)]);
            log(&store, "t").seal().wait().expect("sealed");
        }
        keep_a_week(&store, "t");
        store.close().expect("closed");
        std::fs::remove_file(root.path().join(format!("store/t-r0-s{lost}/data.0"))).expect("removed");
        let store = open(root.path());
        let mut sweep = sweep();
        for (days, start) in [(6, 0), (8, 3)] {
            pass(&mut sweep, &store, later(clock::read(), days * DAY));
            assert_eq!(log(&store, "t").earliest().0, start, "segment {lost} is lost, after {days} days");
        }
    }
}
