//! Node invariants under drive failures. The sweeper's model test covers the rules of the drive layout (the assignment
//! of partitions to drives) with random histories.

use crate::common::{assert_output, until};
use crate::host::{ALL, Host, assert_whole, counts, fill, has_problem, is_online, values};
use strandline::policy::RETENTION_HOLD;
use strandline::{Bound, Cleanup, LogError, RangeNumber, Record, Store, Topic};
use strandline_embed::{Policy, Strandline};

fn open_directly(store: &Store, topic: &str) -> Result<strandline::Log, LogError> {
    store.log(&Topic::new(topic).expect("a name"), RangeNumber::default())
}

#[test]
fn a_store_opens_only_its_own_partitions_and_the_node_knows_a_new_one_at_once() {
    let host = Host::new();
    let node = host.open(ALL);
    node.with(|store, _| open_directly(store, "raft")).expect("open").expect("created");
    node.existing_log("raft", 0).and_then(|log| log.append("vote")).expect("it is listed");
    let opened = node.with_each_drive(|store, _| open_directly(store, "raft").is_ok()).expect("open");
    assert_eq!(Vec::from_iter(opened.into_iter().flatten()), [true, false, false]);
    node.close().expect("closed");

    host.unmount("a");
    let node = host.open(ALL);
    assert!(node.with(|store, _| open_directly(store, "raft")).expect("open").is_err());
    assert!(node.with_drive_of("raft", 0, |_, _| ()).is_err_and(|error| error.is_retryable()));
    host.mount("a");
    until(|| {
        node.with_drive_of("raft", 0, |store, _| open_directly(store, "raft").is_ok_and(|log| log.latest().0 == 1))
            .is_ok_and(|found| found)
    });
    assert_eq!(counts(&node), [1, 0, 0]);
}

#[test]
fn an_older_copy_of_a_drive_stays_offline_until_its_loss_is_accepted() {
    let host = Host::new();
    let node = host.open(ALL);
    let logs = fill(&node, "t", 3, &Policy::default());
    // A copy of the running drive, with no change to any topic after it.
    until(|| host.cli("b", &["verify"]).code == 0);
    host.copy("b", "image");
    logs[1].append("later").expect("appended");
    drop(logs);
    node.close().expect("closed");
    host.lose("b");
    host.copy("image", "b");

    for drives in [ALL, &["b"]] {
        let node = host.open(drives);
        assert!(node.log("t", 1).and_then(|log| log.append("x")).is_err_and(|error| error.is_retryable()));
        assert!(node.drives().expect("open")[1].cause.as_ref().is_some_and(|cause| cause.contains("older copy")));
    }
    let node = host.open(ALL);
    host.succeed("a", &["drive", "add", &host.text("b")]);
    assert!(node.log("t", 1).expect("listed").engine().was_rewound());
    assert_whole(&node, "t", 3);
    node.close().expect("closed");
    assert_eq!(values(&host.open(ALL).log("t", 1).expect("listed")).len(), 3);
}

#[test]
fn a_restored_drive_brings_no_deleted_topic_back() {
    let host = Host::new();
    let node = host.open(ALL);
    ["kept", "gone", "again"]
        .iter()
        .for_each(|topic| _ = fill(&node, topic, 6, &Policy::default().with_max_bytes(1 << 30)));
    let backup = host.back_up("b", &[]);
    ["gone", "again"].iter().for_each(|topic| node.delete_topic(topic).expect("deleted"));
    host.unmount("b");
    until(|| !is_online(&node));
    host.succeed("a", &["restore", &backup, "--to", &host.text("new")]);
    node.add_drive(host.path("new")).expect("taken back");
    assert_eq!(Vec::from_iter(node.topics().expect("listed").into_keys()), ["__consumer_offsets", "kept"]);
    assert!(has_problem(&node, "partition_deleted"));

    let again = Vec::from_iter((0..6).map(|partition| node.log("again", partition).expect("created")));
    assert!(again.iter().all(|log| values(log).is_empty() && node.committed("group", log).expect("known").is_none()));
    assert_eq!(node.policy("again").expect("listed"), Policy::default());
    host.succeed("a", &["drive", "recreate", "1"]);
    assert!(
        !has_problem(&node, "partition_deleted") && !host.state("new").has_topic(&Topic::new("gone").expect("a name"))
    );
    assert_whole(&node, "kept", 6);
}

#[test]
fn a_returning_drive_rejects_appends_to_a_topic_that_was_deleted_meanwhile() {
    let host = Host::new();
    let node = host.open(ALL);
    let old = fill(&node, "t", 3, &Policy::default());
    host.unmount("c");
    until(|| !is_online(&node));
    node.delete_topic("t").expect("deleted");
    node.create_topic("t", 3, &Policy::default()).expect("created");
    host.mount("c");
    while old[2].append("lost").expect_err("the topic is deleted").is_retryable() {}
}

#[test]
fn the_objects_of_a_retired_drive_are_deleted_and_its_partitions_keep_theirs() {
    let host = Host::with_all_features();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default().with_local_max_bytes(1));
    until(|| ALL.iter().all(|drive| host.state(drive).records().any(|(_, record)| record.is_remote())));
    let urls = Vec::from_iter(node.drives().expect("open").into_iter().filter_map(|drive| drive.remote_url));
    node.close().expect("closed");
    for args in [["cordon", "1"], ["drain", "0"], ["retire", "0"], ["drain", "1"], ["retire", "1"]] {
        host.succeed("c", &[&["drive"], &args[..]].concat());
    }
    let node = host.open(&["c"]);
    let objects = |url: &String| {
        let own = ["owner", "catalog", "segments"].map(|name| format!("{}/{name}", url.trim_start_matches("file://")));
        let found = std::process::Command::new("find").args(own).args(["-type", "f"]).output().expect("find is there");
        found.stdout.split(|byte| *byte == b'\n').count() - 1
    };
    until(|| objects(&urls[0]) + objects(&urls[1]) == 0);
    assert_whole(&node, "t", 3);
    node.close().expect("closed");
    host.succeed("c", &["verify", "--remote"]);
}

#[test]
fn retiring_a_drive_without_a_majority_puts_retention_and_compaction_on_hold() {
    let host = Host::new();
    let node = host.open(&ALL[..2]);
    fill(&node, "t", 2, &Policy::default());
    let table = node.create_topic("table", 2, &Policy::default()).expect("created");
    for _ in 0..3 {
        table[1]
            .append_record(&Record { key: Some(b"key"), value: Some(b"value"), ..Record::default() })
            .expect("appended");
        table[1].engine().seal().wait().expect("sealed");
    }
    drop(table);
    node.close().expect("closed");
    host.succeed("a", &["topic", "set", "t", "retention.max_bytes=1"]);
    host.succeed("a", &["topic", "set", "table", "cleanup=compact"]);
    host.unmount("b");
    host.succeed("a", &["topic", "set", "t", "retention.max_bytes=off"]);
    host.unmount("a");
    host.mount("b");
    host.succeed("b", &["drive", "retire", "0", "--discard", "--yes"]);
    assert!(host.state("b").policies.definitions.contains_key(RETENTION_HOLD));
    host.succeed("b", &["sweep", "--once"]);
    host.succeed("b", &["compact", "--once"]);
    let node = host.open(&["b"]);
    assert_eq!(["t", "table"].map(|topic| values(&node.log(topic, 1).expect("listed")).len()), [2, 3]);
}

#[test]
fn compacting_evicted_data_needs_every_drive_that_holds_the_topic() {
    let host = Host::with_all_features();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default());
    host.unmount("c");
    until(|| !is_online(&node));
    let compact = Policy::default().with_cleanup(Cleanup::Compact);
    assert!(node.set_policy("t", &compact).is_err_and(|error| error.to_string().contains("drive 2")));
    node.set_policy("t", &Policy::default().with_max_bytes(1 << 30)).expect("other changes need only a majority");
    host.mount("c");
    until(|| node.set_policy("t", &compact).is_ok());
}

#[test]
fn a_store_that_was_opened_through_a_link_gets_a_drive_and_starts_again() {
    let host = Host::new();
    std::os::unix::fs::symlink(host.path(""), host.path("link")).expect("linked");
    let node = host.open(&["link/a"]);
    node.add_drive(host.path("b")).expect("added");
    fill(&node, "t", 2, &Policy::default());
    node.close().expect("closed");
    assert_whole(&host.open(&["link/a"]), "t", 2);
    assert!(host.cli("link/a", &["backup", "--this-drive", &host.text("backups")]).err.contains("only drive 0"));
}

#[test]
fn draining_moves_the_rest_when_an_active_segment_is_lost() {
    let host = Host::new();
    fill(&host.open(&ALL[..2]), "t", 6, &Policy::default());
    std::fs::remove_dir_all(host.path("b/t-r1-s1")).expect("removed");
    assert_output(
        host.cli("a", &["drive", "drain", "1"]),
        3,
        "moved 2 partitions, but these are missing or have failed: t-r1",
    );
    host.succeed("a", &["drive", "retire", "1", "--discard", "--yes"]);
    let node = host.open(&["a"]);
    assert_eq!(
        Vec::from_iter((0..6).map(|partition| values(&node.log("t", partition).expect("listed")).len())),
        [2, 0, 2, 2, 2, 2]
    );
}

#[test]
fn drives_on_one_file_system_are_a_warning() {
    let host = Host::new();
    assert!(has_problem(&host.open(&ALL[..2]), "drives_shared") && !has_problem(&host.open(&["c"]), "drives_shared"));
}

#[test]
fn concurrent_callers_create_each_partition_once() {
    let host = Host::new();
    let node = host.open(ALL);
    let create = |node: &Strandline| {
        (0..40)
            .for_each(|topic| _ = node.log(&format!("t{topic}"), 0).and_then(|log| log.append("x")).expect("appended"))
    };
    std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(|| create(&node))));
    node.close().expect("closed");
    let node = host.open(ALL);
    assert_eq!(counts(&node).iter().sum::<usize>(), 40);
    assert!((0..40).all(|topic| values(&node.log(&format!("t{topic}"), 0).expect("listed")).len() == 4));
}

#[test]
fn commands_with_all_drives_report_each_drive() {
    let host = Host::new();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy { max_bytes: Bound::Off, ..Policy::default() });
    for args in [
        &["du"][..],
        &["verify"],
        &["audit"],
        &["sweep", "--dry-run"],
        &["snapshot", "take", "s"],
        &["orphans", "list"],
    ] {
        let output = host.cli("b", &[&["--json", "--all-drives"], args].concat());
        let drives = output.json()["drives"].as_array().cloned().unwrap_or_default();
        assert_eq!(
            Vec::from_iter(drives.iter().map(|drive| drive["number"].as_u64())),
            [0, 1, 2].map(Some),
            "{args:?}"
        );
        assert!(output.code == 0 && drives.iter().all(|drive| !drive["result"].is_null()), "{args:?}: {}", output.out);
    }
    assert!(host.cli("b", &["--json", "du", "--this-drive"]).err.contains("only drive 1"));
    assert!(host.succeed("a", &["dump", "t-r2-s0"]).contains("first of 2"));
    host.unmount("c");
    let output = host.cli("b", &["--json", "--all-drives", "verify"]);
    assert_eq!((output.code, output.json()["drives"][2]["error"]["error"].as_str()), (5, Some("drive_offline")));
}
