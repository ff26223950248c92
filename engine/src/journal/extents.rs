//! Reads scattered ranges of a journal file, neighbouring ones with one read.

use crate::outlined::{self, boxed};
use crate::segment::source::SegmentSource;
use futures_util::{StreamExt, stream};
use std::ops::Range;
use strandline_disk::{Disk, DiskError, Position};

/// Reading through a gap of this size is cheaper than another read.
const GAP_BYTES: u64 = 32 << 10;
const READ_BYTES_MAX: u64 = 1 << 20;
const CONCURRENCY: usize = 4;

/// The bytes of each range. An unreadable block fails only the ranges that it belongs to.
pub(crate) async fn read_all<D: Disk>(
    source: &SegmentSource<D>,
    ranges: &[Range<Position>],
) -> Vec<Result<Vec<u8>, DiskError>> {
    let mut sorted = Vec::from_iter(ranges.iter().cloned().enumerate());
    outlined::sort_by_key(&mut sorted, |(_, range)| range.start);
    let mut runs: Vec<(Range<Position>, Vec<_>)> = Vec::new();
    for (index, range) in sorted {
        match runs.last_mut() {
            Some((span, members))
                if range.start.since(span.end) <= GAP_BYTES && range.end.since(span.start) <= READ_BYTES_MAX =>
            {
                span.end = span.end.max(range.end);
                members.push((index, range));
            }
            _ => runs.push((range.clone(), vec![(index, range)])),
        }
    }
    let reads = runs.into_iter().map(|(span, members)| async move {
        let (bytes, mut parts) = (source.read(span.clone()).await.unwrap_or_default(), Vec::new());
        if let [(index, range)] = &members[..]
            && range.start.plus(bytes.len()) == range.end
        {
            return vec![(*index, Ok(bytes))];
        }
        for (index, range) in members {
            let part = bytes.get(range.start.since(span.start) as usize..range.end.since(span.start) as usize);
            parts.push((
                index,
                match part {
                    Some(part) => Ok(part.to_vec()),
                    None => source.read_exactly(range).await,
                },
            ));
        }
        parts
    });
    let mut parts = stream::iter(reads).map(boxed).buffer_unordered(CONCURRENCY).concat().await;
    outlined::sort_by_key(&mut parts, |(index, _)| *index);
    parts.into_iter().map(|(_, part)| part).collect()
}
