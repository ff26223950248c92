//! The names of the topics in which a node keeps its own state.

use strandline::Topic;

/// The compacted topic of committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The compacted topic of [partition state](crate::node::Node::partition_states).
pub const STATE_TOPIC: &str = "__producer_state";
/// The topic whose copies of the committed offsets go to the bucket. Kafka clients can neither see nor use its name.
pub const BACKUP_TOPIC: &str = "strandline:offsets";

pub(crate) fn topic(name: &'static str) -> Topic {
    Topic::new(name).expect("a short name")
}
