//! A group learns of every gap once, whenever its consumers stop.

use crate::common::until;
use crate::host::{ALL, Host};
use crate::queues::fill;
use crate::replication::{LONG, SHORT, catch_up, compact, forgetful, poll, replicating};
use crate::replication_rules::Pair;
use std::ops::Range;
use std::pin::pin;
use std::time::Instant;
use strandline::pending::{block_on, block_until};
use strandline_embed::{Cleanup, Consumer, ConsumerRecord, Error, Log, Policy, Record, Result, Strandline};

#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Record(u32, u64),
    Gap(u32, Range<u64>),
    Reload(Range<u64>),
}

fn seen(received: Result<Option<ConsumerRecord>>) -> Option<Seen> {
    let error = match received {
        Ok(record) => return record.map(|record| Seen::Record(record.partition(), record.offset())),
        Err(error) => error,
    };
    assert_eq!(error.to_string().contains("reload"), matches!(error, Error::Expired { must_reload: true, .. }));
    match error {
        Error::Expired { offsets, must_reload: true, .. } => Some(Seen::Reload(offsets)),
        Error::Expired { partition, offsets, .. } => Some(Seen::Gap(partition, offsets)),
        error => panic!("{error}"),
    }
}

fn next(consumer: &mut Consumer) -> Option<Seen> {
    seen(consumer.try_recv())
}

/// Reads all that there is, and returns the gaps.
fn gaps(consumer: &mut Consumer) -> Vec<Seen> {
    let all = std::iter::from_fn(|| next(consumer));
    all.filter(|seen| !matches!(seen, Seen::Record(..))).collect()
}

fn consumer(node: &Strandline, group: &str) -> Consumer {
    node.consumer(group, "t").expect("opened")
}

fn lose_four(log: &Log) {
    fill(log);
    log.trim(4).expect("trimmed");
}

#[test]
fn a_loss_is_reported_in_a_partition_that_was_added_while_the_consumer_was_down() {
    for drives in [&["a"][..], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let logs = node.create_topic("t", 2, &Policy::default()).expect("created");
        logs.iter().for_each(lose_four);
        let mut first = consumer(&node, "whole");
        assert_eq!(gaps(&mut first), []);
        first.commit().expect("committed");
        node.commit("parts", &logs[0], 5).expect("committed");
        lose_four(&node.log("t", 2).expect("created"));
        node.commit("parts", &logs[0], 6).expect("committed");
        node.close().expect("closed");

        let node = host.open(drives);
        assert_eq!(gaps(&mut consumer(&node, "whole")), [Seen::Gap(2, 0..4)]);
        assert_eq!(gaps(&mut consumer(&node, "whole")), []);
        assert_eq!(gaps(&mut consumer(&node, "new")), []);
        let of_part =
            |partition| gaps(&mut node.log("t", partition).and_then(|log| log.consumer("parts")).expect("open"));
        assert_eq!(of_part(2), [Seen::Gap(2, 0..4)]);
        assert_eq!(of_part(1), [], "these records were gone when the group began");
    }
}

#[test]
fn a_new_leader_reports_the_loss_in_an_added_partition() {
    let pair = Pair::new(1);
    pair.fill(0, 1);
    let mut first = consumer(&pair.nodes[0], "g");
    replicating(&pair.nodes, 0, first.recv_async());
    replicating(&pair.nodes, 0, first.commit_async());
    let added = pair.nodes[1].log("t", 1).expect("created");
    added.become_leader(1, &[]).expect("promoted");
    lose_four(&added);
    assert_eq!(gaps(&mut consumer(&pair.nodes[1], "g")), [Seen::Gap(1, 0..4)]);
}

#[test]
fn a_gap_is_reported_once_wherever_a_call_is_cancelled() {
    let host = Host::new();
    let mut node = host.open(&["a"]);
    let log = node.log("t", 0).expect("created");
    let groups = Vec::from_iter((0..24).map(|number| format!("g{number}")));
    for group in &groups {
        node.commit(group, &log, 0).expect("committed");
    }
    lose_four(&log);
    for (number, group) in groups.iter().enumerate() {
        let mut first = consumer(&node, group);
        let mut reports = Vec::new();
        {
            // Each poll follows a wake-up, so it takes the call one step further.
            let mut receiving = pin!(first.recv_async());
            let mut polls = 0..=number / 2;
            block_on(std::future::poll_fn(|context| {
                let polled = receiving.as_mut().poll(context).map(|got| reports.extend(seen(got.map(Some))));
                if polls.next() == Some(number / 2) { std::task::Poll::Ready(()) } else { polled }
            }));
        }
        if number % 2 == 0 {
            drop(first);
        } else {
            node.close().expect("closed");
            node = host.open(&["a"]);
        }
        reports.extend(gaps(&mut consumer(&node, group)));
        assert_eq!(reports, [Seen::Gap(0, 0..4)], "{group}");
    }
}

#[test]
fn a_gap_is_reported_once_although_the_caller_times_out_before_the_replica_confirms() {
    let pair = Pair::new(1);
    let log = &pair.logs[0][0];
    pair.fill(0, 6);
    replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", log, 0));
    log.local().trim(4).expect("trimmed");
    let mut first = consumer(&pair.nodes[0], "g");
    let received = block_until(first.try_recv_async(), Some(Instant::now() + SHORT * 20));
    let mut reports = Vec::from_iter(received.and_then(seen));
    drop(first);
    catch_up(&pair.nodes, 0, &pair.logs[0]);
    let mut second = consumer(&pair.nodes[0], "g");
    reports.extend(replicating(&pair.nodes, 0, async { Ok(seen(second.try_recv_async().await)) }));
    reports.retain(|seen| *seen != Seen::Record(0, 4));
    assert_eq!(reports, [Seen::Gap(0, 0..4)]);
}

#[test]
fn a_caller_that_polls_each_call_only_once_gets_one_report() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("created");
    node.commit("g", &log, 0).expect("committed");
    lose_four(&log);
    let mut consumer = consumer(&node, "g");
    for expected in [Seen::Gap(0, 0..4), Seen::Record(0, 4)] {
        until(|| {
            let received = poll(pin!(consumer.try_recv_async())).and_then(seen);
            received.inspect(|received| assert_eq!(*received, expected)).is_some()
        });
    }
}

fn put(log: &Log, keys: &[&str]) {
    for key in keys {
        log.append_record(&Record { key: Some(key.as_bytes()), ..Record::new("value") }).expect("stored");
    }
}

/// A compacted topic with the keys `a` to `c`. It keeps its tombstones until [`drop_tombstones`].
fn compacted(node: &Strandline) -> Log {
    let policy = forgetful().with_cleanup(Cleanup::Compact).with_delete_retention(LONG * 100);
    let log = node.create_topic("t", 1, &policy).expect("created").remove(0);
    put(&log, &["a", "b", "c"]);
    log
}

fn compact_until(node: &Strandline, log: &Log, is_done: impl Fn(&[u64]) -> bool) {
    until(|| {
        compact(node, log).expect("compacted");
        let offsets = log.records(log.offsets().start).map(|record| record.map(|record| record.offset()));
        offsets.collect::<Result<Vec<_>>>().is_ok_and(|offsets| is_done(&offsets))
    });
}

/// Deletes `b` at offset 3, and compacts its value away.
fn delete_b(node: &Strandline, log: &Log) {
    log.append_record(&Record::tombstone("b")).expect("stored");
    put(log, &["d"]);
    let cleaned = || log.engine().stats().wait().expect("listed").cleaned.unwrap_or_default();
    compact_until(node, log, |offsets| offsets == [0, 2, 3, 4] && cleaned().to.0 > 3);
}

fn drop_tombstones(node: &Strandline, log: &Log) {
    node.set_policy("t", &forgetful().with_cleanup(Cleanup::Compact)).expect("set");
    compact_until(node, log, |offsets| offsets == [0, 2, 4]);
}

fn read(node: &Strandline, group: &str, count: usize) -> Consumer {
    let mut consumer = consumer(node, group);
    for _ in 0..count {
        assert!(matches!(next(&mut consumer), Some(Seen::Record(..))));
    }
    consumer
}

#[test]
fn a_group_that_has_missed_a_tombstone_is_told_once_to_reload() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = compacted(&node);
    read(&node, "away", 2).commit().expect("committed");
    read(&node, "trimmed", 2).commit().expect("committed");
    let mut running = read(&node, "running", 3);
    let mut late = read(&node, "commits late", 3);
    delete_b(&node, &log);
    drop_tombstones(&node, &log);
    assert_eq!(gaps(&mut running), [Seen::Reload(3..3)]);
    late.commit().expect("committed");
    node.close().expect("closed");

    let node = host.open(&["a"]);
    assert_eq!(next(&mut consumer(&node, "commits late")), Some(Seen::Reload(3..3)));
    assert_eq!(next(&mut consumer(&node, "away")), Some(Seen::Reload(2..2)));
    assert_eq!(next(&mut consumer(&node, "away")), Some(Seen::Record(0, 2)));
    let log = node.log("t", 0).expect("opened");
    log.trim(4).expect("trimmed");
    assert_eq!(gaps(&mut consumer(&node, "trimmed")), [Seen::Reload(2..4)]);
}

#[test]
fn a_group_that_cannot_have_a_deleted_key_is_not_told_to_reload() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = compacted(&node);
    node.commit("has read nothing", &log, 0).expect("committed");
    delete_b(&node, &log);
    read(&node, "has read the tombstone", 3).commit().expect("committed");
    read(&node, "began after the value went", 1).commit().expect("committed");
    drop_tombstones(&node, &log);
    read(&node, "began after the tombstone went", 1).commit().expect("committed");
    node.commit("was reset", &log, 1).expect("committed");
    node.close().expect("closed");

    let node = host.open(&["a"]);
    for lag in node.consumer_lag().expect("listed") {
        assert_eq!(gaps(&mut consumer(&node, &lag.group)), [], "{}", lag.group);
    }
    assert_eq!(gaps(&mut consumer(&node, "new")), []);
}

#[test]
fn compaction_without_tombstones_makes_no_group_reload() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = compacted(&node);
    read(&node, "g", 1).commit().expect("committed");
    until(|| compact(&node, &log).is_ok() && log.engine().stats().wait().expect("listed").cleaned.is_some());
    put(&log, &["b"]);
    compact_until(&node, &log, |offsets| offsets == [0, 2, 3]);
    assert_eq!(gaps(&mut consumer(&node, "g")), []);
}
