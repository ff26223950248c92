//! A queue's pool of workers through restarts, crashes, failovers and faults of the drives.

use crate::common::until;
use crate::consumer::output;
use crate::consumer_groups::{corrupt, kind};
use crate::host::{ALL, Host, is_online, values};
use crate::replication::{LONG, SHORT, assign, poll, replicating};
use crate::workers::{DAY, config, counts, expect, expect_none, headers, open, take, text};
use std::process::{Command, Stdio};
use strandline_embed::{ErrorKind, Record, Strandline};
use strandline_testkit::mounted::Mounted;

#[test]
fn attempts_delays_and_parked_jobs_survive_a_restart() {
    let host = Host::with_all_features();
    let node = host.open(&["a"]);
    let (queue, workers) = open(&node, &config(), &["held", "delayed", "done", "failed", "new"]);
    let held = expect(&workers, "held", 1);
    expect(&workers, "delayed", 1).retry_after(DAY, "later").expect("stored");
    expect(&workers, "done", 1).ack().expect("stored");
    until(|| queue.logs()[0].lag("g").expect("known") == 2);
    queue.logs()[0].trim(3).expect("trimmed");
    expect(&workers, "failed", 1).retry("once").expect("stored");
    // Dropping the last handle closes the store too.
    drop((node, queue, workers, held));

    let (queue, workers) = open(&host.open(&["a"]), &config(), &[]);
    let mut jobs = [take(&workers), take(&workers), take(&workers)];
    jobs.sort_by_key(|job| job.offset());
    for (job, expected) in jobs.into_iter().zip([("held", 2), ("failed", 2), ("new", 1)]) {
        assert_eq!((text(&job), job.attempt()), expected);
        job.ack().expect("stored");
    }
    expect_none(&workers);
    assert_eq!(counts(&queue), [0, 0, 1, 0]);
}

#[test]
fn a_close_stores_the_pending_outcomes_and_blames_no_job() {
    let host = Host::new();
    let config = config().with_attempts(2).with_backoff([DAY]);
    for attempt in 1..=4 {
        let node = host.open(&["a"]);
        let (_, workers) = open(&node, &config, if attempt == 1 { &["a", "b", "dropped", "unseen"] } else { &[] });
        let _held = ["a", "b"].map(|value| expect(&workers, value, attempt));
        if attempt == 1 {
            drop(expect(&workers, "dropped", 1));
        }
        let mut cancelled = Box::pin(workers.next_async());
        if poll(cancelled.as_mut()).is_some() {
            return;
        }
        std::thread::sleep(SHORT);
        node.close().expect("closed");
    }
    let (queue, workers) = open(&host.open(&["a"]), &config, &[]);
    assert_eq!(counts(&queue), [3, 0, 1, 0]);
    let _held = [("a", 5), ("b", 5), ("unseen", 1)].map(|(value, attempt)| expect(&workers, value, attempt));
}

/// Set in a copy of this program, to the store that it works on.
const STORE: &str = "TEST_WORKERS_STORE";

#[test]
fn a_job_that_kills_the_process_becomes_a_dead_letter_and_takes_no_other_with_it() {
    let name = "worker_faults::a_job_that_kills_the_process_becomes_a_dead_letter_and_takes_no_other_with_it";
    if let Some(attempts) = std::env::var_os(STORE) {
        let attempts = attempts.to_str().and_then(|text| text.parse().ok()).expect("a number");
        let node = Strandline::builder("a").config_file("config.toml").open().expect("opened");
        return work_until_killed(&node, attempts);
    }
    for attempts in [1, 4] {
        let host = Host::new();
        let node = host.open(&["a"]);
        open(&node, &config(), &["a", "b", "poison", "c"]);
        node.queue("other", &config()).expect("opened").send(&Record::new("d")).expect("sent");
        node.close().expect("closed");
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command
            .args(["--exact", name])
            .env(STORE, attempts.to_string())
            .current_dir(host.path(""))
            .stdout(Stdio::null());
        let crashes = (0..10).take_while(|_| !command.status().expect("it runs").success()).count();
        assert_eq!(crashes, attempts.max(2));

        let node = host.open(&["a"]);
        let mut results = values(&node.log("results", 0).expect("opened"));
        results.sort();
        assert_eq!(results, ["a", "b", "c", "d"]);
        let letters = open(&node, &config(), &[]).0.dead_letters().read(0, 10, 1 << 20).expect("read");
        assert_eq!(Vec::from_iter(letters.iter().map(text)), ["poison"]);
        assert_eq!(headers(&letters[0])["strandline.attempts"], crashes.to_string());
    }
}

/// Holds all jobs that it can get, so that they are in flight beside the poison.
fn work_until_killed(node: &Strandline, attempts: u32) {
    let queues = ["t", "other"].map(|name| node.queue(name, &config().with_attempts(attempts)).expect("opened"));
    let pools = queues.each_ref().map(|queue| queue.workers("g").expect("a group"));
    let results = node.log("results", 0).expect("opened");
    while queues.iter().any(|queue| counts(queue)[..3] != [0; 3]) {
        let next = |pool: &strandline_embed::Workers| pool.next_timeout(LONG / 200).expect("no error");
        let held = Vec::from_iter(pools.iter().flat_map(|pool| std::iter::from_fn(move || next(pool))));
        if held.iter().any(|job| text(job) == "poison") {
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).expect("sent");
        }
        for job in held {
            let write = output(&results, text(&job));
            job.ack_with(write).expect("stored");
        }
    }
}

#[test]
fn the_next_leader_counts_the_attempt_and_the_old_one_stores_no_outcome() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let queues = nodes.each_ref().map(|node| node.queue("t", &config()).expect("opened"));
    let results = nodes.each_ref().map(|node| node.log("results", 0).expect("created"));
    let logs = [0, 1].map(|node| [queues[node].logs(), vec![results[node].clone()]].concat());
    assign(1, 0, &logs[0], &logs[1]);
    let pools = queues.each_ref().map(|queue| queue.workers("g").expect("a group"));
    for value in ["first", "second", "third"] {
        replicating(&nodes, 0, queues[0].send_async(&Record::new(value)));
    }
    let [first, second, third] = [0, 1, 2].map(|_| replicating(&nodes, 0, pools[0].next_async()));
    expect_none(&pools[1]);
    assert_eq!(kind(queues[1].counts("g")), Some(ErrorKind::NotLeader));

    // A new epoch of the same leader ends no lease.
    nodes[0].become_leader_of(&Vec::from_iter(logs[0].iter().map(|log| (log, 2, &[1][..])))).expect("promoted");
    logs[1].iter().for_each(|log| log.become_replica(2, 0).expect("demoted"));
    replicating(&nodes, 0, second.ack_with_async(output(&results[0], "second")));

    assign(3, 1, &logs[1], &logs[0]);
    let again = replicating(&nodes, 1, pools[1].next_async());
    assert_eq!((text(&again), again.attempt()), ("first", 2));
    let late = [kind(third.extend(DAY)), kind(third.ack()), kind(first.ack_with(output(&results[0], "late")))];
    assert_eq!(late, [Some(ErrorKind::NotLeader); 3]);
    replicating(&nodes, 1, again.ack_with_async(output(&results[1], "first")));
    assert_eq!(values(&results[1].local()), ["second", "first"]);
}

#[test]
fn a_former_leader_does_not_report_a_parked_job_that_the_next_one_has_finished() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let queues = nodes.each_ref().map(|node| node.queue("t", &config()).expect("opened"));
    let logs = queues.each_ref().map(|queue| queue.logs());
    assign(1, 0, &logs[0], &logs[1]);
    let pools = queues.each_ref().map(|queue| queue.workers("g").expect("a group"));
    for value in ["parked", "done"] {
        replicating(&nodes, 0, queues[0].send_async(&Record::new(value)));
    }
    let [parked, done] = [0, 1].map(|_| replicating(&nodes, 0, pools[0].next_async()));
    replicating(&nodes, 0, parked.retry_async("later"));
    replicating(&nodes, 0, done.ack_async());
    // The commit passes the first job once that is parked.
    until(|| replicating(&nodes, 0, nodes[0].committed_async("g", &logs[0][0])) == Some(2));
    replicating(&nodes, 0, queues[0].send_async(&Record::new("next")));

    assign(2, 1, &logs[1], &logs[0]);
    let mut values = Vec::new();
    for _ in 0..2 {
        let job = replicating(&nodes, 1, pools[1].next_async());
        values.push(text(&job).to_owned());
        replicating(&nodes, 1, job.ack_async());
    }
    assert_eq!(values, ["parked", "next"]);
    expect_none(&pools[0]);
}

#[test]
fn workers_drain_a_queue_that_fills_the_disk() {
    let Some(drive) = Mounted::in_memory(256) else { return };
    let node = Strandline::builder(drive.root()).open().expect("opened");
    let results = node.log("results", 0).expect("created");
    let queue = node.queue("t", &config().with_send_timeout(std::time::Duration::ZERO)).expect("opened");
    let record = vec![7; 256 << 10];
    let mut sent = 0;
    // A refusal can be temporary while the disk fills up.
    until(|| {
        sent += std::iter::from_fn(|| queue.send(&Record::new(&record)).ok()).count();
        kind(results.append(&record)) == Some(ErrorKind::Full)
    });

    let workers = queue.workers("g").expect("a group");
    take(&workers).retry_after(DAY, "later").expect("stored");
    take(&workers).reject("never").expect("stored");
    for _ in 2..sent {
        take(&workers).ack_with(output(&results, "done")).expect("its job pays for it");
    }
    until(|| counts(&queue) == [0, 0, 1, 1] && queue.send(&Record::new(&record)).is_ok());
}

#[test]
fn a_missing_drive_holds_up_only_its_own_partition() {
    let host = Host::new();
    let node = host.open(ALL);
    let (queue, _) = open(&node, &config().with_partitions(3), &["0", "1", "2"]);
    let drive_of = |topic: &str, partition| {
        let root = node.with_drive_of(topic, partition, |store, _| store.config().root.clone()).expect("placed");
        *ALL.iter().find(|name| host.path(name) == root).expect("one of them")
    };
    let needed = [drive_of("strandline:jobs:t", 0), drive_of("t.dead", 0)];
    let absent = (0..3).find(|partition| !needed.contains(&drive_of("t", *partition))).expect("a third drive");
    let drive = drive_of("t", absent);
    drop(queue);
    node.close().expect("closed");

    host.unmount(drive);
    let node = host.open(ALL);
    let (queue, workers) = open(&node, &config().with_partitions(3), &["3", "4", "5"]);
    for _ in 0..5 {
        let job = take(&workers);
        assert_ne!(job.partition(), absent);
        job.ack().expect("stored");
    }
    assert_eq!(kind(queue.counts("g")), Some(ErrorKind::Unavailable));
    host.mount(drive);
    until(|| is_online(&node));
    expect(&workers, &absent.to_string(), 1).ack().expect("stored");
}

#[test]
fn the_workers_continue_once_the_group_commits_past_a_corrupt_batch() {
    let host = Host::new();
    let node = host.open(&["a"]);
    open(&node, &config(), &["first", "damaged record", "last"]);
    node.close().expect("closed");
    corrupt(&host, b"damaged record");
    let (_, workers) = open(&host.open(&["a"]), &config(), &[]);
    expect(&workers, "first", 1).ack().expect("stored");
    assert_eq!(kind(workers.next()), Some(ErrorKind::Corrupt));
    host.succeed("a", &["group", "reset", "g", "--topic", "t", "--to", "2", "--yes"]);
    until(|| workers.next_timeout(LONG).is_ok_and(|job| job.is_some_and(|job| text(&job) == "last")));
}
