//! Committed offsets as they are stored: one JSON row per group and partition.

use super::feed::Feed;
use crate::node::rows::Row;
use crate::topic_text;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use strandline::{Log, LogId, Offset, RangeNumber, Rows, Stamp, StoredRecord};

/// The clean end of a group that has read nothing, and so needs no tombstone.
pub(super) const HAS_NO_KEYS: u64 = u64::MAX;

/// A group's position in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The next offset that the group will read.
    pub offset: i64,
    /// Kafka's leader epoch, or -1.
    #[serde(default = "no_epoch")]
    pub leader_epoch: i32,
    /// The consumer's own metadata string.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    pub(super) at_ms: u64,
    /// The log had reached the offset. If it no longer does, it was restored or truncated.
    #[serde(default)]
    pub(super) reached: bool,
    /// The log had not made the offset durable, so a crash may have lost records below it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) volatile: bool,
    /// The log's history at the commit, to detect later truncations. A stored row may lack it until it is loaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stamp: Option<Stamp>,
    /// The topic's last partition when the group first committed in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_partition: Option<u32>,
    /// See [`Committed::clean_end`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) clean_end: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn no_epoch() -> i32 {
    -1
}

impl Committed {
    /// A position without leader epoch or metadata.
    #[must_use]
    pub fn new(offset: i64) -> Committed {
        Committed {
            offset,
            leader_epoch: no_epoch(),
            metadata: String::new(),
            at_ms: 0,
            reached: false,
            volatile: false,
            stamp: None,
            last_partition: None,
            clean_end: 0,
        }
    }

    /// When it was committed, in Unix milliseconds.
    #[must_use]
    pub fn committed_at_ms(&self) -> u64 {
        self.at_ms
    }

    /// The offset below which the group needs no tombstone, because their keys' values were gone when it began to read.
    /// `None` if it has not begun.
    #[must_use]
    pub fn clean_end(&self) -> Option<u64> {
        (self.offset > 0 && self.clean_end != HAS_NO_KEYS).then_some(self.clean_end)
    }

    /// This position as it is stored for `log` now.
    pub(super) fn stamped(self, log: &Log, at_ms: u64) -> Committed {
        let stamp = Some(log.stamp_at(Offset(self.offset.max(0) as u64)));
        let bounds = log.bounds();
        let offset = self.offset;
        let reached = offset <= bounds.written_end.0 as i64;
        Committed { offset, at_ms, reached, volatile: reached && offset > bounds.end.0 as i64, stamp, ..self }
    }

    /// A position past the end of a truncated log is that of a consumer which has read records that are gone. It moves
    /// back to the lowest truncation since the group's `previous` commit or, if that is unknown, to the commit itself.
    pub(super) fn below_truncations(self, log: &Log, previous: Option<&Committed>) -> Committed {
        if self.offset <= log.bounds().written_end.0 as i64 || !log.was_rewound() {
            return self;
        }
        let cut = log.lowest_cut(previous.and_then(|previous| previous.stamp.as_ref())).map(|cut| cut.0 as i64);
        Committed {
            offset: cut.or(previous.map(|previous| previous.offset)).unwrap_or(log.earliest().0 as i64),
            ..self
        }
    }

    /// Where the group continues in `log`, or `None` if the row is about an earlier log of its name.
    pub(super) fn in_log(&self, log: &Log) -> Option<Committed> {
        let Some(stamp) = &self.stamp else { return Some(self.clone()) };
        let resumed = log.resume_from(Offset(self.offset.max(0) as u64), stamp)?;
        Some(Committed { offset: self.offset.min(resumed.0 as i64), ..self.clone() })
    }

    /// Whether another store has committed it, and this one has only copied it.
    pub(super) fn is_copy(&self, own: &Log) -> bool {
        self.stamp.is_some_and(|stamp| !stamp.has_store_of(&own.stamp()))
    }
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    pub rows: BTreeMap<String, BTreeMap<LogId, Committed>>,
    /// The logs that have had a row, with the groups that have one now.
    pub logs: BTreeMap<LogId, BTreeSet<String>>,
    /// For the logs whose replicas have asked.
    pub feeds: HashMap<LogId, Feed>,
    /// A stamp of each store that has committed, with the offset of its last row.
    authors: Vec<(Stamp, Offset)>,
}

pub(super) fn encode(group: &str, log: &LogId, committed: Option<&Committed>) -> Row {
    let key = serde_json::to_vec(&(group, topic_text::show(&log.topic), log.partition.get())).expect("plain data");
    (key, committed.map(|committed| serde_json::to_vec(committed).expect("plain data")))
}

fn decode_key(key: &[u8]) -> Option<(String, LogId)> {
    let (group, topic, partition): (String, String, u32) = serde_json::from_slice(key).ok()?;
    Some((group, LogId { topic: topic_text::read(&topic).ok()?, partition: RangeNumber::new(partition)? }))
}

/// Whether a log starts with a committed offset.
pub(super) fn holds_offsets(log: &Log) -> bool {
    let read = log.read(log.earliest(), 1).wait().unwrap_or_default();
    let first = read.batches.iter().flat_map(|batch| batch.records()).find_map(std::result::Result::ok);
    first.is_some_and(|record| {
        record.key.and_then(decode_key).is_some()
            && record.value.is_none_or(|value| serde_json::from_slice::<Committed>(value).is_ok())
    })
}

impl Rows for Groups {
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>) {
        if let Some((group, log)) = decode_key(key)
            && let Ok(committed) = serde_json::from_slice(record.value.unwrap_or_default())
        {
            self.note_author(&committed, record.offset);
            let groups = self.logs.entry(log.clone()).or_default();
            if !groups.contains(&group) {
                groups.insert(group.clone());
            }
            self.note_change(&group, &log);
            self.rows.entry(group).or_default().insert(log, committed);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((group, log)) = decode_key(key)
            && let Some(rows) = self.rows.get_mut(&group)
        {
            rows.remove(&log);
            self.logs.get_mut(&log).map(|groups| groups.remove(&group));
            if rows.is_empty() {
                self.rows.remove(&group);
            }
            self.note_change(&group, &log);
        }
    }
}

impl Groups {
    /// Drops what is left of a deleted log once it has no rows.
    pub(super) fn forget(&mut self, log: &LogId) {
        if self.logs.get(log).is_none_or(BTreeSet::is_empty) {
            self.logs.remove(log);
            self.feeds.remove(log);
        }
    }

    fn note_change(&mut self, group: &str, log: &LogId) {
        if let Some(feed) = self.feeds.get_mut(log) {
            feed.note(group, self.logs.get(log).map_or(0, BTreeSet::len));
        }
    }

    fn note_author(&mut self, row: &Committed, offset: Offset) {
        if let Some(stamp) = row.stamp {
            self.authors.retain(|(other, _)| !other.has_store_of(&stamp));
            self.authors.push((stamp, offset));
        }
    }

    /// Whether another store has committed rows of `own` from `from` on.
    pub(super) fn has_copies(&self, own: &Log, from: Offset) -> bool {
        self.authors.iter().any(|(stamp, last)| *last >= from && !stamp.has_store_of(&own.stamp()))
    }

    /// Whether another store has committed the last row.
    pub(super) fn ends_with_copy(&self, own: &Log) -> bool {
        self.authors.last().is_some_and(|(stamp, _)| !stamp.has_store_of(&own.stamp()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &LogId, &Committed)> {
        self.rows.iter().flat_map(|(group, rows)| rows.iter().map(move |(log, committed)| (group, log, committed)))
    }
}
