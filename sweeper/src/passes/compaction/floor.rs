//! Starts a log's tombstone floor, below which a replica or a consumer may have missed deletions.
//!
//! Every pass leaves a floor of at least 1, so a floor of 0 means that nothing was recorded. A stored log may
//! have been compacted all the same.

use strandline::id::Generation;
use strandline::{Log, LogInfo, Offset};

/// The floor that covers what earlier compactions may have dropped without a record. `None` if they kept a floor.
pub(crate) fn initial_floor(log: &Log, info: &LogInfo) -> Option<Offset> {
    if log.provenance().tombstone_floor > Offset(0) {
        return None;
    }
    let mut floor = Offset(1);
    if let Some(cleaned) = info.cleaned {
        floor = floor.max(cleaned.to);
        // An interrupted pass has rewritten segments past its checkpoint, but none past the high watermark.
        if let Some(last) = info.segments.iter().rfind(|segment| segment.generation > Generation(0)) {
            floor = floor.max(last.end.min(log.high_watermark().unwrap_or(last.end)));
        }
    }
    Some(floor)
}
