//! A policy as an editor reads it, and the preview of its new fields.

use super::Field;
use serde::{Deserialize, Serialize};
use strandline::Fields;

/// A defined policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPolicy {
    /// Field values: exact numbers, or `null` for off.
    pub fields: Fields,
    /// Topics bound to the policy.
    pub topics: Vec<String>,
    /// An opaque value that changes with these fields, these topics and the global values.
    pub version: String,
}

/// What new fields of a policy would delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionPreview {
    /// The bound topics whose records the new fields endanger.
    pub topics: Vec<TopicPreview>,
    /// What the counts leave out or assume, such as a segment that cannot be read.
    pub warnings: Vec<String>,
}

/// What new fields of a policy would delete from one topic. Offsets that compaction has left empty count as records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPreview {
    /// Topic name.
    pub topic: String,
    /// The new effective values that endanger records: tighter limits, and a changed kind of cleanup.
    pub risks: Vec<Field>,
    /// The records that the topic has now.
    pub records: u64,
    /// The records that retention would delete now.
    pub expired_records: u64,
    /// The logical bytes of those records.
    pub expired_bytes: u64,
    /// The old values and tombstones that compaction would remove.
    pub compacted_records: u64,
    /// The bytes that compaction would free.
    pub compacted_bytes: u64,
    /// The further records that would expire by age, if nothing more were appended.
    pub later_records: u64,
    /// The logical bytes of those records.
    pub later_bytes: u64,
}
