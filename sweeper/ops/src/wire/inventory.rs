//! Listings of topics, partitions and segments.

use serde::{Deserialize, Serialize};

/// A store's inventory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topics {
    /// Topics, sorted by name.
    pub topics: Vec<Topic>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Topic name, escaped as in [`topic_text`](crate::topic_text).
    pub topic: String,
    /// Name of the bound policy, if any.
    pub policy: Option<String>,
    /// Partitions, sorted by number.
    pub ranges: Vec<Log>,
}

/// One partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// Partition number.
    pub range: u32,
    /// First offset.
    pub start: u64,
    /// One past the last durable offset.
    pub end: u64,
    /// Why the log rejects appends, if it has failed.
    pub failed: Option<String>,
    /// If the application fenced the log, the offset up to which it accepts repairs.
    pub fence: Option<u64>,
    /// Segments, oldest first.
    pub segments: Vec<Segment>,
}

/// A segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// Segment directory name.
    pub name: String,
    /// Sequence number within the log.
    pub seq: u32,
    /// `active`, `closed`, `sealed` or `damaged`.
    pub state: String,
    /// First offset.
    pub base: u64,
    /// One past the last offset.
    pub end: u64,
    /// Size excluding the header block, preallocation and padding.
    pub logical_bytes: u64,
    /// File size.
    pub file_bytes: u64,
    /// Time of the first append, in Unix milliseconds.
    pub opened_at_ms: u64,
    /// Seal time, in Unix milliseconds.
    pub sealed_at_ms: Option<u64>,
}

impl Topic {
    /// Iterates over the segments of all partitions.
    pub fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.ranges.iter().flat_map(|log| &log.segments)
    }

    /// Total logical size of the segments.
    #[must_use]
    pub fn logical_bytes(&self) -> u64 {
        self.segments().map(|segment| segment.logical_bytes).sum()
    }
}
