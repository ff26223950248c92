//! A drive fault is contained: every call returns, and calls on a healthy drive succeed.

use crate::common::until;
use crate::host::{ALL, Host, fill, is_online};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};
use strandline::Offset;
use strandline::pending::{block_on, block_until};
use strandline_embed::encryption::{KeyError, KeyProvider, MasterKey};
use strandline_embed::{
    AtomicWrite, Batch, Error, Log, Policy, Record, Result, RetentionRules, Strandline, Subscription,
};
use strandline_testkit::drive_fault::{DriveFault, TwoDrives};

const RECORD: Record<'static> = Record { key: None, value: Some(b"v"), timestamp_ms: None, headers: &[] };

fn batch(log: &Log) -> Batch {
    let mut batch = log.batch();
    batch.push(&RECORD).expect("it fits");
    batch
}

/// Maps `Unconfirmed` to a retryable error, so that the test accepts it. It is not retryable itself, because the write
/// may have taken effect.
fn accept_unconfirmed<T>(result: Result<T>) -> Result<()> {
    match result {
        Err(Error::Unconfirmed(why)) => Err(Error::DriveOffline(why)),
        result => result.map(drop),
    }
}

type Call = (&'static str, fn(&Strandline, &Log) -> Result<()>);

/// Calls on one partition. The blocking forms wrap the async ones, so they cover both.
const PARTITION_CALLS: &[Call] = &[
    ("append", |_, log| log.append("v").map(drop)),
    ("append_async", |_, log| block_on(log.append_async("v")).map(drop)),
    ("append_batch", |_, log| log.append_batch(batch(log)).map(drop)),
    ("append_at", |_, log| match log.append_at(log.offsets().end, batch(log)) {
        Err(error) if !error.is_conflict() => Err(error),
        _ => Ok(()),
    }),
    ("submit", |_, log| log.submit(&RECORD)?.wait().map(drop)),
    ("submit_batch", |_, log| block_on(log.submit_batch(batch(log))?).map(drop)),
    ("append_many", |node, log| node.append_many([(log, batch(log))]).remove(0).map(drop)),
    ("records", |_, log| log.records(1).try_for_each(|record| record.map(drop))),
    ("offset_at", |_, log| log.offset_at(SystemTime::now()).map(drop)),
    ("offset_at_timestamp", |_, log| log.offset_at_timestamp(1).map(drop)),
    ("trim", |_, log| log.trim(1).map(drop)),
    ("commit", |node, log| node.commit("group", log, 2)),
    ("write", |node, log| {
        let mut write = AtomicWrite::default();
        write.append(log, batch(log)).commit("atomic", log, 2);
        accept_unconfirmed(node.write(write))
    }),
    ("append_replicated", |_, log| accept_unconfirmed(log.append_replicated(batch(log), Duration::from_secs(50)))),
    ("committed", |node, log| node.committed("group", log).map(drop)),
    ("log", |node, log| node.log("t", log.partition()).map(drop)),
    ("existing_log", |node, log| node.existing_log("t", log.partition()).map(drop)),
    ("with_drive_of", |node, log| node.with_drive_of("t", log.partition(), |_, _| ())),
    ("subscription", |_, log| {
        let mut subscription = Subscription::new();
        subscription.insert((), log, 1);
        subscription.ready(Some(Duration::from_millis(100)));
        subscription.read(&()).map(drop)
    }),
];

const NODE_CALLS: &[Call] = &[
    ("create_topic", |node, _| node.create_topic("new", 4, &Policy::default()).map(drop)),
    ("delete_topic", |node, _| node.delete_topic("delete_me")),
    ("set_policy", |node, _| node.set_policy("t", &Policy::default().with_max_bytes(1 << 30))),
    ("policy", |node, _| node.policy("t").map(drop)),
    ("topics", |node, _| node.topics().map(drop)),
    ("table", |node, _| {
        let table = node.table("table")?;
        table.put("k", "v")?;
        table.compare_and_set("k", Some(b"v"), None)?;
        table.rows().map(drop)
    }),
    ("delete_consumer_group", |node, _| node.delete_consumer_group("other")),
    ("consumer_lag", |node, _| node.consumer_lag().map(drop)),
    ("drives", |node, _| node.drives().map(drop)),
    ("problems", |node, _| node.problems().map(drop)),
    ("metrics", |node, _| node.metrics().map(drop)),
    ("publish_metrics", |node, _| node.publish_metrics()),
    ("become_leader", |node, _| {
        node.create_topic("led", 2, &Policy::default())?.iter().try_for_each(|log| log.become_leader(1, &[2]))
    }),
    ("become_replica", |node, _| {
        node.create_topic("copied", 2, &Policy::default())?.iter().try_for_each(|log| log.become_replica(1, 1))
    }),
    ("exchange", |node, _| {
        let response = node.serve_fetch(&node.fetch_request(2, 1)?, 1 << 20, Duration::from_millis(100))?;
        node.apply_fetch(response).map(drop)
    }),
    ("with_each_drive", |node, _| node.with_each_drive(|_, _| ()).map(drop)),
];

/// Starts each call on its own thread. The returned iterator waits for their results.
fn start(calls: &[Call], node: &Strandline, log: &Log) -> impl Iterator<Item = (&'static str, Result<()>)> + use<> {
    let started = Vec::from_iter(calls.iter().map(|&(name, call)| {
        let ((sender, receiver), node, log) = (mpsc::channel(), node.clone(), log.clone());
        std::thread::spawn(move || sender.send(call(&node, &log)));
        (name, receiver)
    }));
    let wait = Duration::from_secs(60);
    started
        .into_iter()
        .map(move |(name, result)| (name, result.recv_timeout(wait).unwrap_or_else(|_| panic!("{name} hangs"))))
}

fn every_call_ends(fault: DriveFault) {
    let Some(drives) = TwoDrives::new() else { return };
    let host = Host::new();
    let roots = drives.roots().map(|root| root.display().to_string());
    let node = host.open(&[&roots[0], &roots[1]]);
    let logs = fill(&node, "t", 2, &Policy::default());
    fill(&node, "delete_me", 2, &Policy::default());
    let second = drives.second_partition("t") as usize;

    let faulty = drives.inject(fault);
    let on_faulty = start(PARTITION_CALLS, &node, &logs[second]).chain(start(NODE_CALLS, &node, &logs[second]));
    for (name, result) in start(PARTITION_CALLS, &node, &logs[1 - second]) {
        result.unwrap_or_else(|error| panic!("{name} on the healthy drive: {error}"));
    }
    for (name, error) in on_faulty.filter_map(|(name, result)| Some((name, result.err()?))) {
        assert!(fault == DriveFault::Full || error.is_retryable(), "{name}: {error}");
    }
    drop(faulty);
    until(|| logs[second].append("again").is_ok());
    node.close().expect("closed");
}

#[test]
fn every_call_ends_with_a_hung_drive() {
    every_call_ends(DriveFault::Hung);
}

#[test]
fn every_call_ends_with_an_offline_drive() {
    every_call_ends(DriveFault::Offline);
}

#[test]
fn every_call_ends_with_a_full_drive() {
    every_call_ends(DriveFault::Full);
}

#[test]
fn an_offline_partition_is_not_ready_and_accepts_only_a_commit_of_the_same_offset() {
    let host = Host::new();
    let node = host.open(ALL);
    let log = fill(&node, "t", 3, &Policy::default()).remove(2);
    let mut subscription = Subscription::new();
    subscription.insert(2, &log, 0);
    host.unmount("c");
    until(|| !log.engine().is_available());
    assert_eq!(subscription.ready(Some(Duration::from_millis(50))), [0; 0]);
    node.commit("group", &log, 1).expect("unchanged");
    assert!(node.commit("group", &log, 2).is_err_and(|error| error.is_retryable()));
    host.mount("c");
    assert_eq!(subscription.ready(Some(Duration::from_secs(60))), [2]);
}

#[derive(Debug)]
struct KeyService(Arc<AtomicBool>);

impl KeyProvider for KeyService {
    fn master_keys(&self) -> std::result::Result<Vec<MasterKey>, KeyError> {
        if self.0.load(SeqCst) { Err(KeyError::new("it is down")) } else { Ok(vec![MasterKey::new([7; 32])]) }
    }
}

#[test]
fn a_store_reopens_while_the_key_service_is_down() {
    let host = Host::new();
    let is_down = Arc::new(AtomicBool::new(false));
    let builder = Strandline::builder(host.path("a")).config_file(host.path("config.toml"));
    let node = builder.encryption(KeyService(is_down.clone())).open().expect("opened");
    let log = fill(&node, "t", 1, &Policy::default()).remove(0);
    is_down.store(true, SeqCst);
    node.with(|store, _| store.suspend()).expect("open");
    until(|| is_online(&node) && log.append("third").is_ok());
    assert_eq!(crate::host::values(&log), ["first of 0", "second", "third"]);
}

#[test]
fn the_documented_consumer_loop_skips_nothing_when_the_log_is_truncated_and_regrows() {
    for truncates_at in [5, 30, 59] {
        let host = Host::new();
        let node = host.open(&["a"]);
        let log = node.log("t", 0).expect("created");
        (0..60).for_each(|_| _ = log.append("old").expect("appended"));
        let mut new = Vec::new();
        let mut consume = || -> Result<()> {
            for record in log.records(node.committed("group", &log)?.unwrap_or(0)) {
                let record = record?;
                if record.value() == Some(b"new") {
                    new.push(record.offset());
                } else if record.offset() == truncates_at {
                    log.engine().truncate_to(Offset(20)).wait()?;
                    (0..50).try_for_each(|_| log.append("new").map(drop))?;
                }
                node.commit("group", &log, record.offset() + 1)?;
            }
            Ok(())
        };
        assert!(consume().err().is_none_or(|error| error.is_out_of_range()));
        consume().expect("consumed");
        assert_eq!(new, Vec::from_iter(20..70), "{truncates_at}");
    }
}

#[test]
fn a_cancelled_commit_does_not_outlive_its_group() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = fill(&node, "t", 1, &Policy::default()).remove(0);
    for group in (0..20).map(|number| format!("g{number}")) {
        block_until(node.commit_async(&group, &log, 1), Some(std::time::Instant::now()));
        node.delete_consumer_group(&group).expect("deleted");
    }
    node.close().expect("closed");
    let groups = Vec::from_iter(host.open(&["a"]).consumer_lag().expect("open").into_iter().map(|lag| lag.group));
    assert_eq!(groups, ["group"]);
}

#[test]
fn a_timestamp_in_microseconds_that_holds_back_due_segments_is_a_problem() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let policy = Policy::default().with_max_age(Duration::from_secs(86_400)).with_rules(RetentionRules::Kafka);
    let log = node.create_topic("t", 1, &policy).expect("created").remove(0);
    for timestamp_ms in [1_700_000_000_000_000, 1_000, 2_000] {
        log.append_record(&Record { timestamp_ms: Some(timestamp_ms), ..RECORD }).expect("appended");
        log.engine().seal().wait().expect("sealed");
    }
    let problems = node.problems().expect("open");
    assert!(problems.iter().any(|problem| problem.message.contains("timestamp in the future")), "{problems:?}");
}
