//! The protocol between the soak test and the store's process: one JSON value per line.

use super::leak::Leak;
use crate::history::LogContents;
use crate::shape::Shape;
use serde::{Deserialize, Serialize};
use std::ops::{Add, AddAssign};
use std::path::PathBuf;
use strandline::Level;
use strandline_tests::tiers::promise::Broken;

/// The parameters of a process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The store's directory.
    pub root: PathBuf,
    /// The store's configuration.
    pub shape: Shape,
    /// The number of earlier processes.
    pub process_number: u64,
    /// The leak to inject, as a negative control.
    pub leak: Option<Leak>,
    /// Whether to create orphan directories for the orphan sweep.
    pub plants: bool,
}

/// A command from the parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    /// Scan every log and report its contents.
    Scan,
    /// Close and reopen the store.
    Reopen,
    /// Close the store and exit.
    Close,
}

/// A message to the parent. A call is reported before it is made, and its result afterwards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The store was opened and reported this damage.
    Opened(Vec<String>),
    /// A scan of this log begins. It must contain all records that were reported as read before.
    Scanning(usize),
    /// The result of a scan. After each open, a log is scanned before anything else is done with it.
    Scanned {
        log: usize,
        /// The wall time at which the scan ended, in ms.
        at_ms: u64,
        /// `None` if the log does not exist.
        found: Option<LogContents>,
    },
    /// The log is left alone until the next open, when a failed operation on it may take effect.
    Halted(usize),
    /// The log is about to be created.
    Creating(usize),
    /// The log was created.
    Created(usize),
    /// A batch is about to be submitted.
    Begin {
        log: usize,
        number: u64,
        /// Wall time in ms.
        at_ms: u64,
        /// The payload size.
        bytes: u64,
    },
    /// A batch was acknowledged.
    Acknowledged {
        log: usize,
        number: u64,
        /// Its first offset.
        first: u64,
        level: AckLevel,
    },
    /// A batch was rejected without effect.
    Rejected { log: usize, number: u64 },
    /// A truncation, trim or deletion is about to be requested.
    Removing(usize, Removal),
    /// That request returned. The flag is whether it succeeded.
    Removed(usize, Removal, bool),
    /// A reader reached this offset.
    Read(usize, u64),
    /// A reader found corruption from this offset on.
    Damaged(usize, u64, String),
    /// A call failed. Holds the operation and the error.
    Refused(String, String),
    /// A violation that no fault excuses.
    Violation(Broken),
    /// The process's counters so far.
    Counted(Counted),
    /// The store was closed. The flag is whether that succeeded.
    Closed(bool),
}

/// A serializable [`Level`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AckLevel {
    Accepted,
    Written,
    Durable,
}

impl From<Level> for AckLevel {
    fn from(level: Level) -> AckLevel {
        match level {
            Level::Accepted => AckLevel::Accepted,
            Level::Written => AckLevel::Written,
            Level::Durable => AckLevel::Durable,
        }
    }
}

impl From<AckLevel> for Level {
    fn from(reached: AckLevel) -> Level {
        match reached {
            AckLevel::Accepted => Level::Accepted,
            AckLevel::Written => Level::Written,
            AckLevel::Durable => Level::Durable,
        }
    }
}

/// An operation that removes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Removal {
    /// Removes the records from this offset on.
    Truncate(u64),
    /// Removes the records before this offset.
    Trim(u64),
    /// Deletes the log.
    Delete,
}

/// Activity counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    /// Records that were acknowledged.
    pub records: u64,
    /// Their bytes.
    pub bytes: u64,
    pub commits: u64,
    /// Segments rolled.
    pub rolls: u64,
    /// Files recycled.
    pub reused: u64,
    /// Files removed.
    pub removed: u64,
    /// Segments that expired.
    pub expired: u64,
    /// Orphans deleted.
    pub orphans: u64,
    /// Segments scrubbed.
    pub scrubbed: u64,
    /// Superseded records that compaction removed.
    pub superseded: u64,
    /// Failed compaction passes.
    pub uncompacted: u64,
    /// Policy changes.
    pub policies: u64,
    /// Topics created.
    pub topics: u64,
    /// Batches that readers checked.
    pub read: u64,
}

impl Add for Counted {
    type Output = Counted;

    fn add(self, other: Counted) -> Counted {
        Counted {
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
            commits: self.commits + other.commits,
            rolls: self.rolls + other.rolls,
            reused: self.reused + other.reused,
            removed: self.removed + other.removed,
            expired: self.expired + other.expired,
            orphans: self.orphans + other.orphans,
            scrubbed: self.scrubbed + other.scrubbed,
            superseded: self.superseded + other.superseded,
            uncompacted: self.uncompacted + other.uncompacted,
            policies: self.policies + other.policies,
            topics: self.topics + other.topics,
            read: self.read + other.read,
        }
    }
}

impl AddAssign for Counted {
    fn add_assign(&mut self, other: Counted) {
        *self = *self + other;
    }
}
