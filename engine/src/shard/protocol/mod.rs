//! Requests to a shard, their responses, and the queue that carries them.

mod catalog;
mod command;
pub(crate) mod handover;
#[cfg(all(test, loom))]
mod loom_models;
#[cfg(all(test, any(loom, shuttle)))]
mod model_support;
mod operation;
mod proposal;
mod queue;
mod read;
mod room;
#[cfg(all(test, shuttle))]
mod shuttle_models;

pub use crate::log::AppendPosition;
pub use catalog::*;
pub use command::*;
pub use operation::*;
pub use proposal::{Proposal, Tentative};
pub use queue::*;
pub use read::*;
pub use room::Room;

/// The shard that runs a log. Nothing on disk depends on this mapping.
pub(crate) fn shard_of(log: &crate::id::LogId, shards: usize) -> usize {
    let topic = crate::format::checksum::crc32c(log.topic.as_bytes());
    topic.wrapping_add(log.partition.get()) as usize % shards.max(1)
}
