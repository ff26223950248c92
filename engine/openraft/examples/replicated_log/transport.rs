//! Raft RPCs as JSON over HTTP.

use crate::http::Http;
use crate::machine::Types;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, BasicNode};
use serde::Serialize;
use serde::de::DeserializeOwned;

type Failed<E> = RPCError<u64, BasicNode, RaftError<u64, E>>;

/// Creates connections to peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transport(Http);

/// The connection to one peer.
#[derive(Debug)]
pub(crate) struct Peer {
    client: Http,
    number: u64,
    address: String,
}

impl RaftNetworkFactory<Types> for Transport {
    type Network = Peer;

    async fn new_client(&mut self, number: u64, node: &BasicNode) -> Peer {
        Peer { client: self.0.clone(), number, address: node.addr.clone() }
    }
}

impl Peer {
    async fn call<Q, A, E>(&self, route: &str, request: &Q, option: &RPCOption) -> Result<A, Failed<E>>
    where
        Q: Serialize,
        A: DeserializeOwned,
        E: std::error::Error + DeserializeOwned,
    {
        let sent = self.client.post(format!("http://{}/raft/{route}", self.address), request, option.hard_ttl()).await;
        let response: Result<A, RaftError<u64, E>> = sent.map_err(|error| Unreachable::new(&AnyError::error(error)))?;
        response.map_err(|error| RPCError::RemoteError(RemoteError::new(self.number, error)))
    }
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed<openraft::error::Infallible>> {
        self.call("append", &request, &option).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failed<InstallSnapshotError>> {
        self.call("snapshot", &request, &option).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed<openraft::error::Infallible>> {
        self.call("vote", &request, &option).await
    }
}
