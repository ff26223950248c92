//! Replicates a log of lines across three local nodes, kills and restarts the leader, and adds a fourth node from a
//! snapshot. Run it with `cargo run -p strandline-openraft --example replicated_log`.

mod client;
mod http;
mod machine;
mod node;
#[cfg(test)]
mod tests;
mod transport;

use client::Client;
use std::error::Error;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A node's process, which is killed on drop.
struct Process(Child);

impl Process {
    fn start(number: u64, port: u16, dir: &Path) -> Outcome<Process> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([number.to_string(), port.to_string()]).arg(dir.join(number.to_string()));
        Ok(Process(command.spawn()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This sends SIGKILL, so the store is not closed cleanly.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A port that was free just now.
fn port() -> Outcome<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}

/// Polls a condition for up to 20 seconds.
async fn until(what: &str, condition: impl AsyncFn() -> bool) -> Outcome<()> {
    for _ in 0..200 {
        if condition().await {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!("timed out waiting until {what}").into())
}

async fn demonstrate() -> Outcome<()> {
    let dir = tempfile::tempdir()?;
    let ports = [port()?, port()?, port()?, port()?];
    let mut nodes = Vec::new();
    for (number, port) in (1..).zip(&ports[..3]) {
        nodes.push(Process::start(number, *port, dir.path())?);
    }
    let mut client = Client::new((1..).zip(ports[..3].iter().copied()));
    let first = client.nodes.clone();
    until("the cluster is initialised", async || {
        matches!(client.call::<Option<String>>(1, "begin", &first).await, Ok(None))
    })
    .await?;
    println!("started a three-node cluster");

    for number in 0..1_500 {
        client.append(&format!("line {number}")).await;
    }
    let killed = client.leader();
    println!("appended 1,500 lines, each durable on two nodes; killing the leader, node {killed}");
    let at = killed as usize - 1;
    drop(nodes.remove(at));
    for number in 1_500..2_000 {
        client.append(&format!("line {number}")).await;
    }
    println!("appended 500 more; the new leader is node {}", client.leader());
    nodes.insert(at, Process::start(killed, ports[at], dir.path())?);
    let has_all = async |number| client.lines(number).await.is_ok_and(|lines| lines.len() >= 2_000);
    until("the node catches up", async || has_all(killed).await).await?;
    println!("node {killed} restarted and caught up");

    nodes.push(Process::start(4, ports[3], dir.path())?);
    client.nodes = Client::new((1..).zip(ports)).nodes;
    let new = (4, client.nodes[&4].clone());
    let leader = client.leader();
    until("the node joins", async || matches!(client.call::<Option<String>>(leader, "join", &new).await, Ok(None)))
        .await?;
    until("the node catches up", async || client.lines(4).await.is_ok_and(|lines| lines.len() >= 2_000)).await?;
    assert!(dir.path().join("4/snapshots/snapshot").exists(), "node 4 received no snapshot");
    println!("node 4 joined from a snapshot, because the first entries were purged");

    let wanted: Vec<String> = (0..2_000).map(|number| format!("line {number}")).collect();
    for number in 1..=4 {
        let mut lines = client.lines(number).await?;
        lines.dedup(); // A lost response causes a duplicate.
        assert!(lines == wanted, "node {number} has other lines");
    }
    println!("all four have the same 2,000 lines in the same order");
    Ok(())
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [number, port, directory] => node::run(number.parse()?, port.parse()?, Path::new(directory)).await,
        _ => demonstrate().await,
    }
}
