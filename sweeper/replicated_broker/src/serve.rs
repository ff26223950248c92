//! Runs one member.

use crate::api::Api;
use anyhow::{Context, Result};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_cluster::{Address, Cluster, Tls, check_members, parse_name};
use strandline_embed::Strandline;
use strandline_embed::ops::ask::Role;
use strandline_embed::ops::http::{Access, Budget, Token};
use strandline_embed::ops::startup::read_tokens;
use tokio::signal::unix::{SignalKind, signal};

/// The flags of `serve`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The directory for its records and its Raft state. A member that was restored, even in part, joins as a new node.
    #[arg(long)]
    directory: PathBuf,
    /// Listen here instead of on its address in --members.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// A settings file for the records' store. Its retention limits do not apply to the cluster's topics.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Evict a replica that has been behind for this many milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    lag_max: u64,
    /// The names whose certificates may change topics and members, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "client", value_parser = parse_name)]
    operators: Vec<String>,
    /// Serve health, metrics and the dashboard here, over unencrypted HTTP.
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// The token file for --http. Without one, it prints a link with a temporary token that can only read.
    #[arg(long, value_name = "FILE", requires = "http")]
    tokens: Option<PathBuf>,
}

pub(crate) async fn run(name: &str, members: &[Address], tls: &Tls, options: Options) -> Result<()> {
    check_members(name, members)?;
    let mut store = Strandline::builder(options.directory.join("data"));
    if let Some(file) = &options.config {
        store = store.config_file(file);
    }
    if let Some(endpoint) = &options.http {
        let listener = TcpListener::bind(endpoint).with_context(|| format!("cannot listen on {endpoint}"))?;
        let access = access(options.tokens.as_deref(), &listener)?;
        store = store.http(listener, access);
    }
    let store = store.open_async().await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let mut builder = Cluster::builder(&store, members, tls)
        .directory(options.directory.join("raft"))
        .lag_max(Duration::from_millis(options.lag_max))
        .operators(options.operators.iter().map(String::as_str))
        .service(Api);
    if let Some(endpoint) = &options.listen {
        builder = builder.listen(endpoint);
    }
    let cluster = builder.start().await?;
    tokio::select! {
        // After an error, the disk may hang. Recovery needs no close.
        result = cluster.stopped() => result?,
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    cluster.stop().await?;
    Ok(store.close_async().await?)
}

fn access(tokens: Option<&Path>, listener: &TcpListener) -> Result<Access> {
    if let Some(file) = tokens {
        return Ok(read_tokens(file)?);
    }
    let token = Token::random()?;
    eprintln!("dashboard: http://{}/#token={}", listener.local_addr()?, token.reveal());
    Ok(Access::parse(&token.line("temporary", Role::Reader), Budget::default())?)
}
