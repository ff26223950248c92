//! The processes of a cluster.

use super::hosts;
use replicated_broker::{Address, Client, Status, Tls, generate_certificates};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpSocket;

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_replicated_broker");
pub const NAMES: [&str; 3] = ["a", "b", "c"];
pub const WAIT_MAX: Duration = Duration::from_secs(120);
const SETTINGS: &str = r#"
shards = 1
journal_bytes = "16MiB"
manifest_bytes = "1MiB"
segment_bytes = "4MiB"
retention.interval = "1s"
"#;

pub struct Cluster {
    /// Each as `NAME=HOST:PORT`.
    pub members: Vec<String>,
    processes: Vec<Option<Child>>,
    has_hosts: bool,
    /// While these are bound, no other socket gets a member's port.
    reserved: Vec<TcpSocket>,
    pub place: TempDir,
}

impl Cluster {
    pub fn on_loopback(count: usize) -> Cluster {
        Cluster::new(tempfile::tempdir().expect("a directory"), count, false)
    }

    /// `place` is from [`hosts::enter`].
    pub fn on_hosts(place: TempDir) -> Cluster {
        Cluster::new(place, NAMES.len(), true)
    }

    fn new(place: TempDir, count: usize, has_hosts: bool) -> Cluster {
        let names = ["a", "b", "c", "client"].map(str::to_owned);
        generate_certificates(&place.path().join("tls"), &names).expect("generated");
        std::fs::write(place.path().join("settings.toml"), SETTINGS).expect("written");
        let mut cluster =
            Cluster { members: Vec::new(), processes: Vec::new(), has_hosts, reserved: Vec::new(), place };
        for (index, name) in NAMES[..count].iter().enumerate() {
            std::fs::create_dir(cluster.directory(index)).expect("created");
            if has_hosts {
                hosts::create(index, name, &cluster.directory(index));
                cluster.members.push(format!("{name}={}:7000", hosts::address(index)));
            } else {
                let socket = TcpSocket::new_v4().expect("a socket");
                socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("bound");
                cluster.members.push(format!("{name}={}", socket.local_addr().expect("bound")));
                cluster.reserved.push(socket);
            }
            cluster.processes.push(None);
        }
        for index in 0..count {
            cluster.start(index);
        }
        cluster
    }

    pub fn directory(&self, index: usize) -> PathBuf {
        self.place.path().join(NAMES[index])
    }

    pub fn start(&mut self, index: usize) {
        let name = NAMES[index];
        let mut command = Command::new(if self.has_hosts { "ip" } else { PROGRAM });
        if self.has_hosts {
            command.args(["netns", "exec", name, PROGRAM]);
        }
        command.args(["serve", "--name", name, "--directory", name, "--members", &self.members.join(",")]);
        command.args(["--certificates", "tls", "--config", "settings.toml"]);
        let log = File::options().append(true).create(true).open(self.directory(index).with_extension("log"));
        command.current_dir(self.place.path()).stderr(log.expect("opened"));
        assert!(self.processes[index].replace(command.spawn().expect("it starts")).is_none(), "it runs once");
    }

    pub fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.processes[index].take() {
            process.kill().and_then(|()| process.wait()).expect("it is ours");
        }
    }

    pub fn signal(&self, index: usize, signal: Signal) {
        kill_process(Pid::from_child(self.processes[index].as_ref().expect("it runs")), signal).expect("it is ours");
    }

    /// A client of all members, or of one.
    pub fn client(&self, only: Option<usize>, patience: Duration) -> Client {
        let members = only.map_or(&self.members[..], |index| &self.members[index..=index]);
        let addresses = Vec::from_iter(members.iter().map(|member| member.parse::<Address>().expect("valid")));
        Client::new(&addresses, &Tls::load(&self.place.path().join("tls"), "client").expect("loaded"), patience)
    }

    /// Meanwhile, it starts the members again that have exited, as a service manager would.
    pub async fn until(&mut self, what: &str, mut is_done: impl AsyncFnMut(&Cluster) -> bool) {
        let started = Instant::now();
        while !is_done(self).await {
            assert!(started.elapsed() < WAIT_MAX, "timed out waiting until {what}");
            for (index, name) in NAMES.iter().enumerate().take(self.processes.len()) {
                if self.processes[index].take_if(|process| process.try_wait().expect("it is ours").is_some()).is_some()
                {
                    eprintln!("member {name} has exited, and is started again");
                    self.start(index);
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until every member is a voter, and in sync for every placement group.
    pub async fn settle(&mut self) -> Status {
        let mut settled = None;
        self.until("all members are in sync", async |cluster| {
            let mut statuses = Vec::new();
            for index in 0..cluster.members.len() {
                statuses.extend(cluster.client(Some(index), Duration::ZERO).status().await);
            }
            let nodes = BTreeSet::from_iter(statuses.iter().map(|status| status.node));
            let is_whole = |status: &Status| {
                BTreeSet::from_iter(status.members.values().copied()) == nodes
                    && (&status.placements, &status.topics) == (&statuses[0].placements, &statuses[0].topics)
                    && status.placements.values().all(|own| own.is_confirmed && own.in_sync == nodes)
            };
            let is_settled = nodes.len() == cluster.members.len() && statuses.iter().all(is_whole);
            settled = statuses.pop();
            is_settled
        })
        .await;
        settled.expect("a member has responded")
    }

    /// The member that leads a placement group, once all are in sync.
    pub async fn leader(&mut self, placement: &str) -> usize {
        let status = self.settle().await;
        NAMES.iter().position(|name| status.members[*name] == status.placements[placement].leader).expect("a member")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (index, name) in NAMES.iter().enumerate().take(self.processes.len()) {
            self.kill(index);
            if std::thread::panicking() {
                let log = std::fs::read_to_string(self.directory(index).with_extension("log")).unwrap_or_default();
                let lines = Vec::from_iter(log.lines());
                eprintln!("member {name}:\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
            }
        }
    }
}
