//! Shortens a segment that was written under a higher size limit, where expiring it whole would leave less than half of
//! the new limit. Applies only to stores with `follows_max_bytes`, which size segments by their topic's limit.

use super::listed::Listed;
use crate::decide::{KeptLog, Segment, State};
use crate::inputs::approval::Approval;
use crate::inputs::logs::Snapshot;
use futures_util::{StreamExt, stream};
use std::time::Instant;
use strandline::format::segment::DATA_START;
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::policy::RetentionRules;
use strandline::{Log, LogInfo, Offset, ReadError, Stage, Store};

const LOGS_AT_ONCE: usize = 16;

pub(super) struct Cut {
    log: Log,
    segment: Segment,
    start: Offset,
}

/// Chooses the segments to shorten. In `snapshot` they shrink to fit the limit, so that only older ones expire.
pub(super) fn choose(listed: Listed<'_>, snapshot: &mut Snapshot) -> Vec<Cut> {
    let store = listed.store;
    // A rewrite needs space.
    if !store.policies().default_retention().follows_max_bytes || store.pressure().stage != Stage::Calm {
        return Vec::new();
    }
    let logs = snapshot
        .logs
        .iter_mut()
        .zip(&snapshot.infos)
        .filter(|(log, _)| snapshot.rules.of(&log.id).limits != RetentionRules::Kafka && oversized(log).is_some());
    let cuts = stream::iter(logs).map(|(log, info)| choose_in(listed, log, info)).buffered(LOGS_AT_ONCE);
    block_on(cuts.filter_map(std::future::ready).collect())
}

/// The index of the segment to shorten, and the bytes after it.
fn oversized(log: &KeptLog) -> Option<(usize, u64)> {
    let limit = log.effective.max_bytes.value.filter(|_| log.effective.cleanup.value.deletes())?;
    let mut newer = 0;
    for (index, segment) in log.segments.iter().enumerate().rev().filter(|(_, segment)| segment.state == State::Sealed)
    {
        if newer + segment.byte_size > limit {
            return (newer < limit / 2).then_some((index, newer));
        }
        newer += segment.byte_size;
    }
    None
}

async fn choose_in(listed: Listed<'_>, kept: &mut KeptLog, info: &LogInfo) -> Option<Cut> {
    let limit = kept.effective.max_bytes.value?;
    let (index, newer) = oversized(kept)?;
    let segment = kept.segments[index].clone();
    let is_local = info.segments.iter().any(|listed| listed.seq == segment.seq && listed.file_bytes > 0);
    if !is_local || kept.pins.iter().any(|pin| pin.from < segment.end) {
        return None;
    }
    let Ok(found) = listed.find(&kept.id).await else {
        // The next pass tries again, so this one must not expire it whole.
        kept.segments[index].byte_size = limit - newer;
        return None;
    };
    let log = found?;
    // Aim for three quarters of the limit. If batches are under a quarter of it, at least half of it remains.
    let start = tail_start(&log, &segment, limit - limit / 4 - newer).await;
    let is_same = |now: &strandline::SegmentInfo| now.seq == segment.seq && now.byte_size == segment.byte_size;
    let start = match start {
        // An earlier cut has replaced the file since it was listed, so it fits.
        _ if !log.stats().await.is_ok_and(|now| now.segments.iter().any(is_same)) => segment.base,
        Ok(start) if start < segment.end => start,
        Err(error) if error.is_retryable() => segment.base,
        // The log was trimmed during the search.
        Err(ReadError::OutOfRange { .. }) => segment.base,
        _ => return None,
    };
    kept.segments[index].byte_size = limit - newer;
    Some(Cut { log, segment, start })
}

/// Bisects for the first batch from which at most `bytes` of a segment remain.
async fn tail_start(log: &Log, segment: &Segment, bytes: u64) -> Result<Offset, ReadError> {
    let from = DATA_START.0 + segment.byte_size - bytes;
    let mut range = segment.base.max(log.earliest())..segment.end;
    let mut probe = range.start; // An earlier pass may have trimmed it there.
    while range.start < range.end {
        match log.read(probe, 1).await?.batches.first() {
            Some(batch) if batch.first() < segment.end && batch.position().0 < from => range.start = batch.end(),
            _ => range.end = probe,
        }
        probe = Offset(range.start.0.midpoint(range.end.0));
    }
    Ok(range.start)
}

/// Shortens the segments whose predecessors have expired. The next pass finds the others again.
pub(super) fn apply(store: &Store, cuts: &[Cut], deadline: Instant) {
    let ids = Vec::from_iter(cuts.iter().map(|cut| SegmentId { log: cut.log.id().clone(), seq: cut.segment.seq }));
    let approval = Approval::request(store, &ids, deadline);
    let due =
        cuts.iter().zip(&ids).filter(|(cut, id)| cut.log.earliest() >= cut.segment.base && approval.check(id).is_ok());
    block_on(stream::iter(due).for_each_concurrent(LOGS_AT_ONCE, async |(cut, segment)| {
        if let Err(error) = cut.log.shorten(cut.start).await {
            tracing::warn!(%segment, %error, "cannot shorten a segment to its size limit");
        }
    }));
}
