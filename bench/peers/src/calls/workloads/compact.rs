//! One compaction pass over sealed values with random keys. An operation is a MiB of those values.
//!
//! The engines share no code here, since Kafka's side is in Java.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub mib: usize,
    pub keys: usize,
    pub value_bytes: usize,
    /// Whether Strandline keeps its default of `compaction_bytes_per_second`.
    pub is_limited: bool,
}
