//! A node with several drives.

use crate::common::{assert_output, until};
use crate::host::{ALL, Host, assert_whole, counts, fill, has_problem, is_online, values};
use strandline_embed::Policy;

/// KAFKA-6697 and KAFKA-16234.
#[test]
fn a_drive_that_is_missing_at_the_start_keeps_its_partitions_and_offsets() {
    let host = Host::new();
    fill(&host.open(ALL), "t", 3, &Policy::default());
    host.unmount("a");
    let node = host.open(&["a", "b", "c", "new"]);
    let logs = node.create_topic("t", 3, &Policy::default()).expect("it exists");
    assert_eq!(counts(&node), [1, 1, 1]);
    assert!(logs[0].append("x").is_err_and(|error| error.is_retryable()));
    assert!(logs[0].records(0).next().is_some_and(|read| read.is_err_and(|error| error.is_retryable())));
    assert!(node.committed("group", &logs[0]).is_err_and(|error| error.is_retryable()));
    assert!(node.delete_consumer_group("group").is_err_and(|error| error.is_retryable()));
    assert_eq!(logs[1].append("x").expect("it serves"), 2);
    assert!(has_problem(&node, "drive_offline") && !host.path("new").exists());
    assert_eq!(host.cli("b", &["drive", "list"]).code, 1);
    host.mount("a");
    until(|| logs[0].append("x").is_ok());
    assert_whole(&node, "t", 3);
}

#[test]
fn a_returning_drive_applies_missed_topic_changes_before_anything_expires() {
    let host = Host::new();
    let node = host.open(ALL);
    fill(&node, "kept", 3, &Policy::default());
    fill(&node, "again", 3, &Policy::default());
    node.close().expect("closed");
    host.succeed("a", &["topic", "set", "kept", "retention.max_bytes=1"]);
    host.unmount("c");
    host.succeed("b", &["topic", "set", "kept", "retention.max_bytes=off"]);
    let node = host.open(ALL);
    node.delete_topic("again").expect("deleted");
    let again = node.create_topic("again", 3, &Policy::default()).expect("created");
    assert!(has_problem(&node, "drive_behind"));
    host.mount("c");
    until(|| is_online(&node) && !has_problem(&node, "drive_behind") && host.cli("c", &["sweep", "--once"]).code == 0);
    until(|| host.state("c").logs.keys().all(|log| log.topic.as_bytes() != b"again"));
    assert_whole(&node, "kept", 3);
    assert!(again.iter().all(|log| values(log).is_empty() && node.committed("group", log).expect("known").is_none()));
}

/// KAFKA-8465 and KIP-1066.
#[test]
fn a_running_store_gets_a_second_drive_and_a_cordoned_one_gets_nothing() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let policy = Policy::default().with_max_bytes(1 << 30);
    let old = fill(&node, "old", 5, &policy);
    assert_output(host.cli("a", &["drive", "add", &host.text("a/inside")]), 3, "directory of drive 0");
    host.succeed("a", &["drive", "add", &host.text("b")]);
    fill(&node, "new", 4, &policy);
    assert_eq!((counts(&node), old[0].append("x").ok()), (vec![7, 2], Some(2)));
    host.succeed("a", &["drive", "cordon", "1"]);
    node.log("later", 3).expect("created");
    assert_eq!(counts(&node), [8, 2]);
    assert_output(host.cli("a", &["drive", "drain", "1"]), 3, "stopped");
    assert_output(host.cli("a", &["drive", "retire", "1", "--discard", "--yes"]), 3, "drain it first");
    node.close().expect("closed");
    let node = host.open(&["b"]);
    assert_whole(&node, "old", 5);
    assert_whole(&node, "new", 4);
    assert_eq!([node.policy("old").ok(), node.policy("new").ok()], [Some(policy.clone()), Some(policy)]);
    let metrics = node.metrics().expect("rendered");
    assert!(metrics.contains("strandline_drive_partitions{drive=\"1\"} 2"), "{metrics}");
}

#[test]
fn a_minority_of_drives_accepts_appends_but_no_topic_changes_until_the_lost_drive_is_retired() {
    let host = Host::new();
    fill(&host.open(&ALL[..2]), "t", 2, &Policy::default());
    host.unmount("a");
    let node = host.open(&ALL[..2]);
    assert_eq!(node.log("t", 1).and_then(|log| log.append("x")).ok(), Some(2));
    assert!(node.delete_topic("t").is_err_and(|error| error.is_retryable()) && has_problem(&node, "no_majority"));
    host.succeed("b", &["drive", "retire", "0", "--discard", "--yes"]);
    assert_eq!(node.log("t", 0).and_then(|log| log.append("new")).ok(), Some(0));
    node.close().expect("closed");
    host.mount("a");
    let node = host.open(&["a"]);
    assert_eq!((counts(&node), values(&node.log("t", 0).expect("listed"))), (vec![2], vec!["new".to_owned()]));
}

#[test]
fn the_last_of_three_drives_can_retire_the_others() {
    let host = Host::new();
    fill(&host.open(ALL), "t", 3, &Policy::default());
    ["a", "b"].iter().for_each(|drive| host.unmount(drive));
    ["0", "1"].iter().for_each(|drive| _ = host.succeed("c", &["drive", "retire", drive, "--discard", "--yes"]));
    let logs = host.open(&["c"]).create_topic("t", 4, &Policy::default()).expect("it has a majority");
    assert_eq!(Vec::from_iter(logs.iter().map(|log| log.append("x").expect("appended"))), [0, 0, 2, 0]);
}

/// KAFKA-16711. The power-cut tests cover an interrupted move.
#[test]
fn draining_keeps_offsets_seal_times_keys_and_tiers() {
    let host = Host::with_all_features();
    let node = host.open(ALL);
    fill(&node, "t", 6, &Policy::default().with_local_max_bytes(1));
    let evicted = |drive: &&str| {
        let state = host.state(drive);
        Vec::from_iter(state.records().filter(|(_, record)| record.is_remote()).map(|(id, record)| (id, record.stage)))
    };
    let first_segments =
        || std::collections::BTreeMap::from_iter(ALL.iter().flat_map(evicted).filter(|(id, _)| id.seq.get() == 0));
    until(|| first_segments().len() == 6);
    node.close().expect("closed");
    let before = first_segments();
    // To a drive that has never uploaded, and back.
    host.succeed("a", &["drive", "add", &host.text("d")]);
    for args in [&["drain", "0"][..], &["cordon", "0", "--undo"], &["drain", "3"], &["retire", "3"], &["drain", "1"]] {
        host.succeed("a", &[&["drive"], args].concat());
    }
    assert_eq!(first_segments(), before);
    assert!(host.state("d").remote.claim.is_some(), "it had objects in a prefix that it did not own");
    let node = host.open(ALL);
    assert_eq!(counts(&node), [3, 0, 3]);
    until(|| ALL.iter().all(|drive| host.state(drive).remote.deletions.is_empty()));
    assert_whole(&node, "t", 6);
    node.close().expect("closed");
    host.succeed("a", &["verify", "--remote"]);
}

#[test]
fn a_replaced_drive_gets_its_partitions_from_the_bucket() {
    let host = Host::with_all_features();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default()).iter().for_each(|log| _ = log.engine().seal().wait().expect("sealed"));
    let uploaded = |drive: &&str| {
        host.state(drive)
            .records()
            .filter(|(id, record)| id.log.topic.as_bytes() == b"t" && record.tier.location.is_uploaded())
            .count()
    };
    until(|| ALL.iter().map(uploaded).sum::<usize>() == 6);
    node.close().expect("closed");
    host.unmount("b");
    let node = host.open(ALL);
    let url = node.drives().expect("open")[1].remote_url.clone().expect("a URL");
    host.succeed("a", &["restore", &url, "--to", &host.text("b"), "--take-over"]);
    host.succeed("a", &["drive", "add", &host.text("b")]);
    assert!(is_online(&node));
    assert_whole(&node, "t", 3);

    // Then all are lost, and are listed in another order.
    let urls = Vec::from_iter(node.drives().expect("open").into_iter().filter_map(|drive| drive.remote_url));
    node.close().expect("closed");
    for (url, name) in urls.iter().zip(["x", "y", "z"]) {
        host.succeed(name, &["restore", url, "--to", &host.text(name), "--take-over"]);
    }
    assert!(host.try_open(&["z", "x", "empty"]).is_err_and(|error| error.to_string().contains("is empty")));
    assert_whole(&host.open(&["z", "x", "y"]), "t", 3);
}

#[test]
fn partitions_missing_from_a_snapshot_are_recreated_only_on_request() {
    let host = Host::new();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default());
    fill(&node, "later", 3, &Policy::default());
    host.succeed("b", &["snapshot", "take", "monday"]);
    node.delete_topic("later").expect("deleted");
    fill(&node, "later", 3, &Policy::default());
    host.unmount("a");
    until(|| !is_online(&node));
    host.succeed(
        "b",
        &["restore", &host.text("a.away/snapshots/monday"), "--to", &host.text("new"), "--hold-retention"],
    );
    assert_eq!(node.add_drive(host.path("new")).expect("taken back"), 0);
    assert_whole(&node, "t", 3);
    assert!(node.log("later", 0).expect("listed").append("x").is_err() && has_problem(&node, "partition_missing"));
    assert!(
        ["new", "c"].iter().all(|drive| host
            .state(drive)
            .policies
            .definitions
            .contains_key(strandline::policy::RETENTION_HOLD))
    );
    host.succeed("b", &["drive", "recreate", "0"]);
    assert_eq!(node.log("later", 0).and_then(|log| log.append("x")).ok(), Some(0));
}

#[test]
fn directories_that_do_not_belong_together_are_refused() {
    let host = Host::new();
    for drives in [&["a", "b"][..], &["x", "y"], &["single"]] {
        fill(&host.open(drives), "t", 2, &Policy::default());
    }
    let refusal = |drives: &[&str]| host.try_open(drives).expect_err("refused").to_string();
    assert!(refusal(&["a", "y"]).contains("different nodes") && refusal(&["a", "y"]).contains("bare mount points"));
    assert!(refusal(&["a", "b", "single"]).contains("has partition"));
    std::fs::rename(host.path("b"), host.path("moved")).expect("moved");
    assert!(refusal(&["moved"]).contains("moved or copied"));
    assert_whole(&host.open(&["moved", "a"]), "t", 2);
}
