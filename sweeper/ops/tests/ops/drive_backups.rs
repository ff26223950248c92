//! Backups and buckets of a node with several drives.

use crate::common::{CliOutput, assert_output, until};
use crate::host::{ALL, Host, assert_whole, counts, fill, has_problem, is_online, unpack, values};
use strandline::Topic;
use strandline_embed::{Policy, Strandline};
use strandline_sweeper::node::{Discovery, SavedLayout};

const NEW: &[&str] = &["x", "y", "z"];

fn try_restore(host: &Host, source: &str, to: &[&str], more: &[&str]) -> CliOutput {
    let to = Vec::from_iter(to.iter().map(|name| format!("--to={}", host.text(name))));
    host.cli("a", &[&["restore", source], &Vec::from_iter(to.iter().map(String::as_str))[..], more].concat())
}

fn restore(host: &Host, source: &str, to: &[&str], more: &[&str]) -> String {
    let output = try_restore(host, source, to, more);
    assert_eq!(output.code, 0, "{source}: {}{}", output.out, output.err);
    output.out
}

/// Restores a backup without its drive 2, and opens the node.
fn restore_incomplete(host: &Host, backup: &str) -> Strandline {
    std::fs::remove_dir_all(format!("{backup}/drive-2")).expect("removed");
    assert_eq!(try_restore(host, backup, &NEW[..2], &[]).code, 1);
    host.open(&NEW[..2])
}

fn topic_id(host: &Host, drive: &str) -> u128 {
    Discovery::of(&host.path(drive)).expect("read").expect("a layout").layout.topics[&Topic::new("t").expect("a name")]
        .id
}

#[test]
fn one_command_backs_up_all_drives_and_one_restores_them() {
    let host = Host::new();
    let node = host.open(ALL);
    let policy = Policy::default().with_max_bytes(1 << 30);
    fill(&node, "t", 6, &policy);
    host.back_up("b", &["--all-drives"]);
    let again = host.cli("c", &["--json", "backup", "--all-drives", &host.text("backups")]).json();
    assert!(again["shared_bytes"].as_u64() > Some(0) && again["is_complete"] == true, "{again}");
    let backup = again["path"].as_str().expect("a path");
    assert_output(host.cli("a", &["restore", backup, "--to", &host.text("x")]), 2, "holds drives 0, 1, 2");
    restore(&host, backup, NEW, &[]);
    // The originals still run.
    let restored = host.open(&["y"]);
    assert_whole(&restored, "t", 6);
    assert_eq!((restored.policy("t").ok(), topic_id(&host, "x")), (Some(policy), topic_id(&host, "a")));
    assert_eq!(values(&node.log("t", 0).expect("listed")).len(), 2);

    host.unmount("c");
    assert_output(host.cli("a", &["backup", "--all-drives", &host.text("backups")]), 1, "drive 2 is not included");
}

#[test]
fn restoring_one_drive_reports_the_missing_partitions() {
    let host = Host::new();
    fill(&host.open(&ALL[..2]), "t", 4, &Policy::default());
    let output = restore(&host, &host.back_up("a", &[]), &["x"], &[]);
    assert!(output.contains("only drive 0 of 2 drives, and lacks these partitions: t-r1, t-r3"), "{output}");
    let node = host.open(&["x"]);
    assert!(has_problem(&node, "partition_missing") && node.add_drive(host.path("y")).is_err());
    std::fs::remove_file(host.path("x").join(SavedLayout::FILE)).expect("removed");
    until(|| !has_problem(&node, "partition_missing"));
}

#[test]
fn backups_of_single_drives_never_mix_two_topics_of_one_name() {
    let host = Host::new();
    let node = host.open(&ALL[..2]);
    fill(&node, "t", 2, &Policy::default());
    let earlier = host.back_up("a", &[]);
    node.delete_topic("t").expect("deleted");
    node.create_topic("t", 2, &Policy::default()).expect("created")[1].append("new").expect("appended");
    let later = host.back_up("b", &[]);
    restore(&host, &earlier, &["x"], &[]);
    restore(&host, &later, &["y"], &[]);
    let restored = host.open(&["x", "y"]);
    assert!(restored.log("t", 0).expect("listed").append("x").is_err() && has_problem(&restored, "partition_missing"));
    assert_eq!(
        (values(&restored.log("t", 1).expect("listed")), topic_id(&host, "y")),
        (vec!["new".to_owned()], topic_id(&host, "a"))
    );
}

#[test]
fn a_backup_from_before_a_drain_restores_the_target() {
    // The target is in the backup, or was added after it.
    for target in ["b", "c"] {
        let host = Host::new();
        fill(&host.open(&ALL[..2]), "t", 4, &Policy::default());
        let backup = host.back_up("a", &["--all-drives"]);
        let (source, number, other) = if target == "b" { ("0", "1", "a") } else { ("1", "2", "a") };
        if target == "c" {
            host.succeed("a", &["drive", "add", &host.text("c")]);
            host.succeed("a", &["drive", "cordon", "0"]);
        }
        host.succeed("a", &["drive", "drain", source]);
        host.lose(target);
        let node = host.open(&[other]);
        restore(&host, &backup, &["new"], &["--drive", number]);
        node.add_drive(host.path("new")).expect("taken back");
        assert!(is_online(&node) && !has_problem(&node, "partition_missing"));
        assert_whole(&node, "t", 4);
    }
}

#[test]
fn one_command_restores_all_drives_from_the_bucket() {
    let host = Host::with_all_features();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default()).iter().for_each(|log| _ = log.engine().seal().wait().expect("sealed"));
    host.await_uploads(ALL, "t", 2);
    node.close().expect("closed");
    let url = format!("file://{}", host.text("bucket"));
    assert!(restore(&host, &url, &["part"], &[]).contains("lacks these partitions: t-r1, t-r2"));
    assert!(has_problem(&host.open(&["part"]), "partition_missing"));
    restore(&host, &url, NEW, &["--take-over"]);
    assert_whole(&host.open(&["z"]), "t", 3);
    assert_eq!(topic_id(&host, "x"), topic_id(&host, "a"));
}

/// The golden nodes of formats 4 and 5 have the topic `t`, with a size limit and a Kafka batch in each of two partitions. Their topic
/// `gone` was deleted.
fn assert_golden(node: &Strandline) {
    assert_eq!((counts(node), node.policy("t").ok()), (vec![1, 1], Some(Policy::default().with_max_bytes(1 << 30))));
    for partition in 0..2 {
        let log = node.existing_log("t", partition).expect("listed");
        let batches = log.engine().read(strandline::Offset(0), 1 << 20).wait().expect("read").batches;
        assert!(String::from_utf8_lossy(batches[0].payload()).contains(&format!("record of {partition}")));
    }
    assert!(!node.topics().expect("listed").contains_key("gone"));
}

#[test]
fn a_node_of_format_4_and_its_backups_open() {
    let host = unpack("node-4");
    ["a", "b"]
        .iter()
        .zip(NEW)
        .for_each(|(drive, to)| _ = restore(&host, &host.text(&format!("backup-{drive}")), &[to], &[]));
    assert_golden(&host.open(&NEW[..2]));
    let node = host.open(&ALL[..2]);
    assert_golden(&node);
    node.add_drive(host.path("c")).expect("added");
    node.log("after", 0).expect("created");
    node.close().expect("closed");
    assert!(!ALL.iter().any(|drive| strandline::needs_migration(&host.path(drive))));
    assert!(host.open(&["c"]).topics().expect("listed").contains_key("after"));
}

#[test]
fn a_node_of_format_5_opens() {
    assert_golden(&unpack("node-5").open(&ALL[..2]));
}

#[test]
fn a_drive_that_was_restored_alone_does_not_create_what_it_lacks() {
    let host = Host::new();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default());
    let backup = host.back_up("a", &["--all-drives"]);
    node.close().expect("closed");
    host.succeed("a", &["restore", &format!("{backup}/drive-1"), "--to", &host.text("alone")]);

    let node = host.open(&["alone"]);
    let present = node.topics().expect("listed")["t"].clone();
    assert_eq!(present.len(), 1);
    let error = node.log("t", (present[0] + 1) % 3).expect_err("refused").to_string();
    assert!(error.contains("only drive 1 of 3"), "{error}");
    assert!(node.create_topic("t", 3, &Policy::default()).is_err());
    node.log("t", present[0]).and_then(|log| log.append("served")).expect("appended");
    node.log("other", 0).expect("created");
}

#[test]
fn overlapping_targets_and_the_remains_of_a_restore_are_refused() {
    let host = Host::new();
    let node = host.open(&["a", "b"]);
    fill(&node, "t", 2, &Policy::default());
    let backup = host.back_up("a", &["--all-drives"]);
    node.close().expect("closed");
    let restore =
        |second: &str| host.cli("a", &["restore", &backup, "--to", &host.text("x"), "--to", &host.text(second)]);
    assert!(restore("x/inner").err.contains("overlap") && !host.path("x").exists());

    // The second drive fails.
    std::fs::remove_dir_all(format!("{backup}/drive-1/{}", strandline::layout::MANIFEST_DIRECTORY)).expect("removed");
    assert_ne!(restore("y").code, 0);
    for drives in [&["x", "y"][..], &["x"], &["y"]] {
        let error = host.try_open(drives).expect_err("refused").to_string();
        assert!(error.contains("unfinished restore"), "{error}");
    }
    assert!(restore("y").err.contains("unfinished restore"));
}

#[test]
fn only_the_owner_of_a_bucket_writes_the_drive_layout_to_it() {
    let host = Host::with_all_features();
    let layout = || std::fs::read(host.path("bucket/strandline.node")).ok();
    let prefixes = || std::fs::read_dir(host.path("bucket/drives")).map_or(0, Iterator::count);
    let node = host.open(&["a", "b"]);
    fill(&node, "t", 2, &Policy::default());
    until(|| layout().is_some() && prefixes() == 1);
    let backup = host.back_up("a", &["--all-drives"]);
    node.close().expect("closed");
    let before = layout();

    // A start with no drive mounted creates no new node.
    let blank = host.try_open(&["m", "n"]).expect_err("the bucket has an owner");
    assert!(blank.to_string().contains("another store") && layout() == before, "{blank}");

    host.succeed("a", &["restore", &backup, "--to", &host.text("x"), "--to", &host.text("y")]);
    let copy = host.open(&["x", "y"]);
    copy.add_drive(host.path("z")).expect("added");
    until(|| prefixes() == 2);
    copy.delete_topic("t").expect("deleted");
    copy.close().expect("closed");
    assert!(layout() == before, "a read-only copy has replaced it");
}

#[test]
fn a_drive_of_another_restore_does_not_outrank_the_originals() {
    let host = Host::new();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default());
    restore(&host, &host.back_up("a", &["--all-drives"]), NEW, &[]);
    fill(&node, "later", 3, &Policy::default());
    node.close().expect("closed");
    // Each start raises the rehearsal's term.
    (0..3).for_each(|_| host.open(NEW).close().expect("closed"));
    host.succeed("x", &["topic", "delete", "t", "--yes"]);
    host.lose("b");
    std::fs::rename(host.path("y"), host.path("b")).expect("moved");

    let error = host.try_open(ALL).expect_err("refused").to_string();
    assert!(error.contains("not restored together"), "{error}");
    let node = host.open(&["a", "c"]);
    let causes = Vec::from_iter(node.drives().expect("open").into_iter().map(|drive| drive.cause));
    assert!(matches!(&causes[..], [None, Some(cause), None] if cause.contains("another restore")), "{causes:?}");
    node.add_drive(host.path("b")).expect("taken back");
    node.close().expect("closed");
    let node = host.open(ALL);
    assert!(is_online(&node) && has_problem(&node, "partition_missing"));
    for (topic, partition) in [("t", 0), ("t", 2), ("later", 0), ("later", 2)] {
        assert_eq!(values(&node.existing_log(topic, partition).expect("listed")).len(), 2);
    }
}

#[test]
fn an_older_copy_of_a_drive_uploads_again_once_it_is_accepted() {
    for has_newer_uploads in [false, true] {
        let host = Host::with_all_features();
        let node = host.open(ALL);
        fill(&node, "t", 3, &Policy::default()).iter().for_each(|log| _ = log.engine().seal().wait().expect("sealed"));
        host.await_uploads(ALL, "t", 2);
        node.close().expect("closed");
        host.copy("b", "image");
        let owner = || {
            let prefix = &Discovery::of(&host.path("a")).expect("read").expect("a layout").layout.drives[1].prefix;
            std::fs::read(host.path(&format!("bucket/{prefix}/owner"))).expect("read")
        };
        let (before, node) = (owner(), host.open(ALL));
        node.set_policy("t", &Policy::default().with_max_bytes(1 << 30)).expect("set");
        if has_newer_uploads {
            let log = node.log("t", 1).expect("listed");
            log.append("lost").expect("appended");
            log.engine().seal().wait().expect("sealed");
            host.await_uploads(&["b"], "t", 3);
        }
        until(|| owner() != before);
        node.close().expect("closed");
        host.lose("b");
        host.copy("image", "b");

        std::fs::rename(host.path("bucket"), host.path("bucket.away")).expect("moved");
        std::fs::create_dir(host.path("bucket")).expect("a mount point");
        assert_output(host.cli("a", &["drive", "add", &host.text("b")]), 3, "mount the bucket");
        host.lose("bucket");
        std::fs::rename(host.path("bucket.away"), host.path("bucket")).expect("moved");

        let (node, before) = (host.open(ALL), owner());
        let add = ["drive", "add", &host.text("b"), "--discard-newer"];
        if has_newer_uploads {
            assert_output(host.cli("a", &add[..3]), 3, "would drop 1 record");
            assert!(!is_online(&node) && owner() == before);
        }
        host.succeed("a", &add[..3 + usize::from(has_newer_uploads)]);
        node.delete_topic("t").expect("deleted");
        fill(&node, "new", 3, &Policy::default());
        host.await_uploads(ALL, "new", 1);
        node.close().expect("closed");
        restore(&host, &format!("file://{}", host.text("bucket")), NEW, &[]);
        let topics = host.open(NEW).topics().expect("listed");
        assert!(!topics.contains_key("t") && topics["new"].len() == 3, "{topics:?}");
    }
}

/// Backs a node up, then drains and retires a drive and waits until its prefix is erased.
fn back_up_and_retire(host: &Host, number: usize, policy: &Policy) -> String {
    let node = host.open(ALL);
    fill(&node, "t", 3, policy);
    host.await_uploads(ALL, "t", 1);
    if policy != &Policy::default() {
        until(|| ALL.iter().all(|drive| host.state(drive).records().any(|(_, record)| record.is_remote())));
    }
    let backup = host.back_up("c", &["--leave-in-bucket"]);
    let url = node.drives().expect("open")[number].remote_url.clone().expect("a URL");
    node.close().expect("closed");
    ["drain", "retire"].iter().for_each(|step| _ = host.succeed("c", &["drive", step, &number.to_string()]));
    let _node = host.open(&["c"]);
    until(|| !std::path::Path::new(url.trim_start_matches("file://")).join("owner").exists());
    backup
}

#[test]
fn a_backup_from_before_a_retirement_takes_the_bucket_over() {
    for number in [0, 1] {
        let host = Host::with_all_features();
        let backup = back_up_and_retire(&host, number, &Policy::default());
        restore(&host, &backup, &["p", "q", "r"], &[]);
        restore(&host, &backup, NEW, &["--take-over"]);
        let node = host.open(NEW);
        assert_whole(&node, "t", 3);
        host.await_uploads(NEW, "t", 2);
        node.close().expect("closed");
        // The original has lost the bucket, and must not erase the prefix again.
        host.open(&["c"]).close().expect("closed");
        host.succeed("x", &["verify", "--remote"]);
    }
}

#[test]
fn a_takeover_that_one_drive_would_refuse_fences_no_other() {
    let host = Host::with_all_features();
    let backup = back_up_and_retire(&host, 1, &Policy::default().with_local_max_bytes(1));
    let owner = || std::fs::read(host.path("bucket/owner")).expect("read");
    let before = owner();
    assert_output(try_restore(&host, &backup, NEW, &["--take-over", "--discard-newer"]), 3, "its drive was retired");
    assert!(owner() == before && !host.path("x").exists());
}

#[test]
fn a_takeover_does_not_drop_the_uploads_of_a_drive_that_was_added_after_the_backup() {
    let host = Host::with_all_features();
    let node = host.open(&ALL[..2]);
    fill(&node, "t", 2, &Policy::default());
    host.await_uploads(&ALL[..2], "t", 1);
    let backup = host.back_up("a", &["--all-drives"]);
    node.add_drive(host.path("c")).expect("added");
    ["0", "1"].iter().for_each(|drive| _ = host.succeed("a", &["drive", "cordon", drive]));
    fill(&node, "later", 1, &Policy::default());
    host.await_uploads(&["c"], "later", 1);
    node.close().expect("closed");
    let args = ["restore", &backup, "--to", &host.text("x"), "--to", &host.text("y"), "--take-over", "--discard-newer"];
    assert_output(host.cli("a", &args[..7]), 3, "would drop 1 record");
    assert_output(host.cli("a", &args), 0, "added after the backup");
}

#[test]
fn a_takeover_from_the_bucket_fences_no_drive_unless_all_can_be_read() {
    let host = Host::with_all_features();
    let node = host.open(ALL);
    fill(&node, "t", 3, &Policy::default());
    host.await_uploads(ALL, "t", 1);
    let last = node.drives().expect("open")[2].remote_url.clone().expect("a URL");
    node.close().expect("closed");
    std::fs::remove_dir_all(format!("{}/catalog", last.trim_start_matches("file://"))).expect("removed");
    let owner = || std::fs::read(host.path("bucket/owner")).expect("read");
    let before = owner();
    let url = format!("file://{}", host.text("bucket"));
    assert_output(try_restore(&host, &url, NEW, &["--take-over"]), 5, "drive 2: ");
    assert!(owner() == before && !host.path("x").exists());

    for (number, to) in [("0", "x"), ("1", "y")] {
        host.succeed("gone", &["restore", &url, "--drive", number, "--to", &host.text(to), "--take-over"]);
    }
    let node = host.open(&NEW[..2]);
    assert_eq!(node.topics().expect("listed")["t"], [0, 1, 2]);
    assert!(has_problem(&node, "drive_offline") && values(&node.log("t", 1).expect("listed")) == ["first of 1"]);
}

#[test]
fn a_surviving_drive_loses_logs_that_are_newer_than_the_backup_only_on_request() {
    let host = Host::new();
    let node = host.open(ALL);
    ["kept", "t"].iter().for_each(|topic| _ = fill(&node, topic, 3, &Policy::default()));
    let backup = host.back_up("a", &["--all-drives"]);
    node.delete_topic("t").expect("deleted");
    fill(&node, "t", 6, &Policy::default());
    node.close().expect("closed");

    let node = restore_incomplete(&host, &backup);
    let add = ["drive", "add", &host.text("c"), "--discard-newer"];
    let before = host.state("c").logs;
    assert_output(host.cli("x", &add[..3]), 3, "--discard-newer");
    assert!(!is_online(&node) && host.state("c").logs == before);
    host.succeed("x", &add);
    // No partition of the newer topic joins the older one.
    assert_eq!(node.topics().expect("listed")["t"], [0, 1, 2]);
    host.succeed("x", &["drive", "recreate", "2"]);
    assert!(["missing", "deleted", "duplicate"].iter().all(|kind| !has_problem(&node, &format!("partition_{kind}"))));
    assert_whole(&node, "kept", 3);
}

#[test]
fn a_surviving_drive_brings_whole_topics_with_their_policies_and_leaves_no_unused_copy() {
    let host = Host::new();
    let node = host.open(ALL);
    ["grown", "moved"].iter().for_each(|topic| _ = fill(&node, topic, 3, &Policy::default()));
    let backup = host.back_up("a", &["--all-drives"]);
    node.close().expect("closed");
    for args in ["drive cordon 0", "drive drain 1", "drive cordon 0 --undo", "drive cordon 1 --undo"] {
        host.succeed("a", &Vec::from_iter(args.split(' ')));
    }
    let node = host.open(ALL);
    let policy = Policy::default().with_max_bytes(1 << 30);
    node.create_topic("grown", 12, &Policy::default()).expect("grown");
    fill(&node, "new", 12, &policy);
    node.close().expect("closed");

    let node = restore_incomplete(&host, &backup);
    host.succeed("x", &["drive", "add", &host.text("c"), "--discard-newer"]);
    let topics = node.topics().expect("listed");
    assert_eq!((topics["grown"].len(), topics["new"].len(), node.policy("new").ok()), (12, 12, Some(policy)));
    assert!(has_problem(&node, "partition_missing") && !has_problem(&node, "partition_duplicate"));
    ["0", "1"].iter().for_each(|drive| _ = host.succeed("x", &["drive", "recreate", drive]));
    assert!(!has_problem(&node, "partition_missing"));
    assert_whole(&node, "moved", 3);
    let survived = host.state("c").logs.into_keys().filter(|log| log.topic.as_bytes() == b"new");
    let lengths =
        Vec::from_iter(survived.map(|log| values(&node.log("new", log.partition.get()).expect("listed")).len()));
    assert!(!lengths.is_empty() && lengths.iter().all(|length| *length == 2), "{lengths:?}");
}
