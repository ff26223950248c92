//! A `Consumer` whose group changes under it.

use crate::common::until;
use crate::consumer::{drain, next, open, output};
use crate::host::{ALL, Host, values};
use crate::replication::{LONG, SHORT, assign, replicating};
use crate::replication_rules::Pair;
use futures_util::StreamExt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Wake, Waker};
use std::time::SystemTime;
use strandline::pending::block_on;
use strandline_embed::{Error, ErrorKind, Log, Policy, Record, Result, Seek};

pub(crate) fn kind<T>(result: Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// Appends one batch.
fn fill(log: &Log, count: usize) {
    let mut batch = log.batch();
    for _ in 0..count {
        batch.push(&Record::new("order")).expect("it fits");
    }
    log.append_batch(batch).expect("stored");
}

/// Flips a bit of a record in a closed store.
pub(crate) fn corrupt(host: &Host, value: &[u8]) {
    let list =
        |path: std::path::PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_segment =
        |path: &std::path::PathBuf| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"t-r0"));
    for path in list(host.path("a")).filter(is_segment).flat_map(list) {
        let mut bytes = std::fs::read(&path).expect("read");
        if let Some(at) = bytes.windows(value.len()).position(|window| window == value) {
            bytes[at] ^= 1;
            return std::fs::write(path, bytes).expect("written");
        }
    }
    panic!("no segment has the record");
}

#[test]
fn it_ends_when_its_group_is_deleted_in_any_way() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let invoices = node.log("invoices", 0).expect("created");
    let deletions: [&dyn Fn(&str); 4] = [
        &|_| node.delete_consumer_group("g").expect("deleted"),
        &|topic| node.unregister_consumer_group("g", topic).expect("removed"),
        &|_| drop(host.succeed("a", &["group", "delete", "g", "--yes"])),
        &|topic| drop(host.succeed("a", &["group", "delete", "g", "--topic", topic, "--yes"])),
    ];
    for (index, delete) in deletions.into_iter().enumerate() {
        let topic = format!("t{index}");
        let policy = Policy::default().with_expires_consumed(index % 2 == 0);
        let log = node.create_topic(&topic, 1, &policy).expect("created").remove(0);
        fill(&log, 1);
        let mut consumer = node.consumer("g", &topic).expect("opened");
        assert_eq!(next(&mut consumer), Some(0));
        consumer.commit_with(output(&invoices, "invoice")).expect("written");
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| kind(consumer.recv_timeout(LONG)));
            delete(&topic);
            assert_eq!(waiting.join().expect("no panic"), Some(ErrorKind::Deleted));
        });
        assert_eq!(kind(consumer.commit_with(output(&invoices, "again"))), Some(ErrorKind::Deleted));
        assert!(node.consumer_groups().expect("listed").is_empty());
    }
    assert_eq!(values(&invoices), ["invoice"; 4]);
}

#[test]
fn it_ends_on_a_replica_when_its_group_is_deleted_on_the_leader() {
    let pair = Pair::new(1);
    pair.fill(0, 2);
    let mut consumer = pair.nodes[1].consumer("g", "t").expect("opened");
    replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", &pair.logs[0][0], 2));
    replicating(&pair.nodes, 0, pair.nodes[0].delete_consumer_group_async("g"));
    assert_eq!(kind(consumer.try_recv()), Some(ErrorKind::Deleted));
}

#[test]
fn a_newer_consumer_fences_the_older_ones_of_its_group_and_partitions() {
    let host = Host::new();
    let (node, logs) = open(&host, 2);
    fill(&logs[0], 2);
    let [mut first, mut second] = [0, 1].map(|partition| logs[partition].consumer("g").expect("opened"));
    let mut other = node.consumer("other", "t").expect("opened");
    assert_eq!(next(&mut first), Some(0));
    let mut newer = logs[0].consumer("g").expect("opened");
    assert_eq!([kind(first.try_recv()), kind(first.commit())], [Some(ErrorKind::Fenced); 2]);
    assert_eq!([next(&mut newer), next(&mut second), next(&mut other)], [Some(0), None, Some(0)]);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| kind(second.recv_timeout(LONG)));
        assert_eq!(drain(&mut node.consumer("g", "t").expect("opened")), [(0, 0), (0, 1)]);
        assert_eq!(waiting.join().expect("no panic"), Some(ErrorKind::Fenced));
    });
    assert_eq!(kind(newer.try_recv()), Some(ErrorKind::Fenced));
}

#[test]
fn it_continues_at_a_reset_while_it_waits() {
    let host = Host::new();
    let (node, logs) = open(&host, 1);
    fill(&logs[0], 3);
    let mut consumer = node.consumer("g", "t").expect("opened");
    // The last reset leaves the commit as it is.
    for commits in [false, true, false] {
        assert_eq!(drain(&mut consumer).last(), Some(&(0, 2)));
        if commits {
            consumer.commit().expect("committed");
        }
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| consumer.recv_timeout(LONG).expect("received").map(|record| record.offset()));
            host.succeed("a", &["group", "reset", "g", "--topic", "t", "--to", "earliest", "--yes"]);
            assert_eq!(waiting.join().expect("no panic"), Some(0));
        });
    }
    // A commit of what it has delivered repeats nothing.
    assert_eq!(next(&mut consumer), Some(1));
    node.commit("g", &logs[0], 1).expect("committed");
    assert_eq!(next(&mut consumer), Some(2));
}

#[test]
fn it_continues_once_the_group_commits_past_a_corrupt_batch() {
    let host = Host::new();
    let (node, logs) = open(&host, 1);
    for value in ["first", "damaged record", "last"] {
        logs[0].append(value).expect("stored");
    }
    node.close().expect("closed");
    corrupt(&host, b"damaged record");
    let node = host.open(&["a"]);
    let mut consumer = node.consumer("g", "t").expect("opened");
    assert_eq!(next(&mut consumer), Some(0));
    assert_eq!([kind(consumer.recv()), kind(consumer.recv())], [Some(ErrorKind::Corrupt); 2]);
    host.succeed("a", &["group", "reset", "g", "--topic", "t", "--to", "2", "--yes"]);
    assert_eq!(next(&mut consumer), Some(2));
}

#[test]
fn it_delivers_no_record_that_was_trimmed_after_it_was_read() {
    let host = Host::new();
    let (node, logs) = open(&host, 1);
    fill(&logs[0], 2_001);
    let mut consumer = node.consumer("g", "t").expect("opened");
    assert_eq!(next(&mut consumer), Some(0));
    logs[0].trim(2_000).expect("trimmed");
    assert!(matches!(consumer.recv(), Err(Error::Expired { offsets, .. }) if offsets == (1..2_000)));
    assert_eq!(next(&mut consumer), Some(2_000));
}

#[derive(Default)]
pub(crate) struct Wakeups(pub AtomicUsize);

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

/// Polls a call until nothing wakes it any more, then makes a `change` that has to.
fn wake_only_by<T>(call: impl Future<Output = T>, change: impl FnOnce()) {
    let wakeups = Arc::new(Wakeups::default());
    let waker = Waker::from(wakeups.clone());
    let mut call = pin!(call);
    until(|| {
        assert!(call.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        std::thread::sleep(6 * SHORT);
        wakeups.0.swap(0, SeqCst) == 0
    });
    change();
    until(|| wakeups.0.load(SeqCst) > 0);
}

#[test]
fn an_idle_consumer_wakes_only_for_a_new_partition_a_promotion_or_a_close() {
    for drives in [&["a"], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        node.create_topic("t", 1, &Policy::default()).expect("created");
        let mut consumer = node.consumer("g", "t").expect("opened");
        wake_only_by(consumer.recv_async(), || {
            fill(&node.create_topic("t", 2, &Policy::default()).expect("grown")[1], 1)
        });
        assert_eq!(consumer.recv().expect("received").partition(), 1);
    }
    let pair = Pair::new(1);
    pair.fill(0, 1);
    let [mut on_first, mut on_second] = pair.nodes.each_ref().map(|node| node.consumer("g", "t").expect("opened"));
    wake_only_by(on_second.recv_async(), || assign(2, 1, &pair.logs[1], &pair.logs[0]));
    assert_eq!(replicating(&pair.nodes, 1, on_second.recv_async()).offset(), 0);
    wake_only_by(on_first.recv_async(), || pair.nodes[0].clone().close().expect("closed"));
    assert_eq!(kind(on_first.recv()), Some(ErrorKind::Closed));
}

#[test]
fn it_seeks_durably_to_an_offset_a_time_or_an_end() {
    let host = Host::new();
    let (node, logs) = open(&host, 2);
    fill(&logs[0], 2);
    fill(&logs[1], 1);
    std::thread::sleep(SHORT);
    let time = SystemTime::now();
    std::thread::sleep(SHORT);
    fill(&logs[0], 1);
    let mut consumer = node.consumer("g", "t").expect("opened");
    let all = [(0, 0), (0, 1), (0, 2), (1, 0)];
    for (to, expected) in [
        (Seek::End, &all[..0]),
        (Seek::Start, &all[..]),
        (Seek::Start, &all[..]),
        (Seek::Time(time), &all[2..3]),
        (Seek::Offset { partition: 0, offset: 1 }, &all[1..3]),
    ] {
        consumer.seek(to).expect("moved");
        assert_eq!(drain(&mut consumer), expected, "{to:?}");
    }
    assert_eq!(kind(consumer.seek(Seek::Offset { partition: 0, offset: 4 })), Some(ErrorKind::OutOfRange));
    assert_eq!(kind(consumer.seek(Seek::Offset { partition: 2, offset: 0 })), Some(ErrorKind::NotFound));
    assert_eq!(node.committed("g", &logs[0]).expect("known"), Some(1));
    consumer.commit_with(output(&node.log("out", 0).expect("created"), "v")).expect("written");
    assert_eq!(node.committed("g", &logs[0]).expect("known"), Some(3));
}

#[test]
fn it_receives_many_records_at_once_and_as_a_stream() {
    let host = Host::new();
    let (node, logs) = open(&host, 1);
    fill(&logs[0], 6);
    let mut consumer = node.consumer("g", "t").expect("opened");
    let offsets = Vec::from_iter(consumer.recv_many(4).expect("received").iter().map(|record| record.offset()));
    assert_eq!(offsets, [0, 1, 2, 3]);
    let mut stream = consumer.into_stream();
    assert_eq!(block_on(stream.next()).expect("a result").expect("received").offset(), 4);
    stream.consumer().commit().expect("committed");
    assert_eq!(node.committed("g", &logs[0]).expect("known"), Some(5));
    assert_eq!(stream.consumer().recv_many(100).expect("received").len(), 1);
    node.delete_topic("t").expect("deleted");
    assert_eq!(block_on(stream.next()).map(kind), Some(Some(ErrorKind::Deleted)));
    assert!(block_on(stream.next()).is_none());
}
