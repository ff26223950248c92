//! The requests of this broker's clients.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use strandline_cluster::{Limits, TopicSpec, WriteId};

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    CreateTopic(String, TopicSpec),
    SetLimits(String, Limits),
    DeleteTopic(String),
    Write { appends: Vec<(Partition, Vec<ByteBuf>)>, commit: Option<Commit>, id: WriteId },
    Read { partition: Partition, group: Option<String>, from: Option<u64>, count: usize, is_local: bool },
    Status,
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
