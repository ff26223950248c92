//! Unattended backups copy only live data, never harm the store, and report failures.

use crate::common::{StoreDir, assert_output, cli, run, strandline, until};
use crate::host::{ALL, Host, assert_whole, fill, has_problem, values};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use strandline_embed::Policy;
use strandline_testkit::mounted::Mounted;

const SEGMENT: &str = "t-r0-s0/data.0";

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut all = Vec::from_iter(fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()));
    all.sort();
    all
}

fn overwrite(path: &Path, bytes: &[u8], at: u64) {
    File::options().write(true).open(path).and_then(|file| file.write_all_at(bytes, at)).expect("written");
}

/// Starts a backup and returns once it is copying.
fn start_backup(host: &Host, rate: &str) -> Child {
    let mut command = strandline();
    command.args(["--root", &host.text("a"), "--config", &host.text("config.toml")]);
    let child = command.args(["backup", &host.text("backups"), "--rate", rate]).spawn().expect("started");
    until(|| host.path("backups/.partial").exists());
    child
}

#[test]
fn the_tail_of_a_recycled_file_is_not_copied_or_shared() {
    let dir = StoreDir::filled("t", 1);
    let destination = dir.root().with_file_name("backups").display().to_string();
    // A snapshot keeps the file at its full size.
    assert_eq!(dir.run(&["snapshot", "take", "pin"]).code, 0);
    overwrite(&dir.root().join(SEGMENT), b"deleted", 512 << 10);
    for _ in 0..2 {
        let copy = Path::new(dir.json(&["backup", &destination])["path"].as_str().expect("a path")).join(SEGMENT);
        assert!(!fs::read(&copy).expect("a copy").windows(7).any(|bytes| bytes == b"deleted"));
        // Simulates a whole-file copy by an earlier release.
        overwrite(&copy, b"deleted", 512 << 10);
    }
}

#[test]
fn backups_share_files_whatever_their_mtime_and_report_corrupt_earlier_backups() {
    let dir = StoreDir::filled("t", 2);
    let destination = dir.root().with_file_name("backups").display().to_string();
    let first = dir.json(&["backup", &destination])["path"].as_str().expect("a path").to_owned();
    for segment in [SEGMENT, "t-r0-s1/data.0"] {
        File::open(Path::new(&first).join(segment))
            .and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
            .expect("set");
    }
    let second = dir.json(&["backup", &destination]);
    assert!(second["shared_bytes"].as_u64() > Some(0) && second["corrupt"] == serde_json::json!([]), "{second}");
    overwrite(&Path::new(&first).join(SEGMENT), b"rot", 4096 + 70);
    let third = dir.json(&["backup", &destination]);
    assert_eq!((&third["corrupt"], &third["is_complete"]), (&serde_json::json!([first, second["path"]]), &true.into()));
    let fourth = dir.json(&["backup", &destination, "--keep", "3"]);
    assert_eq!(
        (&fourth["corrupt"], &fourth["pruned"]),
        (&third["corrupt"], &serde_json::json!([])),
        "corrupt backups do not count towards --keep"
    );
}

#[test]
fn a_backup_that_would_fill_the_stores_file_system_leaves_nothing() {
    let Some(disk) = Mounted::new(256, &["mkfs.ext4", "-q", "-F", "-b", "4096"], &[], "defaults") else { return };
    let host = Host::new();
    let root = disk.root().display().to_string();
    let node = host.open(&[&root]);
    let log = node.log("t", 0).expect("created");
    (0..220).for_each(|_| _ = log.append(vec![7; 512 << 10]).expect("appended"));
    assert_output(host.cli(&root, &["backup", &disk.at("backups").display().to_string()]), 5, "store's file system");
    assert_eq!([entries(&disk.at("backups")), entries(&disk.root().join("snapshots"))].concat(), [] as [PathBuf; 0]);
    log.append("more").expect("appended");
}

#[test]
fn a_terminated_backup_removes_its_snapshot_and_a_killed_one_is_a_problem() {
    let host = Host::new();
    let node = host.open(&["a"]);
    fill(&node, "t", 2, &Policy::default());
    let mut backup = start_backup(&host, "1");
    assert!(!has_problem(&node, "backup"));
    let pid = rustix::process::Pid::from_child(&backup);
    for _ in 0..2 {
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("sent");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    assert!(!backup.wait().expect("ended").success());
    assert_eq!(entries(&host.path("a/snapshots")).len(), 0);

    host.lose("backups");
    let mut backup = start_backup(&host, "1");
    backup.kill().and_then(|()| backup.wait()).expect("ended");
    assert!(has_problem(&node, "backup"));
    host.back_up("a", &[]);
    assert!(!has_problem(&node, "backup"));
}

#[test]
fn deleting_an_encrypted_topic_does_not_spoil_a_running_backup() {
    let host = Host::with_all_features();
    let node = host.open(&["a"]);
    fill(&node, "doomed", 1, &Policy::default());
    let mut backup = start_backup(&host, "512KiB");
    node.delete_topic("doomed").expect("deleted");
    assert!(backup.wait().expect("ended").success());
}

#[test]
fn thirty_runs_of_the_packaged_backup_service_keep_seven_restorable_backups() {
    let host = Host::new();
    let node = host.open(ALL);
    let log = fill(&node, "t", 3, &Policy::default()).remove(1);
    let unit = include_str!("../../packaging/strandline-backup.service");
    let command =
        unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/strandline ")).expect("a command");
    let command = command
        .replace("/var/lib/strandline-broker/store", &host.text("a"))
        .replace("/mnt/backup", &host.text("backups"));
    let age = || node.metrics().expect("open").lines().any(|line| line.starts_with("strandline_backup_age_seconds "));
    assert!(!age());
    // Pruning must leave another store's backup alone.
    let foreign = StoreDir::filled("t", 1).json(&["backup", &host.text("backups")])["path"].as_str().map(PathBuf::from);
    for day in 1..=30 {
        log.append(format!("day {day}")).expect("appended");
        let output = run(&Vec::from_iter(command.split(' ')), &[("STRANDLINE_CONFIG", &host.text("config.toml"))]);
        assert_output(output, 0, "backed up");
    }
    until(age);
    let kept = entries(&host.path("backups"));
    assert_eq!((kept.len(), kept.first()), (8, foreign.as_ref()));
    for (backup, last, to) in [(&kept[1], "day 24", ["m", "n", "o"]), (&kept[7], "day 30", ["x", "y", "z"])] {
        let [x, y, z] = to.map(|name| host.text(name));
        host.succeed("a", &["restore", &backup.display().to_string(), "--to", &x, "--to", &y, "--to", &z]);
        let restored = host.open(&to);
        assert_eq!(values(&restored.existing_log("t", 1).expect("listed")).last().expect("a record"), last);
        assert_whole(&restored, "t", 3);
    }
}

#[test]
fn repair_takes_intact_segments_from_a_backup() {
    let dir = StoreDir::filled("t", 3);
    let report = dir.json(&["backup", &dir.root().with_file_name("backups").display().to_string()]);
    let (backup, records) = (report["path"].as_str().expect("a path"), dir.run(&["dump", "t"]).out);
    overwrite(&dir.root().join(SEGMENT), b"rot", 4096 + 70);
    fs::remove_dir_all(dir.root().join("t-r0-s1")).expect("removed");

    assert_output(
        cli(&StoreDir::filled("t", 1).root(), &["repair", "--plan", "--from", backup]),
        3,
        "not a backup of this store",
    );
    assert_output(dir.run(&["repair", "--plan", "--from", backup]), 1, "t-r0-s1: would be replaced");
    let running = dir.open();
    assert_output(dir.run(&["repair", "--apply", "--from", backup]), 3, "stopped store");
    drop(running);
    assert_output(dir.run(&["repair", "--apply", "--from", backup]), 0, "t-r0-s0: was replaced");
    assert_eq!((dir.run(&["verify"]).code, dir.run(&["dump", "t"]).out), (0, records));
    assert_eq!(entries(&dir.root().join("aside/t-r0-s0")).len(), 1);

    [&dir.root(), Path::new(backup)].iter().for_each(|root| overwrite(&root.join(SEGMENT), b"rot", 4096 + 70));
    assert_output(dir.run(&["repair", "--apply", "--from", backup]), 1, "no intact copy");
    assert_eq!(dir.run(&["verify"]).code, 1, "no records were dropped");
}
