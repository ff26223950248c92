//! Every mutating request, through any interface, leaves an audit record with the caller's name, even if it is
//! rejected. Every request also works with any configured sizes.

use crate::common::{Place, audit, fill, log, run};
use crate::server::{Open, over};
use clap::CommandFactory;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::path::Path;
use strandline::Store;
use strandline_ops::ask::{Ask, Role};
use strandline_ops::cli::Cli;
use strandline_ops::settings::Settings;

/// One admin request, as each interface expresses it.
pub struct Order {
    pub ask: &'static str,
    /// Its audit event, or empty for a read-only request.
    pub event: &'static str,
    pub command: &'static str,
    pub route: &'static str,
    pub body: &'static str,
}

const fn order(
    ask: &'static str,
    event: &'static str,
    command: &'static str,
    route: &'static str,
    body: &'static str,
) -> Order {
    Order { ask, event, command, route, body }
}

/// Every admin request.
#[rustfmt::skip]
pub const ORDERS: [Order; 25] = [
    order(r#"{"ask":"topics"}"#, "", "ls", "GET /topics", ""),
    order(r#"{"ask":"explain","topic":"orders","range":0}"#, "", "explain orders", "GET /topics/orders/explain", ""),
    order(r#"{"ask":"policies"}"#, "", "policy list", "GET /policies", ""),
    order(r#"{"ask":"topic_policy","topic":"orders"}"#, "", "policy get orders", "GET /topics/orders/policy", ""),
    order(r#"{"ask":"define_policy","name":"short","fields":{"retention.max_age_ms":60000}}"#, "policy_defined", "policy define short --set retention.max_age_ms=1m", "PUT /policies/short", r#"{"fields":{"retention.max_age_ms":60000}}"#),
    order(r#"{"ask":"preview_policy","topic":"orders","policy":"short"}"#, "", "policy preview orders short", "GET /topics/orders/policy/preview?policy=short", ""),
    order(r#"{"ask":"set_global","fields":{"retention.max_age_ms":null}}"#, "global_policy_set", "policy global --off retention.max_age_ms", "PUT /global", r#"{"fields":{"retention.max_age_ms":null}}"#),
    order(r#"{"ask":"bind_policy","topic":"orders","policy":"short"}"#, "topic_policy_bound", "policy bind orders short", "PUT /topics/orders/policy", r#"{"policy":"short"}"#),
    order(r#"{"ask":"unbind_policy","topic":"orders"}"#, "topic_policy_unbound", "policy unbind orders", "DELETE /topics/orders/policy", ""),
    order(r#"{"ask":"delete_policy","name":"short","force":false}"#, "policy_deleted", "policy delete short", "DELETE /policies/short", ""),
    order(r#"{"ask":"sweep","dry_run":true}"#, "", "sweep --dry-run", "POST /sweep?dry_run=true", ""),
    order(r#"{"ask":"sweep","dry_run":false}"#, "store_swept", "sweep --once", "POST /sweep", ""),
    order(r#"{"ask":"compact","dry_run":true}"#, "", "compact --dry-run", "POST /compact?dry_run=true", ""),
    order(r#"{"ask":"compact","dry_run":false}"#, "store_compacted", "compact --once", "POST /compact", ""),
    order(r#"{"ask":"orphans"}"#, "", "orphans list", "GET /orphans", ""),
    order(r#"{"ask":"restore_orphan","uid":"00000000000000000000000000000007"}"#, "orphan_restored", "orphans restore 00000000000000000000000000000007", "POST /orphans/00000000000000000000000000000007/restore", ""),
    order(r#"{"ask":"drop_orphan","uid":"00000000000000000000000000000007"}"#, "orphan_dropped", "orphans drop 00000000000000000000000000000007", "DELETE /orphans/00000000000000000000000000000007", ""),
    order(r#"{"ask":"trim","topic":"orders","range":0,"before":1}"#, "log_trimmed", "trim orders --before 1", "POST /topics/orders/trim?before=1", ""),
    order(r#"{"ask":"restamp","segment":"orders-r0-s0"}"#, "seal_restamped", "restamp orders-r0-s0", "POST /segments/orders-r0-s0/restamp", ""),
    order(r#"{"ask":"repair","segment":"orders-r0-s0"}"#, "segment_repaired", "repair --apply", "POST /segments/orders-r0-s0/repair", ""),
    order(r#"{"ask":"take_snapshot","name":"monday"}"#, "snapshot_taken", "snapshot take monday", "PUT /snapshots/monday", ""),
    order(r#"{"ask":"confirm_clock"}"#, "clock_confirmed", "clock confirm", "POST /clock/confirm", ""),
    order(r#"{"ask":"finalize"}"#, "upgrade_finalized", "upgrade --finalize", "POST /upgrade/finalize", ""),
    order(r#"{"ask":"capabilities"}"#, "", "doctor", "GET /capabilities", ""),
    order(r#"{"ask":"warnings"}"#, "", "doctor", "GET /warnings", ""),
];

/// Commands that send no request to an open store. All are read-only except `restore`, which creates another store, and
/// `serve`, which can reload its configuration. Their own tests check their audit records.
const BESIDE: [&str; 11] = [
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
fn leaves(order: &Order, root: &Path, actor: &str, act: impl FnOnce()) {
    let before = audit(root).len();
    act();
    let lines: Vec<_> = audit(root).split_off(before);
    let said: Vec<_> = lines.iter().map(|line| (line["event"].as_str(), line["actor"].as_str())).collect();
    let wanted = [(Some(order.event), Some(actor))];
    assert_eq!(said, if order.event.is_empty() { &[][..] } else { &wanted }, "{}", order.ask);
}

#[test]
fn nothing_that_may_be_asked_is_missing_here_and_only_readers_leave_no_line() {
    let unknown = serde_json::from_str::<Ask>(r#"{"ask":"?"}"#).expect_err("there is no such question").to_string();
    let names = |text: &str| text.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<String>>();
    let mut known = names(&unknown);
    assert!(known.remove("?") && known.len() > 15, "{unknown}");
    let here: BTreeSet<String> =
        ORDERS.iter().filter_map(|order| order.ask.split('"').nth(3)).map(str::to_owned).collect();
    assert_eq!(here, known);
    for order in &ORDERS {
        let ask: Ask = serde_json::from_str(order.ask).expect("a question");
        assert_eq!(ask.needs() == Role::Reader, order.event.is_empty(), "{}", order.ask);
    }
}

#[test]
fn no_command_is_missing_here() {
    fn leaves(command: &clap::Command, path: &str, found: &mut BTreeSet<String>) {
        let below: Vec<_> = command.get_subcommands().filter(|below| below.get_name() != "help").collect();
        below.iter().for_each(|below| leaves(below, &format!("{path} {}", below.get_name()), found));
        if below.is_empty() {
            found.insert(path.trim().to_owned());
        }
    }
    let mut left = BTreeSet::new();
    leaves(&Cli::command(), "", &mut left);
    left.retain(|command| !BESIDE.contains(&command.as_str()));
    left.retain(|command| {
        !ORDERS.iter().any(|order| format!("{} ", order.command).starts_with(&format!("{command} ")))
    });
    assert_eq!(left, BTreeSet::new());
}

/// Regression test: `doctor` used to report the limits of its own shell.
#[test]
fn the_doctor_tells_the_limits_of_the_process_that_serves_the_store() {
    let open = Open::new();
    let tight = r#"ulimit -Sn 300; exec "$0" --root "$1" --json doctor"#;
    let mut command = std::process::Command::new("sh");
    let said = command.args(["-c", tight, env!("CARGO_BIN_EXE_strandline")]).arg(open.root.path()).output();
    let report: serde_json::Value = serde_json::from_slice(&said.expect("run").stdout).expect("a report");
    let wanted = serde_json::to_value(open.store.capabilities()).expect("JSON");
    assert_eq!((&report["seen_by"], &report["capabilities"]), (&"server".into(), &wanted));
    assert_ne!(wanted["limits"]["open_files"], 300);
}

#[test]
fn a_change_by_the_command_on_bare_files_leaves_a_line() {
    let place = Place::filled("orders", 3);
    // Corrupt a segment, so that `repair` has work to do.
    let file = place.root().join("orders-r0-s0/data.0");
    let mut bytes = std::fs::read(&file).expect("read");
    bytes[5_000] ^= 1;
    std::fs::write(&file, bytes).expect("written");
    let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
    for order in &ORDERS {
        leaves(order, &place.root(), &format!("cli@{node}"), || {
            let said = place.run(&order.command.split(' ').collect::<Vec<_>>());
            assert!(exits(order.command).contains(&said.code), "{}: {}{}", order.command, said.out, said.err);
        });
    }
}

#[test]
fn a_change_over_http_leaves_a_line_with_the_name_of_the_token() {
    let open = Open::new();
    for order in &ORDERS {
        let (method, path) = order.route.split_once(' ').expect("a method and a path");
        leaves(order, open.root.path(), "bo", || {
            let answer = crate::server::ask(open.address, method, path, &open.administrator, order.body.as_bytes());
            assert!([200, 400, 404, 409].contains(&answer.status), "{}: {answer:?}", order.route);
        });
    }
}

#[test]
fn a_change_over_the_socket_leaves_a_line_with_who_says_so() {
    let open = Open::new();
    for order in &ORDERS {
        leaves(order, open.root.path(), "cli@here", || {
            let socket = UnixStream::connect(open.root.path().join("strandline.sock")).expect("a connection");
            let answer = over(socket, "POST", "/ask", "strandline-actor: cli@here\r\n", order.ask.as_bytes());
            assert!([200, 400, 404, 409].contains(&answer.status), "{}: {answer:?}", order.ask);
        });
    }
}

/// Runs every command on a store created with this configuration, first with `--config` and then with the defaults.
fn works_on(configured: &str) {
    let place = Place::new();
    let file = place.root().with_extension("toml");
    // Each of the 50 commands reads the whole manifest.
    std::fs::write(&file, format!("{configured}manifest_bytes = \"256KiB\"\n")).expect("written");
    let open = || {
        let settings = Settings::load(&place.root(), Some(&file), []).expect("a configuration");
        Store::open(settings.config).expect("a store")
    };
    let store = open();
    fill(&log(&store, "orders"), 3);
    store.close().expect("closed");
    let root = place.root().into_os_string().into_string().expect("text");
    let file = file.to_str().expect("text");
    for (number, words) in [&["--root", &root, "--config", file][..], &["--root", &root]].into_iter().enumerate() {
        for order in &ORDERS {
            let command = order.command.replace("monday", &format!("day-{number}"));
            let said = run(&words.iter().copied().chain(command.split(' ')).collect::<Vec<_>>(), &[]);
            assert!(exits(&command).contains(&said.code), "{command}: {}{}", said.out, said.err);
        }
    }
    assert!(place.run(&["verify"]).out.contains("all is well"));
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
    works_on("segment_bytes = \"256MiB\"\npreallocate = \"allocated\"\nspare_files_min = 0\n");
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
        let place = Place::new();
        let file = place.root().with_extension("toml");
        std::fs::write(&file, format!("{configured}segment_bytes = \"4MiB\"\nmanifest_bytes = \"256KiB\"\n"))
            .expect("written");
        let settings = Settings::load(&place.root(), Some(&file), []).expect("a configuration");
        let store = Store::open_with(settings.options()).expect("a store");
        fill(&log(&store, "orders"), 3);
        if has_audit_log {
            store.policies().define("any", strandline::Fields::new(), "test").expect("defined");
        }
        store.close().expect("closed");
        let mut before = sizes(&place.root());
        before.entry("audit".to_owned()).or_insert(vec![16 << 10; 4]); // The minimum, which can grow later.
        // The first of these is the first to write the audit log.
        for command in ["snapshot take first"].into_iter().chain(ORDERS.iter().map(|order| order.command)) {
            let said = place.run(&command.split(' ').collect::<Vec<_>>());
            assert!(exits(command).contains(&said.code), "{command}: {}{}", said.out, said.err);
            assert_eq!(sizes(&place.root()), before, "{command}");
        }
    }
}
