//! What an error tells a program: its kind, whether the write may have happened, and the leader.

use std::time::Duration;
use strandline_embed::encryption::{KeyError, KeyProvider, MasterKey};
use strandline_embed::engine::AppendError;
use strandline_embed::{AtomicWrite, Batch, Error, ErrorKind, ErrorReport, Leader, Log, Policy, Record, Strandline};
use tempfile::TempDir;

const SHORT: Duration = Duration::from_millis(50);

fn open() -> (TempDir, Strandline) {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = Strandline::builder(directory.path().join("data")).groups_max(1).replica_timeout(SHORT);
    (directory, builder.open().expect("opened"))
}

fn batch(log: &Log) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record::new("value")).expect("it fits");
    batch
}

fn verdict(error: &Error) -> (ErrorKind, bool) {
    (error.kind(), error.may_have_taken_effect())
}

#[test]
fn each_refusal_of_a_replica_names_its_leader() {
    let (_directory, store) = open();
    let log = store.log("events", 0).expect("a log");
    let table = store.table("rows").expect("a table");
    let mut consumer = log.consumer("readers").expect("a consumer");
    log.become_replica(1, 7).expect("a replica");
    table.log().become_replica(1, 7).expect("a replica");
    assert_eq!(log.append("value").expect_err("a replica").leader(), Some(&Leader::new(7)));

    store.set_node_address(7, "b", "127.0.0.1:7002");
    let mut write = AtomicWrite::default();
    write.append(&log, batch(&log));
    let errors = [
        ("append", log.append("value").err()),
        ("append_batch", log.append_batch(batch(&log)).err()),
        ("append_at", log.append_at(0, batch(&log)).err()),
        ("append_replicated", log.append_replicated(batch(&log), SHORT).err()),
        ("append_many", store.append_many([(&log, batch(&log))]).remove(0).err()),
        ("trim", log.trim(0).err()),
        ("commit", store.commit("readers", &log, 0).err()),
        ("write", store.write(write).err()),
        ("put", table.put("key", "value").err()),
        ("compare_and_set", table.compare_and_set("key", None, Some(b"value")).err()),
        ("try_recv", consumer.try_recv().err()),
    ];
    for (call, error) in errors {
        let error = error.expect(call);
        assert_eq!(verdict(&error), (ErrorKind::NotLeader, false), "{call}");
        assert_eq!(error.leader(), Some(&Leader::new(7).at("b", "127.0.0.1:7002")), "{call}");
        assert!(error.to_string().contains("b=127.0.0.1:7002"), "{call}: {error}");
    }
}

#[test]
fn a_write_that_no_replica_confirms_may_have_taken_effect() {
    let (_directory, store) = open();
    let log = store.log("events", 0).expect("a log");
    log.become_leader(1, &[2]).expect("a leader");
    let error = log.append_replicated(batch(&log), SHORT).expect_err("node 2 never fetches");
    assert_eq!(verdict(&error), (ErrorKind::Unconfirmed, true));
    assert_eq!(error.leader(), None);
}

#[test]
fn refusals_have_their_own_kinds_and_write_nothing() {
    let (_directory, store) = open();
    let limit = Policy::default().with_backlog_max_bytes(1 << 10);
    let jobs = store.create_queue("jobs", 1, &limit, &["workers"]).expect("a queue").remove(0);
    let error = jobs.append_at(5, batch(&jobs)).expect_err("the log is empty");
    assert_eq!(verdict(&error), (ErrorKind::Conflict, false));

    let error = (0..100).find_map(|_| jobs.append([0; 512]).err()).expect("the queue fills up");
    assert_eq!(verdict(&error), (ErrorKind::BacklogFull, false));

    store.commit("workers", &jobs, 1).expect("the only group");
    let error = store.commit("others", &jobs, 1).expect_err("a second group");
    assert_eq!(verdict(&error), (ErrorKind::Limit, false));

    store.delete_topic("jobs").expect("deleted");
    for error in [jobs.append("late").err(), store.commit("workers", &jobs, 1).err()] {
        assert_eq!(verdict(&error.expect("a deleted topic")), (ErrorKind::Deleted, false));
    }
}

#[test]
fn an_append_that_a_failed_drive_has_interrupted_may_have_taken_effect() {
    assert_eq!(verdict(&AppendError::ShardGone.into()), (ErrorKind::Unavailable, true));
    let overloaded = AppendError::Overloaded { outstanding: 1, limit: 1 };
    assert_eq!(verdict(&overloaded.into()), (ErrorKind::Unavailable, false));
}

#[derive(Debug)]
struct UnreachableKeyService;

impl KeyProvider for UnreachableKeyService {
    fn master_keys(&self) -> Result<Vec<MasterKey>, KeyError> {
        Err(KeyError::new("no response"))
    }
}

#[test]
fn a_missing_master_key_has_its_own_kind() {
    let directory = tempfile::tempdir().expect("a directory");
    let opened = Strandline::builder(directory.path().join("data")).encryption(UnreachableKeyService).open();
    assert_eq!(verdict(&opened.expect_err("no key")), (ErrorKind::Key, false));
}

#[test]
fn a_message_does_not_decide_the_kind() {
    for message in ["no topic \"t\"", "the limit of 1 topics is reached"] {
        assert_eq!(Error::Invalid(message.to_owned()).kind(), ErrorKind::Invalid);
    }
}

#[test]
fn records_that_a_group_has_missed_are_expired_and_not_out_of_range() {
    let (_directory, store) = open();
    let log = store.log("events", 0).expect("a log");
    for value in ["read", "missed", "kept"] {
        log.append(value).expect("appended");
    }
    store.commit("readers", &log, 1).expect("committed");
    log.trim(2).expect("trimmed");

    let mut consumer = log.consumer("readers").expect("a consumer");
    assert_eq!(consumer.try_recv().expect_err("offset 1 is gone").kind(), ErrorKind::Expired);
    assert_eq!(consumer.recv().expect("it continues").offset(), 2);
    assert_eq!(log.read(1, 1, 1).expect_err("offset 1 is gone").kind(), ErrorKind::OutOfRange);
}

#[test]
fn a_report_keeps_all_that_an_error_says() {
    use ErrorKind::*;
    for kind in [BacklogFull, Closed, Conflict, Deleted, Invalid, Limit, NotLeader, Unavailable, Unconfirmed] {
        for may_have_taken_effect in [kind == Unconfirmed, true] {
            for leader in [None, Some(Leader::new(7).at("b", "127.0.0.1:7002"))] {
                let report = ErrorReport { kind, message: "the cause".to_owned(), may_have_taken_effect, leader };
                assert_eq!(ErrorReport::from(&Error::from(report.clone())), report);
            }
        }
    }
    assert!(Error::new(Unconfirmed, "no response").may_have_taken_effect());
    assert!(matches!(Error::new(NotLeader, "a replica"), Error::NotLeader(_)));
}
