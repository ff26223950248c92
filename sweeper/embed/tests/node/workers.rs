//! A queue's pool of workers on one running node.

use crate::common::until;
use crate::consumer::output;
use crate::consumer_groups::kind;
use crate::host::{ALL, Host, values};
use crate::replication::{LONG, SHORT, poll};
use futures_util::future::{join, try_join_all};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline_embed::{Entry, Error, ErrorKind, Header, Job, Policy, Queue, QueueConfig, Record, Strandline, Workers};

pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// No lease ends, and a retry comes at once.
pub(crate) fn config() -> QueueConfig {
    QueueConfig::new(["g"]).with_lease(DAY).with_backoff([])
}

pub(crate) fn open(node: &Strandline, config: &QueueConfig, jobs: &[&str]) -> (Queue, Workers) {
    let queue = node.queue("t", config).expect("opened");
    for job in jobs {
        queue.send(&Record::new(job)).expect("sent");
    }
    let workers = queue.workers("g").expect("a group");
    (queue, workers)
}

pub(crate) fn take(workers: &Workers) -> Job {
    workers.next_timeout(LONG).expect("no error").expect("a job")
}

pub(crate) fn text(entry: &Entry) -> &str {
    std::str::from_utf8(entry.value().expect("a value")).expect("text")
}

/// Takes the job with this value and attempt.
#[track_caller]
pub(crate) fn expect(workers: &Workers, value: &str, attempt: u32) -> Job {
    let job = take(workers);
    assert_eq!((text(&job), job.attempt()), (value, attempt));
    job
}

#[track_caller]
pub(crate) fn expect_none(workers: &Workers) {
    let job = workers.next_timeout(4 * SHORT).expect("no error");
    assert!(job.is_none(), "{job:?}");
}

/// The waiting, leased, delayed and dead jobs.
pub(crate) fn counts(queue: &Queue) -> [u64; 4] {
    let counts = queue.counts("g").expect("counted");
    [counts.waiting, counts.in_flight, counts.delayed, counts.dead]
}

pub(crate) fn headers(entry: &Entry) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    entry.headers().map(|header| (text(header.name), text(header.value.unwrap_or_default()))).collect()
}

#[test]
fn a_worker_who_has_waited_gets_its_job_before_one_who_is_done_can_take_it() {
    struct Reporter(&'static str, Sender<&'static str>);
    impl Wake for Reporter {
        fn wake(self: Arc<Self>) {
            _ = self.1.send(self.0);
        }
    }
    let (sender, woken) = channel();
    let [waiting_waker, done_waker] =
        ["waiting", "done"].map(|name| Waker::from(Arc::new(Reporter(name, sender.clone()))));
    let host = Host::new();
    let node = host.open(&["a"]);
    // With one job in flight, a single write stores the first job's outcome and the second one's lease.
    let (_queue, workers) = open(&node, &config().with_in_flight_max(1), &["first", "second"]);
    let first = expect(&workers, "first", 1);
    let mut waiting = pin!(workers.next_async());
    assert!(waiting.as_mut().poll(&mut Context::from_waker(&waiting_waker)).is_pending());

    let mut done = pin!(first.ack_async());
    if done.as_mut().poll(&mut Context::from_waker(&done_waker)).is_ready() {
        done_waker.wake();
    }
    assert_eq!([(); 2].map(|()| woken.recv_timeout(LONG).expect("woken")), ["waiting", "done"]);
    assert_eq!(text(&block_on(waiting).expect("a job")), "second");
}

#[test]
fn many_workers_share_the_partitions_and_give_each_job_one_result() {
    let host = Host::new();
    let node = host.open(ALL);
    let results = node.log("results", 0).expect("created");
    let jobs = Vec::from_iter((0..200).map(|number| format!("{number:03}")));
    let (queue, workers) = open(&node, &config().with_partitions(2), &Vec::from_iter(jobs.iter().map(String::as_str)));
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..25 {
                    let job = take(&workers);
                    assert_eq!(job.attempt(), 1);
                    let write = output(&results, text(&job));
                    job.ack_with(write).expect("acknowledged");
                }
            });
        }
    });
    let mut results = values(&results);
    results.sort();
    assert_eq!(results, jobs);
    until(|| queue.logs()[..2].iter().all(|log| log.offsets().end == 100 && log.lag("g").expect("known") == 0));
    assert_eq!(counts(&queue), [0; 4]);
}

#[test]
fn one_write_acknowledges_many_jobs_and_leases_the_next() {
    let host = Host::new();
    let (queue, workers) = open(&host.open(&["a"]), &config(), &["job"; 200]);
    let next = || try_join_all((0..100).map(|_| workers.next_async()));
    let jobs = block_on(next()).expect("leased");
    let (acknowledged, leased) = block_on(join(try_join_all(jobs.into_iter().map(Job::ack_async)), next()));
    assert_eq!([acknowledged.expect("stored").len(), leased.expect("leased").len()], [100; 2]);
    // Each write has one cursor.
    let rows = queue.logs()[1].records(0).map(|row| row.expect("read"));
    let writes = rows.filter(|row| row.key().is_some_and(|key| key[3] == b'c')).count();
    assert!(writes < 50, "{writes} writes");
}

#[test]
fn a_job_whose_lease_ends_or_that_is_dropped_goes_to_another_worker() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let results = node.log("results", 0).expect("created");
    let (_, workers) = open(&node, &config(), &["job"]);
    drop(expect(&workers, "job", 1));
    let late = expect(&workers, "job", 2);
    expect_none(&workers);
    late.extend(SHORT).expect("it is held");
    let current = expect(&workers, "job", 3);
    assert_eq!(kind(late.extend(DAY)), Some(ErrorKind::Conflict));
    assert_eq!(kind(late.ack_with(output(&results, "late"))), Some(ErrorKind::Conflict));
    assert_eq!(current.ack_with(output(&results, "current")).expect("acknowledged")[0], 0..1);
    assert_eq!(values(&results), ["current"]);
    expect_none(&workers);

    let (_, workers) = open(&node, &config().with_lease(SHORT), &["slow"]);
    let _slow = expect(&workers, "slow", 1);
    drop(expect(&workers, "slow", 2));
}

#[test]
fn a_job_is_retried_after_its_backoff_and_then_becomes_a_dead_letter_that_can_be_sent_back() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let mut config = config().with_attempts(3).with_backoff([SHORT, 4 * SHORT]).with_dead_letters("dead");
    config.groups.push("audit".to_owned());
    let (queue, workers) = open(&node, &config, &[]);
    let trace = [Header { name: b"trace", value: Some(b"7") }];
    queue.send(&Record::new("job").with_key("key").with_headers(&trace)).expect("sent");
    let mut job = expect(&workers, "job", 1);
    for (attempt, delay) in [(2, SHORT), (3, 4 * SHORT)] {
        let started = Instant::now();
        job.retry("early").expect("stored");
        job = expect(&workers, "job", attempt);
        assert!(started.elapsed() >= delay);
    }
    job.retry("é".repeat(5_000)).expect("stored");
    until(|| counts(&queue) == [0, 0, 0, 1]);
    let letter = node.log("dead", 0).expect("it exists").read(0, 1, 1).expect("read").remove(0);
    let reason = "é".repeat(1_024);
    let origin =
        [("attempts", "3"), ("group", "g"), ("offset", "0"), ("partition", "0"), ("queue", "t"), ("reason", &reason)];
    let mut expected = BTreeMap::from(origin.map(|(name, value)| (format!("strandline.{name}"), value.to_owned())));
    expected.insert("trace".to_owned(), "7".to_owned());
    assert_eq!((letter.key(), text(&letter), headers(&letter)), (Some(&b"key"[..]), "job", expected));

    let audit = queue.workers("audit").expect("a group");
    expect(&audit, "job", 1).ack().expect("stored");
    assert_eq!([queue.send_back(10), queue.send_back(10)].map(|count| count.expect("sent")), [1, 0]);
    let again = expect(&workers, "job", 1);
    assert_eq!((again.key(), headers(&again)["trace"].as_str()), (Some(&b"key"[..]), "7"));
    expect_none(&audit);
    again.reject("hopeless").expect("stored");
    assert_eq!(counts(&queue), [0, 0, 0, 1]);
    assert_eq!(headers(&queue.dead_letters().read(1, 1, 1).expect("read")[0])["strandline.reason"], "hopeless");
}

#[test]
fn a_job_that_was_sent_back_hides_no_other_and_outlives_its_group() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let (queue, workers) = open(&node, &config(), &["job"]);
    take(&workers).reject("once").expect("stored");
    queue.send_back(1).expect("sent");
    let job = take(&workers);
    let next = node.queue("next", &QueueConfig::new(["upload"])).expect("opened");
    next.send(&Record::new("copy").with_headers(&Vec::from_iter(job.headers()))).expect("sent");
    expect(&next.workers("upload").expect("a group"), "copy", 1).ack().expect("stored");

    job.reject("twice").expect("stored");
    node.register_consumer_group("renamed", "t").expect("added");
    node.commit("renamed", &queue.logs()[0], 2).expect("committed");
    node.delete_consumer_group("g").expect("deleted");
    queue.send_back(1).expect("sent");
    drop(expect(&queue.workers("renamed").expect("a group"), "job", 1));
}

#[test]
fn a_job_without_a_key_goes_to_a_partition_with_room() {
    let host = Host::new();
    let config = config().with_partitions(2).with_policy(Policy::default().with_backlog_max_bytes(100_000));
    let (queue, _) = open(&host.open(&["a"]), &config.with_send_timeout(Duration::ZERO), &[]);
    queue.logs()[0].append([0; 200_000]).expect("stored");
    assert_eq!([0, 1].map(|_| queue.send(&Record::new("job")).expect("sent")), [(1, 0), (1, 1)]);
}

#[test]
fn finished_jobs_make_room_although_older_ones_are_unfinished() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let config = config().with_policy(Policy::default().with_backlog_max_bytes(20_000)).with_send_timeout(LONG);
    let (queue, workers) = open(&node, &config, &["slow", "delayed"]);
    let slow = expect(&workers, "slow", 1);
    expect(&workers, "delayed", 1).retry_after(DAY, "later").expect("stored");
    let large = "x".repeat(5_000);
    std::thread::scope(|scope| {
        scope.spawn(|| (0..40).for_each(|_| _ = queue.send(&Record::new(&large)).expect("it waits for room")));
        for _ in 0..40 {
            expect(&workers, &large, 1).ack().expect("stored");
        }
    });
    assert!(queue.logs()[0].offsets().start > 2);
    assert_eq!(counts(&queue), [0, 1, 1, 0]);

    let impatient = node.queue("t", &config.with_send_timeout(SHORT)).expect("opened");
    until(|| kind(impatient.send(&Record::new(&large))) == Some(ErrorKind::BacklogFull));
    slow.retry("the queue is full").expect("it needs no room");
    let job = expect(&workers, "slow", 2);
    job.ack_with(output(&queue.logs()[0], "successor")).expect("its job pays for it");
}

#[test]
fn a_job_of_the_largest_size_is_parked_and_becomes_a_dead_letter() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let (queue, workers) = open(&node, &config(), &[]);
    let limit = node.with(|store, _| store.config().batch_bytes_max as usize).expect("open");
    let value = (0..limit).rev().map(|bytes| "x".repeat(bytes)).find(|value| queue.send(&Record::new(value)).is_ok());
    queue.send(&Record::new("small")).expect("sent");
    let large = take(&workers);
    expect(&workers, "small", 1).ack().expect("stored");
    until(|| queue.logs()[0].lag("g").expect("known") == 0);
    large.reject("too large").expect("stored");
    assert_eq!(queue.send_back(1).expect("sent"), 1);
    assert!(Some(text(&take(&workers))) == value.as_deref());
}

#[test]
fn jobs_with_one_key_run_one_at_a_time_and_in_order() {
    let host = Host::new();
    let (queue, workers) = open(&host.open(&["a"]), &config().with_partitions(3).with_ordered_keys(true), &[]);
    for number in 0..120 {
        queue.send(&Record::new(&number.to_string()).with_key(&[number % 5])).expect("sent");
    }
    let events = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..20 {
                    let job = take(&workers);
                    let number: u8 = text(&job).parse().expect("a number");
                    events.lock().expect("no panic").push((number, job.attempt()));
                    let fails = number.is_multiple_of(3) && job.attempt() == 1;
                    if fails { job.retry_after(Duration::from_millis(3), "once") } else { job.ack() }.expect("stored");
                }
            });
        }
    });
    for key in 0..5 {
        let own =
            Vec::from_iter(events.lock().expect("no panic").iter().copied().filter(|(number, _)| number % 5 == key));
        assert!(own.len() == 32 && own.is_sorted(), "{own:?}");
    }
}

#[test]
fn jobs_in_flight_are_limited_and_shown_with_the_others() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let (queue, workers) = open(&node, &config().with_in_flight_max(2), &[]);
    queue.send(&Record { timestamp_ms: Some(1_000), ..Record::new("job") }).expect("sent");
    for _ in 0..7 {
        queue.send(&Record::new("job")).expect("sent");
    }
    take(&workers).retry_after(DAY, "later").expect("stored");
    take(&workers).reject("never").expect("stored");
    let [first, _second] = [take(&workers), take(&workers)];
    expect_none(&workers);
    assert_eq!(counts(&queue), [4, 2, 1, 1]);
    assert!(queue.counts("g").expect("counted").oldest_ms > Some(1_000 * 365 * 86_400));

    let listing = host.succeed("a", &["group", "jobs"]);
    assert_eq!(
        Vec::from_iter(listing.lines().nth(1).expect("a row").split_whitespace().take(6)),
        ["t", "g", "4", "2", "1", "1"]
    );
    let other = Host::new();
    let replica = other.open(&["a"]);
    for log in replica.queue("t", &config()).expect("created").logs() {
        log.become_replica(1, 0).expect("demoted");
    }
    assert!(other.succeed("a", &["group", "jobs"]).contains("Only a queue's leader"));
    let metrics = node.metrics().expect("rendered");
    for line in [
        r#"strandline_queue_jobs{group="g",topic="t",state="in_flight"} 2"#,
        r#"strandline_queue_dead_letters{topic="t"} 1"#,
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }
    first.ack().expect("stored");
    drop(take(&workers));
}

#[test]
fn a_cancelled_call_costs_no_attempt_and_a_caller_that_polls_gets_its_job() {
    let host = Host::new();
    let (queue, workers) = open(&host.open(&["a"]), &config(), &["first", "second"]);
    let mut job = None;
    until(|| {
        job = poll(pin!(workers.next_async()));
        job.is_some()
    });
    job.expect("taken").expect("no error").ack().expect("stored");
    let mut cancelled = Box::pin(workers.next_async());
    if let Some(job) = poll(cancelled.as_mut()) {
        return assert_eq!(job.expect("no error").attempt(), 1);
    }
    until(|| counts(&queue) == [0, 1, 0, 0]);
    drop(cancelled);
    until(|| counts(&queue) == [1, 0, 0, 0]);
    drop(expect(&workers, "second", 1));
}

#[test]
fn a_refused_write_affects_no_other_job_and_costs_an_attempt_only_if_it_is_wrong() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let table = node.table("seen").expect("created");
    let full = node
        .create_queue("full", 1, &Policy::default().with_backlog_max_bytes(1_024), &["g"])
        .expect("created")
        .remove(0);
    full.append([0; 2_000]).expect("stored");
    let (_, workers) = open(&node, &config(), &["a", "b", "c"]);
    let jobs = [take(&workers), take(&workers), take(&workers)];
    let mut once = strandline_embed::AtomicWrite::default();
    once.expect_row(&table, "key", None).put(&table, "key", "yes");
    let writes = [once.clone(), once, output(&full, "output")];
    let finishing = jobs.into_iter().zip(writes).map(|(job, write)| job.ack_with_async(write));
    let kinds = Vec::from_iter(block_on(futures_util::future::join_all(finishing)).into_iter().map(kind));
    assert_eq!(kinds, [None, Some(ErrorKind::Conflict), Some(ErrorKind::BacklogFull)]);
    let again =
        BTreeMap::from([take(&workers), take(&workers)].each_ref().map(|job| (text(job).to_owned(), job.attempt())));
    assert_eq!(again, BTreeMap::from([("b".to_owned(), 2), ("c".to_owned(), 1)]));
}

#[test]
fn the_workers_follow_a_reset_a_trim_a_truncation_and_new_partitions() {
    let host = Host::new();
    let node = host.open(&["a"]);
    // The second group keeps the finished jobs.
    let (queue, workers) = open(&node, &QueueConfig::new(["g", "slow"]).with_lease(DAY), &["a", "b", "c", "d"]);
    let log = &queue.logs()[0];
    expect(&workers, "a", 1).ack().expect("stored");
    let void = expect(&workers, "b", 1);
    host.succeed("a", &["group", "reset", "g", "--topic", "t", "--to", "earliest", "--yes"]);
    expect(&workers, "a", 1).ack().expect("stored");
    assert_eq!(kind(void.ack()), Some(ErrorKind::Conflict));
    log.trim(3).expect("trimmed");
    assert!(matches!(workers.next(), Err(Error::Expired { offsets, .. }) if offsets == (1..3)));
    let void = expect(&workers, "d", 1);
    block_on(log.engine().truncate_to(strandline::Offset(3))).expect("truncated");
    queue.send(&Record::new("e")).expect("sent");
    expect(&workers, "e", 1).ack().expect("stored");
    assert_eq!(kind(void.ack()), Some(ErrorKind::Conflict));
    node.create_queue("t", 2, &Policy::default(), &["g"]).expect("grown")[1].append("f").expect("stored");
    assert_eq!(expect(&workers, "f", 1).partition(), 1);
}

#[test]
fn the_workers_end_with_their_group_queue_or_store_and_leave_no_rows() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let ends = |workers: &Workers, end: &dyn Fn(), expected| {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| kind(workers.next_timeout(LONG)));
            end();
            assert_eq!(waiting.join().expect("no panic"), Some(expected));
        });
    };
    let (_, workers) = open(&node, &config(), &["job"]);
    let job = take(&workers);
    assert_eq!(kind(node.delete_topic("strandline:jobs:t")), Some(ErrorKind::Invalid));
    ends(&workers, &|| node.delete_consumer_group("g").expect("deleted"), ErrorKind::Deleted);
    assert_eq!(kind(job.ack()), Some(ErrorKind::Deleted));
    assert!(node.table("strandline:jobs:t").expect("opened").rows().expect("read").is_empty());

    let (queue, workers) = open(&node, &config(), &[]);
    expect(&workers, "job", 1).retry_after(DAY, "later").expect("stored");
    ends(&workers, &|| drop(node.consumer("g", "t").expect("opened")), ErrorKind::Fenced);
    let workers = queue.workers("g").expect("a group");
    ends(&workers, &|| node.delete_topic("t").expect("deleted"), ErrorKind::Deleted);
    assert_eq!(kind(node.existing_log("strandline:jobs:t", 0)), Some(ErrorKind::NotFound));

    let (_, workers) = open(&node, &config(), &["new"]);
    expect(&workers, "new", 1).ack().expect("stored");
    ends(&workers, &|| node.clone().close().expect("closed"), ErrorKind::Closed);
}

#[test]
fn invalid_settings_are_named_and_create_nothing() {
    let host = Host::new();
    let node = host.open(&["a"]);
    node.log("plain", 0).expect("created");
    for (name, config, cause) in [
        ("t", QueueConfig::new([]), "a group"),
        ("t", config().with_attempts(0), "attempt"),
        ("t", config().with_lease(Duration::ZERO), "lease"),
        ("t", config().with_in_flight_max(100_001), "in flight"),
        ("t", config().with_dead_letters("t"), "its own"),
        ("t", config().with_dead_letters("plain"), "not a queue"),
        ("plain", config(), "not a queue"),
        (&"x".repeat(300), config(), "invalid"),
    ] {
        let error = node.queue(name, &config).expect_err("refused");
        assert!(error.kind() == ErrorKind::Invalid && error.to_string().contains(cause), "{error}");
    }
    assert_eq!(Vec::from_iter(node.topics().expect("listed").into_keys()), ["plain"]);
    let (queue, workers) = open(&node, &config().with_lease(Duration::MAX).with_backoff([Duration::MAX]), &["job"]);
    assert_eq!(kind(queue.workers("typo")), Some(ErrorKind::Invalid));
    take(&workers).retry("for ever").expect("stored");
    assert_eq!(counts(&queue), [0, 0, 1, 0]);
}
