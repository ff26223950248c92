//! What keeps records from retention: a queue's groups, and a partition's leader.

use crate::common::until;
use crate::host::{ALL, Host, has_problem};
use crate::queues::{fill, queue, starts};
use crate::replication::{assign, catch_up, compact, exchange, poll, replicating};
use std::os::unix::fs::FileExt;
use std::pin::pin;
use strandline::Offset;
use strandline_embed::{Log, Policy, Strandline};

const LOST: &str = "strandline:lost-offsets";
const DRIVES: [&[&str]; 2] = [&["a"], ALL];

fn open(node: &Strandline, policy: &Policy) -> Vec<Log> {
    node.create_topic("t", 1, policy).expect("opened")
}

/// Damages the only row of the group `slow`, and returns its drive.
fn damage_offsets(host: &Host, drives: &[&'static str]) -> &'static str {
    let node = host.open(drives);
    let logs = open(&node, &queue());
    fill(&logs[0]);
    node.commit("slow", &logs[0], 0).expect("committed");
    node.commit("fast", &logs[0], 6).expect("committed");
    let root = node.with_drive_of("t", 0, |store, _| store.config().root.clone()).expect("online");
    node.close().expect("closed");
    let path = root.join("__consumer_offsets-r0-s0/data.0");
    let at = std::fs::read(&path).expect("read").windows(4).position(|bytes| bytes == b"slow").expect("stored");
    let file = std::fs::File::options().write(true).open(path).expect("opened");
    file.write_all_at(b"X", at as u64).expect("written");
    file.sync_all().expect("synced");
    drives.iter().find(|drive| root.ends_with(drive)).expect("a drive")
}

#[test]
fn a_queue_that_has_lost_offsets_holds_until_an_operator_releases_it() {
    for drives in DRIVES {
        for remedy in ["offline repair", "repair", "deletion"] {
            let host = Host::new();
            let drive = damage_offsets(&host, drives);
            let running = (remedy != "offline repair").then(|| host.open(drives));
            if remedy == "deletion" {
                host.succeed("a", &["topic", "delete", "__consumer_offsets", "--yes"]);
            } else {
                host.succeed(if running.is_some() { "a" } else { drive }, &["repair", "--apply", "--all-drives"]);
            }
            let node = running.unwrap_or_else(|| host.open(drives));
            let logs = open(&node, &queue());
            node.commit("fast", &logs[0], 6).expect("committed");
            assert_eq!(starts(&node, &logs), [0], "{remedy}");
            until(|| node.problems().expect("open").iter().any(|problem| problem.message.contains(LOST)));
            node.close().expect("closed");

            let node = host.open(drives);
            let logs = open(&node, &queue());
            assert_eq!(starts(&node, &logs), [0], "{remedy}");
            node.commit("slow", &logs[0], 3).expect("committed");
            host.succeed("a", &["group", "delete", LOST, "--yes"]);
            assert_eq!(starts(&node, &logs), [3], "{remedy}");
            assert!(!has_problem(&node, "offsets_lost"));
        }
    }
}

#[test]
fn a_replica_gets_the_hold_with_the_first_offsets_after_a_loss() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let [leader, replica] = nodes.each_ref().map(|node| open(node, &queue()));
    assign(1, 0, &leader, &replica);
    fill(&leader[0]);
    let lose_offsets = |store: &strandline::Store, _: &_| {
        // The leader adds its own hold only when passes run again.
        store.set_passes_suspended(true);
        store.policies().define(LOST, strandline::Fields::new(), "test")
    };
    nodes[0].with_drive_of("t", 0, lose_offsets).expect("online").expect("defined");
    replicating(&nodes, 0, nodes[0].commit_async("fast", &leader[0], 6));
    assert!(nodes[1].consumer_groups().expect("listed").contains_key(LOST));
}

#[test]
fn a_registration_holds_while_it_waits_for_the_replicas() {
    for drives in DRIVES {
        let hosts = [Host::new(), Host::new()];
        let nodes = hosts.each_ref().map(|host| host.open(drives));
        let [leader, replica] = nodes.each_ref().map(|node| open(node, &queue()));
        assign(1, 0, &leader, &replica);
        fill(&leader[0]);
        let pin = leader[0].engine().pin(Offset(0)).expect("pinned");
        replicating(&nodes, 0, nodes[0].commit_async("fast", &leader[0], 6));
        // The replica confirms the commit to a pass, which only the pin keeps from acting.
        for _ in 0..2 {
            assert_eq!(starts(&nodes[0], &leader), [0]);
            catch_up(&nodes, 0, &leader);
        }
        let mut registration = pin!(nodes[0].register_consumer_group_async("late", "t"));
        until(|| {
            poll(registration.as_mut()).is_none() && nodes[0].consumer_groups().expect("listed").contains_key("late")
        });
        drop(pin);
        assert_eq!(starts(&nodes[0], &leader), [0]);
        replicating(&nodes, 0, registration);
        assert_eq!(starts(&nodes[0], &leader), [0]);
    }
}

#[test]
fn a_commit_of_records_that_were_read_and_then_truncated_releases_none_of_their_successors() {
    for drives in DRIVES {
        for (iterates, continues_at) in [(false, None), (false, Some(6)), (false, Some(4)), (true, None)] {
            let host = Host::new();
            let node = host.open(drives);
            let logs = open(&node, &queue());
            let log = &logs[0];
            fill(log);
            let count = if iterates { log.records(0).count() } else { log.read(0, 10, 1 << 20).expect("read").len() };
            let mut position = count as u64;
            log.engine().truncate_to(Offset(2)).wait().expect("truncated");
            fill(log);
            if let Some(from) = continues_at {
                position = from + log.read(from, 10, 1 << 20).expect("read").len() as u64;
            }
            node.commit("group", log, position).expect("committed");
            assert_eq!(starts(&node, &logs), [2]);
            assert_eq!(log.read(2, 1, 1 << 20).expect("read").len(), 1);
            node.commit("group", log, 3).expect("committed");
            assert_eq!(starts(&node, &logs), [3]);
            assert_eq!(log.records(3).count(), 5);
            node.commit("group", log, 6).expect("committed");
            assert_eq!(starts(&node, &logs), [6]);
        }
    }
}

#[test]
fn a_replica_that_has_missed_a_policy_deletes_only_what_its_leader_has() {
    for drives in DRIVES {
        let hosts = [Host::new(), Host::new()];
        let mut nodes = hosts.each_ref().map(|host| host.open(drives));
        let tight = Policy::default().with_max_bytes(1);
        let leader = open(&nodes[0], &Policy::default());
        assign(1, 0, &leader, &open(&nodes[1], &tight));
        fill(&leader[0]);
        catch_up(&nodes, 0, &leader);
        open(&nodes[1], &tight)[0].engine().seal().wait().expect("sealed");
        nodes[1].clone().close().expect("closed");
        hosts[1].succeed("a", &["sweep", "--once", "--all-drives"]);

        nodes[1] = hosts[1].open(drives);
        let replica = open(&nodes[1], &tight);
        assert_eq!(starts(&nodes[1], &replica), [0], "before it has its role");
        replica[0].become_replica(1, 0).expect("demoted");
        until(|| exchange(&nodes, 0, 1).is_empty() && has_problem(&nodes[1], "replica_policy"));
        assert_eq!(starts(&nodes[1], &replica), [0]);
        assert!(hosts[1].cli("a", &["explain", "t"]).out.contains("its leader"));
        let oldest = replica[0].engine().stats().wait().expect("listed").segments.remove(0);
        replica[0].engine().expire_segment(oldest.seq, oldest.end).wait().expect_err("the engine refuses too");

        nodes[0].set_policy("t", &tight).expect("set");
        until(|| exchange(&nodes, 0, 1).is_empty() && !has_problem(&nodes[1], "replica_policy"));
        until(|| exchange(&nodes, 0, 1).is_empty() && replica[0].offsets() == (4..6));
    }
}

#[test]
fn a_leader_that_may_have_a_successor_deletes_nothing() {
    let hosts = [Host::new(), Host::new()];
    let mut nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let [leader, replica] = nodes.each_ref().map(|node| open(node, &Policy::default()));
    assign(1, 0, &leader, &replica);
    fill(&leader[0]);
    catch_up(&nodes, 0, &leader);
    nodes[0].clone().close().expect("closed");
    nodes[0] = hosts[0].open(&["a"]);
    let leader = open(&nodes[0], &Policy::default());
    nodes[0].set_policy("t", &Policy::default().with_max_bytes(1)).expect("set");
    assert_eq!(starts(&nodes[0], &leader), [0], "before it has its role");
    leader[0].become_leader(1, &[1]).expect("promoted");
    assert_eq!(starts(&nodes[0], &leader), [0], "before its replica has reported");
    assert!(has_problem(&nodes[0], "retention"));
    until(|| exchange(&nodes, 0, 1).is_empty() && starts(&nodes[0], &leader) == [4]);
}

#[test]
fn a_replica_does_not_compact_what_its_leader_keeps() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let compacted = Policy::default().with_cleanup(strandline::Cleanup::Compact);
    let leader = open(&nodes[0], &Policy::default());
    let replica = open(&nodes[1], &compacted);
    assign(1, 0, &leader, &replica);
    let record = strandline_embed::Record { key: Some(b"key"), value: Some(b"value"), ..Default::default() };
    for _ in 0..3 {
        leader[0].local().submit(&record).expect("queued").wait().expect("stored");
    }
    catch_up(&nodes, 0, &leader);
    compact(&nodes[1], &replica[0]).expect("passed");
    assert_eq!(replica[0].local().records(0).count(), 3);
    nodes[0].set_policy("t", &compacted).expect("set");
    until(|| exchange(&nodes, 0, 1).is_empty() && !has_problem(&nodes[1], "replica_policy"));
    compact(&nodes[1], &replica[0]).expect("passed");
    until(|| replica[0].local().records(0).count() == 1);
}

#[test]
fn a_replica_does_not_compact_batches_whose_receipts_are_unsaved() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let [leader, replica] = nodes.each_ref().map(|node| open(node, &Policy::default()));
    assign(1, 0, &leader, &replica);
    let keep_from = |from| nodes[0].node().expect("open").keep_from(leader[0].engine(), from);
    keep_from(Some(Offset(0)));
    let record = strandline_embed::Record { key: Some(b"key"), value: Some(b"value"), ..Default::default() };
    for _ in 0..3 {
        leader[0].local().submit(&record).expect("queued").wait().expect("stored");
    }
    for node in &nodes {
        node.set_policy("t", &Policy::default().with_cleanup(strandline::Cleanup::Compact)).expect("set");
    }
    let records_after_a_pass = || {
        assert!(exchange(&nodes, 0, 1).is_empty());
        compact(&nodes[1], &replica[0]).expect("passed");
        replica[0].local().records(0).count()
    };
    catch_up(&nodes, 0, &leader);
    for _ in 0..10 {
        assert_eq!(records_after_a_pass(), 3);
    }
    keep_from(None);
    until(|| records_after_a_pass() == 1);
}

#[test]
fn a_segment_that_cannot_be_shortened_is_kept() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("created");
    for _ in 0..20 {
        log.append(vec![7; 10_000]).expect("stored");
    }
    log.engine().seal().wait().expect("sealed");
    node.close().expect("closed");
    let file = std::fs::File::options().write(true).open(host.path("a/t-r0-s0/data.0")).expect("opened");
    file.write_all_at(b"X", 5_000).expect("written");
    file.sync_all().expect("synced");
    let node = host.open(&["a"]);
    node.set_policy("t", &Policy::default().with_max_bytes(100_000)).expect("set");
    assert_eq!(starts(&node, &[node.log("t", 0).expect("opened")]), [0]);
    until(|| has_problem(&node, "pass_failed"));
    assert!(host.cli("a", &["explain", "t"]).out.contains("cannot be shortened"));
}

#[test]
fn a_group_that_was_only_on_a_discarded_or_restored_drive_still_holds() {
    for is_restored in [false, true] {
        let host = Host::new();
        let node = host.open(ALL);
        let logs = node.create_topic("t", 3, &queue()).expect("created");
        let backup = host.back_up("a", &["--all-drives"]);
        fill(&logs[0]);
        node.commit("slow", &logs[1], 0).expect("committed");
        node.commit("fast", &logs[0], 6).expect("committed");
        assert!(node.with_drive_of("t", 1, |store, _| store.config().root.ends_with("b")).expect("online"));
        node.close().expect("closed");
        host.lose("b");
        let node = host.open(&["a"]);
        if is_restored {
            host.succeed("gone", &["restore", &backup, "--drive", "1", "--to", &host.text("d")]);
            host.succeed("a", &["drive", "add", &host.text("d")]);
        } else {
            host.succeed("a", &["drive", "retire", "1", "--discard", "--yes"]);
        }
        let logs = [node.log("t", 0).expect("opened")];
        assert_eq!(starts(&node, &logs), [0]);
        until(|| has_problem(&node, "offsets_lost"));
        assert_eq!(starts(&node, &logs), [0]);
        until(|| node.delete_consumer_group(LOST).is_ok() && !has_problem(&node, "offsets_lost"));
        assert_eq!(starts(&node, &logs), [0], "the group is still a member");
        until(|| node.delete_consumer_group("slow").is_ok() && starts(&node, &logs) == [6]);
    }
}
