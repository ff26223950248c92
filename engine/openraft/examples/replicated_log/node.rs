//! A node with a store, one Raft group, and HTTP routes for peers and clients.

use crate::machine::{Machine, Types};
use crate::transport::Transport;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use openraft::error::{ClientWriteError, InstallSnapshotError, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, Config, Entry, EntryPayload, LogId, Raft, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use strandline::{LogOptions, Store, Topic};
use strandline_openraft::Groups;

/// The response to an append: the new line count, or an error.
pub(crate) type Written = Result<u64, RaftError<u64, ClientWriteError<u64, BasicNode>>>;

#[derive(Clone)]
struct Node {
    raft: Raft<Types>,
    groups: Groups<Types>,
    machine: Machine,
}

/// Serves on `port` until the process exits.
///
/// # Errors
/// An error from the store, openraft or the operating system.
pub(crate) async fn run(number: u64, port: u16, directory: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    std::fs::create_dir_all(directory)?;
    let config = strandline::Config { segment_bytes: 4 << 20, ..strandline::Config::new(directory.join("store")) };
    let store = Arc::new(Store::open_async(config).await?);
    let groups = Groups::<Types>::open(&store, &Topic::new("raft")?, LogOptions::default()).await?;
    let machine = Machine::open(&directory.join("snapshots"))?;
    let config = Config {
        // Each message must arrive within the heartbeat interval, so batches and snapshot chunks are small.
        heartbeat_interval: 100,
        max_payload_entries: 32,
        snapshot_max_chunk_size: 256 << 10,
        install_snapshot_timeout: 2_000,
        election_timeout_min: 300,
        election_timeout_max: 600,
        // A new node has caught up once it lags by at most this many entries.
        replication_lag_threshold: 1_100,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1_000),
        max_in_snapshot_log_to_keep: 100,
        ..Config::default()
    };
    let raft =
        Raft::new(number, Arc::new(config.validate()?), Transport::default(), groups.group(1), machine.clone()).await?;
    let routes = Router::new()
        .route("/raft/append", post(append_entries))
        .route("/raft/vote", post(vote))
        .route("/raft/snapshot", post(install_snapshot))
        .layer(DefaultBodyLimit::disable()) // Raft messages have no size limit.
        .route("/begin", post(begin))
        .route("/join", post(join))
        .route("/append", post(append))
        .route("/lines", get(lines).post(lines))
        .with_state(Node { raft, groups, machine });
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    Ok(axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).await?)
}

async fn append_entries(
    State(node): State<Node>,
    Json(request): Json<AppendEntriesRequest<Types>>,
) -> Json<Result<AppendEntriesResponse<u64>, RaftError<u64>>> {
    Json(node.raft.append_entries(request).await)
}

async fn vote(
    State(node): State<Node>,
    Json(request): Json<VoteRequest<u64>>,
) -> Json<Result<VoteResponse<u64>, RaftError<u64>>> {
    Json(node.raft.vote(request).await)
}

async fn install_snapshot(
    State(node): State<Node>,
    Json(request): Json<InstallSnapshotRequest<Types>>,
) -> Json<Result<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>>> {
    Json(node.raft.install_snapshot(request).await)
}

/// Initializes the cluster. Call it once, on one node.
async fn begin(State(node): State<Node>, Json(nodes): Json<BTreeMap<u64, BasicNode>>) -> Json<Option<String>> {
    Json(node.raft.initialize(nodes).await.err().map(|error| error.to_string()))
}

/// Adds a node as a learner, and promotes it once it has caught up.
async fn join(State(node): State<Node>, Json((number, new)): Json<(u64, BasicNode)>) -> Json<Option<String>> {
    let joined = async {
        node.raft.add_learner(number, new, true).await?;
        let members =
            node.raft.metrics().borrow().membership_config.voter_ids().chain([number]).collect::<BTreeSet<_>>();
        node.raft.change_membership(members, false).await
    };
    Json(joined.await.err().map(|error| error.to_string()))
}

async fn append(State(node): State<Node>, Json(line): Json<String>) -> Result<Json<Written>, (StatusCode, String)> {
    let entry = Entry { log_id: LogId::default(), payload: EntryPayload::Normal(line.clone()) };
    // An entry that the log rejects would stop this node, and then the next leader.
    node.groups.check(&entry).map_err(|error| (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()))?;
    Ok(Json(node.raft.client_write(line).await.map(|written| written.data)))
}

async fn lines(State(node): State<Node>) -> Json<Vec<String>> {
    Json(node.machine.applied().lines.clone())
}
