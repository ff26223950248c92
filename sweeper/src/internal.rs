//! The names of the topics and policies in which a node keeps its own state.

pub use strandline::ATOMIC_TOPIC;
use strandline::policy::{DELETION_MARKER, LOST_OFFSETS};
use strandline::{PolicyName, Topic};

/// The compacted topic of committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The compacted topic of [partition state](crate::node::Node::partition_states).
pub const STATE_TOPIC: &str = "__producer_state";
/// The topic whose copies of the committed offsets go to the bucket. Kafka clients can neither see nor use its name.
pub const BACKUP_TOPIC: &str = "strandline:offsets";
/// The topics in which a node keeps its own state.
pub const INTERNAL_TOPICS: [&str; 4] = [OFFSETS_TOPIC, STATE_TOPIC, BACKUP_TOPIC, ATOMIC_TOPIC];

pub(crate) fn topic(name: &'static str) -> Topic {
    Topic::new(name).expect("a short name")
}

pub(crate) fn has_internal_name(topic: &Topic) -> bool {
    INTERNAL_TOPICS.iter().any(|name| name.as_bytes() == topic.as_bytes())
}

/// How the key of a link's row in [`OFFSETS_TOPIC`] starts. Each atomic write has keys of its own.
pub(crate) const LINK_KEY_PREFIX: &[u8] = br#"["\u0000strandline:link:"#;

pub(crate) const CREATION_MARKER: &str = "strandline:creating:";

/// Whether a policy records a topic's creation, deletion or groups, or a loss of offsets. Listings leave it out.
#[must_use]
pub fn is_marker(name: &PolicyName) -> bool {
    is_drive_marker(name) || name.is_group_marker()
}

/// Whether it is a marker that applies only to the drive that stores it.
pub(crate) fn is_drive_marker(name: &PolicyName) -> bool {
    [CREATION_MARKER, DELETION_MARKER, LOST_OFFSETS].iter().any(|prefix| name.as_str().starts_with(prefix))
}
