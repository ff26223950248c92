//! Kills and restarts one or all of three nodes under load. Every node must keep every acknowledged line, in order.

use crate::client::Client;
use crate::{Process, node};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};
use strandline_testkit::Random;

/// Passes a node's number, port and directory to a child process.
const NODE: &str = "STRANDLINE_TEST_NODE";

/// The time allowed for the nodes to converge.
const TIMEOUT: Duration = Duration::from_secs(60);

/// After this many lines, the snapshot exceeds a megabyte and the first entries are purged.
const SNAPSHOT_AFTER: usize = 1_300;

/// The text of a line.
fn line(number: usize) -> String {
    format!("{number} {}", ".".repeat(1_000))
}

/// Runs a node in a child process.
fn spawn_node(number: u64, port: u16, dir: &Path) -> Process {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["tests::kills::nodes_that_are_killed_under_load_lose_nothing_that_was_acknowledged", "--exact"]);
    command.env(NODE, format!("{number} {port} {}", dir.join(number.to_string()).display()));
    Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("a process"))
}

/// A number from the environment.
fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |text| text.parse().expect("a number"))
}

/// Waits until a node has exactly these lines. Panics if it has a different one.
async fn wait_for_lines(client: &Client, number: u64, wanted: &[String]) {
    let since = Instant::now();
    loop {
        let mut lines = client.lines(number).await.unwrap_or_default();
        lines.dedup(); // A lost response causes a duplicate.
        if lines == wanted {
            return;
        }
        let differs = lines.iter().zip(wanted).position(|(line, wanted)| line != wanted);
        assert!(differs.is_none(), "node {number} has another line {differs:?} of {}", wanted.len());
        assert!(since.elapsed() < TIMEOUT, "node {number} has {} lines of {}", lines.len(), wanted.len());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn kill_under_load() {
    let now_ns = SystemTime::UNIX_EPOCH.elapsed().map_or(1, |since| since.as_nanos() as u64);
    let (kills, seed) = (number("STRANDLINE_KILLS", 6), number("STRANDLINE_SEED", now_ns));
    eprintln!("STRANDLINE_SEED={seed}, {kills} kills");
    let mut random = Random::new(seed);
    let dir = tempfile::tempdir().expect("a directory");
    let listeners = [(); 4].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port"));
    let ports = listeners.map(|listener| listener.local_addr().expect("an address").port());
    let start = |at: usize| spawn_node(at as u64 + 1, ports[at], dir.path());
    let mut nodes: Vec<Process> = (0..3).map(start).collect();
    let mut client = Client::new((1..).zip(ports[..3].iter().copied()));
    let begun = Instant::now();
    while !matches!(client.call::<Option<String>>(1, "begin", &client.nodes).await, Ok(None)) {
        assert!(begun.elapsed() < TIMEOUT, "no group begins");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let (stops, counted, mut producer) = (stop.clone(), acknowledged.clone(), client.clone());
    let producing = tokio::spawn(async move {
        while !stops.load(Ordering::Relaxed) {
            producer.append(&line(counted.load(Ordering::Relaxed))).await;
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    let appended = async |count: usize| {
        let since = Instant::now();
        while acknowledged.load(Ordering::Relaxed) < count {
            assert!(since.elapsed() < TIMEOUT, "{} of {count} lines", acknowledged.load(Ordering::Relaxed));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    for _ in 0..kills {
        appended(acknowledged.load(Ordering::Relaxed) + 20).await;
        let killed = random.below(4);
        let (first, end) = if killed == 3 { (0, 3) } else { (killed, killed + 1) };
        // All are dead before the first one is started again.
        nodes[first..end].iter_mut().for_each(|node| node.0.kill().expect("the node is killed"));
        tokio::time::sleep(Duration::from_millis(random.below_u64(400))).await;
        (first..end).for_each(|at| nodes[at] = start(at));
    }
    // A new node receives a snapshot of more than a megabyte while appends continue.
    appended(SNAPSHOT_AFTER).await;
    nodes.push(start(3));
    client.nodes = Client::new((1..).zip(ports)).nodes;
    let (new, since) = ((4, client.nodes[&4].clone()), Instant::now());
    let joined = async |number| matches!(client.call::<Option<String>>(number, "join", &new).await, Ok(None));
    while !(joined(1).await || joined(2).await || joined(3).await) {
        assert!(since.elapsed() < TIMEOUT, "the new node does not join");
    }
    stop.store(true, Ordering::Relaxed);
    producing.await.expect("no panic");

    let wanted: Vec<String> = (0..acknowledged.load(Ordering::Relaxed)).map(line).collect();
    for number in 1..=4 {
        wait_for_lines(&client, number, &wanted).await;
    }
    assert!(dir.path().join("4/snapshots/snapshot").exists(), "node 4 received no snapshot");
    eprintln!("{} lines were acknowledged", wanted.len());
    assert!(wanted.len() as u64 >= 20 * kills);
}

#[test]
fn nodes_that_are_killed_under_load_lose_nothing_that_was_acknowledged() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let Ok(arguments) = std::env::var(NODE) else { return runtime.block_on(kill_under_load()) };
    let [number, port, directory] = arguments.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{arguments}") };
    let (number, port) = (number.parse().expect("a number"), port.parse().expect("a port"));
    runtime.block_on(node::run(number, port, Path::new(directory))).expect("it serves");
}
