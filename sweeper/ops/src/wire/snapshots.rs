//! The result of taking a snapshot.

use super::write_unaudited;
use crate::text::{bytes, count};
use crate::topic_text::show;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of taking a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTaken {
    /// Snapshot path, relative to the store directory.
    pub path: String,
    /// Number of logs.
    pub logs: u64,
    /// Number of segments.
    pub segments: u64,
    /// Total logical size of the segments.
    pub logical_bytes: u64,
    /// Logs that were omitted.
    pub left_out: Vec<LeftOut>,
    /// Logs that were only partly included.
    pub cut_short: Vec<CutShort>,
    /// The error from writing the audit log, if any. The operation still took effect.
    pub unaudited: Option<String>,
}

/// A log omitted from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    /// Topic name.
    pub topic: String,
    /// Partition number.
    pub range: u32,
    /// Human-readable reason.
    pub why: String,
}

/// A log whose tail is missing from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutShort {
    /// Topic name.
    pub topic: String,
    /// Partition number.
    pub range: u32,
    /// First missing offset.
    pub end: u64,
    /// Human-readable reason.
    pub why: String,
}

impl SnapshotTaken {
    /// Whether the snapshot includes every log in full.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.left_out.is_empty() && self.cut_short.is_empty()
    }

    pub(crate) fn new(taken: strandline::Snapshot, unaudited: Option<String>) -> SnapshotTaken {
        let strandline::Snapshot { path, logs, segments, logical_bytes, left_out, cut_short } = taken;
        let left_out = left_out.into_iter().map(|(log, why)| LeftOut {
            topic: show(&log.topic),
            range: log.partition.get(),
            why: why.to_string(),
        });
        let cut_short = cut_short.into_iter().map(|(log, end, why)| CutShort {
            topic: show(&log.topic),
            range: log.partition.get(),
            end: end.0,
            why: why.to_string(),
        });
        let (left_out, cut_short) = (left_out.collect(), cut_short.collect());
        SnapshotTaken { path, logs, segments, logical_bytes, left_out, cut_short, unaudited }
    }
}

impl fmt::Display for SnapshotTaken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SnapshotTaken { path, logs, segments, logical_bytes, left_out, cut_short, unaudited } = self;
        let (logs, segments) = (count(*logs, "log"), count(*segments, "segment"));
        writeln!(f, "{path} has {logs}, {segments}, {}", bytes(*logical_bytes))?;
        for LeftOut { topic, range, why } in left_out {
            writeln!(f, "{topic}-r{range} was omitted: {why}")?;
        }
        for CutShort { topic, range, end, why } in cut_short {
            writeln!(f, "{topic}-r{range} is included only up to offset {end}: {why}")?;
        }
        write_unaudited(f, unaudited.as_deref())
    }
}
