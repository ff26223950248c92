//! The processes of a cluster.

use super::hosts;
use replicated_broker::Client;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output};
use std::time::{Duration, Instant};
use strandline_cluster::{Address, Assignments, ClusterStatus, Health, Tls, generate_certificates};
use tempfile::TempDir;
use tokio::net::TcpSocket;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_replicated_broker");
pub(crate) const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(120);
const SETTINGS: &str = r#"
shards = 1
journal_bytes = "16MiB"
manifest_bytes = "1MiB"
segment_bytes = "4MiB"
retention.interval = "1s"
"#;

pub(crate) struct Cluster {
    /// Each as `NAME=HOST:PORT`, including those that were removed.
    pub members: Vec<String>,
    /// Those that were not removed.
    pub active: BTreeSet<usize>,
    /// The program and the further flags with which each member is started.
    pub commands: Vec<(PathBuf, Vec<String>)>,
    processes: Vec<Option<Child>>,
    has_hosts: bool,
    /// While these are bound, no other socket gets a member's port.
    reserved: Vec<TcpSocket>,
    pub place: TempDir,
}

impl Cluster {
    pub(crate) fn on_loopback(count: usize) -> Cluster {
        Cluster::stopped(count).started()
    }

    /// A cluster on the loopback interface whose members have not been started.
    pub(crate) fn stopped(count: usize) -> Cluster {
        Cluster::new(tempfile::tempdir().expect("a directory"), count, false)
    }

    /// `place` is from [`hosts::enter`].
    pub(crate) fn on_hosts(place: TempDir, count: usize) -> Cluster {
        Cluster::new(place, count, true).started()
    }

    fn new(place: TempDir, count: usize, has_hosts: bool) -> Cluster {
        super::slots::reserve();
        let names = Vec::from_iter(NAMES.into_iter().chain(["client"]).map(str::to_owned));
        generate_certificates(&place.path().join("tls"), &names).expect("generated");
        std::fs::write(place.path().join("settings.toml"), SETTINGS).expect("written");
        let mut cluster = Cluster {
            members: Vec::new(),
            active: BTreeSet::new(),
            commands: Vec::new(),
            processes: Vec::new(),
            has_hosts,
            reserved: Vec::new(),
            place,
        };
        for _ in 0..count {
            cluster.prepare_member();
        }
        cluster
    }

    pub(crate) fn started(mut self) -> Cluster {
        for index in self.active.clone() {
            self.start(index);
        }
        self
    }

    /// An address on the loopback interface that no other test gets.
    pub(crate) fn reserve_port(&mut self) -> String {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("bound");
        let address = socket.local_addr().expect("bound").to_string();
        self.reserved.push(socket);
        address
    }

    fn prepare_member(&mut self) -> usize {
        let index = self.members.len();
        let name = NAMES[index];
        std::fs::create_dir(self.directory(index)).expect("created");
        let endpoint = if self.has_hosts {
            hosts::create(index, name, &self.directory(index));
            format!("{}:7000", hosts::address(index))
        } else {
            self.reserve_port()
        };
        self.members.push(format!("{name}={endpoint}"));
        self.active.insert(index);
        self.commands.push((PROGRAM.into(), Vec::new()));
        self.processes.push(None);
        index
    }

    /// Returns once the new member is started.
    pub(crate) async fn add(&mut self) -> usize {
        let mut client = self.client(None, WAIT_MAX);
        let index = self.prepare_member();
        client.cluster().add_member(&self.members[index].parse().expect("valid")).await.expect("added");
        self.start(index);
        index
    }

    /// Returns once the removal has begun. The member keeps running until it ends.
    pub(crate) async fn remove(&mut self, index: usize) {
        self.client(None, WAIT_MAX).cluster().remove_member(NAMES[index]).await.expect("it is leaving");
        self.active.remove(&index);
    }

    pub(crate) fn directory(&self, index: usize) -> PathBuf {
        self.place.path().join(NAMES[index])
    }

    /// What a member has logged in all its runs.
    pub(crate) fn log(&self, index: usize) -> String {
        std::fs::read_to_string(self.directory(index).with_extension("log")).unwrap_or_default()
    }

    /// The value of `--members`.
    pub(crate) fn list(&self) -> String {
        Vec::from_iter(self.active.iter().map(|index| &self.members[*index][..])).join(",")
    }

    pub(crate) fn serve_command(&self, index: usize, list: &str) -> Command {
        let name = NAMES[index];
        let (program, flags) = &self.commands[index];
        let mut command = Command::new(if self.has_hosts { "ip".as_ref() } else { program.as_os_str() });
        if self.has_hosts {
            command.args(["netns", "exec", name]).arg(program);
        }
        command.args(["serve", "--name", name, "--directory", name, "--members", list]);
        command.args(["--certificates", "tls", "--config", "settings.toml"]).args(flags);
        command.current_dir(self.place.path());
        command
    }

    pub(crate) fn start(&mut self, index: usize) {
        let mut command = self.serve_command(index, &self.list());
        let log = File::options().append(true).create(true).open(self.directory(index).with_extension("log"));
        command.stderr(log.expect("opened"));
        assert!(self.processes[index].replace(command.spawn().expect("it starts")).is_none(), "it runs once");
    }

    pub(crate) fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.processes[index].take() {
            process.kill().and_then(|()| process.wait()).expect("it is ours");
        }
    }

    /// Waits until a member's process has ended.
    pub(crate) fn wait(&mut self, index: usize) -> ExitStatus {
        self.processes[index].take().expect("it runs").wait().expect("it is ours")
    }

    pub(crate) fn signal(&self, index: usize, signal: Signal) {
        kill_process(Pid::from_child(self.processes[index].as_ref().expect("it runs")), signal).expect("it is ours");
    }

    /// A client of all members, or of one.
    pub(crate) fn client(&self, only: Option<usize>, patience: Duration) -> Client {
        let list = only.map_or_else(|| self.list(), |index| self.members[index].clone());
        let addresses = Vec::from_iter(list.split(',').map(|member| member.parse::<Address>().expect("valid")));
        Client::new(&addresses, &Tls::load(&self.place.path().join("tls"), "client").expect("loaded"), patience)
    }

    /// Runs a command of the program's client.
    pub(crate) fn command(&self, line: &str) -> Output {
        let mut command = Command::new(PROGRAM);
        command.args(["client", "--name", "client", "--certificates", "tls", "--members", &self.list()]);
        command.args(line.split(' ')).current_dir(self.place.path()).output().expect("it starts")
    }

    /// Meanwhile, it starts the members again that have exited, as a service manager would.
    pub(crate) async fn until(&mut self, what: &str, mut is_done: impl AsyncFnMut(&Cluster) -> bool) {
        let started = Instant::now();
        while !is_done(self).await {
            if started.elapsed() >= WAIT_MAX {
                let status = self.client(None, Duration::ZERO).cluster().status().await;
                panic!("timed out waiting until {what}: {:?}", status.map(|own| (own.problems, own.placements)));
            }
            for index in self.active.clone() {
                if self.processes[index].take_if(|process| process.try_wait().expect("it is ours").is_some()).is_some()
                {
                    eprintln!("member {} has exited, and is started again", NAMES[index]);
                    self.start(index);
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until the cluster is whole, and all members agree.
    pub(crate) async fn settle(&mut self) -> Assignments {
        let mut settled = None;
        self.until("all members are in sync", async |cluster| {
            let state = cluster.client(None, Duration::ZERO).cluster().status().await;
            let mut statuses = Vec::new();
            for index in &cluster.active {
                let status = cluster.client(Some(*index), Duration::ZERO).status().await;
                statuses.extend(status.into_iter().filter(|own| own.members.get(NAMES[*index]) == Some(&own.node)));
            }
            let agrees = |status: &Assignments| {
                let first = &statuses[0];
                (&status.members, &status.placements, &status.topics)
                    == (&first.members, &first.placements, &first.topics)
            };
            let is_settled = state.is_ok_and(|state| state.health == Health::Whole)
                && statuses.len() == cluster.active.len()
                && statuses.iter().all(agrees);
            settled = statuses.pop();
            is_settled
        })
        .await;
        settled.expect("a member has responded")
    }

    /// Waits until the cluster is whole, and nothing has yet to move.
    pub(crate) async fn balance(&mut self) -> ClusterStatus {
        let mut last = None;
        self.until("the cluster is balanced", async |cluster| {
            last = cluster.client(None, Duration::ZERO).cluster().status().await.ok();
            last.as_ref().is_some_and(|state| state.health == Health::Whole && state.is_balanced)
        })
        .await;
        last.expect("a member has responded")
    }

    /// The member that leads a placement group, once all are in sync.
    pub(crate) async fn leader(&mut self, placement: &str) -> usize {
        let status = self.settle().await;
        let leader = status.placements[placement].leader;
        NAMES.iter().position(|name| status.members.get(*name) == Some(&leader)).expect("a member")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (index, name) in NAMES.iter().enumerate().take(self.processes.len()) {
            self.kill(index);
            if std::thread::panicking() {
                let log = self.log(index);
                let lines = Vec::from_iter(log.lines());
                eprintln!("member {name}:\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
            }
        }
    }
}
