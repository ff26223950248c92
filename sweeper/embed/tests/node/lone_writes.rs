//! Atomic writes that meet no other, and so are started by their callers and completed by the shard.

use crate::atomic::batch;
use crate::host::values;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};
use strandline::pending::{block_on, block_until};
use strandline::{AppendError, Offset, Proposal, Reservation, Tentative};
use strandline_embed::{AtomicWrite, ErrorKind, Log, Policy, Record, Strandline};
use tempfile::TempDir;

/// Only ends a hang.
const PATIENCE: Duration = Duration::from_secs(120);

/// A store with one shard, and two logs that have had an atomic write.
fn open() -> (TempDir, Strandline, [Log; 2]) {
    let directory = tempfile::tempdir().expect("a directory");
    let store = Strandline::builder(directory.path().join("data")).configure(|config| config.shards = 1);
    let store = store.open().expect("opened");
    let logs = ["a", "b"].map(|topic| store.log(topic, 0).expect("created"));
    store.write(to_both(&logs, "first")).expect("written");
    (directory, store, logs)
}

fn to_both([one, other]: &[Log; 2], value: &str) -> AtomicWrite {
    let mut write = AtomicWrite::default();
    write.append(one, batch(one, value)).append(other, batch(other, value));
    write
}

/// After a refusal, the next few writes run on the coordinator's thread.
fn write_until_alone(store: &Strandline) {
    let log = store.log("filler", 0).expect("created");
    for _ in 0..10 {
        let mut write = AtomicWrite::default();
        write.append(&log, batch(&log, "v"));
        store.write(write).expect("written");
    }
}

/// Reports the thread that wakes it.
struct Witness(mpsc::Sender<String>);

impl Wake for Witness {
    fn wake(self: Arc<Self>) {
        _ = self.0.send(std::thread::current().name().unwrap_or_default().to_owned());
    }
}

#[test]
fn the_shard_responds_to_a_lone_write() {
    let (_directory, store, logs) = open();
    let is_answered_by_shard = |_| {
        let (sender, threads) = mpsc::channel();
        let waker = Waker::from(Arc::new(Witness(sender)));
        let mut write = pin!(store.write_async(to_both(&logs, "v")));
        if write.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return false;
        }
        let thread = threads.recv_timeout(PATIENCE).expect("a response");
        block_on(write).expect("written");
        thread == "strandline-0"
    };
    // On a busy machine, the coordinator's thread can come first.
    assert!((0..500).any(is_answered_by_shard));
}

#[test]
fn a_write_comes_after_the_appends_that_were_submitted_before_it() {
    let (_directory, store, logs) = open();
    for has_condition in [false, true].repeat(15) {
        write_until_alone(&store);
        let end = logs[0].offsets().end;
        let earlier = logs[0].submit(&Record::new("earlier")).expect("submitted");
        let mut write = to_both(&logs, "later");
        if has_condition {
            write.expect_end(&logs[0], end + 1);
        }
        assert_eq!(store.write(write).expect("written")[0], end + 1..end + 2);
        earlier.wait().expect("stored");
    }
    assert_eq!(logs[1].offsets().end, 31, "a write that was refused at first is stored once");
}

#[test]
fn a_condition_counts_the_commit_that_was_submitted_before_it() {
    let (_directory, store, logs) = open();
    store.commit("g", &logs[0], 0).expect("committed");
    for offset in 0..30 {
        logs[0].append("job").expect("stored");
        write_until_alone(&store);
        let mut earlier = pin!(store.commit_async("g", &logs[0], offset + 1));
        let is_done = earlier.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        let mut write = AtomicWrite::default();
        write.expect_committed("g", &logs[0], Some(offset)).append(&logs[1], batch(&logs[1], "again"));
        assert_eq!(store.write(write).expect_err("the commit came first").kind(), ErrorKind::Conflict);
        if !is_done {
            block_on(earlier).expect("committed");
        }
    }
    assert_eq!(values(&logs[1]), ["first"]);
}

#[test]
fn a_caller_that_is_not_polled_again_holds_up_nothing_and_an_empty_write_shows_its_commit() {
    let (_directory, store, logs) = open();
    store.commit("g", &logs[0], 0).expect("committed");
    for offset in 1..=20 {
        write_until_alone(&store);
        let mut write = to_both(&logs, "suspended");
        write.commit("g", &logs[0], offset);
        let mut suspended = pin!(store.write_async(write));
        _ = suspended.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let plain = block_until(logs[1].append_async("plain"), Some(Instant::now() + PATIENCE));
        // It follows the write, unless that had to be queued.
        if plain.expect("it ends").expect("stored") == 2 * offset {
            assert_eq!(store.consumer_lag().expect("listed")[0].offset, offset, "the lag is older than the output");
        }
        store.write(AtomicWrite::default()).expect("nothing to write");
        assert_eq!(store.consumer_lag().expect("listed")[0].offset, offset);
        assert_eq!(logs.each_ref().map(|log| log.offsets().end), [1 + offset, 1 + 2 * offset]);
    }
}

#[test]
fn a_lone_write_to_a_full_queue_is_refused_whole() {
    let (_directory, store, [other, _]) = open();
    let policy = Policy::default().with_backlog_max_bytes(64 << 10);
    let queue = store.create_queue("jobs", 1, &policy, &["g"]).expect("created").remove(0);
    let logs = [other, queue];
    let error = (0..200).find_map(|_| store.write(to_both(&logs, &"v".repeat(1_000))).err()).expect("it fills up");
    assert_eq!(error.kind(), ErrorKind::BacklogFull);
    assert_eq!(logs[0].offsets().end - 1, logs[1].offsets().end);
}

/// Stops the log's shard in a callback, until the result is dropped.
fn stall_shard(log: &Log) -> mpsc::Sender<()> {
    let caller = std::thread::current().id();
    loop {
        let (entered, has_entered) = mpsc::channel();
        let (stalling, released) = mpsc::channel();
        log.engine().stats().on_ready(move |_| {
            if std::thread::current().id() != caller {
                entered.send(()).expect("the test waits");
                _ = released.recv();
            }
        });
        if has_entered.recv().is_ok() {
            return stalling;
        }
    }
}

#[test]
fn a_write_that_its_shard_has_not_confirmed_when_the_drive_hangs_is_never_stored() {
    let (directory, store, logs) = open();
    let (stalling, write) = loop {
        write_until_alone(&store);
        let stalling = stall_shard(&logs[0]);
        let mut write = Box::pin(store.write_async(to_both(&logs, "v")));
        assert!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        // Only a lone round reserves logs without their shard.
        if logs[0].engine().reservation() == Reservation::Active {
            break (stalling, write);
        }
        drop(stalling);
        block_on(write).expect("written");
    };
    let ends = logs.each_ref().map(|log| log.offsets().end);
    store.with(|store, _| store.suspend_hung()).expect("it is open");
    assert_eq!(block_on(write).expect_err("the drive is offline").kind(), ErrorKind::Unavailable);
    drop(stalling);
    _ = store.close();
    let store = Strandline::builder(directory.path().join("data")).open().expect("opened");
    assert_eq!(["a", "b"].map(|topic| store.log(topic, 0).expect("found").offsets().end), ends);
}

/// Appends to a log at the end that its reservation has seen, and ends the reservation.
fn append_tentatively(log: &strandline::Log, reservation: Tentative, bytes: u64) -> Result<(), AppendError> {
    propose(log, reservation.end, Proposal::new(vec![reservation], bytes))
}

fn propose(log: &strandline::Log, end: Offset, proposal: Arc<Proposal>) -> Result<(), AppendError> {
    let mut batch = log.batch();
    batch.push(&Record::new("tentative")).expect("it fits");
    let batches = vec![(log, end, batch.build().expect("it has a record"))];
    let result = strandline::Log::append_behind_first(batches, Some(proposal)).remove(0).wait();
    log.unreserve();
    result.map(drop)
}

#[test]
fn a_shard_confirms_a_tentative_reservation_only_if_the_log_is_as_it_was_seen() {
    let (_directory, _store, [log, _]) = open();
    let engine = log.engine();
    let is_refused = |result| matches!(result, Err(AppendError::Overtaking { .. }));

    // Background work may inspect the log at any time.
    assert!((0..100).any(|_| append_tentatively(engine, engine.reserve_tentatively(), 0).is_ok()));
    assert!(is_refused(append_tentatively(engine, engine.reserve_tentatively(), u64::MAX / 2)), "it lacks room");

    let reservation = engine.reserve_tentatively();
    let waiting = log.submit(&Record::new("waiting")).expect("submitted");
    assert!(is_refused(append_tentatively(engine, reservation, 0)), "an append was submitted first");
    waiting.wait().expect("it goes on once the reservation has ended");

    let reservation = engine.reserve_tentatively();
    let proposal = Proposal::new(vec![reservation], 0);
    assert!(proposal.withdraw());
    assert!(is_refused(propose(engine, reservation.end, proposal)), "its caller has withdrawn it");

    let outdated = engine.reserve_tentatively();
    engine.unreserve();
    engine.truncate_to(Offset(2)).wait().expect("truncated");
    log.append("replaced").expect("stored");
    assert_eq!(engine.reserve_tentatively().end, outdated.end);
    assert!(is_refused(append_tentatively(engine, outdated, 0)), "the log has other records");
    assert_eq!(values(&log), ["first", "tentative", "replaced"]);
}
