//! Drained segments, retention by consumption and the backlog limit.

use crate::atomic::batch;
use crate::common::until;
use crate::host::{ALL, Host, is_online, values};
use crate::replication::{assign, catch_up, exchange, poll, replicating};
use std::pin::pin;
use strandline_embed::{AtomicWrite, Error, ErrorKind, Log, Policy, Strandline};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::decide::Caps;
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_testkit::mounted::Mounted;

pub(crate) fn queue() -> Policy {
    Policy::default().with_expires_consumed(true)
}

/// Appends two sealed segments of two records, and two more.
pub(crate) fn fill(log: &Log) {
    for offset in 0..6 {
        log.local().append(offset.to_string()).expect("stored");
        if offset == 1 || offset == 3 {
            log.engine().seal().wait().expect("sealed");
        }
    }
}

/// The starts of the logs after a pass on each drive.
pub(crate) fn starts(node: &Strandline, logs: &[Log]) -> Vec<u64> {
    let pass = |store: &strandline::Store, _: &_| {
        Sweep::new(SharedClock::of(store)).pass_in_detail(store, read_of(store), &Limits::default())
    };
    node.with_each_drive(pass).expect("open");
    logs.iter().map(|log| log.offsets().start).collect()
}

fn segments(log: &strandline::Log) -> usize {
    log.stats().wait().expect("listed").segments.len()
}

#[test]
fn a_drained_segment_is_freed_at_most_so_often_and_its_end_and_epoch_survive() {
    let host = Host::new();
    let open = || strandline::Store::open(strandline::Config::new(host.path("a"))).expect("opened");
    let log_of = |store: &strandline::Store| {
        Log::from(store.log(&strandline::Topic::new("t").expect("a name"), Default::default()).expect("opened"))
    };
    let store = open();
    let log = log_of(&store);
    fill(&log);
    log.engine().truncate_to(strandline::Offset(5)).wait().expect("truncated");
    let mut sweep = Sweep::new(SharedClock::of(&store));
    for round in 0..4 {
        log.trim(log.append("x").expect("stored") + 1).expect("trimmed");
        let report = sweep.pass_in_detail(&store, read_of(&store), &Limits::default()).expect("a pass");
        assert_eq!(report.rolled.len(), usize::from(round == 0));
        // A segment that is being shrunk is released afterwards, with those that follow it.
        until(|| segments(log.engine()) == usize::from(round > 0));
    }
    store.close().expect("closed");
    for left in [1, 0] {
        let store = open();
        let log = log_of(&store);
        assert_eq!((log.offsets(), log.engine().history()[1], segments(log.engine())), (9..9, 1, left));
        Sweep::new(SharedClock::of(&store))
            .pass_in_detail(&store, read_of(&store), &Limits::default())
            .expect("a pass");
        until(|| segments(log.engine()) == 0);
    }
}

#[test]
fn a_segment_that_is_unpinned_during_another_operation_is_freed_after_it() {
    let host = Host::new();
    let store = strandline::Store::open(strandline::Config::new(host.path("a"))).expect("opened");
    let log = Log::from(store.log(&strandline::Topic::new("t").expect("a name"), Default::default()).expect("opened"));
    for delay in 0..4 {
        let pin = log.engine().pin(log.engine().earliest()).expect("pinned");
        for _ in 0..8 {
            log.append(vec![7; 500_000]).expect("stored");
        }
        log.engine().seal().wait().expect("sealed");
        log.trim(log.offsets().end).expect("trimmed");
        // Its shrinking would release it too.
        until(|| log.engine().stats().wait().expect("listed").segments[0].file_bytes < 8 << 20);
        let verifying = log.engine().verify(None);
        std::thread::sleep(std::time::Duration::from_micros(300 << delay));
        drop(pin);
        verifying.wait().expect("verified");
        until(|| segments(log.engine()) == 0);
    }
}

#[test]
fn records_expire_once_every_group_of_the_topic_has_committed_past_them() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let logs = node.create_topic("t", 2, &queue()).expect("created");
        for log in &logs {
            fill(log);
        }
        assert_eq!(starts(&node, &logs), [0, 0], "there is no group");
        node.commit("other", &logs[1], 0).expect("committed");
        node.commit("first", &logs[0], 5).expect("committed");
        assert_eq!(starts(&node, &logs), [0, 0], "a group holds what it has not committed");
        node.register_consumer_group("early", "t").expect("registered");
        node.register_consumer_group("first", "t").expect("registered");
        node.delete_consumer_group("other").expect("deleted");
        node.close().expect("closed");

        let node = host.open(drives);
        let logs = node.create_topic("t", 2, &queue()).expect("opened");
        assert_eq!(["early", "first"].map(|group| node.committed(group, &logs[0]).expect("known")), [None, Some(5)]);
        assert_eq!(starts(&node, &logs), [0, 0]);
        let explained = host.succeed("a", &["explain", "t"]);
        assert!(
            explained.contains("consumer group \"early\"") && explained.contains("retention.consumed"),
            "{explained}"
        );
        for (offset, start) in [(3, 3), (100, 3), (6, 5)] {
            node.commit("early", &logs[0], offset).expect("committed");
            assert_eq!(starts(&node, &logs), [start, 0], "after a commit of {offset}");
        }
        node.delete_consumer_group("first").expect("deleted");
        assert_eq!(starts(&node, &logs), [6, 0]);
        until(|| segments(logs[0].engine()) == 0);
        node.set_policy("t", &queue().with_max_bytes(1)).expect("set");
        until(|| logs[1].offsets().start == 4);
    }
}

#[test]
fn the_global_value_spares_tables_pins_and_topics_that_turn_it_off() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let table = node.table("table").expect("created");
    let [inherited, pinned, off] = ["inherited", "pinned", "off"].map(|name| node.log(name, 0).expect("created"));
    host.succeed("a", &["policy", "global", "--set", "retention.consumed=on", "--set", "backlog.max_bytes=1MiB"]);
    assert_ne!(host.cli("a", &["policy", "global", "--set", "retention.consumed=maybe"]).code, 0);
    node.set_policy("off", &Policy::default().with_expires_consumed(false)).expect("set");
    for _ in 0..6 {
        table.put("key", vec![0; 300_000]).expect("stored");
    }
    let logs = [inherited, pinned, off, table.log()];
    for log in &logs[..3] {
        fill(log);
    }
    let _pin = logs[1].engine().pin(strandline::Offset(3)).expect("pinned");
    for log in &logs {
        node.commit("group", log, 6).expect("committed");
    }
    assert_eq!(starts(&node, &logs), [6, 3, 0, 0]);
}

#[test]
fn the_cap_of_a_pass_applies_and_a_dry_run_changes_nothing() {
    use strandline_sweeper::node::{Committed, NewPolicy, Node};
    let host = Host::new();
    let node = Node::open(strandline::Config::new(host.path("a"))).expect("opened");
    let topic = strandline::Topic::new("t").expect("a name");
    let log =
        Log::from(node.ensure_topic(&topic, 1, &NewPolicy::Own(queue().into()), "test").expect("created").remove(0));
    fill(&log);
    strandline::pending::block_on(node.commit("g", &[(log.engine().clone(), Some(Committed::new(5)))]))
        .expect("committed");
    assert!(node.holds_queue("g") && !node.holds_queue("other"));
    let mut sweep = Sweep::new(SharedClock::of(node.store()));
    for (dry_run, start) in [(true, 0), (false, 2), (false, 5)] {
        let limits = Limits { caps: Caps { segments_per_pass: 1, segments_per_log: 1 }, dry_run, ..Limits::default() };
        let report = sweep.pass_in_detail(node.store(), read_of(node.store()), &limits).expect("a pass");
        assert_eq!((report.expired.len(), log.offsets().start), (1, start));
    }
}

#[test]
fn nothing_expires_while_a_drive_of_the_topic_is_away() {
    let host = Host::new();
    let node = host.open(ALL);
    let logs = node.create_topic("t", 3, &queue()).expect("created");
    node.commit("hidden", &logs[2], 0).expect("committed");
    fill(&logs[0]);
    node.commit("group", &logs[0], 6).expect("committed");
    let root = node.with_drive_of("t", 2, |store, _| store.config().root.clone()).expect("online");
    node.close().expect("closed");
    host.unmount(ALL.iter().find(|drive| root.ends_with(drive)).expect("a drive"));
    let node = host.open(ALL);
    assert!(!is_online(&node));
    assert_eq!(starts(&node, &[node.existing_log("t", 0).expect("opened")]), [0]);
}

#[test]
fn only_replicated_commits_count_and_a_replica_ignores_its_backlog_limit() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let leader = nodes[0].create_topic("t", 1, &queue()).expect("created");
    let replica = nodes[1].create_topic("t", 1, &queue().with_backlog_max_bytes(1)).expect("created");
    assign(1, 0, &leader, &replica);
    replicating(&nodes, 0, nodes[0].register_consumer_group_async("group", "t"));
    fill(&leader[0]);
    catch_up(&nodes, 0, &leader);
    assert_eq!(values(&replica[0]).len(), 6);
    let mut commit = pin!(nodes[0].commit_async("group", &leader[0], 5));
    until(|| {
        poll(commit.as_mut()).is_none() && nodes[0].committed("group", &leader[0].local()).expect("known") == Some(5)
    });
    assert_eq!(starts(&nodes[0], &leader), [0]);
    until(|| exchange(&nodes, 0, 1).is_empty() && replica[0].offsets() == (5..6));
    assert_eq!(nodes[1].committed("group", &replica[0].local()).expect("known"), Some(5));
}

#[test]
fn a_full_backlog_refuses_appends_until_records_are_consumed() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let policy = queue().with_backlog_max_bytes(100_000);
    let log = node.create_topic("t", 1, &policy).expect("created").remove(0);
    let record = "x".repeat(10_000);
    let error = (0..100).find_map(|_| log.append(&record).err()).expect("refused");
    assert!(
        matches!(error, Error::BacklogFull(_))
            && error.is_retryable()
            && error.to_string().contains("backlog.max_bytes"),
        "{error}"
    );
    assert_eq!(log.offsets(), 0..10);
    assert_eq!(Vec::from_iter(node.problems().expect("open").iter().map(|problem| problem.code)), ["queue_held"]);
    node.close().expect("closed");

    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("opened");
    let other = node.log("other", 0).expect("created");
    let mut write = AtomicWrite::default();
    write.append(&other, batch(&other, "part"));
    for _ in 0..20 {
        write.append(&log, batch(&log, &record));
    }
    assert_eq!(node.write(write.clone()).expect_err("refused").kind(), ErrorKind::BacklogFull);
    assert_eq!(other.offsets(), 0..0);
    node.commit("group", &log, 7).expect("committed");
    until(|| log.offsets().start == 7);
    assert!((30_000..36_000).contains(&log.readable_bytes().expect("measured")));
    node.write(write).expect("no part is refused");
    assert_eq!(log.append("x").expect_err("refused").kind(), ErrorKind::BacklogFull);
    node.set_policy("t", &queue()).expect("set");
    assert_eq!(log.append("x").expect("stored"), 30);
}

#[test]
fn a_few_unconsumed_records_do_not_keep_a_disk_full() {
    let Some(drive) = Mounted::in_memory(256) else { return };
    let node = Strandline::builder(drive.root()).open().expect("opened");
    let logs = node.create_topic("t", 32, &queue()).expect("created");
    node.register_consumer_group("group", "t").expect("registered");
    let record = vec![7; 256 << 10];
    logs.iter().cycle().find_map(|log| log.append(&record).err()).expect("full");
    for log in &logs {
        node.commit("group", log, log.offsets().end - 1).expect("committed");
    }
    until(|| logs[0].append(&record).is_ok());
    for log in &logs {
        assert_eq!(log.read(log.offsets().end - 1, 1, 1 << 20).expect("read")[0].value(), Some(&record[..]));
    }
}

#[test]
fn consumers_empty_a_full_disk() {
    let Some(drive) = Mounted::in_memory(256) else { return };
    let node = Strandline::builder(drive.root()).open().expect("opened");
    let logs = node.create_topic("t", 16, &queue()).expect("created");
    let record = vec![7; 256 << 10];
    for round in 0..3 {
        until(|| logs[0].append(&record).is_ok());
        let error = logs.iter().cycle().find_map(|log| log.append(&record).err()).expect("full");
        assert_eq!(error.kind(), ErrorKind::Full, "{error}");
        if round == 0 {
            // A drive's very first commit creates the log of the offsets, and may have to be repeated.
            until(|| node.commit("group", &logs[0], 0).is_ok());
        }
        for log in &logs {
            if round == 1 {
                log.trim(log.offsets().end).expect("trimmed");
            } else {
                node.commit("group", log, log.offsets().end).expect("committed");
            }
        }
        until(|| node.with(|store, _| store.pressure().stage == strandline::Stage::Calm).expect("open"));
    }
}

#[test]
fn a_queue_is_shown_as_one_and_its_idle_groups_do_not_expire() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let logs = node.create_topic("t", 3, &queue()).expect("created");
        node.commit("idle", &logs[2], 0).expect("committed");
        let shown = host.succeed("a", &["policy", "get", "t"]);
        assert!(shown.lines().any(|line| line.contains("retention.consumed") && line.contains("true")), "{shown}");
        node.close().expect("closed");
        let options = strandline::Config::new(host.path("a"));
        let node = strandline_sweeper::node::Node::open(options).expect("opened");
        assert!(node.holds_queue("idle"));
        let delete = strandline::PolicyChange::Delete { name: "topic:t".to_owned(), forced: true };
        node.change_policy(delete, strandline_sweeper::node::Consent::NamedFields, "test").expect("deleted");
        assert!(node.holds_queue("idle"), "an undefined policy may be that of a queue");
    }
}

#[test]
fn a_queue_is_created_with_its_groups_and_bad_input_creates_nothing() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let plain = Policy::default();
        let compacted = Policy::default().with_cleanup(strandline::Cleanup::Compact);
        node.log("plain", 0).expect("created");
        for (topic, policy, group) in [("t", &compacted, "g"), ("t", &plain, "\0strandline:x"), ("plain", &plain, "g")]
        {
            assert_eq!(node.create_queue(topic, 2, policy, &[group]).expect_err("refused").kind(), ErrorKind::Invalid);
            assert_eq!(Vec::from_iter(node.topics().expect("listed")), [("plain".to_owned(), vec![0])]);
        }
        let logs = node.create_queue("t", 2, &plain, &["fast", "slow", "slow"]).expect("created");
        fill(&logs[0]);
        node.commit("fast", &logs[0], 5).expect("committed");
        for topic in ["t", "u"] {
            node.create_queue(topic, 2, &plain, &["fast", "slow"]).expect("opened");
        }
        assert_eq!(starts(&node, &logs), [0, 0]);
        node.unregister_consumer_group("slow", "t").expect("removed");
        assert_eq!(starts(&node, &logs), [5, 0]);
        let groups = node.consumer_groups().expect("listed");
        assert_eq!(groups["fast"], ["t", "u"]);
        assert_eq!(groups["slow"], ["u"]);
        assert_eq!(node.unregister_consumer_group("slow", "v").expect_err("refused").kind(), ErrorKind::NotFound);
    }
}

#[test]
fn new_topics_leave_room_for_promotions_and_workers() {
    let Some(drive) = Mounted::in_memory(200) else { return };
    let node = Strandline::builder(drive.root()).open().expect("opened");
    let jobs = node.create_queue("jobs", 1, &Policy::default(), &["group"]).expect("created").remove(0);
    let replicas = node.create_topic("copied", 50, &Policy::default()).expect("created");
    replicas.iter().for_each(|log| log.become_replica(1, 1).expect("a replica"));
    let record = vec![7; 256 << 10];
    while jobs.append(&record).is_ok() {}
    let mut number = 0;
    for (name_bytes, partitions) in [(200, 500), (200, 20), (200, 1), (1, 1)] {
        let create = |_| {
            number += 1;
            node.create_queue(&format!("{number:0name_bytes$}"), partitions, &Policy::default(), &["group"]).err()
        };
        assert_eq!((0..100).find_map(create).expect("refused").kind(), ErrorKind::Full);
    }
    node.become_leader_of(&Vec::from_iter(replicas.iter().map(|log| (log, 2, &[][..])))).expect("promoted");
    let mut write = AtomicWrite::default();
    write.append(&jobs, batch(&jobs, "again")).commit("group", &jobs, 2);
    node.write(write).expect("it consumes more than it adds");
}
