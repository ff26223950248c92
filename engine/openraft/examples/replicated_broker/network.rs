//! Requests in MessagePack over TCP, without authentication.

use crate::Result;
use crate::metadata::{Command, PartitionId, Types};
use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{AnyError, EmptyNode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub const TIMEOUT: Duration = Duration::from_secs(1);

pub type Addresses = std::collections::BTreeMap<u64, SocketAddr>;

#[derive(Serialize, Deserialize)]
pub enum Request {
    CreateTopic {
        name: String,
        partitions: u32,
    },
    Produce(PartitionId, String),
    Commit(PartitionId, String, u64),
    Read(PartitionId),
    /// From a replica, with its ID.
    Fetch(u64, Vec<u8>),
    Propose(Command),
    AppendEntries(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    InstallSnapshot(InstallSnapshotRequest<Types>),
}

pub async fn write_frame(stream: &mut TcpStream, bytes: &[u8]) -> Result<()> {
    Ok(stream.write_all(&[&(bytes.len() as u32).to_be_bytes(), bytes].concat()).await?)
}

pub async fn read_frame<T: DeserializeOwned>(stream: &mut TcpStream) -> Result<T> {
    let (length, mut bytes) = (stream.read_u32().await?, Vec::new());
    stream.take(length.into()).read_to_end(&mut bytes).await?;
    Ok(rmp_serde::from_slice(&bytes)?)
}

/// A member's address, and a connection to it unless the last call has failed.
pub struct Peer(pub SocketAddr, pub Option<TcpStream>);

impl Peer {
    pub async fn call<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T> {
        let call = async {
            let mut stream = if let Some(stream) = self.1.take() { stream } else { TcpStream::connect(self.0).await? };
            write_frame(&mut stream, &rmp_serde::to_vec(request)?).await?;
            let response: std::result::Result<T, String> = read_frame(&mut stream).await?;
            self.1 = Some(stream);
            Ok(response?)
        };
        tokio::time::timeout(TIMEOUT, call).await?
    }

    async fn call_raft<T: DeserializeOwned, E: std::error::Error>(&mut self, request: Request) -> Rpc<T, E> {
        self.call(&request).await.map_err(|error| Unreachable::new(&AnyError::error(error)).into())
    }
}

/// Tries the members in turn. Those that do not lead refuse.
pub async fn call_any<T: DeserializeOwned>(members: &Addresses, request: &Request) -> Result<T> {
    let mut result = Err("no member".into());
    for address in members.values() {
        if result.is_err() {
            result = Peer(*address, None).call(request).await;
        }
    }
    result
}

type Rpc<T, E = Infallible> = std::result::Result<T, RPCError<u64, EmptyNode, RaftError<u64, E>>>;

pub struct Network(pub Addresses);

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, _: &EmptyNode) -> Peer {
        Peer(self.0[&id], None)
    }
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Rpc<AppendEntriesResponse<u64>> {
        self.call_raft(Request::AppendEntries(request)).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Rpc<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        self.call_raft(Request::InstallSnapshot(request)).await
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Rpc<VoteResponse<u64>> {
        self.call_raft(Request::Vote(request)).await
    }
}
