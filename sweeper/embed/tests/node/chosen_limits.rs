//! Only a limit that someone chose deletes data: no default, omission or outdated policy does.

use crate::common::until;
use crate::host::{ALL, Host, has_problem};
use crate::queues::{fill, queue, starts};
use crate::replication::{assign, catch_up, exchange};
use std::time::Duration;
use strandline::Topic;
use strandline::manifest::state::State;
use strandline::pending::block_on;
use strandline::policy::RETENTION_HOLD;
use strandline_embed::{Bound, ErrorKind, Log, Policy, Strandline};
use strandline_sweeper::tiering::RestoreMode;

const DRIVES: [&[&str]; 2] = [&["a"], ALL];
const YEAR: Duration = Duration::from_secs(365 * 86_400);

fn size(bytes: u64) -> Policy {
    Policy::default().with_max_bytes(bytes)
}

fn open(node: &Strandline, policy: &Policy) -> Vec<Log> {
    node.create_topic("t", 1, policy).expect("opened")
}

fn restart(host: &Host, node: Strandline, drives: &[&str]) -> Strandline {
    node.close().expect("closed");
    host.open(drives)
}

#[track_caller]
fn assert_refused(host: &Host, args: &[&str], cause: &str) {
    let output = host.cli("a", args);
    assert!(output.code == 3 && output.err.contains(cause), "{args:?}: {} {}", output.code, output.err);
}

#[test]
fn a_queue_inherits_nothing_that_deletes_jobs() {
    let cases = [
        ("retention.max_age_ms = 0", None),
        ("retention.max_bytes = 1", None),
        ("", Some("retention.max_bytes=1")),
        ("", Some("cleanup=compact")),
    ];
    for (setting, global) in cases {
        let host = Host::new();
        host.configure(setting);
        let node = host.open(&["a"]);
        if let Some(field) = global {
            host.succeed("a", &["policy", "global", "--set", field]);
        }
        let jobs = node.create_queue("jobs", 1, &Policy::default(), &["workers"]).expect("created");
        fill(&jobs[0]);
        assert_eq!(starts(&node, &jobs), [0], "{setting}{global:?}");
        assert!(host.succeed("a", &["policy", "get", "jobs"]).contains("(queue)"));
        if global != Some("cleanup=compact") {
            let ordinary = open(&node, &Policy::default());
            fill(&ordinary[0]);
            until(|| starts(&node, &ordinary)[0] >= 4);
        }
        node.close().expect("closed");
        host.succeed("a", &["sweep", "--once"]);

        let node = host.open(&["a"]);
        let jobs = [node.existing_log("jobs", 0).expect("listed")];
        assert_eq!(starts(&node, &jobs), [0]);
        node.commit("workers", &jobs[0], 1).expect("committed");
        until(|| starts(&node, &jobs) == [1]);
        node.update_policy("jobs", |policy| policy.with_max_bytes(0)).expect("a limit of its own");
        until(|| starts(&node, &jobs)[0] >= 4);
    }
}

#[test]
fn the_library_refuses_an_omission_that_endangers_records() {
    for drives in DRIVES {
        let host = Host::new();
        host.configure("retention.max_bytes = 1");
        let node = host.open(drives);
        node.table("table").expect("a table").put("key", "value").expect("stored");
        let kept = open(&node, &Policy::default().without_max_bytes());
        let jobs = node.create_queue("jobs", 1, &Policy::default(), &["workers"]).expect("created");
        fill(&kept[0]);
        fill(&jobs[0]);
        let cases = [
            ("table", Policy::default().with_delete_retention(YEAR), "cleanup of table"),
            ("t", Policy::default().with_max_age(YEAR), "retention.max_bytes of t"),
            ("jobs", Policy::default().without_max_bytes(), "retention.consumed of jobs"),
            ("jobs", Policy::default().with_expires_consumed(false), "retention.max_bytes of jobs"),
        ];
        for (topic, policy, cause) in cases {
            let before = node.policy(topic).expect("known");
            for result in [node.set_policy(topic, &policy), node.update_policy(topic, |_| policy.clone())] {
                let error = result.expect_err(cause);
                assert!(error.kind() == ErrorKind::Invalid && error.to_string().contains(cause), "{error}");
            }
            assert_eq!(node.policy(topic).expect("known"), before);
        }
        assert_eq!(starts(&node, &[kept[0].clone(), jobs[0].clone()]), [0, 0]);

        node.create_topic("empty", 1, &size(1 << 30)).expect("created");
        node.set_policy("empty", &Policy::default()).expect("it has no records to lose");
        node.set_policy("jobs", &queue().with_max_bytes(0)).expect("a named limit");
        until(|| starts(&node, &jobs)[0] >= 4);
        node.force_policy("t", &Policy::default()).expect("confirmed");
        until(|| starts(&node, &kept)[0] >= 4);
    }
}

#[test]
fn the_cli_refuses_an_omission_until_it_is_confirmed() {
    let changes: [&[&str]; 4] = [
        &["policy", "define", "long", "--set", "retention.max_age_ms=365d"],
        &["policy", "unbind", "t"],
        &["policy", "bind", "t", "other"],
        &["topic", "set", "t", "--inherit", "retention.max_bytes"],
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let drives = DRIVES[index % 2];
        let host = Host::new();
        let node = host.open(drives);
        let logs = open(&node, &Policy::default());
        host.succeed("a", &["policy", "define", "long", "--set", "retention.max_bytes=1GiB"]);
        host.succeed("a", &["policy", "define", "other"]);
        host.succeed("a", &["policy", "bind", "t", "long"]);
        host.succeed("a", &["policy", "global", "--set", "retention.max_bytes=1"]);
        fill(&logs[0]);
        assert_refused(&host, change, "retention.max_bytes of t");
        // A hold only postpones the loss.
        host.succeed("a", &["policy", "define", "strandline:hold"]);
        assert_refused(&host, change, "retention.max_bytes of t");
        host.succeed("a", &["policy", "delete", "strandline:hold"]);
        node.close().expect("closed");
        assert_refused(&host, change, "retention.max_bytes of t");

        let node = host.open(drives);
        let logs = open(&node, &Policy::default());
        assert_eq!(starts(&node, &logs), [0]);
        host.succeed("a", &[change, &["--yes"]].concat());
        until(|| starts(&node, &logs)[0] >= 4);
    }
}

#[test]
fn global_values_and_a_deleted_policy_pass_the_same_gate() {
    let host = Host::new();
    host.configure("retention.max_bytes = 1");
    let node = host.open(&["a"]);
    host.succeed("a", &["policy", "global", "--off", "retention.max_bytes"]);
    let logs = open(&node, &Policy::default().with_max_age(YEAR));
    fill(&logs[0]);
    assert_refused(&host, &["policy", "global", "--set", "retention.max_age_ms=30d"], "retention.max_bytes of t");
    host.succeed("a", &["policy", "delete", "topic:t", "--force"]);
    host.succeed("a", &["policy", "global", "--set", "retention.max_bytes=1"]);
    assert_refused(&host, &["policy", "define", "topic:t"], "retention.max_bytes of t");
    assert_eq!(starts(&node, &logs), [0]);
}

#[test]
fn a_start_applies_a_looser_limit_and_reports_a_tighter_one() {
    for drives in DRIVES {
        let host = Host::new();
        let mut node = host.open(drives);
        open(&node, &size(1));
        node = restart(&host, node, drives);
        let logs = open(&node, &size(1 << 30));
        fill(&logs[0]);
        assert_eq!(starts(&node, &logs), [0]);

        for _ in 0..2 {
            node = restart(&host, node, drives);
            let logs = open(&node, &size(1));
            assert!(has_problem(&node, "policy_not_applied"));
            assert_eq!(starts(&node, &logs), [0]);
        }
        node.update_policy("t", |policy| policy.with_max_bytes(1)).expect("confirmed");
        assert!(!has_problem(&node, "policy_not_applied"));
    }
}

#[test]
fn an_update_survives_a_start_that_passes_the_same_policy() {
    for drives in DRIVES {
        let host = Host::new();
        let mut node = host.open(drives);
        let declared = size(1 << 30).with_max_age(YEAR);
        open(&node, &declared);
        let updated = size(1 << 20).with_max_age(YEAR * 2);
        node.set_policy("t", &updated).expect("set");
        node = restart(&host, node, drives);
        open(&node, &declared);
        // A later call may just open the topic.
        open(&node, &Policy::default());
        assert_eq!(node.policy("t").expect("known"), updated);
        assert!(!has_problem(&node, "policy_not_applied"));

        node = restart(&host, node, drives);
        open(&node, &size(1 << 30));
        assert_eq!(node.policy("t").expect("known"), size(1 << 20), "the application has dropped its age limit");
        node.delete_topic("t").expect("deleted");
        until(|| {
            drives.iter().all(|drive| !host.state(drive).policies.definitions.keys().any(|name| name.is_group_marker()))
        });
    }
}

#[test]
fn opening_a_topic_keeps_the_limits_that_an_operator_has_set() {
    let host = Host::new();
    let mut node = host.open(&["a"]);
    open(&node, &Policy::default());
    host.succeed("a", &["topic", "set", "t", "retention.max_bytes=1000"]);
    host.succeed("a", &["policy", "define", "shared", "--set", "retention.max_bytes=1000"]);
    host.succeed("a", &["topic", "create", "bound", "--policy", "shared"]);
    node = restart(&host, node, &["a"]);
    open(&node, &Policy::default());
    node.create_topic("bound", 1, &size(1 << 30)).expect("opened");
    for topic in ["t", "bound"] {
        assert_eq!(node.policy(topic).expect("known").max_bytes, Bound::Is(1_000));
    }
}

#[test]
fn an_elected_replica_does_not_delete_what_its_leader_kept() {
    for (drives, restarts) in [(DRIVES[0], false), (DRIVES[0], true), (ALL, true)] {
        let hosts = [Host::new(), Host::new()];
        let mut nodes = hosts.each_ref().map(|host| host.open(drives));
        let [leader, mut replica] = nodes.each_ref().map(|node| open(node, &size(1)));
        assign(1, 0, &leader, &replica);
        catch_up(&nodes, 0, &leader);
        nodes[0].set_policy("t", &Policy::default()).expect("set");
        fill(&leader[0]);
        catch_up(&nodes, 0, &leader);
        until(|| exchange(&nodes, 0, 1).is_empty() && has_problem(&nodes[1], "replica_policy"));
        replica[0].engine().seal().wait().expect("sealed");
        nodes[1].set_policy("t", &size(1)).expect("a replica's choice does not count");
        if restarts {
            nodes[1] = restart(&hosts[1], nodes[1].clone(), drives);
            replica = open(&nodes[1], &size(1));
        }
        replica[0].become_leader(2, &[]).expect("promoted");
        assert_eq!(starts(&nodes[1], &replica), [0]);
        assert!(has_problem(&nodes[1], "policy_outdated"));
        nodes[1].update_policy("t", |policy| policy.with_max_age(YEAR)).expect("set");
        assert_eq!(starts(&nodes[1], &replica), [0], "nobody has chosen the size limit");

        if restarts {
            nodes[1].set_policy("t", &size(1)).expect("confirmed");
        } else {
            hosts[1].succeed("a", &["topic", "set", "t", "retention.max_bytes=1"]);
        }
        assert!(!has_problem(&nodes[1], "policy_outdated"));
        until(|| starts(&nodes[1], &replica) == [6]);
    }
}

#[test]
fn a_takeover_holds_retention_if_the_policy_has_kept_more_since_the_backup() {
    for (drives, is_raised) in [(DRIVES[0], false), (DRIVES[0], true), (ALL, true)] {
        let host = Host::with_all_features();
        let node = host.open(drives);
        crate::host::fill(&node, "t", drives.len() as u32, &Policy::default().with_max_age(YEAR));
        host.await_uploads(drives, "t", 1);
        let backup = host.back_up("a", &["--all-drives"]);
        let age = if is_raised { YEAR * 2 } else { YEAR / 2 };
        node.set_policy("t", &Policy::default().with_max_age(age)).expect("set");
        let bucket = strandline_remote::Remote::from(format!("file://{}", host.text("bucket")).as_str());
        let bucket = bucket.connect().expect("a bucket");
        until(|| {
            let catalog = strandline_sweeper::tiering::restored_state(&*bucket, RestoreMode::ReadOnly);
            let policy = |state: &State| state.policies.get(&Topic::new("t").expect("a name")).fields;
            block_on(catalog).is_ok_and(|(_, state)| policy(&state).max_age_ms == Bound::Is(age.as_millis() as u64))
        });
        node.close().expect("closed");

        let new = &["x", "y", "z"][..drives.len()];
        let to = Vec::from_iter(new.iter().map(|name| format!("--to={}", host.text(name))));
        let mut args = vec!["restore", &backup, "--take-over"];
        args.extend(to.iter().map(String::as_str));
        let output = host.succeed("a", &args);
        assert_eq!(output.contains("outdated policy: topic t"), is_raised, "{output}");
        let _node = host.open(new);
        until(|| {
            new.iter().all(|drive| host.state(drive).policies.definitions.contains_key(RETENTION_HOLD) == is_raised)
        });
    }
}

#[test]
fn a_replica_that_alone_gets_a_limit_does_not_delete_by_it_once_elected() {
    for restarts in [false, true] {
        let hosts = [Host::new(), Host::new()];
        let mut nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let [leader, mut replica] = nodes.each_ref().map(|node| open(node, &Policy::default()));
        assign(1, 0, &leader, &replica);
        fill(&leader[0]);
        catch_up(&nodes, 0, &leader);
        replica[0].engine().seal().wait().expect("sealed");
        hosts[1].succeed("a", &["policy", "global", "--set", "retention.max_bytes=1"]);
        if restarts {
            nodes[1] = restart(&hosts[1], nodes[1].clone(), &["a"]);
            replica = open(&nodes[1], &Policy::default());
        }
        replica[0].become_leader(2, &[]).expect("promoted");
        assert_eq!(starts(&nodes[1], &replica), [0]);
    }
}

#[test]
fn a_start_gives_no_limit_to_an_unbound_topic_with_records() {
    for (drives, was_declared) in [(DRIVES[0], false), (DRIVES[0], true), (ALL, false), (ALL, true)] {
        let host = Host::new();
        let mut node = host.open(drives);
        let declared = size(1).with_backlog_max_bytes(1 << 30);
        let logs = open(&node, &if was_declared { declared.clone() } else { Policy::default() });
        host.succeed("a", &["policy", "unbind", "t"]);
        fill(&logs[0]);
        node = restart(&host, node, drives);
        assert_eq!(starts(&node, &open(&node, &declared)), [0]);
        assert_eq!(has_problem(&node, "policy_not_applied"), !was_declared);
        let expected = if was_declared { Policy::default() } else { Policy::default().with_backlog_max_bytes(1 << 30) };
        assert_eq!(node.policy("t").expect("known"), expected);
    }
}

#[test]
fn offline_commands_know_the_defaults_and_policies_that_the_store_last_had() {
    let host = Host::new();
    let builder = Strandline::builder(host.path("a")).config_file(host.path("config.toml"));
    let node = builder.admin_socket().retention_bytes(1).open().expect("opened");
    fill(&open(&node, &size(1 << 20))[0]);
    let backup = host.back_up("a", &["--all-drives"]);
    node.close().expect("closed");
    assert_refused(&host, &["policy", "unbind", "t"], "retention.max_bytes of t");
    host.succeed("a", &["topic", "set", "t", "retention.max_bytes=1GiB"]);
    let output = host.succeed("a", &["restore", &backup, "--to", &host.text("x")]);
    assert!(output.contains("outdated policy: topic t") && output.contains("is on hold"), "{output}");
}
