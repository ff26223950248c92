//! Starts openraft on a store of its own, and connects it to the other members.

use super::identity::{LOG, SNAPSHOTS};
use super::machine::{Machine, SnapshotFile, set_membership};
use super::peers::Peers;
use super::unblock;
use crate::metadata::Metadata;
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::{PeerRequest, Request, Types, encode};
use anyhow::Result;
use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{BasicNode, CommittedLeaderId, LogId, Membership, SnapshotMeta, SnapshotPolicy, StoredMembership, Vote};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::{Store, Topic};
use strandline_embed::Config;
use strandline_openraft::Groups;
use tokio::sync::watch;

pub(crate) struct Consensus {
    pub raft: openraft::Raft<Types>,
    pub metadata: watch::Receiver<Arc<Metadata>>,
}

/// The files of a node's Raft state.
pub(crate) struct Storage {
    store: Store,
    snapshots: SnapshotFile,
}

impl Storage {
    pub(crate) async fn open(peers: &Peers) -> Result<Storage> {
        let directory = &peers.identity.directory;
        // The records' store stops short of a full disk. This one may use the rest, so that the member keeps voting.
        let config = Config {
            free_soft_bytes: Some(0),
            free_hard_bytes: Some(0),
            segment_bytes: 2 << 20,
            manifest_bytes: 1 << 20,
            shards: 1,
            ..Config::new(directory.join(LOG))
        };
        let store = unblock(|| Store::open(config.journal_bytes(1 << 20))).await?;
        Ok(Storage { store, snapshots: SnapshotFile::open(directory.join(SNAPSHOTS)).await? })
    }

    /// Starts Raft, as the only voter of a new group if there is a `seed`.
    ///
    /// Returns `None` if the node has lost its log. It may have voted, so it must not take part under its ID again.
    pub(crate) async fn start(&self, peers: &Arc<Peers>, seed: Option<Metadata>) -> Result<Option<Consensus>> {
        let node = peers.identity.node();
        let mut log = Groups::<Types>::open(&self.store, &Topic::new("raft")?, Default::default()).await?.group(1);
        if let Some(seed) = seed {
            // The term exceeds those of the old group, so none of its nodes can be elected.
            log.save_vote(&Vote::new(seed.index, node)).await?;
            self.keep_seed(seed, node, &peers.name).await?;
        }
        let mut machine = Machine::open(self.snapshots.clone()).await?;
        let (applied, _) = machine.applied_state().await?;
        let has_taken_part = applied.is_some() || peers.identity.cluster().is_some();
        if has_taken_part && !peers.identity.is_fresh() && log.read_vote().await?.is_none() {
            return Ok(None);
        }
        let metadata = machine.metadata.subscribe();
        let config = openraft::Config {
            heartbeat_interval: 250,
            election_timeout_min: 750,
            election_timeout_max: 1_250,
            install_snapshot_timeout: CALL_TIMEOUT.as_millis() as u64,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(100),
            max_in_snapshot_log_to_keep: 10,
            ..Default::default()
        };
        let raft =
            openraft::Raft::new(node, Arc::new(config.validate()?), Network(peers.clone()), log, machine).await?;
        Ok(Some(Consensus { raft, metadata }))
    }

    async fn keep_seed(&self, mut seed: Metadata, node: u64, name: &str) -> Result<()> {
        let members = Membership::new(vec![[node].into()], BTreeMap::from([(node, BasicNode::new(name))]));
        set_membership(&mut seed, &members);
        let last_log_id = Some(LogId::new(CommittedLeaderId::new(seed.index, node), seed.index));
        let meta = SnapshotMeta {
            last_log_id,
            last_membership: StoredMembership::new(last_log_id, members),
            snapshot_id: format!("{last_log_id:?}"),
        };
        Ok(self.snapshots.keep(meta, encode(&seed)).await?)
    }

    /// Call it once Raft has shut down.
    pub(crate) async fn close(self) -> Result<()> {
        self.snapshots.close().await;
        Ok(unblock(|| self.store.close()).await?)
    }
}

type Rpc<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;

struct Network(Arc<Peers>);

struct Target {
    node: u64,
    name: String,
    peers: Arc<Peers>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Target;

    async fn new_client(&mut self, node: u64, member: &BasicNode) -> Target {
        Target { node, name: member.addr.clone(), peers: self.0.clone() }
    }
}

impl Target {
    /// openraft cancels a call sooner than a handshake may take. In a task of its own, the call still ends, and leaves its
    /// connection for the next one.
    async fn call<T: DeserializeOwned + Send + 'static, E: std::error::Error>(
        &mut self,
        request: PeerRequest,
    ) -> Rpc<T, E> {
        let mut link = self.peers.link(&self.name);
        let request = Request::Peer(self.node, request);
        let response = tokio::spawn(async move { link.call(&request, CALL_TIMEOUT).await }).await;
        response.map_err(|error| Unreachable::new(&error))?.map_err(|error| Unreachable::new(&error).into())
    }
}

impl RaftNetwork<Types> for Target {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Rpc<AppendEntriesResponse<u64>> {
        self.call(PeerRequest::AppendEntries(request)).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Rpc<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        // openraft starts over after a remote error, which it has to receive as such.
        let response: Result<_, _> = self.call(PeerRequest::InstallSnapshot(request)).await?;
        response.map_err(|error| openraft::error::RemoteError::new(self.node, error).into())
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Rpc<VoteResponse<u64>> {
        self.call(PeerRequest::Vote(request)).await
    }
}
