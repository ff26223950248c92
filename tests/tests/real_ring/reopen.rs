//! A store that is reopened in place keeps its handles, and a node does that by itself.

use std::path::Path;
use std::time::{Duration, Instant};
use strandline::config::Sabotage;
use strandline::{
    AppendError, Batch, Config, Level, Log, Offset, RangeNumber, ReadError, Record, Store, Subscription, Topic,
};
use strandline_sweeper::node::Node;

const WAIT: Duration = Duration::from_secs(60);

fn config(root: &Path) -> Config {
    Config { segment_bytes: 4 << 20, shards: 2, ..Config::new(root.join("store")) }
}

fn topic(name: &str) -> Topic {
    Topic::new(name).expect("a name")
}

fn batch(log: &Log) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(log.id().to_string().as_bytes()), ..Record::default() }).expect("it fits");
    batch.build().expect("a batch")
}

fn append(log: &Log) -> Result<u64, AppendError> {
    log.append_blocking(batch(log)).map(|receipt| receipt.first.0)
}

#[test]
fn handles_followers_and_receipts_outlive_a_reopening() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(dir.path())).expect("opened");
    // Recovery would number them in another order.
    let [deleted, logs @ ..] =
        ["z", "y", "c", "b", "a"].map(|name| store.log(&topic(name), RangeNumber::default()).expect("a log"));
    store.delete_topic(&topic("z")).expect("deleted");
    let receipts = logs
        .each_ref()
        .map(|log| log.append_with(batch(log), Level::Written).expect("capacity").wait().expect("written"));
    let refusals = logs[0].refusals();
    store.release();

    assert!(matches!(append(&logs[0]), Err(AppendError::ShardGone)) && logs[0].is_open() && !logs[0].is_available());
    assert!(logs[0].read(Offset(0), 1).wait().is_err_and(|error| error.is_retryable()));
    let mut subscription = Subscription::new();
    subscription.insert(1, logs[1].follower(Offset(1)));
    assert!(subscription.ready_blocking(Some(Duration::ZERO)).is_empty());
    let mut behind = logs[0].follower(Offset(0));
    let reading = std::thread::spawn(move || behind.next_blocking(1, Some(WAIT)));
    store.reopen().expect("reopened");

    assert_eq!(reading.join().expect("no panic").expect("it has waited").next, Offset(1));
    let overtaking = logs[0].append_in_order(batch(&logs[0]), Level::Durable, refusals).expect("capacity").wait();
    assert!(matches!(overtaking, Err(AppendError::Overtaking { .. })), "{overtaking:?}");
    for (log, receipt) in logs.iter().zip(receipts) {
        log.until_durable(&receipt, true).wait().expect("it was kept");
        assert_eq!(append(log).ok(), Some(1));
        let read = log.read(Offset(0), 1).wait().expect("read");
        let first = read.batches[0].records().next().expect("a record").expect("intact");
        assert_eq!(first.value, Some(log.id().to_string().as_bytes()));
    }
    assert_eq!(subscription.ready_blocking(Some(WAIT)), [1]);
    assert!(matches!(append(&deleted), Err(AppendError::Deleted { .. })));
}

#[test]
fn a_follower_and_a_receipt_learn_of_records_that_did_not_survive() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(dir.path())).expect("opened");
    let log = store.log(&topic("a"), RangeNumber::default()).expect("a log");
    let receipt = log.append_with(batch(&log), Level::Written).expect("capacity").wait().expect("written");
    let mut follower = log.follower(receipt.end);
    store.release();
    let other = Store::open(config(dir.path())).expect("the lock was released");
    other.log(&topic("a"), RangeNumber::default()).expect("a log").truncate_to(Offset(0)).wait().expect("truncated");
    drop(other);
    store.reopen().expect("reopened");
    assert_eq!([append(&log).ok(), append(&log).ok()], [Some(0), Some(1)]);
    assert!(matches!(log.until_durable(&receipt, true).wait(), Err(AppendError::Lost { .. })));
    assert!(matches!(follower.next_blocking(1, Some(WAIT)), Err(ReadError::OutOfRange { end: Offset(0), .. })));
}

#[test]
fn reopening_creates_no_store_and_closing_ends_the_waits() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(dir.path())).expect("opened");
    let mut follower = store.log(&topic("a"), RangeNumber::default()).expect("a log").follower(Offset(0));
    std::fs::rename(&store.config().root, dir.path().join("away")).expect("moved");
    assert!(store.reopen().is_err_and(|error| error.to_string().contains("mounted")));
    assert!(!store.config().root.exists());
    store.close().expect("closed");
    assert!(matches!(follower.next_blocking(1, Some(WAIT)), Err(ReadError::Closed)));
}

#[test]
fn a_node_replaces_a_dead_shard() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = Config { sabotage: Some(Sabotage::PanicOnRead), tail_cache_bytes: 0, ..config(dir.path()) };
    let node = Node::open(config).and_then(Node::with_maintenance).expect("opened");
    let log = node.store().log(&topic("a"), RangeNumber::default()).expect("a log");
    for round in 0..2 {
        assert_eq!(append(&log).ok(), Some(round));
        assert!(matches!(log.read(Offset(0), 1).wait(), Err(ReadError::ShardGone)));
        let started = Instant::now();
        while node.drives()[0].recoveries == round || !node.failures().is_empty() {
            assert!(started.elapsed() < WAIT, "{:?}", node.failures());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    assert_eq!(append(&log).ok(), Some(2));
}
