//! What differs for reads of evicted segments: their limits, and their read-ahead.

use super::fetch::cannot_open;
use crate::error::ReadError;
use crate::format::segment::DATA_START;
use crate::log::Log;
use crate::log::locate::Place;
use crate::pending::Answer;
use crate::segment::closed::Closed;
use crate::segment::remote::Turn;
use crate::shard::protocol::{Admitted, Class};
use strandline_disk::Position;

type Caller<T> = (Answer<Result<T, ReadError>>, Admitted);

/// Moves a read of an evicted segment to a capacity of its own, so that a slow bucket cannot starve local reads.
/// Responds and returns `None` if that is used up.
pub fn admit<T>(
    log: &Log<Admitted>,
    place: &Result<Place<'_>, ReadError>,
    (answer, admitted): Caller<T>,
) -> Option<Caller<T>> {
    if !matches!(place, Ok(Place::Closed(index)) if log.segments.closed()[*index].evicted.is_some()) {
        return Some((answer, admitted));
    }
    match admitted.exchange(Class::Remote) {
        Ok(admitted) => Some((answer, admitted)),
        Err(error) => {
            answer.give(Err(error));
            None
        }
    }
}

/// Waits until the segment may be read.
pub async fn turn(closed: &Closed) -> Result<Option<Turn<'_>>, ReadError> {
    let Some(evicted) = &closed.evicted else { return Ok(None) };
    evicted.cache.turn().await.map(Some).map_err(|source| cannot_open(closed, source))
}

/// Starts downloading `bytes` from a position in the first of `segments`, with the indexes that will be needed.
pub fn read_ahead<'a>(segments: impl Iterator<Item = &'a Closed>, mut from: Position, mut bytes: u64, now_ns: u64) {
    for (closed, file) in segments.map_while(|closed| Some((closed, closed.remote_file()?))) {
        let (index_at, to) = (file.objects.index_at(), from.plus(bytes as usize).min(file.objects.data_end()));
        let has_index = closed.loaded.is_some() || file.prefetch(index_at..index_at.plus(1), now_ns);
        bytes = bytes.saturating_sub(to.since(from).max(1 << 16));
        if !has_index || !file.prefetch(from..to, now_ns) || bytes == 0 {
            return;
        }
        from = DATA_START;
    }
}
