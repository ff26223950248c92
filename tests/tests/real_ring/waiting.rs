//! The ways to wait for a result, and what waiters receive when the shard dies.

use std::sync::mpsc;
use strandline::config::Sabotage;
use strandline::{AppendError, CloseError, Config, LogError, Offset, RangeNumber, ReadError, Topic};
use strandline_tests::real::{append, block_on, eventually, log_of, one, open, small, temp_dir, values};

#[test]
fn a_result_can_be_waited_for_polled_awaited_or_passed_to_a_callback() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "answers");
    let append = |value: &[u8]| log.append(one(&log, value)).expect("capacity");
    for round in 0..50_u64 {
        let first = Offset(round * 4);
        assert_eq!(append(b"waited").wait().expect("an append").first, first);

        let mut polled = append(b"polled");
        let mut result = None;
        eventually("a result", || {
            result = polled.try_take();
            result.is_some()
        });
        assert_eq!(result.expect("a result").expect("an append").first, first.plus(1));
        assert!(polled.try_take().is_none(), "a result is taken once");

        assert_eq!(block_on(append(b"awaited")).expect("an append").first, first.plus(2));

        let (sender, receiver) = mpsc::channel();
        append(b"called back").on_ready(move |result| sender.send(result).expect("the test listens"));
        assert_eq!(receiver.recv().expect("a call").expect("an append").first, first.plus(3));
    }
    store.close().expect("a clean close");
}

#[test]
fn an_append_completes_even_if_its_result_is_dropped() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "dropped");
    for number in 0..100_u8 {
        drop(log.append(one(&log, &[number])).expect("capacity"));
    }
    append(&log, &[100]);
    assert_eq!(values(&log), (0..=100).map(|number| vec![number]).collect::<Vec<_>>());
}

#[test]
fn a_callback_may_append_and_read() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "chained");
    let (sender, receiver) = mpsc::channel();
    let of_callback = log.clone();
    log.append(one(&log, b"first")).expect("capacity").on_ready(move |result| {
        let receipt = result.expect("an append");
        let read_sender = sender.clone();
        of_callback.read(receipt.first, 1).on_ready(move |read| read_sender.send(read.is_ok()).expect("a listener"));
        let second = of_callback.append(one(&of_callback, b"second")).expect("capacity");
        second.on_ready(move |result| sender.send(result.is_ok()).expect("a listener"));
    });
    assert_eq!(receiver.iter().collect::<Vec<_>>(), [true, true]);
}

#[test]
fn a_panicking_callback_does_not_harm_the_store() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "host");
    // If the result comes first, the callback runs on this thread.
    let panics_here = |_: &u64| {
        let first = log.append(one(&log, b"first")).expect("capacity");
        let register = || first.on_ready(|_| panic!("a deliberate panic of the host"));
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(register)).is_err()
    };
    let appended = (1..100).find(|attempt| !panics_here(attempt)).expect("a callback on the shard's thread");
    assert_eq!(append(&log, b"second").first, Offset(appended));
    store.close().expect("a clean close");
}

#[test]
fn a_panic_on_the_shards_thread_fails_every_waiter() {
    let dir = temp_dir();
    let store = open(Config { sabotage: Some(Sabotage::PanicOnRead), ..small(dir.path()) });
    let log = log_of(&store, "panics");
    let acknowledged = append(&log, b"before");
    let waiting: Vec<_> = (0..200).map(|_| log.append(one(&log, b"in flight")).expect("capacity")).collect();
    let reading = log.read(Offset(0), 1);
    let late: Vec<_> = (0..200).map(|_| log.append(one(&log, b"late")).expect("capacity")).collect();
    let mut end = acknowledged.end;
    for pending in waiting {
        match pending.wait() {
            Ok(receipt) => end = receipt.end,
            Err(error) => assert_eq!(error, AppendError::ShardGone),
        }
    }
    assert_eq!(reading.wait().expect_err("the shard is gone"), ReadError::ShardGone);
    for pending in late {
        assert!(matches!(pending.wait(), Err(AppendError::ShardGone | AppendError::Closed)));
    }
    eventually("the store says that it is closed", || {
        matches!(log.append(one(&log, b"after")).expect("capacity").wait(), Err(AppendError::Closed))
    });
    assert_eq!(log.read(Offset(0), 1).wait().expect_err("closed"), ReadError::Closed);
    let refused = store.log(&Topic::new("other").expect("a topic"), RangeNumber::default());
    assert_eq!(refused.expect_err("closed"), LogError::Closed);
    assert_eq!(store.close(), Err(CloseError::ShardGone));

    let store = open(small(dir.path()));
    let log = log_of(&store, "panics");
    assert!(values(&log).len() as u64 >= end.0, "what was acknowledged is there");
}
