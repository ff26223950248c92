//! The rows in which a queue's workers keep their unfinished jobs. Each queue has one table for all its groups.
//!
//! In each partition, a group has finished every job below its [`Cursor`] that has no [`Job`] row. Its commit is the first
//! offset that it still needs in the log. Rows are numbered by *slots* that are reused, so compaction keeps few keys.

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;
use std::ops::Range;
use std::time::Duration;
use strandline::{Cleanup, JOBS_PREFIX, Policy, Stamp, Topic};

/// The consumer group that holds a topic's dead letters until they are sent back.
pub const DEAD_LETTERS_GROUP: &str = "dead-letters";
/// The shortest age at which a segment can roll. Opening the table reads all that is not compacted.
const COMPACTION_TIME: Duration = Duration::from_secs(60);

/// The name of a queue's table.
#[must_use]
pub fn table_name(queue: &str) -> String {
    format!("{JOBS_PREFIX}{queue}")
}

/// The policy of such a table.
#[must_use]
pub fn table_policy() -> Policy {
    let policy = Policy::default().with_cleanup(Cleanup::Compact);
    policy.with_segment_max_age(COMPACTION_TIME).with_max_compaction_lag(COMPACTION_TIME)
}

pub(super) fn table_of(queue: &Topic) -> Option<Topic> {
    Topic::new([JOBS_PREFIX.as_bytes(), queue.as_bytes()].concat()).ok()
}

pub(super) fn queue_of(table: &Topic) -> Option<Topic> {
    Topic::new(table.as_bytes().strip_prefix(JOBS_PREFIX.as_bytes())?).ok()
}

/// Chooses a key's partition, and stands for the key in a row.
#[must_use]
pub fn hash_key(key: &[u8]) -> u64 {
    SipHasher24::new().hash(key)
}

/// A row of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The [`Cursor`] of a partition.
    Cursor(u32),
    /// The group's [`Head`].
    Head,
    /// The [`Job`] in a slot.
    Job(u32),
    /// The record of a slot's job as it is encoded in a batch, if the job is parked.
    Record(u32),
}

impl Key {
    /// Its bytes, which sort as the keys do.
    #[must_use]
    pub fn encode(self, group: &str) -> Vec<u8> {
        let (kind, number) = match self {
            Key::Cursor(partition) => (b'c', partition),
            Key::Head => (b'h', 0),
            Key::Job(slot) => (b'j', slot),
            Key::Record(slot) => (b'r', slot),
        };
        [&(group.len() as u16).to_be_bytes(), group.as_bytes(), &[kind], &number.to_be_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Key> {
        let [kind, number @ ..] = *bytes.last_chunk::<5>()?;
        let number = u32::from_be_bytes(number);
        match kind {
            b'c' => Some(Key::Cursor(number)),
            b'h' => Some(Key::Head),
            b'j' => Some(Key::Job(number)),
            _ => None,
        }
    }

    /// The keys of all a group's rows.
    pub(super) fn all(group: &str) -> Range<Vec<u8>> {
        Key::Cursor(0).encode(group)..Key::Record(u32::MAX).encode(group)
    }
}

/// Names the pool that may change the group's rows. Each of its writes expects this row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Drawn each time that a pool reads the rows.
    pub generation: u64,
    /// The topic of the dead letters.
    pub dead_letters: String,
}

impl Head {
    /// The head of a new generation.
    #[must_use]
    pub fn new(dead_letters: String) -> Head {
        Head { generation: crate::passes::tiering::random() as u64, dead_letters }
    }
}

/// How far a group has begun the jobs of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The first offset that it has not begun.
    pub next: u64,
    /// The group's commit. If that is another offset now, something else has moved it.
    pub commit: u64,
    /// Shows whether the records below `next` were truncated since.
    pub stamp: Stamp,
}

/// What an unfinished job is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// For a worker, and for the earlier jobs with its key.
    Waiting,
    /// For its worker's result.
    Leased {
        /// Names the attempt.
        token: u64,
        /// Whether no other job of the store was in flight with it.
        is_alone: bool,
    },
    /// For this time, in Unix milliseconds.
    Delayed(u64),
    /// For its move to the dead letters, with this reason.
    Failed(String),
}

/// A job that is begun and not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Its partition.
    pub partition: u32,
    /// Its offset.
    pub offset: u64,
    /// What it is waiting for.
    pub phase: Phase,
    /// How often it was leased.
    pub attempts: u32,
    /// How many of those attempts a crash or a failover has cut short.
    pub interruptions: u32,
    /// The [hash](hash_key) of its key.
    pub key: Option<u64>,
    /// Its record's timestamp.
    pub timestamp_ms: i64,
    /// Its record's size.
    pub bytes: u32,
    /// Whether the table has its record, so that the log need not keep it.
    pub is_parked: bool,
}

/// The value of a row.
#[must_use]
pub fn encode(row: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(row).expect("plain data")
}

/// The rows of a group, apart from the records.
#[derive(Debug, Default)]
pub struct GroupRows {
    /// `None` if the group has never had workers.
    pub head: Option<Head>,
    /// Each with its partition.
    pub cursors: Vec<(u32, Cursor)>,
    /// Each with its slot.
    pub jobs: Vec<(u32, Job)>,
}
