//! Searches oversized segments for the offset at which to shorten them.

use crate::passes::decide::{KeptLog, Segment};
use futures_util::{StreamExt, stream};
use strandline::format::segment::DATA_START;
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::{Log, Offset, OperationError, ReadError, SegmentInfo, Store};

const LOGS_AT_ONCE: usize = 16;

/// Sets [`KeptLog::cut`] wherever it is needed and can be found. Returns the segments that are unreadable.
pub(crate) fn search(store: &Store, inputs: &mut [KeptLog]) -> Vec<(SegmentId, OperationError)> {
    let searches = stream::iter(inputs).map(async |input| match find_cut(store, input).await? {
        Ok(cut) => {
            input.cut = Some(cut);
            None
        }
        Err(ReadError::Corrupt { segment, position, .. }) => {
            Some((segment.clone(), OperationError::Damaged { segment, position }))
        }
        Err(ReadError::Disk { segment, source, .. }) => Some((segment, source.into())),
        Err(ReadError::Key { segment, source, .. }) => Some((segment, source.into())),
        Err(_) => None,
    });
    block_on(searches.buffered(LOGS_AT_ONCE).filter_map(std::future::ready).collect())
}

async fn find_cut(store: &Store, input: &KeptLog) -> Option<Result<Offset, ReadError>> {
    let oversized = input.oversized()?;
    let log = store.find_for_reading(&input.info.id.topic, input.info.id.partition).await.ok()??;
    let cut = tail_start(&log, oversized.segment, oversized.tail_bytes).await;
    // The rewrite of an earlier pass may have moved the batches meanwhile.
    let generation = |all: &[SegmentInfo]| Some(all.iter().find(|own| own.seq == oversized.segment.seq)?.generation);
    (generation(&log.stats().await.ok()?.segments) == generation(&input.info.segments)).then_some(cut)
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
