//! The requests of clients and members. Each response is a `Result` with a [`Failure`].

use crate::metadata::{Assignment, Command, Limits, TopicSpec};
use crate::raft::Types;
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use strandline_embed::ErrorKind;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// With the names of the members that the client knows.
    Client(Vec<String>, ClientRequest),
    Ping(Ping),
    /// Only the node with this ID responds. A member that has lost its disk must not act as the node that it was.
    Peer(u64, PeerRequest),
}

#[derive(Serialize, Deserialize)]
pub enum ClientRequest {
    CreateTopic(String, TopicSpec),
    SetLimits(String, Limits),
    DeleteTopic(String),
    Write { appends: Vec<(Partition, Vec<ByteBuf>)>, commit: Option<Commit> },
    Read { partition: Partition, group: Option<String>, from: Option<u64>, count: usize, is_local: bool },
    Status,
}

#[derive(Serialize, Deserialize)]
pub enum PeerRequest {
    Fetch(ByteBuf),
    /// Makes a node the sender's voter, and records that its process has started.
    Join(u64),
    Propose(Command),
    AppendEntries(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    InstallSnapshot(InstallSnapshotRequest<Types>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ping {
    pub name: String,
    pub cluster: Option<u64>,
    pub node: u64,
    pub process: u64,
    /// The counter on its disk when this process started, and now.
    pub first_count: u64,
    pub count: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pong {
    pub node: u64,
    /// It has neither a Raft state nor topics.
    pub is_new: bool,
    /// It follows the metadata, and its disk takes appends.
    pub is_healthy: bool,
    pub verdict: Verdict,
}

/// What a member says about the disk of a ping's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Accepted,
    /// The disk has gone back in time, or its node was replaced.
    Rejected,
    /// This member was away when the sender stopped.
    Unknown,
}

/// A topic and a partition number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Partition(pub String, pub u32);

/// Moves a consumer group's offset, unless another consumer has done so.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// The consumer group.
    pub group: String,
    /// The partition that it has read.
    pub partition: Partition,
    /// The offset that the group must have, as [`Records::committed`] gave it.
    pub expected: Option<u64>,
    /// The next offset that the group will read.
    pub next: u64,
}

/// The response to a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    /// The group's offset, if one was named and has committed.
    pub committed: Option<u64>,
    /// The offset after the partition's last readable record.
    pub end: u64,
    /// The offsets and values.
    pub values: Vec<(u64, ByteBuf)>,
}

/// The metadata as one member has applied it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The node ID of the member that has responded.
    pub node: u64,
    /// The node ID of each voter, by its name.
    pub members: BTreeMap<String, u64>,
    /// The topics, by name.
    pub topics: BTreeMap<String, TopicSpec>,
    /// The placement groups, by name.
    pub placements: BTreeMap<String, Assignment>,
}

/// Why a request has failed.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Failure {
    /// Another member or a later attempt may succeed. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
    /// The group has another offset than expected. Nothing was written.
    #[error("{0}")]
    Conflict(String),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    pub(crate) fn unavailable(cause: impl ToString) -> Failure {
        Failure::Unavailable(cause.to_string())
    }
}

impl From<strandline_embed::Error> for Failure {
    fn from(error: strandline_embed::Error) -> Failure {
        match error.kind() {
            ErrorKind::Conflict => Failure::Conflict(error.to_string()),
            ErrorKind::Invalid | ErrorKind::TooLarge | ErrorKind::OutOfRange | ErrorKind::Limit => {
                Failure::Refused(error.to_string())
            }
            _ => Failure::unavailable(error),
        }
    }
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("plain data")
}

/// A successful response.
pub fn reply(value: impl Serialize) -> Result<Vec<u8>, Failure> {
    Ok(encode(&Ok::<_, Failure>(value)))
}
