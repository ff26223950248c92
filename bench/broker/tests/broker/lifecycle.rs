//! The same topic lifecycle, with kills, through the facade, the CLI, HTTP and the Kafka protocol.

use crate::common::*;
use crate::operating::{Process, cli};
use kafka_protocol::messages::DeleteTopicsRequest;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use strandline::view::View;
use strandline::{Bound, Policy, Topic};
use strandline_embed::Strandline;
use strandline_sweeper::node::is_unfinished;

const PARTITIONS: usize = 60;
const LIMIT: u64 = 1 << 20;
/// With few requests at once, a change takes many commits, so that a kill can interrupt it.
const OUTSTANDING_MAX: &str = "12";

#[derive(Clone, Copy, Debug)]
enum Surface {
    Facade,
    Cli,
    Http,
    Kafka,
}

fn root(dir: &Path) -> PathBuf {
    dir.join("strandline-data")
}

fn open(dir: &Path) -> Strandline {
    let limit = std::env::var("STRANDLINE_OUTSTANDING_MAX").ok().and_then(|limit| limit.parse().ok());
    let configure =
        move |config: &mut strandline::Config| config.outstanding_max = limit.unwrap_or(config.outstanding_max);
    Strandline::builder(root(dir)).configure(configure).open().expect("a store")
}

fn policy() -> Policy {
    Policy::default().with_max_bytes(LIMIT)
}

/// The process that a test starts for the facade or the CLI.
#[test]
#[ignore = "started by the other tests"]
fn child() {
    let Ok(task) = std::env::var("LIFECYCLE") else { return };
    let dir = Path::new(".");
    match task.as_str() {
        "Facade create" => drop(open(dir).create_topic("t", PARTITIONS as u32, &policy())),
        "Facade delete" => drop(open(dir).delete_topic("t")),
        "Cli create" => {
            drop(cli(dir, &["topic", "create", "t", "--partitions", &PARTITIONS.to_string(), "--policy", "p"]))
        }
        _ => drop(cli(dir, &["topic", "delete", "t", "--yes"])),
    }
}

/// Starts to create or delete the topic. Dropping the result kills the process.
fn begin(surface: Surface, dir: &Path, action: &str) -> (Process, Option<std::net::TcpStream>) {
    if matches!(surface, Surface::Facade | Surface::Cli) {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.env_clear().env("LIFECYCLE", format!("{surface:?} {action}")).current_dir(dir).stdout(Stdio::null());
        command.env("STRANDLINE_OUTSTANDING_MAX", OUTSTANDING_MAX);
        let child = command.args(["--ignored", "--exact", "lifecycle::child"]).spawn().expect("started");
        return (Process { child, addresses: Vec::new(), token: String::new() }, None);
    }
    let broker = Process::start_with(dir, "127.0.0.1:0", &format!("outstanding_max = {OUTSTANDING_MAX}"));
    let mut client = broker.client();
    let stream = match (surface, action) {
        (Surface::Http, "create") => Ok(broker.send("PUT", &format!("/topics/t?partitions={PARTITIONS}&policy=p"))),
        (Surface::Http, _) => Ok(broker.send("DELETE", "/topics/t")),
        (_, "create") => client
            .send(5, &create_request("t", PARTITIONS as i32, &[("retention.bytes", &LIMIT.to_string())]))
            .map(|()| client.stream),
        _ => client.send(4, &DeleteTopicsRequest::default().with_topic_names(vec![name("t")])).map(|()| client.stream),
    };
    (broker, Some(stream.expect("sent")))
}

/// The topic's logs on the disk, and whether a change to it is unfinished.
fn on_disk(dir: &Path) -> Option<(usize, bool)> {
    let state = View::open(&root(dir)).ok()?.read().ok()?.state;
    let topic = Topic::new("t").expect("a name");
    Some((state.logs.keys().filter(|log| log.topic == topic).count(), is_unfinished(&state.policies, &topic)))
}

fn audited(dir: &Path, event: &str, outcome: &str) -> usize {
    let text = std::fs::read_to_string(root(dir).join("audit/0.jsonl")).unwrap_or_default();
    text.trim_end()
        .lines()
        .filter(|line| [event, outcome, r#""topic":"t""#].iter().all(|part| line.contains(part)))
        .count()
}

fn run_until(surface: Surface, dir: &Path, action: &str, is_done: impl Fn() -> bool) {
    let _running = begin(surface, dir, action);
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < TIMEOUT, "{surface:?} {action} timed out");
    }
}

fn run_audited(surface: Surface, dir: &Path, action: &str, outcome: &str) {
    let count = || audited(dir, &format!("topic_{action}d"), outcome);
    let before = count();
    run_until(surface, dir, action, || count() > before);
}

/// Whether the topic exists. Panics if it exists only in part, or is absent but has left its policy behind.
fn is_whole(store: &Strandline) -> bool {
    let Some(partitions) = store.topics().expect("topics").remove("t") else {
        let policies = store.with(|store, _| store.policies().stored()).expect("policies");
        assert!(
            policies.definitions.keys().all(|name| name.as_str() == "p" || name.as_str().starts_with("topic:__")),
            "{policies:?}"
        );
        return false;
    };
    assert_eq!((partitions.len(), store.policy("t").expect("a policy").max_bytes), (PARTITIONS, Bound::Is(LIMIT)));
    true
}

fn lifecycle(surface: Surface) {
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path();
    open(dir).with(|store, _| store.policies().define("p", policy(), "test")).expect("open").expect("defined");
    let mut interrupted = [false; 2];
    // A kill can come too late, so repeat until both a creation and a deletion were interrupted.
    let both = (0..20).any(|_| {
        run_until(surface, dir, "create", || on_disk(dir).is_some_and(|(logs, _)| logs > 0));
        interrupted[0] |= on_disk(dir).expect("a store").1;
        if !is_whole(&open(dir)) {
            run_audited(surface, dir, "create", "done");
        }
        let store = open(dir);
        assert!(is_whole(&store));
        let log = store.existing_log("t", PARTITIONS as u32 - 1).expect("a log");
        assert_eq!((store.committed("g", &log).expect("offsets"), log.append("v").expect("stored")), (None, 0));
        store.commit("g", &log, 1).and_then(|()| store.close()).expect("committed");

        run_until(surface, dir, "delete", || on_disk(dir).is_some_and(|(logs, _)| logs < PARTITIONS));
        interrupted[1] |= on_disk(dir).expect("a store").1;
        assert!(!is_whole(&open(dir)));
        assert_eq!(on_disk(dir), Some((0, false)));
        interrupted == [true; 2]
    });
    assert!(both, "{interrupted:?}");

    run_audited(surface, dir, "create", "done");
    let store = open(dir);
    assert_eq!(store.consumer_lag().expect("lag"), []);
    store.with(|store, _| store.policies().define("openraft:t", policy(), "test")).expect("open").expect("defined");
    drop(store);
    run_audited(surface, dir, "delete", "raft_topic");
    open(dir).with(|store, _| store.policies().delete("openraft:t", false, "test")).expect("open").expect("deleted");
    run_audited(surface, dir, "delete", "done");
    assert!(!is_whole(&open(dir)));
}

#[test]
fn a_topic_is_whole_or_absent_through_the_facade() {
    lifecycle(Surface::Facade);
}

#[test]
fn a_topic_is_whole_or_absent_through_the_cli() {
    lifecycle(Surface::Cli);
}

#[test]
fn a_topic_is_whole_or_absent_through_http() {
    lifecycle(Surface::Http);
}

#[test]
fn a_topic_is_whole_or_absent_through_kafka() {
    lifecycle(Surface::Kafka);
}
