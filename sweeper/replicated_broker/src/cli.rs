//! The command line of members and clients.

use crate::client::Client;
use crate::protocol::{Commit, Partition};
use crate::{demo, serve};
use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;
use strandline_cluster::cli::{Operation, Wait};
use strandline_cluster::{Address, Assignments, ClusterStatus, Limits, Tls, TopicConfig, TopicSpec};
use strandline_cluster::{add_certificates, generate_certificates, parse_name};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const PATIENCE: Duration = Duration::from_secs(20);

/// An example broker on several nodes. Without a command, it demonstrates a cluster of three processes.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Create a directory with a new certificate authority, and a certificate for each member and client.
    Certificates {
        directory: PathBuf,
        #[arg(required = true, value_parser = parse_name)]
        names: Vec<String>,
        /// Add them to an existing directory. Every member and client then needs its new ca.pem.
        #[arg(long)]
        add: bool,
    },
    /// Run a member.
    Serve {
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        options: serve::Options,
    },
    /// Send a request to the cluster.
    Client {
        #[command(flatten)]
        cluster: Cluster,
        #[command(subcommand)]
        request: Request,
    },
}

#[derive(Args)]
struct Cluster {
    /// The name in this member's or client's certificate.
    #[arg(long, value_parser = parse_name)]
    name: String,
    /// The directory with ca.pem, NAME.pem and NAME.key.
    #[arg(long, value_name = "DIRECTORY")]
    certificates: PathBuf,
    /// All members, separated by commas.
    #[arg(long, required = true, value_delimiter = ',', value_name = "NAME=HOST:PORT")]
    members: Vec<Address>,
}

#[derive(Subcommand)]
enum Request {
    /// Create a topic or a queue.
    Create {
        topic: String,
        #[command(flatten)]
        spec: TopicSpec,
        /// The copies of a new placement group. The default is the number of members that formed the cluster, or three
        /// if it has grown from fewer.
        #[arg(long)]
        copies: Option<usize>,
    },
    /// Replace all limits of a topic.
    SetLimits {
        topic: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// Delete a topic.
    Delete { topic: String },
    /// Append records, and print the offset of the first.
    Produce {
        #[command(flatten)]
        target: Target,
        #[arg(required = true)]
        values: Vec<String>,
    },
    /// Print the offsets and values of a partition, up to its current end.
    Read {
        #[command(flatten)]
        target: Target,
        /// Start at this consumer group's offset, and commit what was printed.
        #[arg(long)]
        group: Option<String>,
    },
    #[command(flatten)]
    Operate(Operation),
}

#[derive(Args)]
struct Target {
    topic: String,
    /// The partition number.
    #[arg(long, default_value_t = 0)]
    partition: u32,
}

/// Runs the command of this process's arguments.
pub async fn run() -> Result<()> {
    match Cli::parse().command {
        None => demo::run().await,
        Some(Command::Certificates { directory, names, add: false }) => Ok(generate_certificates(&directory, &names)?),
        Some(Command::Certificates { directory, names, add: true }) => Ok(add_certificates(&directory, &names)?),
        Some(Command::Serve { cluster, options }) => {
            // openraft logs each failed heartbeat as an error. The pings report the same outage once.
            let targets =
                Targets::new().with_target("strandline_cluster", Level::INFO).with_target("strandline", Level::WARN);
            tracing_subscriber::fmt().with_writer(std::io::stderr).finish().with(targets).init();
            let tls = Tls::load(&cluster.certificates, &cluster.name)?;
            serve::run(&cluster.name, &cluster.members, &tls, options).await
        }
        Some(Command::Client { cluster, request }) => {
            let tls = Tls::load(&cluster.certificates, &cluster.name)?;
            match request {
                Request::Operate(Operation::Status(wait)) => print_status(&cluster.members, &tls, wait).await,
                request => send(&mut Client::new(&cluster.members, &tls, PATIENCE), request).await,
            }
        }
    }
}

async fn send(client: &mut Client, request: Request) -> Result<()> {
    let mut output = std::io::stdout();
    match request {
        Request::Create { topic, spec, copies: None } => client.create_topic(&topic, spec).await?,
        Request::Create { topic, spec, copies: Some(copies) } => {
            client.cluster().create_topic(&topic, &TopicConfig::from(spec).with_copies(copies)).await?
        }
        Request::SetLimits { topic, limits } => client.set_limits(&topic, limits).await?,
        Request::Delete { topic } => client.delete_topic(&topic).await?,
        Request::Produce { target, values } => {
            let append =
                (Partition(target.topic, target.partition), values.into_iter().map(String::into_bytes).collect());
            writeln!(output, "{}", client.write(vec![append], None).await?[0])?;
        }
        Request::Read { target, group } => {
            print_records(client, Partition(target.topic, target.partition), group).await?
        }
        Request::Operate(operation) => operation.run(client.cluster()).await?,
    }
    Ok(())
}

/// Prints the metadata by node ID, with the cluster's state in the field `cluster`. A member that is starting has only
/// the latter.
async fn print_status(members: &[Address], tls: &Tls, wait: Wait) -> Result<()> {
    let patience = if wait.is_set() { Duration::ZERO } else { PATIENCE };
    let state = wait.status(Client::new(members, tls, patience).cluster()).await?;
    let metadata = Client::new(members, tls, Duration::ZERO).status().await.ok();
    writeln!(std::io::stdout(), "{}", serde_json::to_string_pretty(&Report { metadata, cluster: &state })?)?;
    wait.check(&state)
}

#[derive(serde::Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    metadata: Option<Assignments>,
    cluster: &'a ClusterStatus,
}

async fn print_records(client: &mut Client, partition: Partition, group: Option<String>) -> Result<()> {
    let mut from = None;
    let mut end = u64::MAX;
    while from.is_none_or(|from| from < end) {
        let records = client.read(&partition, group.as_deref(), from, usize::MAX).await?;
        let Some((last, _)) = records.values.last() else { break };
        for (offset, value) in &records.values {
            writeln!(std::io::stdout(), "{offset} {}", String::from_utf8_lossy(value).escape_debug())?;
        }
        if let Some(group) = group.clone() {
            let commit = Commit { group, partition: partition.clone(), expected: records.committed, next: last + 1 };
            client.write(Vec::new(), Some(commit)).await?;
        }
        from = Some(last + 1);
        end = end.min(records.end);
    }
    Ok(())
}
