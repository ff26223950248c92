//! Finds the segment that holds an offset or a time.

use super::Log;
use crate::error::{LogFailure, ReadError};
use crate::id::Offset;
use crate::segment::active::Active;
use crate::segment::time::Time;

/// Where a read starts.
#[derive(Debug)]
pub(crate) enum ReadStart<'a> {
    /// The index of a rolled or idle segment in `SegmentList::closed`.
    Closed(usize),
    /// The active segment, or the [rolled](super::Rolled) one that still has a backlog.
    Active(&'a Active),
    End,
}

/// Locates `offset` between the log's start and its durable end, or its written end with `past_durable`.
///
/// # Errors
/// [`ReadError::OutOfRange`], or [`ReadError::Disk`] in or after an unrecovered segment: its extent is unknown, so it
/// must not look like the end of the log.
pub(crate) fn locate<A>(log: &Log<A>, offset: Offset, past_durable: bool) -> Result<ReadStart<'_>, ReadError> {
    let end =
        if past_durable { log.appends.written_end().max(log.appends.durable_end()) } else { log.appends.durable_end() };
    if let Some(unread) = log.health.unreadable().filter(|_| offset >= end) {
        return Err(unread_error(unread));
    }
    if offset < log.meta.start() || offset > end {
        return Err(ReadError::OutOfRange { log: log.id.clone(), requested: offset, earliest: log.meta.start(), end });
    }
    if offset == end {
        return Ok(ReadStart::End);
    }
    if let Some(active) = log.segments.active().filter(|active| offset >= active.base) {
        return Ok(ReadStart::Active(active));
    }
    if let Some(rolled) = log.rolled_at(offset) {
        return Ok(ReadStart::Active(&rolled.segment));
    }
    let index = log.segments.closed().partition_point(|closed| closed.end <= offset);
    match log.segments.closed().get(index) {
        Some(closed) if closed.base <= offset => Ok(ReadStart::Closed(index)),
        // Only an unrecovered segment leaves a gap.
        _ => log.health.unreadable().map_or(Ok(ReadStart::End), |unread| Err(unread_error(unread))),
    }
}

/// Finds the first segment from `from` on that may hold a batch at or after `time`. `until` only ends the search of the
/// active segment: applied to rolled ones, it would skip those that lie between it and the active one.
///
/// # Errors
/// [`ReadError::Disk`] if an unrecovered segment may hold it.
pub(crate) fn locate_time<A>(
    log: &Log<A>,
    time: Time,
    from: Offset,
    until: Offset,
) -> Result<ReadStart<'_>, ReadError> {
    let from = from.max(log.meta.start());
    // A linear search, because append times go backwards after a clock correction.
    let first = log.segments.closed().partition_point(|closed| closed.end <= from);
    for (index, closed) in log.segments.closed().iter().enumerate().skip(first) {
        if closed.base < closed.end && closed.latest.reaches(time) != Some(false) {
            let rolled = log.rolled_at(closed.base);
            return Ok(rolled.map_or(ReadStart::Closed(index), |rolled| ReadStart::Active(&rolled.segment)));
        }
    }
    match log.health.unreadable() {
        Some(unread) => Err(unread_error(unread)),
        None => Ok(log.segments.active().filter(|_| from < until).map_or(ReadStart::End, ReadStart::Active)),
    }
}

fn unread_error(unread: &LogFailure) -> ReadError {
    let LogFailure { segment, position, source } = unread.clone();
    ReadError::Disk { segment, position, source }
}
