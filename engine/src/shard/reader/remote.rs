//! What differs for reads of evicted segments: their limits, and their read-ahead.

use super::fetch::cannot_open;
use super::window::Plan;
use crate::error::ReadError;
use crate::format::index::Index;
use crate::format::segment::DATA_START;
use crate::log::Log;
use crate::log::locate::ReadStart;
use crate::pending::Answer;
use crate::segment::closed::Closed;
use crate::segment::remote::{FetchPermit, is_missing};
use crate::shard::protocol::{Admitted, Class, RawResponse};
use strandline_disk::{Errno, Position};

type Caller<T> = (Answer<Result<T, ReadError>>, Admitted);

/// Moves a read of an evicted segment to a capacity of its own, so that a slow bucket cannot starve local reads.
/// Responds and returns `None` if that is used up.
pub(crate) fn admit<T>(
    log: &Log<Admitted>,
    start: &Result<ReadStart<'_>, ReadError>,
    (reply, mut admitted): Caller<T>,
) -> Option<Caller<T>> {
    if !matches!(start, Ok(ReadStart::Closed(index)) if log.segments.closed()[*index].evicted.is_some()) {
        return Some((reply, admitted));
    }
    match admitted.exchange(Class::Remote) {
        Ok(()) => Some((reply, admitted)),
        Err(error) => {
            reply.give(Err(error));
            None
        }
    }
}

/// Waits until so many bytes of the segment may be read.
pub(crate) async fn turn(closed: &Closed, bytes: usize) -> Result<Option<FetchPermit<'_>>, ReadError> {
    let Some(evicted) = &closed.evicted else { return Ok(None) };
    evicted.cache.turn(bytes).await.map(Some).map_err(|source| cannot_open(closed, source))
}

/// Whether a read failed because the file or object that it used is missing or corrupt. A later batch that is corrupt
/// only shortens the response.
pub(crate) fn is_damaged(read: &RawResponse) -> bool {
    match read {
        Ok(read) => read.batches().first().is_some_and(|first| !first.verifies()),
        Err(ReadError::Disk { source, .. }) => source.is_absent() || source.errno == Errno::IO || is_missing(source),
        Err(error) => matches!(error, ReadError::Corrupt { .. }),
    }
}

/// Ends a read at an index entry if it can. With many readers, part of a batch would have to be downloaded again.
pub(crate) fn end_at_batch(plan: &mut Plan, index: &Index) {
    let limit = plan.from.plus(plan.bytes);
    let within = index.entries().partition_point(|entry| entry.position <= limit);
    let last = index.entries()[..within].last().filter(|last| last.first_offset > plan.offset && limit < plan.to);
    if let Some(last) = last {
        plan.to = last.position;
        plan.end = last.first_offset;
    }
}

/// Starts downloading `bytes` from a position in the first of `segments`, with the indexes that will be needed.
pub(crate) fn read_ahead<'a>(
    segments: impl Iterator<Item = &'a Closed>,
    mut from: Position,
    mut bytes: u64,
    now_ns: u64,
) {
    let chunk_bytes = (bytes as usize / 2).next_power_of_two();
    for (closed, file) in segments.map_while(|closed| Some((closed, closed.remote_file()?))) {
        let (index_at, to) = (file.objects.index_at(), from.plus(bytes as usize).min(file.objects.data_end()));
        let has_index = closed.loaded.is_some() || file.prefetch(index_at..index_at.plus(1), 0, now_ns);
        bytes = bytes.saturating_sub(to.since(from).max(1 << 16));
        if !has_index || !file.prefetch(from..to, chunk_bytes, now_ns) || bytes == 0 {
            return;
        }
        from = DATA_START;
    }
}
