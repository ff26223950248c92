//! Runs each server as a child process, with its own directory and an ephemeral port. Dropping a server kills it.

use anyhow::{Context as _, Result, bail};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use strandline_measure::child::Child;

/// How long a server may take to report its address.
const START_MAX: Duration = Duration::from_secs(30);

/// The reference broker's retention interval. It is short so that a run of minutes reaches the steady state, in which
/// segment files are recycled.
const RETENTION_INTERVAL: &str = "2s";

/// Which server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// The reference broker on io_uring.
    Strandline,
    /// The reference broker on the POSIX backend, whose syncs strace can see.
    StrandlinePosix,
    /// NATS JetStream with sync_interval set to always.
    Jetstream,
    /// NATS JetStream with its default sync interval of two minutes.
    JetstreamUnsynced,
}

impl Kind {
    /// Its name in reports and options.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Strandline => "strandline",
            Kind::StrandlinePosix => "strandline-posix",
            Kind::Jetstream => "jetstream",
            Kind::JetstreamUnsynced => "jetstream-unsynced",
        }
    }

    /// Whether it speaks Kafka's protocol.
    pub fn is_ours(self) -> bool {
        matches!(self, Kind::Strandline | Kind::StrandlinePosix)
    }
}

/// The paths of the server executables.
#[derive(Clone, Debug)]
pub struct Programs {
    /// `strandline-broker`.
    pub broker: PathBuf,
    /// `nats-server`.
    pub nats: PathBuf,
}

/// Syncing each record needs 2.10, and the batch workload is written for this version.
const NATS_VERSION_MIN: (u32, u32) = (2, 14);

impl Programs {
    /// Why nats-server cannot take part in the comparison, if it cannot.
    pub fn nats_problem(&self) -> Option<String> {
        let (name, (major, minor)) = (self.nats.display(), NATS_VERSION_MIN);
        let printed = match Command::new(&self.nats).arg("--version").stdin(Stdio::null()).output() {
            Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
            Err(error) => return Some(format!("cannot run {name}: {error}")),
        };
        let is_recent = nats_version(&printed).is_some_and(|version| version >= NATS_VERSION_MIN);
        (!is_recent).then(|| format!("{name} reports {:?}, but {major}.{minor} or newer is needed", printed.trim()))
    }
}

/// The major and minor version in the output of `nats-server --version`.
fn nats_version(printed: &str) -> Option<(u32, u32)> {
    let mut numbers = printed.strip_prefix("nats-server: v")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// A server that runs until it is dropped.
#[derive(Debug)]
pub struct Server {
    /// Which server this is.
    pub kind: Kind,
    /// Where it listens.
    pub address: SocketAddr,
    _child: Child,
}

impl Server {
    /// Creates `directory`, starts a server in it, and waits until the server reports its address.
    pub fn start(kind: Kind, programs: &Programs, directory: &Path) -> Result<Server> {
        std::fs::create_dir(directory).context("cannot create a directory")?;
        if kind.is_ours() {
            ours(kind, &programs.broker, directory)
        } else {
            jetstream(kind, &programs.nats, directory)
        }
    }
}

fn ours(kind: Kind, program: &Path, directory: &Path) -> Result<Server> {
    let mut command = Command::new(program);
    command.env("STRANDLINE_RETENTION_INTERVAL", RETENTION_INTERVAL);
    if kind == Kind::StrandlinePosix {
        command.env("STRANDLINE_BACKEND", "posix");
    }
    let (child, address) = strandline_produce::start_broker(&mut command, &directory.join("store"))?;
    Ok(Server { kind, address, _child: child })
}

fn jetstream(kind: Kind, program: &Path, directory: &Path) -> Result<Server> {
    let (configuration, log) = (directory.join("nats.conf"), directory.join("log"));
    let sync = if kind == Kind::Jetstream { "always" } else { "2m" };
    let (ports_dir, store) = (directory.display(), directory.join("store"));
    let text = format!(
        "listen: \"127.0.0.1:-1\"\nports_file_dir: \"{ports_dir}\"\nlog_file: \"{}\"\n\
         jetstream {{ store_dir: \"{}\", sync_interval: \"{sync}\" }}\n",
        log.display(),
        store.display()
    );
    std::fs::write(&configuration, text).context("cannot write the configuration of nats-server")?;
    let mut child = Child::spawn(kind.name(), Command::new(program).arg("-c").arg(&configuration))?;
    let ports = directory.join(format!("nats-server_{}.ports", child.process().id()));
    let begin = Instant::now();
    while begin.elapsed() < START_MAX && matches!(child.process().try_wait(), Ok(None)) {
        if let Some(address) = std::fs::read_to_string(&ports).ok().and_then(|ports| client_port(&ports)) {
            return Ok(Server { kind, address, _child: child });
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let log = std::fs::read_to_string(&log).unwrap_or_default();
    bail!("{} exited or did not listen within {START_MAX:?}: {log}", kind.name())
}

/// Reads the client address from the ports file that nats-server writes.
fn client_port(ports: &str) -> Option<SocketAddr> {
    let ports: serde_json::Value = serde_json::from_str(ports).ok()?;
    ports.get("nats")?.get(0)?.as_str()?.strip_prefix("nats://")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(nats_version("nats-server: v2.9.10\n").is_some_and(|version| version < NATS_VERSION_MIN));
        assert_eq!(nats_version("nats-server: v2.14.6\n"), Some((2, 14)));
        assert_eq!(nats_version("true (GNU coreutils) 9.1"), None);
    }

    #[test]
    fn the_port_of_clients_is_read_from_the_file_of_ports() {
        let ports = r#"{"nats": ["nats://127.0.0.1:4222"], "monitoring": ["http://127.0.0.1:8222"]}"#;
        assert_eq!(client_port(ports), Some(([127, 0, 0, 1], 4222).into()));
        assert_eq!(client_port(r#"{"nats": []}"#), None);
        assert_eq!(client_port("{"), None, "the file is only partly written");
    }
}
