//! Every mutating request, through any interface, leaves an audit record with the caller's name, even if it is
//! rejected. Every request also works with any configured sizes.

use crate::common::{StoreDir, audit, fill, log, run};
use crate::server::{TestServer, request_over};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::path::Path;
use strandline::Store;
use strandline_ops::request::{AdminRequest, Role};
use strandline_ops::settings::Settings;

/// One admin request, as each interface expresses it.
pub(crate) struct Case {
    pub request: &'static str,
    /// Its audit event, or empty for a read-only request.
    pub event: &'static str,
    pub command: &'static str,
    pub route: &'static str,
    pub body: &'static str,
}

const fn case(
    request: &'static str,
    event: &'static str,
    command: &'static str,
    route: &'static str,
    body: &'static str,
) -> Case {
    Case { request, event, command, route, body }
}

/// The requests that a single store serves over every interface.
#[rustfmt::skip]
pub(crate) const CASES: [Case; 25] = [
    case(r#"{"ask":"topics"}"#, "", "ls", "GET /topics", ""),
    case(r#"{"ask":"explain","topic":"orders","range":0}"#, "", "explain orders", "GET /topics/orders/explain", ""),
    case(r#"{"ask":"policies"}"#, "", "policy list", "GET /policies", ""),
    case(r#"{"ask":"topic_policy","topic":"orders"}"#, "", "policy get orders", "GET /topics/orders/policy", ""),
    case(r#"{"ask":"define_policy","name":"short","fields":{"retention.max_age_ms":60000}}"#, "policy_defined", "policy define short --set retention.max_age_ms=1m", "PUT /policies/short", r#"{"fields":{"retention.max_age_ms":60000}}"#),
    case(r#"{"ask":"preview_policy","topic":"orders","policy":"short"}"#, "", "policy preview orders short", "GET /topics/orders/policy/preview?policy=short", ""),
    case(r#"{"ask":"set_global","fields":{"retention.max_age_ms":null}}"#, "global_policy_set", "policy global --off retention.max_age_ms", "PUT /global", r#"{"fields":{"retention.max_age_ms":null}}"#),
    case(r#"{"ask":"bind_policy","topic":"orders","policy":"short"}"#, "topic_policy_bound", "policy bind orders short", "PUT /topics/orders/policy", r#"{"policy":"short"}"#),
    case(r#"{"ask":"unbind_policy","topic":"orders"}"#, "topic_policy_unbound", "policy unbind orders", "DELETE /topics/orders/policy", ""),
    case(r#"{"ask":"delete_policy","name":"short","force":false}"#, "policy_deleted", "policy delete short", "DELETE /policies/short", ""),
    case(r#"{"ask":"sweep","dry_run":true}"#, "", "sweep --dry-run", "POST /sweep?dry_run=true", ""),
    case(r#"{"ask":"sweep","dry_run":false}"#, "store_swept", "sweep --once", "POST /sweep", ""),
    case(r#"{"ask":"compact","dry_run":true}"#, "", "compact --dry-run", "POST /compact?dry_run=true", ""),
    case(r#"{"ask":"compact","dry_run":false}"#, "store_compacted", "compact --once", "POST /compact", ""),
    case(r#"{"ask":"orphans"}"#, "", "orphans list", "GET /orphans", ""),
    case(r#"{"ask":"restore_orphan","uid":"00000000000000000000000000000007"}"#, "orphan_restored", "orphans restore 00000000000000000000000000000007", "POST /orphans/00000000000000000000000000000007/restore", ""),
    case(r#"{"ask":"drop_orphan","uid":"00000000000000000000000000000007"}"#, "orphan_dropped", "orphans drop 00000000000000000000000000000007", "DELETE /orphans/00000000000000000000000000000007", ""),
    case(r#"{"ask":"trim","topic":"orders","range":0,"before":1}"#, "log_trimmed", "trim orders --before 1", "POST /topics/orders/trim?before=1", ""),
    case(r#"{"ask":"restamp","segment":"orders-r0-s0"}"#, "seal_restamped", "restamp orders-r0-s0", "POST /segments/orders-r0-s0/restamp", ""),
    case(r#"{"ask":"repair","segment":"orders-r0-s0"}"#, "segment_repaired", "repair --apply", "POST /segments/orders-r0-s0/repair", ""),
    case(r#"{"ask":"take_snapshot","name":"monday"}"#, "snapshot_taken", "snapshot take monday", "PUT /snapshots/monday", ""),
    case(r#"{"ask":"confirm_clock"}"#, "clock_confirmed", "clock confirm", "POST /clock/confirm", ""),
    case(r#"{"ask":"finalize"}"#, "", "upgrade --finalize", "POST /upgrade/finalize", ""),
    case(r#"{"ask":"capabilities"}"#, "", "doctor", "GET /capabilities", ""),
    case(r#"{"ask":"warnings"}"#, "", "doctor", "GET /warnings", ""),
];

/// Requests that need groups, drives, roles, keys, a bucket or a version, or that change which topics exist. They are tested with those.
const OTHER_REQUESTS: [&str; 20] = [
    "replace_policy",
    "create_topic",
    "delete_topic",
    "seal",
    "add_partitions",
    "set_topic",
    "delete_group",
    "delete_offsets",
    "reset_offsets",
    "drives",
    "change_drive",
    "snapshot_node",
    "replication",
    "reset_replica",
    "accept_loss",
    "rotate_keys",
    "restore_keys",
    "pending_removal_age",
    "tiers",
    "read_records",
];

/// The commands that send those requests, or none. Their own tests check their audit records.
const OTHER_COMMANDS: [&str; 23] = [
    "du",
    "verify",
    "repair",
    "dump",
    "snapshot list",
    "restore",
    "config check",
    "config show",
    "serve",
    "completions",
    "man",
    "backup",
    "debug-bundle",
    "drive",
    "topic",
    "seal",
    "group",
    "replication",
    "key",
    "move-bucket",
    "audit",
    "reattach",
    "orphans confirm",
];

/// The allowed exit codes on a store with no orphans and a correct clock, where orphan and restamp requests are
/// rejected. Whether `doctor` has advice depends on the host.
fn exits(command: &str) -> &'static [i32] {
    match command {
        "doctor" => &[0, 1],
        _ if ["orphans restore", "orphans drop", "restamp"].iter().any(|refused| command.starts_with(refused)) => &[3],
        _ => &[0],
    }
}

/// Runs `act` and checks the audit records that it adds.
fn assert_audited(case: &Case, root: &Path, actor: &str, act: impl FnOnce()) {
    let before = audit(root).len();
    act();
    let lines: Vec<_> = audit(root).split_off(before);
    let events: Vec<_> = lines.iter().map(|line| (line["event"].as_str(), line["actor"].as_str())).collect();
    let wanted = [(Some(case.event), Some(actor))];
    assert_eq!(events, if case.event.is_empty() { &[][..] } else { &wanted }, "{}", case.request);
}

#[test]
fn every_request_has_a_case_and_only_reads_are_unaudited() {
    let unknown =
        serde_json::from_str::<AdminRequest>(r#"{"ask":"?"}"#).expect_err("there is no such request").to_string();
    let names = |text: &str| text.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<String>>();
    let mut known = names(&unknown);
    assert!(known.remove("?") && known.len() > 15, "{unknown}");
    let cases = CASES.iter().filter_map(|case| case.request.split('"').nth(3));
    let here: BTreeSet<String> = cases.chain(OTHER_REQUESTS).map(str::to_owned).collect();
    assert_eq!(here, known);
    for case in &CASES {
        let request: AdminRequest = serde_json::from_str(case.request).expect("a request");
        // An upgrade opens a stopped store for writing, and then has nothing left to change.
        let only_reads = case.event.is_empty() && request != AdminRequest::Finalize {};
        assert_eq!(request.needs() == Role::Reader, only_reads, "{}", case.request);
    }
}

#[test]
fn every_command_has_a_case() {
    fn leaves(command: &clap::Command, path: &str, found: &mut BTreeSet<String>) {
        let below: Vec<_> = command.get_subcommands().filter(|below| below.get_name() != "help").collect();
        below.iter().for_each(|below| leaves(below, &format!("{path} {}", below.get_name()), found));
        if below.is_empty() {
            found.insert(path.trim().to_owned());
        }
    }
    let mut left = BTreeSet::new();
    leaves(&strandline_ops::commands::syntax(), "", &mut left);
    left.retain(|command| !OTHER_COMMANDS.iter().any(|other| format!("{command} ").starts_with(&format!("{other} "))));
    left.retain(|command| !CASES.iter().any(|case| format!("{} ", case.command).starts_with(&format!("{command} "))));
    assert_eq!(left, BTreeSet::new());
}

/// Regression test: `doctor` used to report the limits of its own shell.
#[test]
fn doctor_reports_the_limits_of_the_server_process() {
    let server = TestServer::new();
    let tight = r#"ulimit -Sn 300; exec "$0" --root "$1" --json doctor"#;
    let mut command = std::process::Command::new("sh");
    let output = command.args(["-c", tight, env!("CARGO_BIN_EXE_strandline")]).arg(server.root.path()).output();
    let report: serde_json::Value = serde_json::from_slice(&output.expect("run").stdout).expect("a report");
    let wanted = serde_json::to_value(server.store.capabilities()).expect("JSON");
    assert_eq!((&report["seen_by"], &report["capabilities"]), (&"server".into(), &wanted));
    assert_ne!(wanted["limits"]["open_files"], 300);
}

#[test]
fn a_cli_change_to_a_stopped_store_is_audited() {
    let dir = StoreDir::filled("orders", 3);
    // Corrupt a segment, so that `repair` has work to do.
    let file = dir.root().join("orders-r0-s0/data.0");
    let mut bytes = std::fs::read(&file).expect("read");
    bytes[5_000] ^= 1;
    std::fs::write(&file, bytes).expect("written");
    let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
    for case in &CASES {
        assert_audited(case, &dir.root(), &format!("cli@{node}"), || {
            let output = dir.run(&case.command.split(' ').collect::<Vec<_>>());
            assert!(exits(case.command).contains(&output.code), "{}: {}{}", case.command, output.out, output.err);
        });
    }
}

#[test]
fn a_change_over_http_is_audited_with_the_tokens_name() {
    let server = TestServer::new();
    for case in &CASES {
        let (method, path) = case.route.split_once(' ').expect("a method and a path");
        assert_audited(case, server.root.path(), "bo", || {
            let response =
                crate::server::http_request(server.address, method, path, &server.administrator, case.body.as_bytes());
            assert!([200, 400, 404, 409].contains(&response.status), "{}: {response:?}", case.route);
        });
    }
}

#[test]
fn a_change_over_the_socket_is_audited_with_the_actor_header() {
    let server = TestServer::new();
    for case in &CASES {
        assert_audited(case, server.root.path(), "cli@here", || {
            let socket = UnixStream::connect(server.root.path().join("strandline.sock")).expect("a connection");
            let response =
                request_over(socket, "POST", "/ask", "strandline-actor: cli@here\r\n", case.request.as_bytes());
            assert!([200, 400, 404, 409].contains(&response.status), "{}: {response:?}", case.request);
        });
    }
}

/// Runs every command on a store created with this configuration, first with `--config` and then with the defaults.
fn works_on(configured: &str) {
    let dir = StoreDir::new();
    let file = dir.root().with_extension("toml");
    // Each of the 50 commands reads the whole manifest.
    std::fs::write(&file, format!("{configured}manifest_bytes = \"256KiB\"\n")).expect("written");
    let open = || {
        let settings = Settings::load(&dir.root(), Some(&file), []).expect("a configuration");
        Store::open(settings.config).expect("a store")
    };
    let store = open();
    fill(&log(&store, "orders"), 3);
    store.close().expect("closed");
    let root = dir.root().into_os_string().into_string().expect("text");
    let file = file.to_str().expect("text");
    for (number, args) in [&["--root", &root, "--config", file][..], &["--root", &root]].into_iter().enumerate() {
        for case in &CASES {
            let command = case.command.replace("monday", &format!("day-{number}"));
            let output = run(&args.iter().copied().chain(command.split(' ')).collect::<Vec<_>>(), &[]);
            assert!(exits(&command).contains(&output.code), "{command}: {}{}", output.out, output.err);
        }
    }
    assert!(dir.run(&["verify"]).out.contains("all is well"));
    let store = open();
    let orders = log(&store, "orders");
    assert_eq!((orders.earliest().0, orders.latest().0), (1, 30));
    fill(&orders, 2);
    store.close().expect("closed");
}

#[test]
fn every_command_works_on_a_store_of_the_smallest_segments() {
    works_on(
        "segment_bytes = \"64KiB\"\nbatch_bytes_max = \"4KiB\"\ncommit_bytes_max = \"16KiB\"\nflush_bytes = \"4KiB\"\n",
    );
}

#[test]
fn every_command_works_on_a_store_of_segments_larger_than_the_defaults() {
    works_on("segment_bytes = \"256MiB\"\npreallocate = \"allocated\"\n");
}

/// The length of every file, by top-level directory and in ascending order. Names are left out because they change, as
/// when a journal is reused.
fn sizes(root: &Path) -> BTreeMap<String, Vec<u64>> {
    fn lengths(path: &Path) -> Vec<u64> {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flatten().flat_map(|entry| lengths(&entry.path())).collect(),
            Err(_) => vec![path.metadata().expect("a file").len()],
        }
    }
    let entries = std::fs::read_dir(root).expect("listed").flatten();
    let mut sizes: BTreeMap<_, _> =
        entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), lengths(&entry.path()))).collect();
    sizes.values_mut().for_each(|lengths| lengths.sort_unstable());
    // Segments are left out: a snapshot seals the active one, which shrinks it to its data.
    sizes.retain(|name, lengths| name != "snapshots" && !name.starts_with("orders-") && !lengths.is_empty());
    sizes
}

#[test]
fn no_offline_command_without_a_configuration_resizes_a_file() {
    let with_journals = "shards = 2\njournal_bytes = \"1MiB\"\nreserve_bytes = \"64KiB\"\naudit_bytes = \"128KiB\"\n";
    for (configured, has_audit_log) in [(with_journals, true), ("sync = \"dsync\"\nreserve_bytes = 0\n", false)] {
        let dir = StoreDir::new();
        let file = dir.root().with_extension("toml");
        std::fs::write(&file, format!("{configured}segment_bytes = \"4MiB\"\nmanifest_bytes = \"256KiB\"\n"))
            .expect("written");
        let settings = Settings::load(&dir.root(), Some(&file), []).expect("a configuration");
        let store = Store::open(settings.options()).expect("a store");
        fill(&log(&store, "orders"), 3);
        if has_audit_log {
            store.policies().define("any", strandline::Fields::new(), "test").expect("defined");
        }
        store.close().expect("closed");
        let mut before = sizes(&dir.root());
        before.entry("audit".to_owned()).or_insert(vec![16 << 10; 4]); // The minimum, which can grow later.
        // The extra snapshot creates the audit log if there is none, so that every comparison includes it.
        for command in ["snapshot take first"].into_iter().chain(CASES.iter().map(|case| case.command)) {
            let output = dir.run(&command.split(' ').collect::<Vec<_>>());
            assert!(exits(command).contains(&output.code), "{command}: {}{}", output.out, output.err);
            assert_eq!(sizes(&dir.root()), before, "{command}");
        }
    }
}
