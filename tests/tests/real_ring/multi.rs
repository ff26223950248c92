//! `MultiAppend`: appending to many logs in one call.

use std::time::Duration;
use strandline::{AppendError, Config, Level, MultiAppend, Offset};
use strandline_tests::real::{log_of, one, open, small, temp_dir, topic, values};

#[test]
fn each_batch_gets_its_own_result_in_order_on_any_shard() {
    let dir = temp_dir();
    let config = Config { shards: 2, ..small(dir.path()) };
    let store = open(config.clone());
    let (logs, fenced) = (store.create_topic(&topic("t"), 5).expect("created"), log_of(&store, "fenced"));
    fenced.fence(None).wait().expect("fenced");
    let mut appends = MultiAppend::new();
    appends.push(&fenced, one(&fenced, b"v"), Level::Durable);
    for number in 0..200u8 {
        let log = &logs[usize::from(number % 5)];
        appends.push(log, one(log, &[number]), Level::Durable);
    }
    let mut results = appends.submit().map(|append| append.expect("admitted").wait());
    assert!(matches!(results.next(), Some(Err(AppendError::Fenced { .. }))));
    assert!(results.map(|result| result.expect("durable").first).eq((0..200).map(|number| Offset(number / 5))));
    store.close().expect("closed");

    let mut late = MultiAppend::new();
    late.push(&logs[0], one(&logs[0], b"late"), Level::Durable);
    assert_eq!(late.submit().next().expect("a result").expect("not overloaded").wait(), Err(AppendError::Closed));
    assert_eq!(values(&log_of(&open(config), "t")), Vec::from_iter((0..40).map(|number| vec![number * 5])));
}

#[test]
fn resubmitting_what_found_no_capacity_keeps_the_order_and_dropped_results_cancel_nothing() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 7, ..small(dir.path()) });
    let log = log_of(&store, "t");
    let (mut batches, mut calls) = (Vec::from_iter((0..100).map(|number| one(&log, &[number]))), 0);
    while !batches.is_empty() {
        let mut appends = MultiAppend::new();
        batches.into_iter().for_each(|batch| appends.push(&log, batch, Level::Written));
        batches = appends.submit().filter_map(|append| Some(append.err()?.batch)).collect();
        calls += 1;
        std::thread::sleep(Duration::from_millis(1));
    }
    strandline::pending::block_on(log.flush()).expect("flushed");
    assert!(calls >= 15);
    assert_eq!(values(&log), Vec::from_iter((0..100).map(|number| vec![number])));
}
