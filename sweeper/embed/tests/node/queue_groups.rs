//! A queue's groups belong to its topic, whatever happens to roles, copies and drives.

use crate::common::until;
use crate::host::{ALL, Host, has_problem, is_online};
use crate::queues::{fill, queue, starts};
use crate::replication::{assign, catch_up, exchange, poll, replicating};
use strandline::pending::block_on;
use strandline_embed::{Cleanup, ErrorKind, Log, Policy, Strandline};

const DRIVES: [&[&str]; 2] = [&["a"], ALL];

fn create(node: &Strandline, partitions: u32, groups: &[&str]) -> Vec<Log> {
    node.create_queue("t", partitions, &Policy::default(), groups).expect("created")
}

fn groups(node: &Strandline) -> Vec<String> {
    node.consumer_groups().expect("listed").into_keys().collect()
}

fn drive_of(node: &Strandline, partition: u32) -> &'static str {
    let root = node.with_drive_of("t", partition, |store, _| store.config().root.clone()).expect("online");
    ALL.iter().find(|drive| root.ends_with(drive)).expect("a drive")
}

/// Fills a leader's partition, lets `busy` read it, and returns its start after the replica has confirmed that.
fn start_after_reading(nodes: &[Strandline], leader: usize, log: &Log) -> u64 {
    let logs = std::slice::from_ref(log);
    fill(log);
    replicating(nodes, leader, nodes[leader].commit_async("busy", log, log.engine().latest().0));
    for _ in 0..2 {
        starts(&nodes[leader], logs);
        catch_up(nodes, leader, logs);
    }
    starts(&nodes[leader], logs)[0]
}

#[test]
fn a_group_that_is_declared_before_the_roles_holds_on_any_leader() {
    for (declaring, leader) in [(0..2, 0), (1..2, 1), (0..2, 1)] {
        let hosts = [Host::new(), Host::new()];
        let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let logs = nodes.each_ref().map(|node| create(node, 1, &["busy"]));
        assign(1, 0, &logs[0], &logs[1]);
        catch_up(&nodes, 0, &logs[0]);
        for node in nodes {
            node.close().expect("closed");
        }

        let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let logs =
            [0, 1].map(|node| create(&nodes[node], 1, &["busy", "new"][..1 + usize::from(declaring.contains(&node))]));
        // A leader that does not know the group yet must not make its replica forget it.
        assign(1, 0, &logs[0], &logs[1]);
        catch_up(&nodes, 0, &logs[0]);
        assign(2, leader as u64, &logs[leader], &logs[1 - leader]);
        assert_eq!(start_after_reading(&nodes, leader, &logs[leader][0]), 0);
    }
}

#[test]
fn a_leader_passes_its_groups_and_their_removal_on_to_its_replicas() {
    for drives in DRIVES {
        let hosts = [Host::new(), Host::new()];
        let nodes = hosts.each_ref().map(|host| host.open(drives));
        let logs = [create(&nodes[0], 1, &["busy", "early", "both"]), create(&nodes[1], 1, &["both"])];
        assign(1, 0, &logs[0], &logs[1]);
        catch_up(&nodes, 0, &logs[0]);
        replicating(&nodes, 0, nodes[0].register_consumer_group_async("late", "t"));
        assert_eq!(groups(&nodes[1]), ["both", "busy", "early", "late"]);
        assert_eq!(nodes[1].unregister_consumer_group("both", "t").expect_err("refused").kind(), ErrorKind::NotLeader);
        replicating(&nodes, 0, nodes[0].unregister_consumer_group_async("both", "t"));
        replicating(&nodes, 0, nodes[0].delete_consumer_group_async("late"));
        assert_eq!(nodes.each_ref().map(groups), [["busy", "early"]; 2]);

        assign(2, 1, &logs[1], &logs[0]);
        assert_eq!(start_after_reading(&nodes, 1, &logs[1][0]), 0);
        replicating(&nodes, 1, nodes[1].unregister_consumer_group_async("early", "t"));
        assert_eq!(nodes.each_ref().map(groups), [["busy"]; 2]);
        assert_eq!(start_after_reading(&nodes, 1, &logs[1][0]), 12);
    }
}

#[test]
fn a_leader_that_never_knew_a_group_does_not_remove_it() {
    for has_committed in [false, true] {
        let hosts = [Host::new(), Host::new(), Host::new()];
        let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let logs = nodes.each_ref().map(|node| create(node, 1, &["busy"]).remove(0));
        let lead = |epoch, leader: usize| {
            let replicas = Vec::from_iter((0..3).filter(|node| *node != leader as u64));
            logs[leader].become_leader(epoch, &replicas).expect("promoted");
            for node in replicas {
                logs[node as usize].become_replica(epoch, leader as u64).expect("demoted");
            }
        };
        let fetch = |leader, replica| (0..4).for_each(|_| assert!(exchange(&nodes, leader, replica).is_empty()));
        lead(1, 0);
        fill(&logs[0]);
        fetch(0, 1);
        fetch(0, 2);
        create(&nodes[0], 1, &["new"]);
        fetch(0, 1);
        if has_committed {
            let mut commit = std::pin::pin!(nodes[0].commit_async("new", &logs[0], 1));
            until(|| {
                poll(commit.as_mut()).is_none()
                    && nodes[0].committed("new", &logs[0].local()).is_ok_and(|at| at.is_some())
            });
            fetch(0, 1);
        }
        lead(2, 2);
        fetch(2, 0);
        fetch(2, 1);
        assert_eq!([groups(&nodes[0]), groups(&nodes[1])], [["busy", "new"]; 2]);
    }
}

#[test]
fn a_replica_that_was_down_learns_of_a_removal() {
    let hosts = [Host::new(), Host::new()];
    let [leader, replica] = hosts.each_ref().map(|host| host.open(&["a"]));
    let nodes = [leader.clone(), replica];
    let logs = nodes.each_ref().map(|node| create(node, 1, &["busy", "idle", "kept"]));
    assign(1, 0, &logs[0], &logs[1]);
    replicating(&nodes, 0, leader.commit_async("busy", &logs[0][0], 0));
    nodes[1].clone().close().expect("closed");
    logs[0][0].become_leader(1, &[]).expect("evicted");
    for group in ["busy", "idle"] {
        leader.unregister_consumer_group(group, "t").expect("removed");
    }
    let nodes = [leader, hosts[1].open(&["a"])];
    assign(1, 0, &logs[0], &create(&nodes[1], 1, &[]));
    catch_up(&nodes, 0, &logs[0]);
    assert_eq!(groups(&nodes[1]), ["kept"]);
}

#[test]
fn a_group_outlasts_the_only_copy_that_had_its_offset() {
    for has_committed in [false, true] {
        let hosts = [Host::new(), Host::new()];
        let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let first = nodes.each_ref().map(|node| node.create_topic("t", 1, &queue()).expect("created"));
        assign(1, 0, &first[0], &first[1]);
        if has_committed {
            replicating(&nodes, 0, nodes[0].commit_async("idle", &first[0][0], 0));
        } else {
            replicating(&nodes, 0, nodes[0].register_consumer_group_async("idle", "t"));
        }
        let logs = nodes.each_ref().map(|node| node.create_topic("t", 2, &queue()).expect("grown"));
        assign(1, 1, &logs[1][1..], &logs[0][1..]);
        logs[0][0].become_leader(1, &[]).expect("evicted");
        logs[1][0].drop_replica().expect("dropped");
        assert_eq!(start_after_reading(&nodes, 1, &logs[1][1]), 0);
    }
}

#[test]
fn a_missing_drive_holds_only_its_own_partitions() {
    let host = Host::new();
    let node = host.open(ALL);
    let logs = create(&node, 3, &["busy"]);
    logs.iter().for_each(fill);
    node.commit("hidden", &logs[2], 0).expect("committed");
    let missing = drive_of(&node, 2);
    node.close().expect("closed");
    host.unmount(missing);

    let node = host.open(ALL);
    assert!(!is_online(&node));
    let logs = create(&node, 3, &["busy", "new"]);
    for (group, start) in [("busy", 0), ("new", 0), ("hidden", 6)] {
        node.commit(group, &logs[0], 6).expect("committed");
        assert_eq!(starts(&node, &logs[..2]), [start, 0], "after {group}");
    }
    host.mount(missing);
    until(|| is_online(&node));
    for group in ["busy", "hidden"] {
        until(|| node.commit(group, &logs[2], 6).is_ok());
    }
    assert_eq!(starts(&node, &logs), [6, 0, 0]);
}

#[test]
fn a_topic_that_becomes_a_queue_without_one_drive_waits_for_the_groups_on_that_drive() {
    let host = Host::new();
    let node = host.open(ALL);
    let logs = node.create_topic("t", 3, &Policy::default()).expect("created");
    fill(&logs[0]);
    node.commit("hidden", &logs[2], 0).expect("committed");
    let missing = drive_of(&node, 2);
    node.close().expect("closed");
    host.unmount(missing);

    let node = host.open(ALL);
    node.set_policy("t", &queue()).expect("set");
    let logs = create(&node, 3, &["busy"]);
    node.commit("busy", &logs[0], 6).expect("committed");
    assert_eq!(starts(&node, &logs[..1]), [0]);
}

#[test]
fn declaring_waits_for_no_replica() {
    let host = Host::new();
    let node = host.open(&["a"]);
    create(&node, 1, &["busy"])[0].become_leader(1, &[1]).expect("promoted");
    let policy = Policy::default();
    let names = ["a", "b", "c", "d", "e"].map(|name| [name]);
    let calls = names.iter().map(|groups| node.create_queue_async("t", 1, &policy, groups));
    for created in block_on(futures_util::future::join_all(calls)) {
        assert_eq!(created.expect("declared").len(), 1);
    }
    assert_eq!(groups(&node), ["a", "b", "busy", "c", "d", "e"]);
}

#[test]
fn a_new_topic_inherits_no_group_and_listings_show_no_marker() {
    for drives in DRIVES {
        let host = Host::new();
        let node = host.open(drives);
        let long = "é".repeat(512);
        let logs = create(&node, 2, &["", "declared", &long]);
        node.commit("committed", &logs[1], 0).expect("committed");
        node.close().expect("closed");
        let node = host.open(drives);
        assert_eq!(groups(&node), ["", "committed", "declared", &long]);
        assert!(!host.succeed("a", &["policy", "list"]).contains("strandline."));
        assert!(host.succeed("a", &["group", "list"]).contains("declared"));
        host.succeed("a", &["group", "delete", "declared", "--yes"]);
        assert_eq!(groups(&node).len(), 3);

        node.delete_topic("t").expect("deleted");
        let logs = node.create_topic("t", 1, &queue()).expect("created");
        fill(&logs[0]);
        node.commit("busy", &logs[0], 6).expect("committed");
        assert_eq!((groups(&node), starts(&node, &logs)), (vec!["busy".to_owned()], vec![6]));
    }
}

#[test]
fn a_backup_has_the_groups() {
    let host = Host::new();
    let node = host.open(&["a"]);
    fill(&create(&node, 1, &["busy", "idle"])[0]);
    let backup = host.back_up("a", &[]);
    host.succeed("gone", &["restore", &backup, "--to", &host.text("b")]);
    assert_eq!(groups(&host.open(&["b"])), ["busy", "idle"]);
}

#[test]
fn a_group_that_has_only_registered_has_a_lag() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = create(&node, 2, &["idle"]);
    fill(&logs[1]);
    let lags =
        Vec::from_iter(node.consumer_lag().expect("open").into_iter().map(|of| (of.group, of.partition, of.lag)));
    assert_eq!(lags, [("idle".to_owned(), 0, 0), ("idle".to_owned(), 1, 6)]);
}

#[test]
fn what_a_limit_deletes_unread_is_counted() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = node.create_queue("t", 1, &Policy::default().with_max_bytes(100_000), &["workers"]).expect("created");
    for _ in 0..30 {
        logs[0].append([0; 10_000]).expect("stored");
    }
    logs[0].engine().seal().wait().expect("sealed");
    let lost = starts(&node, &logs)[0];
    assert!(lost > 0 && has_problem(&node, "consumers"));
    let metrics = node.metrics().expect("open");
    assert!(metrics.contains(&format!("strandline_consumer_expired_offsets_total {lost}\n")), "{metrics}");
}

#[test]
fn a_policy_that_ends_a_queue_by_omission_is_a_problem() {
    let host = Host::new();
    let node = host.open(&["a"]);
    node.create_queue("t", 1, &Policy::default().with_backlog_max_bytes(1 << 20), &["workers"]).expect("created");
    let omits = Policy::default().with_backlog_max_bytes(2 << 20);
    node.set_policy("t", &omits).expect_err("even an empty queue is in use");
    node.force_policy("t", &omits).expect("set");
    assert!(has_problem(&node, "queue_ended"));
    node.update_policy("t", |policy| policy.with_expires_consumed(true)).expect("set");
    node.update_policy("t", |policy| policy.with_backlog_max_bytes(3 << 20).without_max_age()).expect("set");
    assert_eq!(node.policy("t").expect("known"), queue().with_backlog_max_bytes(3 << 20).without_max_age());
    assert!(!has_problem(&node, "queue_ended"));
    node.set_policy("t", &Policy::default().with_expires_consumed(false)).expect("set");
    assert!(!has_problem(&node, "queue_ended"));
}

#[test]
fn compacting_a_queue_is_a_problem() {
    let host = Host::new();
    let node = host.open(&["a"]);
    create(&node, 1, &["workers"]);
    node.update_policy("t", |policy| policy.with_cleanup(Cleanup::Compact)).expect("set");
    assert!(has_problem(&node, "queue_compacted"));
    node.update_policy("t", |policy| policy.with_expires_consumed(false)).expect("set");
    assert!(!has_problem(&node, "queue_compacted"));
}

#[test]
fn a_full_queue_is_a_problem_whatever_its_record_sizes_and_without_a_group() {
    for groups in [&["workers"][..], &[]] {
        let host = Host::new();
        let node = host.open(&["a"]);
        let limit = Policy::default().with_backlog_max_bytes(1 << 20);
        let log = node.create_queue("t", 1, &limit, groups).expect("created").remove(0);
        let mut small = log.batch();
        for _ in 0..4_990 {
            small.push(&strandline_embed::Record::new("x")).expect("it fits");
        }
        log.append_batch(small).expect("stored");
        for group in groups {
            node.commit(group, &log, 4_990).expect("committed");
        }
        assert!(!has_problem(&node, "queue_held"));
        until(|| (0..2_000).any(|_| log.append([0; 1_000]).is_err()));
        assert!(has_problem(&node, "queue_held"));
        let metrics = node.metrics().expect("open");
        let percent =
            metrics.lines().find_map(|line| line.strip_prefix("strandline_queue_backlog_percent{topic=\"t\"} "));
        assert!(percent.is_some_and(|percent| percent.parse::<u64>().expect("a number") >= 75), "{percent:?}");
    }
}

#[test]
fn members_leave_the_limit_on_policies_alone_and_count_towards_that_on_groups() {
    let host = Host::new();
    let builder = Strandline::builder(host.path("a")).config_file(host.path("config.toml"));
    let node = builder.groups_max(1_100).open().expect("opened");
    let names = Vec::from_iter((0..1_100).map(|number| number.to_string()));
    let logs = create(&node, 1, &Vec::from_iter(names.iter().map(String::as_str)));
    node.create_topic("other", 1, &queue()).expect("it gets a policy of its own");
    assert_eq!(node.commit("one more", &logs[0], 0).expect_err("refused").kind(), ErrorKind::Limit);
    assert_eq!(node.register_consumer_group("one more", "t").expect_err("refused").kind(), ErrorKind::Limit);
    node.commit("7", &logs[0], 0).expect("a member commits");
}

#[test]
fn a_store_that_joins_as_a_drive_brings_its_groups() {
    let host = Host::new();
    let joining = host.open(&["b"]);
    create(&joining, 1, &["idle"]);
    joining.close().expect("closed");
    let node = host.open(&["a"]);
    node.create_queue("own", 1, &Policy::default(), &["own"]).expect("created");
    node.add_drive(host.path("b")).expect("added");
    assert_eq!(groups(&node), ["idle", "own"]);
}

/// The golden node has the queue `t` with six records in each of two partitions, which are on two drives. `idle` is
/// declared and has no row, `busy` has committed 6 in partition 0, and `other` has committed 2 in partition 1.
#[test]
fn a_node_of_format_7_opens_with_the_members_of_its_queue() {
    let host = crate::host::unpack("node-7");
    let node = host.open(&ALL[..2]);
    assert_eq!(groups(&node), ["busy", "idle", "other"]);
    let logs = create(&node, 2, &[]);
    node.commit("other", &logs[0], 5).expect("committed");
    assert_eq!(starts(&node, &logs), [0, 0]);
    assert_eq!(crate::host::values(&logs[1]), ["0", "1", "2", "3", "4", "5"]);
    node.unregister_consumer_group("idle", "t").expect("removed");
    assert_eq!(starts(&node, &logs), [5, 0]);
}
