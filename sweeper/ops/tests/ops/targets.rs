//! Every command acts on what `--root` names, or fails. The settings always list the live node's drives.

use crate::common::assert_output;
use crate::host::{ALL, Host, fill};
use std::collections::BTreeSet;
use strandline_embed::Policy;

#[derive(Clone, Copy, PartialEq)]
enum Needs {
    /// It takes no store, or creates or reassembles one.
    Nothing,
    /// It reads files, which may be a backup's.
    Files,
    Node,
}

/// Each command, with its exit codes on a stopped node and on a running one.
const COMMANDS: &[(&str, Needs, [i32; 2])] = &[
    ("ls t", Needs::Files, [0, 0]),
    ("du", Needs::Files, [0, 0]),
    ("verify", Needs::Files, [0, 0]),
    ("dump t", Needs::Files, [0, 0]),
    ("audit", Needs::Files, [0, 0]),
    ("policy list", Needs::Files, [0, 0]),
    ("repair --apply", Needs::Node, [0, 0]),
    ("explain t", Needs::Node, [0, 0]),
    ("policy define p", Needs::Node, [0, 0]),
    ("sweep --once", Needs::Node, [0, 0]),
    ("compact --dry-run", Needs::Node, [0, 0]),
    ("orphans list", Needs::Node, [0, 0]),
    ("snapshot list", Needs::Node, [0, 0]),
    ("trim t --partition 0 --before 0 --yes", Needs::Node, [0, 0]),
    ("restamp t-r0-s99", Needs::Node, [3, 3]),
    ("clock confirm", Needs::Node, [0, 0]),
    ("upgrade --finalize", Needs::Node, [0, 0]),
    ("backup NEW --rate=0", Needs::Node, [0, 0]),
    ("debug-bundle NEW", Needs::Node, [0, 0]),
    ("drive cordon 1", Needs::Node, [0, 0]),
    ("topic create t", Needs::Node, [3, 3]),
    ("seal t", Needs::Node, [0, 0]),
    ("group list", Needs::Node, [3, 0]),
    ("replication list", Needs::Node, [0, 0]),
    ("key rotate", Needs::Node, [2, 2]),
    ("move-bucket", Needs::Node, [2, 2]),
    ("config check", Needs::Nothing, [0, 0]),
    ("completions bash", Needs::Nothing, [0, 0]),
    ("man", Needs::Nothing, [0, 0]),
    ("serve --new-token x", Needs::Nothing, [0, 0]),
    ("restore ./none --to NEW", Needs::Nothing, [3, 3]),
];

/// A stopped node on `a` and `b`, with the retired drive `c` and the erased one `d`. Returns its backup too.
fn node_with_history() -> (Host, String) {
    let host = Host::new();
    fill(&host.open(&["a", "b", "c", "d"]), "t", 2, &Policy::default());
    for drive in ["2", "3"] {
        host.succeed("a", &["drive", "drain", drive]);
        host.succeed("a", &["drive", "retire", drive]);
    }
    host.lose("d");
    host.configure(&format!("drives = {:?}", [host.text("a"), host.text("b")]));
    let backup = host.back_up("a", &["--all-drives"]);
    (host, backup)
}

fn try_all_targets(is_running: bool) {
    let (host, backup) = node_with_history();
    let _node = is_running.then(|| host.open(&ALL[..2]));
    let mut wrong = Vec::new();
    let mut check = |root: &str, command: &str, flags: &[&str], expected: &[i32]| {
        let scratch = tempfile::tempdir().expect("a directory");
        let line = command.replace("NEW", &scratch.path().join("new").to_string_lossy());
        let output = host.cli(root, &[&Vec::from_iter(line.split(' ')), flags].concat());
        let names_live_drive = output.out.contains(&format!("{}\n", host.text("a")));
        if !expected.contains(&output.code) || (root.len() > 1 && names_live_drive) {
            wrong.push(format!("{root} {command} {flags:?}: {} {}", output.code, output.err));
        }
    };
    let trail = host.succeed("a", &["audit"]);
    for (command, needs, codes) in COMMANDS {
        for root in ["typo", "backups", &backup, &format!("{backup}/drive-0")] {
            let expected = match needs {
                Needs::Nothing => &codes[..],
                Needs::Files if root.starts_with(&backup) => &[0, 2],
                _ => &[2],
            };
            check(root, command, &[], expected);
            check(root, command, &["--all-drives"], expected);
        }
    }
    assert!(host.succeed("a", &["audit"]) == trail && !host.path("typo").exists(), "something was changed");
    for (command, _, codes) in COMMANDS {
        for root in ["b", "c", "d"] {
            check(root, command, &["--all-drives"], &[codes[usize::from(is_running)]]);
        }
    }
    // These are about the named drive alone.
    check("c", "sweep --once", &["--this-drive"], &[5]);
    check("d", "sweep --once", &["--this-drive"], &[2]);
    check("typo", "reattach", &[], &[2]);
    check("typo", "doctor", &["--all-drives"], &[0, 1]);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_command_with_every_target_of_a_stopped_node() {
    let names = COMMANDS.iter().flat_map(|(command, ..)| command.split(' ').next()).chain(["doctor", "reattach"]);
    let syntax = strandline_ops::commands::syntax();
    assert_eq!(BTreeSet::from_iter(names), syntax.get_subcommands().map(|command| command.get_name()).collect());
    try_all_targets(false);
}

#[test]
fn every_command_with_every_target_of_a_running_node() {
    try_all_targets(true);
}

#[test]
fn verify_checks_the_backup_that_it_was_given() {
    let (host, backup) = node_with_history();
    host.succeed(&backup, &["verify", "--all-drives"]);
    host.lose(&format!("{backup}/drive-1/t-r1-s0"));
    assert_output(host.cli(&backup, &["verify", "--all-drives"]), 1, "t-r1-s0");
    assert_output(host.cli(&format!("{backup}/drive-0"), &["verify", "--all-drives"]), 1, "t-r1-s0");
    assert_output(host.cli("typo", &["restore", &backup, "--drive=0", "--to", &host.text("x")]), 2, "not a store");
    host.lose(&format!("{backup}/drive-1"));
    assert_output(host.cli(&backup, &["verify"]), 1, "lacks drive 1");
}

#[test]
fn a_group_can_leave_one_topic() {
    let host = Host::new();
    let node = host.open(ALL);
    let left = fill(&node, "left", 3, &Policy::default());
    let kept = fill(&node, "kept", 1, &Policy::default());
    host.succeed("a", &["trim", "left", "--before=2", "--partition=0", "--yes"]);
    assert!(node.problems().expect("open").iter().any(|problem| problem.message.contains("--topic TOPIC")));
    let delete = ["group", "delete", "group", "--topic=left", "--yes"];
    host.succeed("a", &delete);
    let offsets = left.iter().chain(&kept).map(|log| node.committed("group", log).expect("known"));
    assert!(offsets.eq([None, None, None, Some(1)]) && !crate::host::has_problem(&node, "consumers"));
    assert_output(host.cli("a", &delete), 3, "no offsets");
}

#[test]
fn one_drive_of_a_backup_stands_for_all_in_the_audit_trail() {
    let (host, backup) = node_with_history();
    let whole = host.succeed(&backup, &["audit", "--all-drives"]);
    assert_eq!(host.succeed(&format!("{backup}/drive-1"), &["audit", "--all-drives"]), whole);
}

#[test]
fn no_command_uses_an_unfinished_restore() {
    let (host, _) = node_with_history();
    std::fs::write(host.path("a").join(strandline::layout::RESTORING_FILE), "").expect("written");
    for (command, ..) in COMMANDS.iter().filter(|(_, needs, _)| *needs != Needs::Nothing) {
        let line = command.replace("NEW", &host.text("new"));
        assert_eq!(host.cli("a", &Vec::from_iter(line.split(' '))).code, 2, "{command}");
    }
}

#[test]
fn dump_and_ls_cover_every_drive_or_name_what_they_lack() {
    let (host, backup) = node_with_history();
    let mut records = 0;
    for partition in ["0", "1"] {
        for line in host.succeed("a", &["--json", "dump", "t", "--partition", partition]).lines() {
            let batch: serde_json::Value = serde_json::from_str(line).expect("JSON");
            records += batch["records"].as_array().expect("records").len();
        }
    }
    let followed = host.succeed("b", &["--json", "dump", "t", "--follow", "--limit", &records.to_string()]);
    assert!(followed.contains("t-r0-s0") && followed.contains("t-r1-s0"), "{followed}");
    for command in ["ls", "dump"] {
        assert_output(host.cli(&backup, &[command, "t"]), 2, "drive-N");
        let output = host.cli(&format!("{backup}/drive-0"), &[command, "t", "--all-drives"]);
        assert!(output.code == 0 && output.err.contains("only the drive"), "{}", output.err);
    }
    host.lose("b");
    assert_output(host.cli("a", &["dump", "t", "--partition=1"]), 5, "drive 1 is offline");
    assert_output(host.cli("a", &["dump", "t-r1-s0"]), 5, "drive 1 is offline");
}
