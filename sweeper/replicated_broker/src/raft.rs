//! Starts openraft on a store of its own, and connects it to the other members.

use crate::machine::Machine;
use crate::metadata::{Command, Metadata};
use crate::network::{CALL_TIMEOUT, Connection};
use crate::peers::Peers;
use crate::protocol::{PeerRequest, Request};
use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{AnyError, BasicNode, SnapshotPolicy};
use serde::de::DeserializeOwned;
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;
use strandline_embed::engine::{Store, Topic};
use strandline_embed::{Config, Options};
use strandline_openraft::Groups;
use tokio::sync::watch;

// A node's `addr` is its member's name, which the flags turn into an address.
openraft::declare_raft_types!(pub Types: D = Command, R = Result<(), String>);

pub struct Consensus {
    pub raft: openraft::Raft<Types>,
    pub metadata: watch::Receiver<Arc<Metadata>>,
    _store: Store,
}

impl Consensus {
    pub async fn open(directory: &Path, node: u64, peers: Arc<Peers>) -> anyhow::Result<Consensus> {
        // The records' store stops short of a full disk. This one may use the rest, so that the member keeps voting.
        let config = Config {
            free_soft_bytes: Some(0),
            free_hard_bytes: Some(0),
            segment_bytes: 2 << 20,
            manifest_bytes: 1 << 20,
            shards: 1,
            ..Config::new(directory.join("log"))
        };
        let store = tokio::task::block_in_place(|| Store::open_with(Options::new(config).journal_bytes(1 << 20)))?;
        let groups = Groups::<Types>::open(&store, &Topic::new("raft")?, Default::default()).await?;
        let machine = Machine::open(&directory.join("snapshots"))?;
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
            openraft::Raft::new(node, Arc::new(config.validate()?), Network(peers), groups.group(1), machine).await?;
        Ok(Consensus { raft, metadata, _store: store })
    }
}

type Rpc<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;

struct Network(Arc<Peers>);

struct Target {
    node: u64,
    /// `None` if the flags lack its name.
    connection: Option<Connection>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Target;

    async fn new_client(&mut self, node: u64, member: &BasicNode) -> Target {
        Target { node, connection: self.0.connect(&member.addr) }
    }
}

impl Target {
    async fn call<T: DeserializeOwned, E: std::error::Error>(&mut self, request: PeerRequest) -> Rpc<T, E> {
        let Some(connection) = &mut self.connection else {
            return Err(Unreachable::new(&AnyError::error("no flag gives its address")).into());
        };
        let response = connection.call(&Request::Peer(self.node, request), CALL_TIMEOUT).await;
        response.map_err(|failure| Unreachable::new(&failure).into())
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
