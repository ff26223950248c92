//! Derives each batch's contents from its number, so that a reader can detect damaged or misplaced batches.

use crate::history::Held;
use strandline::{Batch, Log, Record, StoredBatch, Topic};
use strandline_testkit::Random;

/// The number of uncompacted logs in a workload.
pub(crate) const LOGS: usize = 4;

/// The number of logs, including the tables (compacted logs), which come last.
pub(crate) const ALL: usize = LOGS + 2;

/// The number of distinct keys in a table.
const KEYS: u64 = 8;

/// The longest ordinary value, in bytes.
const VALUE_BYTES_MAX: u64 = 1_500;

/// Adding this to a log index selects the same log with longer values, so that a few batches fill a segment.
pub(crate) const LONG: usize = 100 * LOGS;

/// The first number of the batches that are appended after a recovery.
pub(crate) const AFTER_RECOVERY: u64 = 1 << 40;

/// The topic of a log.
pub(crate) fn topic(log: usize) -> Topic {
    let name = ["barley", "millet", "oats", "rye", "sorghum", "spelt"][topic_index(log)];
    Topic::new(name).expect("short names are topics")
}

/// The topic that copies log 0.
pub(crate) fn replica_topic() -> Topic {
    Topic::new("replica").expect("short names are topics")
}

/// Whether a log is a table.
pub(crate) fn is_table(log: usize) -> bool {
    (LOGS..ALL).contains(&log)
}

/// The index of the log's topic.
fn topic_index(log: usize) -> usize {
    if is_table(log) { log } else { log % LOGS }
}

/// A record of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyUpdate {
    pub key: u8,
    /// False for a tombstone.
    pub has_value: bool,
}

/// The key update in record `record` of a table's batch `number`.
pub(crate) fn key_update(log: usize, number: u64, record: u64) -> KeyUpdate {
    let mut random = Random::salted(number << 3 | record, log as u64 + 200);
    KeyUpdate { key: b'a' + random.below_u64(KEYS) as u8, has_value: !random.one_in(5) }
}

/// The number of records in batch `number`.
pub(crate) fn records(log: usize, number: u64) -> u64 {
    1 + Random::salted(number, log as u64).below_u64(4)
}

fn value(log: usize, number: u64, record: u64) -> Vec<u8> {
    let mut random = Random::salted(number << 3 | record, log as u64 + 100);
    let length = match random.one_in(8) {
        _ if log >= LONG => VALUE_BYTES_MAX - random.below_u64(VALUE_BYTES_MAX / 4),
        // Three of these exceed the smallest journal frame.
        _ if matches!(log, 1 | 3) && number % 13 == 12 => 2 * VALUE_BYTES_MAX,
        true => VALUE_BYTES_MAX,
        false => random.below_u64(VALUE_BYTES_MAX / 4),
    } as usize;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random.bits().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Key and value of a record.
fn content(log: usize, number: u64, record: u64) -> (Option<[u8; 1]>, Option<Vec<u8>>) {
    if !is_table(log) {
        return (None, Some(value(log, number, record)));
    }
    let KeyUpdate { key, has_value } = key_update(log, number, record);
    (Some([key]), has_value.then(|| value(log, number, record)))
}

/// Builds batch `number`.
pub(crate) fn batch(to: &Log, log: usize, number: u64) -> Batch {
    let mut builder = to.batch();
    for record in 0..records(log, number) {
        let (key, value) = content(log, number, record);
        let record = Record { key: key.as_ref().map(|key| &key[..]), value: value.as_deref(), ..Record::default() };
        builder.push(&record).expect("the record fits");
    }
    let mut host = [0; 32];
    host[..8].copy_from_slice(&number.to_le_bytes());
    host[8] = topic_index(log) as u8;
    builder.set_host_bytes(host);
    builder.build().expect("at least one record")
}

/// Identifies a batch and checks its contents against its number. A table's batch may lack compacted records.
pub(crate) fn recognize(log: usize, batch: &StoredBatch) -> Result<Held, String> {
    let host = batch.host_bytes();
    let number = host[..8].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let held = Held { first: batch.first().0, end: batch.end().0, number };
    let (count, appended) = (u64::from(batch.record_count()), records(log, number));
    if host[8] as usize != topic_index(log) || count > appended || (count < appended && !is_table(log)) {
        return Err(format!("{held:?} is not of this log, or has another number of records"));
    }
    for (index, stored) in batch.records().enumerate() {
        let stored = stored.map_err(|error| format!("{held:?}, record {index}: {error}"))?;
        let record = if is_table(log) { stored.offset.0.wrapping_sub(held.first) } else { index as u64 };
        let (key, value) = content(log, number, record);
        let is_same = stored.key == key.as_ref().map(|key| &key[..]) && stored.value == value.as_deref();
        if !is_same || record >= appended || stored.offset.0 != held.first + record {
            return Err(format!("{held:?}: record {index} has other bytes or another offset than were appended"));
        }
    }
    Ok(held)
}
