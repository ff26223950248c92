//! Writes keyed rows to compacted logs.

use super::error::{NodeError, Result};
use std::collections::BTreeMap;
use std::ops::Range;
use strandline::{AppendError, Batch, Cleanup, Log, Policy, Record};

/// A batch of this size fits the smallest segment.
const BATCH_BYTES: usize = 16 << 10;
const ROW_OVERHEAD_BYTES: usize = 32;

/// A key with its new value, or with `None` to delete it.
pub(crate) type Row = (Vec<u8>, Option<Vec<u8>>);

pub(super) type RawRows = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn compacted() -> Policy {
    Policy::default().with_cleanup(Cleanup::Compact)
}

pub(super) fn batch_of<'a>(log: &Log, rows: impl IntoIterator<Item = &'a Row>) -> Result<Batch> {
    let mut batch = log.batch();
    for (key, value) in rows {
        batch.push(&Record { key: Some(key), value: value.as_deref(), ..Record::default() })?;
    }
    Ok(batch.build()?)
}

/// Divides rows into batches that fit any segment, unless a single row does not.
pub(super) fn batch_ranges(rows: &[Row]) -> Vec<Range<usize>> {
    let mut ranges = Vec::<Range<usize>>::new();
    let mut bytes = 0;
    for (index, (key, value)) in rows.iter().enumerate() {
        let own = ROW_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
        bytes += own;
        if let Some(last) = ranges.last_mut().filter(|_| bytes <= BATCH_BYTES) {
            last.end += 1;
        } else {
            ranges.push(index..index + 1);
            bytes = own;
        }
    }
    ranges
}

pub(super) fn batches_of(log: &Log, rows: &[Row]) -> Result<Vec<Batch>> {
    batch_ranges(rows).into_iter().map(|range| batch_of(log, &rows[range])).collect()
}

/// Durably appends any number of rows, in order and in as many batches as they need.
pub(super) fn append_rows(log: &Log, rows: &[Row]) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    if rows.len() > 1
        && rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum::<usize>() > BATCH_BYTES
    {
        return rows.chunks(rows.len().div_ceil(2)).try_for_each(|half| append_rows(log, half));
    }
    // The CLI opens a stopped store with the lowest limits, so the log's own are lifted.
    let log = &log.for_stored_records();
    match batch_of(log, rows).and_then(|batch| Ok(log.append_blocking(batch)?)) {
        Err(NodeError::Record(_) | NodeError::Append(AppendError::BatchTooLarge { .. })) if rows.len() > 1 => {
            rows.chunks(rows.len().div_ceil(2)).try_for_each(|half| append_rows(log, half))
        }
        result => result.map(drop),
    }
}
