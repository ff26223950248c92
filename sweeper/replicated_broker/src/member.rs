//! Runs one member.

use crate::controller::Controller;
use crate::identity::Identity;
use crate::metadata::{Command, Metadata};
use crate::network::{Address, CALL_TIMEOUT};
use crate::peers::{PING_INTERVAL, Peers};
use crate::protocol::{Failure, PeerRequest, Request};
use crate::raft::Consensus;
use crate::server::Server;
use crate::tls::Tls;
use crate::topics::Logs;
use crate::{fetch, membership};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::Strandline;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::block_in_place;

const MEMBERS_MAX: usize = 7;
const COPIES_MIN: usize = 2;
/// A member whose controller or disk has not completed a step for this long is unhealthy.
const STALL_TIME: Duration = Duration::from_secs(4);

/// The flags of `serve`.
#[derive(clap::Args)]
pub struct Options {
    /// The directory for its records and its Raft state. A member that was restored, even in part, joins as a new node.
    #[arg(long)]
    directory: PathBuf,
    /// Listen here instead of on its address in --members.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// A settings file for the records' store.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Evict a replica that has been behind for this many milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    lag_max: u64,
}

pub struct Member {
    pub node: u64,
    pub store: Strandline,
    pub consensus: Consensus,
    pub peers: Arc<Peers>,
    pub copies_min: usize,
    pub lag_max_ms: u64,
    /// The partitions that clients can use, from the controller.
    pub logs: watch::Sender<Logs>,
    /// When the controller last found nothing wrong with this member.
    pub healthy_at: watch::Sender<Option<Instant>>,
    /// Held while a node is admitted.
    pub admitting: tokio::sync::Mutex<()>,
    ticked_at: watch::Receiver<Instant>,
}

pub async fn serve(name: String, mut members: Vec<Address>, tls: Tls, options: Options) -> Result<()> {
    let names = BTreeSet::from_iter(members.iter().map(|address| address.name.clone()));
    ensure!(names.len() == members.len(), "--members has a name twice");
    ensure!(members.len() <= MEMBERS_MAX, "a cluster has at most {MEMBERS_MAX} members");
    let copies_min = COPIES_MIN.min(members.len());
    let own = members.iter().position(|address| address.name == name).context("--name is not one of --members")?;
    let own = members.remove(own);
    let endpoint = options.listen.as_ref().unwrap_or(&own.endpoint);
    let listener = TcpListener::bind(endpoint).await.with_context(|| format!("cannot listen on {endpoint}"))?;

    let data = options.directory.join("data");
    let mut builder = Strandline::builder(&data).copies_min(copies_min).admin_socket();
    if let Some(file) = &options.config {
        builder = builder.config_file(file);
    }
    let store = builder.open_async().await?;
    let others = BTreeSet::from_iter(members.iter().map(|address| address.name.as_str()));
    let identity = block_in_place(|| Identity::open(options.directory.join("raft"), data, &name, &others))?;
    let peers = Peers::start(name, identity, members, tls);

    let mut terminate = signal(SignalKind::terminate())?;
    let result = tokio::select! {
        result = run(listener, store.clone(), peers, copies_min, options.lag_max) => result,
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    // After an error, the disk may hang. Recovery needs no close.
    result?;
    Ok(store.close_async().await?)
}

/// Returns only with an error, after which the process has to be started again.
async fn run(
    listener: TcpListener,
    store: Strandline,
    peers: Arc<Peers>,
    copies_min: usize,
    lag_max_ms: u64,
) -> Result<()> {
    let server = Server::start(listener, peers.clone());
    peers.await_verdict().await;
    if *peers.rejected.borrow() == Some(peers.identity.node()) {
        tracing::warn!("this disk was restored, or its node was replaced: joining as a new node");
        block_in_place(|| peers.identity.renew())?;
    }
    let node = peers.identity.node();
    let consensus = Consensus::open(&peers.identity.directory, node, peers.clone()).await?;
    let (ticked, ticked_at) = watch::channel(Instant::now());
    let member = Arc::new(Member {
        node,
        store,
        consensus,
        peers: peers.clone(),
        copies_min,
        lag_max_ms,
        logs: Default::default(),
        healthy_at: Default::default(),
        admitting: Default::default(),
        ticked_at,
    });
    server.attach(member.clone());
    let work = async {
        membership::join(&member).await?;
        tracing::info!("member {} has joined as node {node}", peers.name);
        fetch::start(&member);
        Controller::new(member.clone()).run().await
    };
    let mut metrics = member.consensus.raft.metrics();
    let mut rejected = peers.rejected.subscribe();
    tokio::select! {
        result = work => return result,
        () = tick(&peers, ticked) => {}
        stopped = metrics.wait_for(|metrics| metrics.running_state.is_err()) => {
            stopped.context("Raft has stopped")?.running_state.clone().context("Raft has stopped")?;
        }
        _ = rejected.wait_for(|rejected| *rejected == Some(node)) => {}
    }
    block_in_place(|| peers.identity.forget())?;
    bail!("this disk was restored, or its node was replaced: start the member again, and it joins as a new node")
}

async fn tick(peers: &Arc<Peers>, ticked: watch::Sender<Instant>) {
    loop {
        let peers = peers.clone();
        match tokio::task::spawn_blocking(move || peers.identity.tick()).await {
            Ok(Err(error)) => tracing::warn!(%error, "cannot write the member's identity"),
            _ => _ = ticked.send(Instant::now()),
        }
        tokio::time::sleep(PING_INTERVAL).await;
    }
}

impl Member {
    pub fn metadata(&self) -> Arc<Metadata> {
        self.consensus.metadata.borrow().clone()
    }

    pub fn is_healthy(&self) -> bool {
        let ticked_at = *self.ticked_at.borrow();
        self.healthy_at.borrow().is_some_and(|at| at.min(ticked_at).elapsed() < STALL_TIME)
    }

    /// Only Raft's leader succeeds. Returns the index of the entry.
    pub async fn commit(&self, command: Command) -> Result<u64, Failure> {
        command.check().map_err(Failure::Refused)?;
        let written = tokio::time::timeout(CALL_TIMEOUT, self.consensus.raft.client_write(command)).await;
        let written = written.map_err(|_| Failure::unavailable("Raft has no quorum"))?;
        let response = written.map_err(|_| Failure::unavailable("it does not lead Raft"))?;
        response.data.map_err(Failure::Refused)?;
        Ok(response.log_id.index)
    }

    /// Commits through Raft's leader. The command may take effect even after an error.
    pub async fn propose(&self, command: Command) -> Result<u64, Failure> {
        let leader = self.consensus.raft.metrics().borrow().current_leader;
        if leader == Some(self.node) {
            return self.commit(command).await;
        }
        let found = self.peers.alive().into_iter().find(|(_, pong)| Some(pong.node) == leader);
        let target = found.and_then(|(name, pong)| Some((self.peers.connect(&name)?, pong.node)));
        let (mut connection, node) = target.ok_or_else(|| Failure::unavailable("Raft has no leader"))?;
        connection.call(&Request::Peer(node, PeerRequest::Propose(command)), CALL_TIMEOUT).await
    }
}
