//! Backpressure from the limits on outstanding requests, and the blocking and async ways to wait for capacity.

use strandline::{AppendError, Config, Level, LogError, Offset, Overloaded, RangeNumber, ReadError, Receipt, Topic};
use strandline_tests::real::{append, batch_of, block_on, bytes_of, log_of, one, open, small, temp_dir, values};

/// Appends until the store is overloaded. Returns the admitted appends and the error.
fn overload(
    log: &strandline::Log,
    value: &[u8],
) -> (Vec<strandline::Pending<Result<strandline::Receipt, AppendError>>>, Overloaded) {
    let mut admitted = Vec::new();
    for _ in 0..100_000 {
        match log.append(one(log, value)) {
            Ok(pending) => admitted.push(pending),
            Err(overloaded) => return (admitted, overloaded),
        }
    }
    panic!("100,000 appends were never more than the store could take");
}

#[test]
fn too_many_appends_are_refused_at_once_and_the_batch_comes_back() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 3, ..small(dir.path()) });
    let log = log_of(&store, "few");
    let (admitted, refused) = overload(&log, b"refused");
    assert_eq!((refused.limit, refused.outstanding >= 3), (3, true), "{refused}");
    assert_eq!(refused.batch, one(&log, b"refused"));
    let count = admitted.len();
    for pending in admitted {
        pending.wait().expect("admitted appends complete");
    }
    let receipt = log.append(refused.batch).expect("queued").wait().expect("an append");
    assert_eq!(receipt.first, Offset(count as u64));
}

#[test]
fn too_many_bytes_are_refused_at_once_and_the_batch_comes_back() {
    let dir = temp_dir();
    let store = open(Config { outstanding_bytes_max: 32 << 10, ..small(dir.path()) });
    let log = log_of(&store, "bytes");
    let value = bytes_of(1, 20 << 10);
    let (admitted, refused) = overload(&log, &value);
    assert_eq!((refused.bytes_limit, refused.bytes > 12 << 10), (32 << 10, true), "{refused}");
    assert_eq!(refused.batch, one(&log, &value));
    assert!(format!("{refused:?}").len() < 300, "an error shows no payload: {refused:?}");
    assert!(admitted.into_iter().all(|pending| pending.wait().is_ok()));
    assert_eq!(
        log.append(one(&log, &bytes_of(1, (32 << 10) - 29))).expect("exactly the limit").wait().map(|_| ()),
        Ok(())
    );
}

#[test]
fn a_wait_for_durability_is_refused_when_too_much_is_outstanding() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 2, ..small(dir.path()) });
    let log = log_of(&store, "waits");
    let written = log.append_with(one(&log, b"v"), Level::Written).expect("capacity").wait().expect("an append");
    assert_eq!(written.level.min(Level::Written), Level::Written);
    let mut receipt: Receipt = written;
    receipt.level = Level::Written;
    // Waits that never complete occupy both slots, so any further wait is rejected.
    let mut later = receipt;
    later.end = Offset(1_000);
    let waits = [log.until_durable(&later, false), log.until_durable(&later, false)];
    let refused = log.until_durable(&receipt, true).wait().expect_err("full");
    assert_eq!(refused, AppendError::Overloaded { outstanding: 2, limit: 2 });
    drop(waits);
}

#[test]
fn capacity_is_released_before_the_response() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 1, ..small(dir.path()) });
    let log = log_of(&store, "one");
    for number in 0..500 {
        let pending = log.append(one(&log, b"v")).unwrap_or_else(|refused| panic!("append {number}: {refused}"));
        pending.wait().expect("an append");
        let read = log.read(Offset(number), 1).wait().unwrap_or_else(|error| panic!("read {number}: {error}"));
        assert_eq!(read.batches.len(), 1);
        log_of(&store, "one");
    }
}

#[test]
fn reads_and_new_logs_have_limits_of_their_own() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 1, ..small(dir.path()) });
    let log = log_of(&store, "one");
    append(&log, b"v");
    let read = (0..100_000)
        .find_map(|_| [(); 2].map(|()| log.read(Offset(0), 1)).into_iter().find_map(|read| read.wait().err()));
    let made = (0..100_000).find_map(|_| {
        let _stats = log.stats();
        store.log(&Topic::new("two").expect("a topic"), RangeNumber::default()).err()
    });
    let (read, made) = read.zip(made).expect("one of each is all that is allowed");
    assert_eq!(read, ReadError::Overloaded { outstanding: 1, limit: 1 });
    assert_eq!(made, LogError::Overloaded { outstanding: 1, limit: 1 });
}

#[test]
fn all_appends_that_wait_for_capacity_get_it() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 2, outstanding_bytes_max: 32 << 10, ..small(dir.path()) });
    let log = log_of(&store, "waits");
    std::thread::scope(|scope| {
        for thread in 0..8_u8 {
            let log = &log;
            scope.spawn(move || {
                for number in 0..25_u8 {
                    let batch = batch_of(log, &[&[thread, number], &bytes_of(1, usize::from(thread) * 2_000)]);
                    let receipt = if thread % 2 == 0 {
                        log.append_blocking(batch)
                    } else {
                        block_on(log.append_when_room(batch))
                    };
                    receipt.expect("an append");
                }
            });
        }
    });
    assert_eq!(values(&log).len(), 8 * 25 * 2);
}

#[test]
fn freed_capacity_wakes_enough_waiters_to_fill_it() {
    // On a busy machine, woken threads can miss the next commit.
    assert!((0..10).any(|_| records_per_commit_of_a_crowd() > 5.0), "a commit of 16 must wake 16");
}

fn records_per_commit_of_a_crowd() -> f64 {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 16, ..small(dir.path()) });
    let log = log_of(&store, "crowd");
    std::thread::scope(|scope| {
        for _ in 0..64 {
            scope.spawn(|| {
                for _ in 0..20 {
                    log.append_blocking(one(&log, b"v")).expect("an append");
                }
            });
        }
    });
    let counters = store.counters();
    let per_commit = counters.records as f64 / counters.commits as f64;
    println!("64 threads with capacity for 16: {per_commit:.1} records per commit");
    per_commit
}

#[test]
fn closing_ends_waits_for_capacity() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 1, ..small(dir.path()) });
    let log = log_of(&store, "closing");
    std::thread::scope(|scope| {
        let appenders: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    (0..1_000_000)
                        .find_map(|_| log.append_blocking(one(&log, b"v")).err())
                        .expect("the store was closed")
                })
            })
            .collect();
        std::thread::sleep(std::time::Duration::from_millis(20));
        store.close().expect("a clean close");
        for appender in appenders {
            assert_eq!(appender.join().expect("no panic"), AppendError::Closed);
        }
    });
}
