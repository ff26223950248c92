//! `topic`, `seal` and `dump --follow`, on running and stopped stores.

use crate::common::{StoreDir, audit, cli, fill, log, strandline};
use crate::server::{TestServer, append, get, http_request, topic};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use strandline::{Header, RangeNumber, Record, Store};

#[test]
fn topics_are_created_sealed_and_deleted_and_each_attempt_is_audited() {
    let (running, stopped) = (TestServer::new(), StoreDir::filled("orders", 1));
    for root in [running.root.path(), &stopped.root()] {
        assert_eq!(cli(root, &["policy", "define", "week", "--set", "retention.max_age_ms=7d"]).code, 0);
        for (args, exit, expected, event) in [
            ("topic create clicks --partitions 3 --policy week", 0, "3 partitions", "topic_created done"),
            ("topic create clicks", 3, "already exists", "topic_created refused"),
            ("topic create other --policy weak", 3, "not defined", "topic_created refused"),
            ("topic create other --partitions 0", 2, "at least 1", "topic_created refused"),
            ("topic create other --partitions 900k", 2, "logs_max", "topic_created refused"),
            ("seal orders", 0, "orders-r0-s0 is sealed", "log_sealed done"),
            ("seal clicks --range 2", 0, "nothing to seal", "log_sealed done"),
            ("seal clicks --range 3", 3, "no log", "log_sealed refused"),
            ("topic delete orders", 3, "--yes", "log_sealed refused"),
            ("ls orders", 0, "sealed", "log_sealed refused"),
            ("topic delete order --yes", 3, "no topic", "topic_deleted refused"),
            ("topic delete orders --yes", 0, "1 partition", "topic_deleted done"),
        ] {
            let output = cli(root, &args.split(' ').collect::<Vec<_>>());
            assert!(
                output.code == exit && (output.out.clone() + &output.err).contains(expected),
                "{args}: {}{}",
                output.out,
                output.err
            );
            let last = audit(root).pop().expect("a record");
            assert_eq!([&last["event"], &last["outcome"]].map(|word| word.as_str().expect("text")).join(" "), event);
        }
        let topics = cli(root, &["--json", "ls"]).json()["topics"].take();
        let only =
            (topics.as_array().map(Vec::len), &topics[0]["policy"], topics[0]["ranges"].as_array().map(Vec::len));
        assert_eq!(only, (Some(1), &"week".into(), Some(3)), "{topics}");
    }
}

#[test]
fn http_changes_topics_for_administrators_only() {
    let server = TestServer::new();
    for (method, path) in
        [("PUT", "/topics/new?partitions=2"), ("POST", "/topics/new/seal?range=1"), ("DELETE", "/topics/new")]
    {
        let statuses = [&server.reader, &server.administrator]
            .map(|token| http_request(server.address, method, path, token, b"").status);
        assert_eq!(statuses, [403, 200], "{method} {path}");
        assert_eq!(audit(server.root.path()).pop().expect("a record")["actor"], "bo");
    }
    assert_eq!(http_request(server.address, "PUT", "/topics/orders", &server.administrator, b"").status, 409);
    assert_eq!(
        http_request(server.address, "DELETE", "/topics/orders?dry_run=true", &server.administrator, b"").status,
        400
    );
    assert_eq!(
        http_request(server.address, "POST", "/ask", &server.administrator, b"{}").status,
        404,
        "no records over TCP"
    );
    server.assert_intact();
}

fn append_with_headers(store: &Store, range: u32, value: &str) {
    let log = store.log(&topic("orders"), RangeNumber::new(range).expect("a partition")).expect("a log");
    let headers = [Header { name: b"trace", value: Some(b"7\x1b") }, Header { name: b"a=b", value: None }];
    let mut batch = log.batch();
    batch.push(&Record { value: Some(value.as_bytes()), headers: &headers, ..Record::default() }).expect("pushed");
    log.append_blocking(batch.build().expect("a batch")).expect("appended");
}

#[test]
fn follow_prints_each_record_once_with_headers_across_rolls_and_new_partitions() {
    let (served, dir) = (TestServer::new(), StoreDir::new());
    let without_socket = dir.open();
    (0..3).for_each(|_| append(&without_socket, "orders", b"one"));
    for (store, root) in [(&*served.store, served.root.path()), (&without_socket, &dir.root())] {
        let mut command = strandline();
        command.arg("--root").arg(root).args(["dump", "orders", "--follow", "--from", "2", "--limit", "4"]);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("started");
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
        let mut records = lines.filter(|line| line.starts_with("  "));
        assert_eq!(records.next().as_deref(), Some("  2\tk\tone"));
        for (range, offset) in [(0, 3), (1, 0), (0, 4)] {
            log(store, "orders").seal().wait().expect("sealed");
            append_with_headers(store, range, "new");
            assert_eq!(records.next(), Some(format!("  {offset}\t(absent)\tnew\ttrace=7\\x1b\ta\\x3db=(absent)")));
        }
        assert!(records.next().is_none() && child.wait().expect("ended").success());
    }
}

#[test]
fn follow_from_the_end_skips_old_records_and_stops_when_its_reader_does() {
    let (served, dir) = (TestServer::new(), StoreDir::new());
    let without_socket = dir.open();
    fill(&log(&without_socket, "orders"), 2);
    for (store, root) in [(&*served.store, served.root.path()), (&without_socket, &dir.root())] {
        let mut command = strandline();
        command.arg("--root").arg(root).args(["--json", "dump", "orders", "--follow", "--from-end"]);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("started");
        let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
        let first = std::thread::spawn(move || {
            let mut line = String::new();
            output.read_line(&mut line).map(|_| line)
        });
        while !first.is_finished() {
            append(store, "orders", b"new");
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        let line = first.join().expect("no panic").expect("a line");
        assert!(line.contains(r#""value":"new""#), "{line}");
        assert!(child.wait().expect("ended").success());
        assert_eq!(cli(root, &["dump", "absent", "--follow"]).code, 3);
    }
}

#[test]
fn similar_names_stay_distinct_in_every_output() {
    let names: [&[u8]; 9] =
        [b"a", b"a ", b" a", "a\u{200b}".as_bytes(), b"a\x01", b"a\\x01", b"a\xff", b"a\\xff", b"(others)"];
    let server = TestServer::with(
        |store| {
            store.policies().define("none", strandline::Fields::new(), "test").expect("defined");
            for name in names.map(|name| strandline::Topic::new(name).expect("a name")) {
                store.create_topic(&name, 1).expect("created");
                store.policies().bind(&name, "none", "test").expect("bound");
            }
        },
        strandline_sweeper::schedule::Schedule::default(),
    );
    let root = server.root.path();
    let listing = cli(root, &["ls"]).out;
    let listed: BTreeSet<_> = listing.lines().skip(1).filter_map(|line| line.split_whitespace().next()).collect();
    assert!(
        listed.len() == names.len() + 1 && listing.contains("\"none\"") && !listing.contains('\u{200b}'),
        "{listing}"
    );
    for (name, command) in
        listed.iter().flat_map(|name| ["ls", "dump", "verify", "policy get"].map(|command| (name, command)))
    {
        assert_eq!(cli(root, &command.split(' ').chain([*name]).collect::<Vec<_>>()).code, 0, "{command} {name}");
    }
    let audited: BTreeSet<_> =
        audit(root).iter().filter_map(|record| record["topic"].as_str().map(str::to_owned)).collect();
    assert_eq!(audited.len(), names.len(), "{audited:?}");
    let metrics = get(server.address, "/metrics", &server.reader).body;
    let series = metrics.lines().filter(|line| line.starts_with("strandline_topic_bytes{"));
    let labels: BTreeSet<_> = series.filter_map(|line| Some(line.rsplit_once(' ')?.0)).collect();
    assert!(labels.len() == names.len() + 1 && !metrics.contains("\"(others)\""), "{labels:?}");
    if let Some(mut browser) = crate::browser::Browser::start() {
        browser.navigate(&format!("http://{}/#topics&token={}", server.address, server.reader));
        browser.wait_for("document.querySelector('#topics td')");
        let shown = "new Set([...document.querySelectorAll('#topics td:first-child')].map((cell) => cell.innerText.replace('\\u200b', ''))).size";
        assert_eq!(browser.evaluate(shown), names.len() + 1);
    }
}
