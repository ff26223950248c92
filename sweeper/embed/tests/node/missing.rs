//! What a node lacks is an error, and a command covers all of its drives.

use crate::common::{assert_output, until};
use crate::host::{ALL, Host, fill, has_problem};
use strandline_embed::{ErrorKind, Policy};

#[test]
fn the_end_and_the_lag_of_a_partition_on_a_missing_drive_are_not_zero() {
    let host = Host::new();
    fill(&host.open(ALL), "t", 3, &Policy::default());
    host.unmount("a");
    let node = host.open(ALL);
    let log = node.log("t", 0).expect("listed");
    assert_eq!(node.consumer_lag().map_err(|error| error.kind()).err(), Some(ErrorKind::Unavailable));
    let end = log.offsets().end;
    let mut records = log.follow(end);
    host.mount("a");
    until(|| log.append("new").is_ok());
    assert!(
        strandline::pending::block_on(records.next()).is_some_and(|read| read.is_err()),
        "old records must not be replayed"
    );
    assert!(log.trim(end).is_err() && node.commit("group", &log, end).is_err());
    assert_eq!(log.offsets(), 0..3);
    until(|| node.consumer_lag().is_ok_and(|lags| lags.len() == 3));
}

#[test]
fn backup_and_verify_cover_every_drive() {
    let host = Host::new();
    fill(&host.open(&ALL[..2]), "t", 4, &Policy::default());
    let backup = host.cli("a", &["--json", "backup", &host.text("backups")]).json();
    let path = std::path::Path::new(backup["path"].as_str().expect("a path"));
    assert!(path.join("drive-0/t-r0-s0").exists() && path.join("drive-1/t-r1-s0").exists(), "{backup}");

    let file = host.path("b/t-r1-s0/data.0");
    let mut bytes = std::fs::read(&file).expect("read");
    bytes[4096 + 70] ^= 1;
    std::fs::write(file, bytes).expect("written");
    assert_eq!(host.cli("a", &["--json", "verify"]).code, 1);
    assert_eq!(host.cli("a", &["--json", "verify", "--this-drive"]).code, 0);
    assert_output(host.cli("a", &["trim", "t", "--before", "1"]), 2, "4 partitions");
}

#[test]
fn appends_to_a_topic_that_was_recreated_in_the_drives_absence_are_kept() {
    let host = Host::new();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default());
    fill(&node, "untouched", 3, &Policy::default());
    node.close().expect("closed");
    host.unmount("b");
    let node = host.open(ALL);
    for topic in ["t", "untouched"] {
        node.delete_topic(topic).expect("deleted");
    }
    node.create_topic("t", 3, &Policy::default()).expect("created");
    node.close().expect("closed");

    host.mount("b");
    host.unmount("a");
    host.unmount("c");
    let node = host.open(ALL);
    node.log("t", 1).and_then(|log| log.append("acknowledged alone")).expect("it cannot know of the deletion");
    node.close().expect("closed");

    host.mount("a");
    host.mount("c");
    let topics = || Vec::from_iter(host.state("b").logs.keys().map(|log| log.topic.as_bytes().to_vec()));
    for _ in 0..2 {
        let node = host.open(ALL);
        until(|| has_problem(&node, "partition_deleted"));
        assert_eq!(node.log("t", 1).expect("the new partition").offsets(), 0..0);
        node.close().expect("closed");
        assert_output(host.cli("b", &["dump", "t", "--partition", "1", "--this-drive"]), 0, "acknowledged alone");
        assert!(!topics().contains(&b"untouched".to_vec()));
    }
    host.succeed("a", &["drive", "recreate", "1"]);
    assert!(!topics().contains(&b"t".to_vec()));
}

#[test]
fn a_table_on_an_emptied_replica_has_no_missing_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = strandline_embed::Strandline::builder(directory.path().join("store")).open().expect("opened");
    let table = node.table("t").expect("created");
    table.put("key", "value").expect("stored");
    let log = node.log("t", 0).expect("its log");
    log.become_replica(1, 0).expect("demoted");
    log.reset_replica().expect("reset");
    assert_eq!(table.get("key").map_err(|error| error.kind()), Err(ErrorKind::NotLeader));
    assert!(table.rows().is_err());
}

#[test]
fn groups_are_not_listed_without_an_offline_drives_partitions() {
    let host = Host::new();
    fill(&host.open(ALL), "t", 3, &Policy::default());
    host.unmount("c");
    let _node = host.open(ALL);
    assert_output(host.cli("a", &["group", "list"]), 5, "is offline");
}

#[test]
fn commands_name_a_missing_drive_before_they_change_anything() {
    let host = Host::new();
    fill(&host.open(ALL), "t", 3, &Policy::default());
    host.unmount("c");
    let node = host.open(ALL);
    for flag in ["--dry-run", "--yes"] {
        let reset = ["group", "reset", "group", "--topic", "t", "--to", "latest", flag];
        assert_output(host.cli("a", &reset), 5, "is offline");
    }
    assert_eq!(node.committed("group", &node.log("t", 0).expect("listed")).expect("known"), Some(1));
    assert_output(host.cli("a", &["seal", "t"]), 5, "drive of partition");
    assert_output(host.cli("a", &["replication", "list"]), 1, "drive 2 is offline");
}

#[test]
fn repair_does_not_pass_a_lost_journal_of_one_drive_for_replayed() {
    let host = Host::new();
    let node = host.open(&ALL[..2]);
    fill(&node, "t", 4, &Policy::default());
    // The copy is what a kill would leave.
    host.copy("b", "killed");
    node.close().expect("closed");
    host.lose("b");
    host.copy("killed", "b");
    std::fs::remove_dir_all(host.path("b/journal")).expect("removed");
    assert_output(host.cli("a", &["repair", "--apply"]), 1, "--accept-journal-loss");
    assert_output(host.cli("a", &["repair", "--apply", "--accept-journal-loss"]), 0, "are lost");
}

#[test]
fn an_older_copy_of_a_store_does_not_start_while_its_bucket_has_later_records() {
    let host = Host::with_all_features();
    let node = host.open(&["a"]);
    fill(&node, "t", 1, &Policy::default());
    host.await_uploads(&["a"], "t", 1);
    node.close().expect("closed");
    host.copy("a", "image");
    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("listed");
    log.append("later").expect("stored");
    log.engine().seal().wait().expect("sealed");
    host.await_uploads(&["a"], "t", 2);
    node.close().expect("closed");
    host.lose("a");
    host.copy("image", "a");

    let error = host.try_open(&["a"]).expect_err("offset 2 is taken").to_string();
    assert!(error.contains("older copy") && error.contains("t-r0"), "{error}");
    host.succeed("a", &["snapshot", "take", "old"]);
    host.succeed("a", &["restore", "old", "--to", &host.text("x"), "--take-over", "--discard-newer"]);
    assert_eq!(host.open(&["x"]).log("t", 0).expect("listed").append("again").expect("stored"), 2);
}
