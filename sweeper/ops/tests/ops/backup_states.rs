//! Backups and restores that are interrupted, or that meet a missing drive, damage or a full destination.

use crate::common::{assert_output, strandline, until};
use crate::host::{ALL, Host, assert_whole, fill};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use strandline::{Config, Store};
use strandline_embed::Policy;
use strandline_testkit::mounted::Mounted;
use strandline_testkit::process::ChildGuard;

const NEW: [&str; 3] = ["x", "y", "z"];

fn filled(drives: &[&str]) -> Host {
    let host = Host::new();
    fill(&host.open(drives), "t", 3, &Policy::default());
    host
}

fn restore(host: &Host, backup: &str, to: &[&str]) -> crate::common::CliOutput {
    let to = Vec::from_iter(to.iter().map(|name| format!("--to={}", host.text(name))));
    host.cli("a", &Vec::from_iter(["restore", backup].into_iter().chain(to.iter().map(String::as_str))))
}

#[test]
fn a_killed_restore_refuses_to_start_or_holds_retention() {
    for (drives, to, flags) in [(1, 1, &[][..]), (3, 3, &[]), (3, 1, &["--drive=0"])] {
        let host = filled(&ALL[..drives]);
        let mut command = strandline();
        command.args(["restore", &host.back_up("a", &["--all-drives"]), "--hold-retention"]).args(flags);
        command.args(NEW[..to].iter().map(|name| format!("--to={}", host.text(name))));
        let mut child = ChildGuard::spawn(command.stdout(Stdio::null())).expect("started");
        while !host.path("x/strandline.format").exists() && child.try_wait().expect("known").is_none() {
            std::thread::yield_now();
        }
        drop(child);
        if !host.state("x").policies.definitions.contains_key(strandline::policy::RETENTION_HOLD) {
            let errors = [
                host.try_open(&NEW[..to]).expect_err("refused").to_string(),
                Store::open(Config::new(host.path("x"))).expect_err("refused").to_string(),
                host.cli("x", &["sweep", "--once"]).err,
                host.cli("x", &["verify"]).err,
                host.cli("a", &["drive", "add", &host.text("x")]).err,
            ];
            assert!(errors.iter().all(|error| error.contains("unfinished restore")), "{errors:?}");
        }
    }
}

#[test]
fn the_audit_trail_survives_a_restore_and_the_loss_of_a_drive() {
    for drives in [1, 3] {
        let host = filled(&ALL[..drives]);
        let count = |root, flags: &[&str]| host.cli(root, &[&["audit"], flags].concat()).out.matches("marker-").count();
        host.succeed("a", &["policy", "define", "marker-1"]);
        let backup = host.back_up("a", &["--all-drives"]);
        assert_eq!(restore(&host, &backup, &NEW[..drives]).code, 0);
        assert_eq!([count("a", &[]), count("x", &[]), count("x", &["--all-drives"])], [1; 3]);
        if drives > 1 {
            host.succeed("a", &["policy", "define", "marker-2"]);
            host.lose("a");
            assert_eq!(count("b", &[]), 2);
            host.succeed("b", &["restore", &backup, "--drive=0", "--to", &host.text("a")]);
            host.succeed("b", &["drive", "add", &host.text("a")]);
            host.lose("b");
            host.lose("c");
            assert_eq!(count("a", &[]), 2);
        }
    }
}

#[test]
fn any_intact_copy_of_the_layout_restores_a_node() {
    let host = filled(ALL);
    let backup = host.back_up("a", &["--all-drives"]);
    std::fs::write(format!("{backup}/strandline.node"), "x").expect("written");
    std::fs::write(format!("{backup}/drive-0/strandline.node"), "x").expect("written");
    assert_output(host.cli(&backup, &["verify"]), 1, "strandline.node is corrupt");
    assert_output(restore(&host, &backup, &NEW), 1, "drive-0/strandline.node is corrupt");
    assert_whole(&host.open(&NEW), "t", 3);
}

#[test]
fn the_backup_age_is_that_of_the_drive_that_is_left_out() {
    let host = filled(ALL);
    let flags = rustix::fs::XattrFlags::empty();
    if rustix::fs::setxattr(host.path("config.toml"), "user.test", b"", flags) == Err(rustix::io::Errno::NOTSUP) {
        return strandline_testkit::skipped("this file system has no extended attributes");
    }
    let times = || ["a", "b"].map(|drive| strandline_sweeper::backups::last_ms(&host.path(drive)).expect(drive));
    host.back_up("a", &[]);
    let [first, other] = times();
    host.back_up("a", &[]);
    assert!(times()[0] > first && times()[1] == other);
}

#[test]
fn backups_are_incremental_while_a_drive_is_away() {
    let host = filled(ALL);
    host.unmount("c");
    let run = || host.cli("a", &["--json", "backup", "--all-drives", &host.text("backups")]).json();
    assert_eq!(run()["shared_bytes"], 0);
    assert!(run()["shared_bytes"].as_u64() > Some(0));
}

#[test]
fn a_backup_waits_for_a_process_without_a_socket() {
    let host = filled(&["a"]);
    let store = Store::open(Config::new(host.path("a"))).expect("opened");
    assert_output(host.cli("a", &["backup", &host.text("backups"), "--wait=1ms"]), 4, "locked");
    let mut command = strandline();
    command.args(["--root", &host.text("a"), "backup", &host.text("backups")]);
    let mut child = ChildGuard::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped())).expect("started");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    assert!(lines.next().expect("a line").expect("text").contains("Waiting"));
    drop(store);
    let _node = host.open(&["a"]);
    assert!(child.wait().expect("ended").success());
}

#[test]
fn the_advice_for_a_full_destination_works() {
    let Some(disk) = Mounted::in_memory(32) else { return };
    let host = Host::new();
    let node = host.open(&["a"]);
    let destination = disk.at("backups").display().to_string();
    let run = |flags: &[&str]| host.cli("a", &[&["backup", &destination, "--rate=0"], flags].concat());
    until(|| {
        _ = node.delete_topic("t");
        let log = node.log("t", 0).expect("created");
        (0..16).for_each(|_| _ = log.append(vec![7; 500_000]).expect("appended"));
        run(&["--keep=9"]).code != 0
    });
    assert_output(run(&["--keep=9"]), 5, "--prune-only --keep 1");
    assert_output(run(&["--prune-only", "--keep", "1"]), 0, "deleted");
    assert_output(run(&["--keep=2"]), 0, "backed up");
}

#[test]
fn pruning_keeps_an_intact_backup_and_names_the_corrupt_ones() {
    let host = filled(ALL);
    let backups = [(); 3].map(|()| host.back_up("a", &["--all-drives"]));
    host.lose(&format!("{}/drive-1/t-r1-s0", backups[2]));
    let prune =
        |flag| host.cli("a", &["backup", "--all-drives", &host.text("backups"), "--prune-only", "--keep=1", flag]);
    assert_output(prune("--rate=0"), 0, &format!("{} is corrupt", backups[2]));
    assert_eq!(backups.each_ref().map(|backup| host.path(backup).exists()), [false, true, true]);

    host.lose(&format!("{}/drive-0/t-r0-s0", backups[1]));
    let report = prune("--json").json();
    assert_eq!((&report["done"], &report["corrupt"]), (&"deleted 0 backups".into(), &backups[1..].into()));
}

#[test]
fn pruning_counts_no_backup_whose_metadata_is_corrupt() {
    for (drives, flags, file) in [(&ALL[..1], &[][..], "strandline.id"), (ALL, &["--all-drives"], "strandline.node")] {
        let host = filled(drives);
        let backups = [(); 2].map(|()| host.back_up("a", flags));
        std::fs::write(format!("{}/{file}", backups[1]), "x").expect("written");
        let pruned = host.cli("a", &[&["backup", &host.text("backups"), "--prune-only", "--keep=1"], flags].concat());
        assert_output(pruned, 0, &format!("{} is corrupt", backups[1]));
        assert!(backups.iter().all(|backup| host.path(backup).exists()), "{file}");
    }
}
