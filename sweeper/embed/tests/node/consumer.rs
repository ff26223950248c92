//! The facade's `Consumer`, one sequence at a time. The simulation of nodes searches for others.

use crate::atomic::batch;
use crate::common::until;
use crate::host::{ALL, Host, is_online, values};
use crate::queues::{fill, starts};
use crate::replication::{LONG, SHORT, assign, catch_up, poll, replicating};
use crate::replication_rules::Pair;
use std::pin::pin;
use strandline::Offset;
use strandline_embed::{AtomicWrite, Consumer, Error, ErrorKind, Log, Policy, Record, Strandline};

pub(crate) fn open(host: &Host, partitions: u32) -> (Strandline, Vec<Log>) {
    let node = host.open(&["a"]);
    let logs = node.create_topic("t", partitions, &Policy::default()).expect("created");
    (node, logs)
}

pub(crate) fn next(consumer: &mut Consumer) -> Option<u64> {
    consumer.try_recv().expect("received").map(|record| record.offset())
}

/// The partitions and offsets of all that is readable, sorted.
pub(crate) fn drain(consumer: &mut Consumer) -> Vec<(u32, u64)> {
    let mut all = Vec::new();
    while let Some(record) = consumer.try_recv().expect("received") {
        all.push((record.partition(), record.offset()));
    }
    all.sort_unstable();
    all
}

pub(crate) fn output(log: &Log, value: &str) -> AtomicWrite {
    let mut write = AtomicWrite::default();
    write.append(log, batch(log, value));
    write
}

#[test]
fn it_resumes_after_a_restart_at_its_last_commit_in_any_format() {
    let host = Host::new();
    let builder = Strandline::builder(host.path("a")).config_file(host.path("config.toml"));
    drop(builder.open().expect("created"));
    let (node, logs) = open(&host, 2);
    fill(&logs[0]);
    logs[1].append("only").expect("stored");
    let mut consumer = node.consumer("g", "t").expect("opened");
    assert_eq!(drain(&mut consumer).len(), 7);
    consumer.commit().expect("committed");
    logs[1].append("uncommitted").expect("stored");
    assert_eq!(drain(&mut consumer), [(1, 1)]);
    consumer.rewind();
    assert_eq!(drain(&mut consumer), [(1, 1)]);
    node.close().expect("closed");
    assert_eq!(consumer.recv().expect_err("closed").kind(), ErrorKind::Closed);

    let (node, logs) = open(&host, 2);
    assert_eq!(drain(&mut node.consumer("g", "t").expect("opened")), [(1, 1)]);
    assert_eq!(drain(&mut logs[0].consumer("g").expect("opened")), []);
}

#[test]
fn it_waits_for_records_and_new_partitions_and_ends_with_its_topic() {
    let host = Host::new();
    let (node, logs) = open(&host, 1);
    assert_eq!(node.consumer("g", "missing").expect_err("refused").kind(), ErrorKind::NotFound);
    assert_eq!(node.consumer("\0strandline:x", "t").expect_err("refused").kind(), ErrorKind::Invalid);
    let mut consumer = node.consumer("g", "t").expect("opened");
    let mut single = logs[0].consumer("single").expect("opened");
    assert!(consumer.recv_timeout(SHORT).expect("open").is_none());
    for partition in 0..2 {
        let mut waiting = pin!(consumer.recv_async());
        assert!(poll(waiting.as_mut()).is_none());
        node.log("t", partition).expect("created").append("new").expect("stored");
        assert_eq!(strandline::pending::block_on(waiting).expect("received").partition(), partition);
    }
    assert_eq!(drain(&mut single), [(0, 0)]);
    node.delete_topic("t").expect("deleted");
    node.log("t", 0).expect("created").append("of another topic").expect("stored");
    for consumer in [&mut consumer, &mut single] {
        assert_eq!(consumer.recv().expect_err("deleted").kind(), ErrorKind::Deleted);
        assert_eq!(consumer.commit().expect_err("deleted").kind(), ErrorKind::Deleted);
    }
}

#[test]
fn it_holds_a_queue_from_its_opening() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = node.create_queue("t", 1, &Policy::default(), &["busy"]).expect("created");
    drop(node.consumer("late", "t").expect("opened"));
    fill(&logs[0]);
    node.commit("busy", &logs[0], 6).expect("committed");
    assert_eq!(starts(&node, &logs), [0]);
}

#[test]
fn after_a_truncation_it_delivers_the_new_records_and_writes_no_output_of_the_old() {
    for (committed, read) in [(0, 1), (0, 6), (4, 4), (4, 6)] {
        let host = Host::new();
        let (node, logs) = open(&host, 2);
        fill(&logs[0]);
        let mut consumer = logs[0].consumer("g").expect("opened");
        for offset in 0..read {
            assert_eq!(next(&mut consumer), Some(offset));
            if offset + 1 == committed {
                consumer.commit().expect("committed");
            }
        }
        logs[0].engine().truncate_to(Offset(2)).wait().expect("truncated");
        for _ in 0..6 {
            logs[0].append("new").expect("stored");
        }
        for offset in read.min(2)..4 {
            let record = consumer.recv().expect("received");
            assert_eq!((record.offset(), record.value() == Some(b"new")), (offset, offset >= 2));
        }
        let written = consumer.commit_with(output(&logs[1], "of all since the last commit"));
        if read == 6 {
            assert_eq!(written.expect_err("some of its input is gone").kind(), ErrorKind::Conflict);
            assert_eq!(next(&mut consumer), Some(committed.min(2)));
        } else {
            written.expect("written");
            assert_eq!(node.committed("g", &logs[0]).expect("known"), Some(4));
        }
    }
}

#[test]
fn records_that_were_deleted_unread_are_reported_once() {
    for has_committed in [false, true] {
        let host = Host::new();
        let node = host.open(&["a"]);
        let log = node.create_queue("t", 1, &Policy::default(), &["g"]).expect("created").remove(0);
        fill(&log);
        if has_committed {
            node.commit("g", &log, 1).expect("committed");
        }
        log.trim(4).expect("trimmed");
        let error = log.consumer("g").expect("opened").recv().expect_err("reported");
        assert!(
            matches!(&error, Error::Expired { offsets, .. } if *offsets == (u64::from(has_committed)..4)),
            "{error}"
        );
        assert_eq!(next(&mut log.consumer("g").expect("opened")), Some(4), "a program that exits gets past it");
        assert_eq!(next(&mut log.consumer("new").expect("opened")), Some(4), "a new group has missed nothing");
    }
}

#[test]
fn a_loss_is_reported_in_a_partition_that_has_delivered_nothing() {
    let host = Host::new();
    let (node, logs) = open(&host, 2);
    let expect_loss = |log: &Log, consumer: &mut Consumer| {
        let error = consumer.recv().expect_err("reported");
        let expected = (log.partition(), &(0..4));
        assert!(matches!(&error, Error::Expired { partition, offsets, .. } if (*partition, offsets) == expected));
        assert_eq!(drain(consumer), [4, 5].map(|offset| (log.partition(), offset)));
    };
    let lose = |log: &Log| {
        fill(log);
        log.trim(4).expect("trimmed");
    };
    logs[0].append("only").expect("stored");
    let mut consumer = node.consumer("g", "t").expect("opened");
    assert_eq!(drain(&mut consumer), [(0, 0)]);
    consumer.commit().expect("committed");
    lose(&logs[1]);
    let mut consumer = node.consumer("g", "t").expect("opened");
    expect_loss(&logs[1], &mut consumer);
    let added = node.log("t", 2).expect("created");
    lose(&added);
    expect_loss(&added, &mut consumer);
}

#[test]
fn a_caller_that_polls_each_call_only_once_gets_its_records() {
    let host = Host::new();
    let (node, _) = open(&host, 2);
    let mut consumer = node.consumer("g", "t").expect("opened");
    for partition in 1..3 {
        node.log("t", partition).expect("created").append("record").expect("stored");
        until(|| poll(pin!(consumer.recv_async())).is_some_and(|got| got.expect("received").partition() == partition));
    }
}

#[test]
fn the_output_of_records_is_not_written_after_a_rewind() {
    let host = Host::new();
    let (_node, logs) = open(&host, 2);
    fill(&logs[0]);
    let mut consumer = logs[0].consumer("g").expect("opened");
    assert_eq!(next(&mut consumer), Some(0));
    consumer.rewind();
    assert_eq!(consumer.commit_with(output(&logs[1], "early")).expect_err("refused").kind(), ErrorKind::Conflict);
    assert_eq!(next(&mut consumer), Some(0));
    consumer.commit_with(output(&logs[1], "once")).expect("written");
    assert_eq!(logs[1].offsets(), 0..1);
}

#[test]
fn a_member_opens_without_a_majority_of_the_drives() {
    let host = Host::new();
    let node = host.open(&["a", "b"]);
    for log in node.create_queue("t", 2, &Policy::default(), &[]).expect("created") {
        log.append("job").expect("stored");
        node.commit("g", &log, 0).expect("committed");
    }
    node.close().expect("closed");
    host.unmount("a");
    let node = host.open(&["a", "b"]);
    assert_eq!(node.consumer("g", "t").expect("opened").recv().expect("received").offset(), 0);
}

#[test]
fn a_record_that_something_else_has_committed_is_neither_lost_nor_written_twice() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = node.create_queue("t", 1, &Policy::default(), &["g"]).expect("created");
    let results = node.log("results", 0).expect("created");
    let mut consumer = logs[0].consumer("g").expect("opened");
    logs[0].append("job").expect("stored");
    assert_eq!(next(&mut consumer), Some(0));
    node.write(output(&results, "first").commit("g", &logs[0], 1).clone()).expect("written");
    for _ in 0..2 {
        assert!(consumer.commit_with(output(&results, "second")).expect_err("refused").is_conflict());
    }
    assert_eq!(starts(&node, &logs), [1]);
    logs[0].append("job").expect("stored");
    assert_eq!(next(&mut consumer), Some(1));
    assert_eq!(values(&results), ["first"]);
}

#[test]
fn no_commit_passes_records_whose_output_was_not_written() {
    let host = Host::new();
    let (node, logs) = open(&host, 1);
    let full = node.create_topic("full", 1, &Policy::default().with_backlog_max_bytes(1)).expect("created").remove(0);
    full.append("filler").expect("stored");
    fill(&logs[0]);
    let mut consumer = node.consumer("g", "t").expect("opened");
    assert_eq!(next(&mut consumer), Some(0));
    drop(consumer.commit_with_async(output(&full, "never polled")));
    assert_eq!(next(&mut consumer), Some(0));
    assert_eq!(consumer.commit_with(output(&full, "refused")).expect_err("full").kind(), ErrorKind::BacklogFull);
    assert!(consumer.commit().expect_err("it would skip the record").is_conflict());
    assert_eq!(next(&mut consumer), Some(0));
    consumer.commit_with(output(&full, "refused")).expect_err("full");
    full.trim(1).expect("trimmed");
    consumer.commit_with(output(&full, "repeated")).expect("written");
    assert_eq!(next(&mut consumer), Some(1));
}

#[test]
fn each_record_has_one_output_although_calls_are_cancelled() {
    let host = Host::new();
    let (_node, logs) = open(&host, 2);
    let mut records = logs[0].batch();
    for number in 0..40 {
        records.push(&Record::new(&number.to_string())).expect("it fits");
    }
    logs[0].append_batch(records).expect("stored");
    let mut consumer = logs[0].consumer("g").expect("opened");
    for round in 0..10_000 {
        let Some(offset) = next(&mut consumer) else { break };
        let write = output(&logs[1], &offset.to_string());
        // It can complete in its first poll, if this thread is preempted.
        let is_cancelled = poll(pin!(consumer.commit_with_async(write.clone()))).is_none();
        if is_cancelled && round % 3 == 0 {
            _ = consumer.commit_with(write);
        }
    }
    assert_eq!(values(&logs[1]), values(&logs[0]));
}

#[test]
fn it_follows_the_leadership_and_repeats_no_output_after_a_failover() {
    for copied in [0, 1, 2, 3, 5, 12] {
        let pair = Pair::new(2);
        let mut consumers = pair.logs.each_ref().map(|logs| logs[0].consumer("g").expect("opened"));
        pair.logs[0][0].local().append("first").expect("stored");
        pair.logs[0][0].local().append("second").expect("stored");
        catch_up(&pair.nodes, 0, &pair.logs[0]);
        assert_eq!(consumers[1].try_recv().expect_err("a replica").kind(), ErrorKind::NotLeader);
        assert!(consumers[1].recv_timeout(SHORT).expect("it stands by").is_none());
        assert_eq!(next(&mut consumers[0]), Some(0));
        let mut writing = Box::pin(consumers[0].commit_with_async(output(&pair.logs[0][1], "first")));
        until(|| poll(writing.as_mut()).is_none() && pair.logs[0][1].engine().latest() == Offset(1));
        drop(writing);
        (0..copied).for_each(|_| pair.copy_one());

        // The old leader's consumer takes over again at the end.
        for (epoch, leader) in [(2, 1), (3, 0)] {
            let in_sync = [1 - leader as u64];
            assign(epoch, leader as u64, &[], &pair.logs[1 - leader]);
            let all = Vec::from_iter(pair.logs[leader].iter().map(|log| (log, epoch, &in_sync[..])));
            pair.nodes[leader].become_leader_of(&all).expect("promoted");
            let consumer = &mut consumers[leader];
            while let Some(record) = replicating(&pair.nodes, leader, consumer.try_recv_async()) {
                let value = str::from_utf8(record.value().expect("a value")).expect("text");
                replicating(&pair.nodes, leader, consumer.commit_with_async(output(&pair.logs[leader][1], value)));
            }
            catch_up(&pair.nodes, leader, &pair.logs[leader]);
            assert_eq!(values(&pair.logs[leader][1]), ["first", "second"], "after {copied} exchanges");
        }
    }
}

#[test]
fn an_unconfirmed_write_is_not_repeated_once_it_takes_effect() {
    let host = Host::new();
    let builder = Strandline::builder(host.path("a")).config_file(host.path("config.toml"));
    let node = builder.replica_timeout(SHORT).open().expect("opened");
    let logs = node.create_topic("t", 2, &Policy::default()).expect("created");
    fill(&logs[0]);
    let lead =
        |in_sync: &[u64]| node.become_leader_of(&[(&logs[0], 1, in_sync), (&logs[1], 1, in_sync)]).expect("promoted");
    lead(&[]);
    let mut consumer = logs[0].consumer("g").expect("opened");
    assert_eq!(next(&mut consumer), Some(0));
    lead(&[1]);
    assert_eq!(consumer.commit_with(output(&logs[1], "once")).expect_err("no replica").kind(), ErrorKind::Unconfirmed);
    assert_eq!(consumer.try_recv().expect_err("undecided").kind(), ErrorKind::Unavailable);
    assert!(consumer.recv_timeout(SHORT).expect("it waits").is_none());
    lead(&[]);
    assert_eq!(consumer.recv_timeout(LONG).expect("received").map(|record| record.offset()), Some(1));
    assert_eq!(values(&logs[1]), ["once"]);
}

#[test]
fn a_missing_drive_holds_up_only_its_own_partition() {
    let host = Host::new();
    let node = host.open(ALL);
    for log in node.create_queue("t", 3, &Policy::default(), &["g"]).expect("created") {
        log.append("job").expect("stored");
    }
    assert!(node.with_drive_of("t", 1, |store, _| store.config().root.ends_with("b")).expect("online"));
    node.close().expect("closed");
    host.unmount("b");
    let node = host.open(ALL);
    let mut consumer = node.consumer("g", "t").expect("opened");
    assert_eq!([0, 1].map(|_| consumer.recv().expect("received").partition() % 2), [0, 0]);
    consumer.commit().expect("committed");
    assert_eq!(consumer.try_recv().expect_err("an end is unknown").kind(), ErrorKind::Unavailable);
    host.mount("b");
    assert_eq!(consumer.recv().expect("received").partition(), 1);
    until(|| is_online(&node));
    assert_eq!(next(&mut consumer), None);
}
