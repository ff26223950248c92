//! Backups, and the commands that act on a whole topic or group.

use crate::common::{StoreDir, assert_output, cli, fill, log, run, strandline};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use strandline_embed::Strandline;

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

fn names(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).expect("listed").map(|entry| entry.expect("an entry").path()).collect()
}

#[test]
fn each_backup_restores_whole_and_copies_only_what_is_new_or_damaged() {
    let dir = StoreDir::filled("clicks", 2);
    let destination = dir.root().with_file_name("backups");
    let backup = || {
        let report = dir.json(&["backup", text(&destination)]);
        (PathBuf::from(report["path"].as_str().expect("a path")), report["shared_bytes"].as_u64().expect("bytes"))
    };
    let (first, shared) = backup();
    assert_eq!(shared, 0);
    fill(&log(&dir.open(), "clicks"), 2);

    // An interrupted run leaves a snapshot and a part of its copy.
    let mut slow = strandline()
        .args(["--root", text(&dir.root()), "backup", text(&destination), "--rate", "1"])
        .spawn()
        .expect("started");
    while !destination.join(".partial").exists() {
        assert!(slow.try_wait().expect("a status").is_none());
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    assert_output(dir.run(&["backup", text(&destination)]), 3, "another backup");
    slow.kill().and_then(|()| slow.wait()).expect("ended");
    let (second, shared) = backup();
    assert!(shared > 0);
    assert_eq!((names(&destination).len(), names(&dir.root().join("snapshots")).len()), (2, 0));

    let file = std::fs::File::options().write(true).open(first.join("clicks-r0-s0/data.0")).expect("a file");
    let modified = file.metadata().and_then(|file| file.modified()).expect("a time");
    file.write_all_at(b"rot", 4096 + 70).and_then(|()| file.set_modified(modified)).expect("written");
    assert_eq!(cli(&second, &["verify"]).code, 1, "it shares the file");
    let (third, shared) = backup();
    assert!(shared > 0, "the intact segments stay shared");
    [first, second].iter().for_each(|old| std::fs::remove_dir_all(old).expect("removed"));

    let volume = dir.root().with_file_name("volume");
    std::fs::create_dir_all(volume.join("lost+found")).expect("a directory");
    assert_output(run(&["restore", text(&third), "--to", text(&volume)], &[]), 0, "restored");
    assert_eq!(cli(&volume, &["dump", "clicks"]).out, dir.run(&["dump", "clicks"]).out);
    for inside in [dir.root().join("backups"), third] {
        assert_output(dir.run(&["backup", text(&inside)]), 3, "inside");
    }
}

#[test]
fn commands_and_lag_cover_every_partition_of_a_topic() {
    let dir = StoreDir::new();
    let store = Strandline::builder(dir.root()).admin_socket().open().expect("a store");
    assert_output(dir.run(&["topic", "create", "t"]), 0, "created");
    assert_output(dir.run(&["topic", "add-partitions", "t", "--to", "3"]), 0, "3 partitions");
    assert_output(dir.run(&["topic", "add-partitions", "t", "--to", "2"]), 2, "at least 4");
    let logs = [0, 1, 2].map(|partition| store.existing_log("t", partition).expect("a log"));
    logs.iter().for_each(|log| (0..4).for_each(|_| _ = log.append("v").expect("stored")));
    assert_eq!(dir.run(&["seal", "t"]).out.matches("is sealed").count(), 3);
    assert_output(dir.run(&["seal", "none"]), 3, "no log");

    store.commit("g", &logs[0], 1).expect("committed");
    assert_eq!(dir.json(&["group", "list"])[0]["lag"], 3 + 4 + 4);
    logs[0].trim(3).expect("trimmed");
    assert_eq!(dir.json(&["group", "list", "g"])[0]["expired"], 2);
    assert_output(dir.run(&["trim", "t", "--before", "4"]), 2, "--partition");
    store.commit("g", &logs[0], 4).expect("committed");
    assert_output(dir.run(&["doctor"]), 1, "deleted before");
    logs[1].trim(4).expect("trimmed before any commit");
    assert!(store.metrics().expect("metrics").contains("\nstrandline_consumer_expired_offsets_total 6\n"));

    assert_output(dir.run(&["group", "delete", "g"]), 3, "--yes");
    assert_output(dir.run(&["group", "delete", "g", "--yes"]), 0, "deleted");
    assert_eq!(dir.audit().pop().expect("a record")["event"], "group_deleted");
    assert_eq!(store.committed("g", &logs[0]).expect("offsets"), None);
    assert_output(dir.run(&["group", "delete", "g", "--yes"]), 3, "no group");
}

#[test]
fn dump_follow_exits_or_continues_when_its_topic_is_recreated() {
    let dir = StoreDir::new();
    let store = Strandline::builder(dir.root()).admin_socket().open().expect("a store");
    let append = |value| (0..2).for_each(|_| _ = store.log("t", 0).and_then(|log| log.append(value)).expect("stored"));
    append("old");
    let mut command = strandline();
    command.args(["--root", text(&dir.root()), "dump", "t", "--follow", "--limit", "4"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("started");
    let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let mut records = lines.filter(|line| line.starts_with("  "));
    assert_eq!(records.by_ref().take(2).filter(|line| line.ends_with("old")).count(), 2);
    store.delete_topic("t").expect("deleted");
    append("new");
    let new = records.filter(|line| line.ends_with("new")).count();
    assert!(matches!((new, child.wait().expect("ended").code()), (2, Some(0)) | (0, Some(3))), "{new}");
}

#[test]
fn a_restore_reports_what_will_expire_and_can_hold_retention() {
    let dir = StoreDir::filled("clicks", 2);
    assert_output(dir.run(&["topic", "set", "clicks", "retention.max_age_ms=1ms"]), 0, "own policy");
    let backup = dir.json(&["backup", text(&dir.root().with_file_name("backups"))]);
    let restore = |to: &StoreDir, flags: &[&str]| {
        run(&[&["restore", backup["path"].as_str().expect("a path"), "--to", text(&to.root())], flags].concat(), &[])
    };
    assert_output(restore(&StoreDir::new(), &[]), 0, "within an hour: 20 offsets");
    let held = StoreDir::new();
    assert_output(restore(&held, &["--hold-retention"]), 0, "once the hold ends: 20 offsets");
    let start_after_sweep = || {
        held.json(&["sweep", "--once"]);
        log(&held.open(), "clicks").earliest().0
    };
    assert_eq!(start_after_sweep(), 0);
    assert_output(held.run(&["doctor"]), 1, "on hold");
    assert!(held.run(&["policy", "get", "clicks"]).err.contains("on hold"));
    held.json(&["policy", "delete", "strandline:hold"]);
    assert_eq!(start_after_sweep(), 20);
}

#[test]
fn one_setting_of_one_topic_changes_and_nothing_else() {
    let dir = StoreDir::filled("other", 1);
    dir.json(&["policy", "define", "shared", "--set", "cleanup=compact", "--set", "delete_retention_ms=1h"]);
    dir.json(&["topic", "create", "t", "--policy", "shared"]);
    let fields = |name: &str| dir.json(&["policy", "list"])["policies"][name]["fields"].clone();
    let shared = fields("shared");
    assert_output(
        dir.run(&["topic", "set", "t", "min_compaction_lag_ms=1s", "--inherit", "delete_retention_ms"]),
        0,
        "cleared delete_retention_ms",
    );
    for wrong in
        [&["nonsense=1"][..], &["cleanup"], &["--inherit", "nonsense"], &["cleanup=delete", "--inherit", "cleanup"]]
    {
        assert_ne!(dir.run(&[&["topic", "set", "t"], wrong].concat()).code, 0, "{wrong:?}");
    }
    assert_eq!(fields("topic:t"), serde_json::json!({ "cleanup": "compact", "min_compaction_lag_ms": 1_000 }));
    assert_eq!(fields("shared"), shared);
}

#[test]
fn a_debug_bundle_has_the_state_and_no_record_or_key() {
    let dir = StoreDir::new();
    let key = dir.root().with_file_name("master.key");
    strandline::encryption::KeyFile::new(&key).generate().expect("a key");
    let store = Strandline::builder(dir.root()).key_file(&key).admin_socket().open().expect("a store");
    store.log("clicks", 0).expect("a log").append("confidential").expect("stored");
    let bundle = |name: &str| {
        let file = key.with_file_name(name);
        assert_output(dir.run(&["debug-bundle", text(&file)]), 0, "wrote");
        assert_output(dir.run(&["debug-bundle", text(&file)]), 3, "exists");
        let bundle = std::fs::read_to_string(file).expect("a file");
        let secret = std::fs::read_to_string(&key).expect("a key");
        assert!(!bundle.contains(secret.lines().last().expect("a line")) && !bundle.contains("confidential"));
        assert!(bundle.contains("clicks-r0-s0") && bundle.contains("segment_bytes"), "{bundle}");
        bundle
    };
    assert!(bundle("running").contains("strandline_commits_total"));
    store.close().expect("closed");
    bundle("stopped");
}
