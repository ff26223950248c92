//! The child processes of `calls`: what the parent requests, and how the child carries it out.

use super::measure::{Figures, Timing};
use super::workloads::{Workload, cluster, logs, pool, queue, table};
use super::{ours, peers};
use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::PathBuf;
use std::process::Command;
use strandline_measure::child;

/// What a workload runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Engine {
    Ours,
    /// A cluster whose producers use the library's `Client`.
    OursClient,
    /// A server with one store, and no replication.
    Node,
    /// NATS with its default, which syncs every two minutes.
    Nats,
    /// NATS with `sync_interval: always`.
    NatsSync,
    Redis,
    Fjall,
    Redb,
    Raft,
    Files,
    Kafka,
}

impl Engine {
    pub fn name(self) -> &'static str {
        match self {
            Engine::Ours => "ours",
            Engine::OursClient => "ours-client",
            Engine::Node => "node",
            Engine::Nats => "nats",
            Engine::NatsSync => "nats-sync",
            Engine::Redis => "redis",
            Engine::Fjall => "fjall",
            Engine::Redb => "redb",
            Engine::Raft => "raft",
            Engine::Files => "files",
            Engine::Kafka => "kafka",
        }
    }
}

/// What every workload needs besides its own settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Setup {
    pub directory: PathBuf,
    pub engine: Engine,
    pub timing: Timing,
}

/// The job of one child process.
#[derive(Debug, Serialize, Deserialize)]
pub enum Part {
    /// Runs a workload, and prints its [`Figures`].
    Measure(Setup, Workload),
    /// Serves as a member of a cluster. Prints a line when it is ready.
    Member(ours::member::Config),
    /// Becomes another program, which then ends with its parent like any other part.
    Program { name: String, arguments: Vec<OsString> },
}

#[derive(Serialize, Deserialize)]
struct Request<P> {
    parent: u32,
    part: P,
}

impl Part {
    pub fn program(name: &str, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Part {
        Part::Program { name: name.to_owned(), arguments: arguments.into_iter().map(Into::into).collect() }
    }

    /// Spawn it on the main thread, since the child is killed when the spawning thread ends.
    pub fn command(&self) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("calls-part").arg(serde_json::to_string(&Request { parent: std::process::id(), part: self })?);
        Ok(command)
    }
}

/// Carries out the request of [`Part::command`].
pub fn run(request: &str) -> Result<()> {
    let request: Request<Part> = serde_json::from_str(request).context("invalid part")?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    ensure!(parent_id() == request.parent, "the parent has ended");
    match request.part {
        Part::Measure(setup, workload) => child::send(std::io::stdout(), &measure(&setup, workload)?),
        Part::Member(config) => ours::member::serve(&config),
        Part::Program { name, arguments } => {
            let error = Command::new(&name).args(arguments).exec();
            Err(error).with_context(|| format!("cannot start {name}"))
        }
    }
}

fn measure(setup: &Setup, workload: Workload) -> Result<Figures> {
    use Engine::{Files, Fjall, Nats, NatsSync, Node, Ours, OursClient, Raft, Redb, Redis};
    use peers::nats::{Streams, WorkQueues};
    match (workload, setup.engine) {
        (Workload::Cluster(settings), Ours | Node) => cluster::run::<ours::cluster::Pipelined>(setup, settings),
        (Workload::Cluster(settings), OursClient) => cluster::run::<ours::cluster::WithClient>(setup, settings),
        (Workload::Cluster(settings), Nats | NatsSync) => cluster::run::<Streams>(setup, settings),
        (Workload::Drain(settings), Ours) => queue::drain::<ours::queue::Consumers>(setup, settings),
        (Workload::Drain(settings), Redis) => queue::drain::<peers::redis::Streams>(setup, settings),
        (Workload::Drain(settings), NatsSync) => queue::drain::<WorkQueues>(setup, settings),
        (Workload::Latency(settings), Ours) => queue::latency::<ours::queue::Consumers>(setup, settings),
        (Workload::Latency(settings), Redis) => queue::latency::<peers::redis::Streams>(setup, settings),
        (Workload::Latency(settings), NatsSync) => queue::latency::<WorkQueues>(setup, settings),
        (Workload::Pool(settings), Ours) => pool::run::<ours::pool::WorkerPool>(setup, settings),
        (Workload::Pool(settings), Redis) => pool::run::<peers::redis::Streams>(setup, settings),
        (Workload::Pool(settings), NatsSync) => pool::run::<WorkQueues>(setup, settings),
        (Workload::Table(settings), Ours) => table::run::<ours::table::TwoTables>(setup, settings),
        (Workload::Table(settings), Fjall) => table::run::<peers::fjall::Keyspaces>(setup, settings),
        (Workload::Table(settings), Redb) => table::run::<peers::redb::TwoTables>(setup, settings),
        (Workload::Logs(settings), Ours) => logs::run::<ours::logs::Topic>(setup, settings),
        (Workload::Logs(settings), Raft) => logs::run::<peers::raft::Groups>(setup, settings),
        (Workload::Logs(settings), Files) => logs::run::<peers::files::Files>(setup, settings),
        (Workload::Compact(settings), Ours) => ours::compact::run(setup, settings),
        (Workload::Beside(settings), Ours) => ours::beside::run(setup, settings),
        (workload, engine) => bail!("{} cannot run {workload:?}", engine.name()),
    }
}
