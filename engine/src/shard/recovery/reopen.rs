//! Reopens an idle log's segment for writing. With a known index it reads only the last block or batch.
//!
//! Everything below the recorded end was durable, so invalid data there is corruption. The `Dirty` edit must be durable
//! before the first write, or recovery would skip that write.

use super::log::fenced;
use super::report::OpenReport;
use crate::format::manifest::Edit;
use crate::id::StoreIncarnation;
use crate::log::IdleSegment;
use crate::segment::active::Active;
use crate::segment::closed::{Closed, Known, Loaded};
use crate::segment::scan::{Damage, Expected, Scanned, Scanner};
use crate::segment::source::SegmentSource;
use crate::segment::tail::Tail;
use crate::segment::torn;
use std::rc::Rc;
use strandline_disk::{BLOCK, Disk, DiskError};

#[derive(Debug)]
pub enum Reopened {
    Active {
        active: Box<Active>,
    },
    /// The segment is corrupt. It is left unchanged and the log continues in a new one.
    Damaged {
        closed: Box<Closed>,
        /// Fences the segment and clears the log's clean state.
        edit: Box<Edit>,
        /// Messages for the operator.
        messages: Vec<String>,
    },
}

/// Opens and verifies an idle segment. Writes nothing below its end.
///
/// # Errors
/// Any I/O error. The log is unchanged.
pub async fn reopen_segment<D: Disk>(
    disk: &D,
    (closed, idle): (&Closed, &IdleSegment),
    entries_max: usize,
    store_incarnation: Option<StoreIncarnation>,
) -> Result<Reopened, DiskError> {
    let prepared = closed.file().open(disk).await?;
    let end = idle.end_position;
    let source = SegmentSource::new(disk, &prepared.file);
    let resume = |prepared, state| Reopened::Active {
        active: Box::new(Active::resume(prepared, closed.base, closed.opened_at_ms, state)),
    };
    if let Some(Known { index, tail_checksum: Some(checksum), .. }) = closed.known.as_deref() {
        let tail = Tail::from_block(end, &source.read(end.block_floor(BLOCK)..end).await?);
        if tail.checksum() == Some(*checksum) {
            return Ok(resume(prepared, (tail, (**index).clone())));
        }
    }
    let scan = |look_ahead| {
        let expected = Expected { look_ahead, ..closed.expected() };
        Scanner::new(source.clone(), &expected, closed.known_index(entries_max)).ending_at(Some(end)).run()
    };
    // Nothing was in flight, so only bytes right after the end are a reason to look further.
    let mut found = scan(end.plus(1).block_ceiling(BLOCK).since(end)).await?;
    if found.torn.is_some() {
        found = scan(closed.look_ahead).await?;
    }
    if found.damage.is_empty() && found.end < idle.end_position {
        // Only the final durable marker is corrupt. Those bytes were durable, so do not overwrite them.
        let reason = "the mark at the end of the segment is invalid".to_owned();
        let (position, until) = (found.end, idle.end_position);
        found.damage.push(Damage { position, until, from: closed.end, to: closed.end, reason });
    }
    if !found.damage.is_empty() {
        let loaded = Some(Rc::new(Loaded::scanned(prepared.file, found)));
        let closed = Closed { fenced: true, loaded, known: None, ..closed.clone() };
        let mut report = OpenReport::default();
        let edit = fenced(&closed, idle.end_position, &mut report);
        return Ok(Reopened::Damaged { closed: Box::new(closed), edit: Box::new(edit), messages: report.damaged });
    }
    // Nothing should follow the end. Clear anything that does, so that it is never mistaken for data.
    torn::discard(disk, &prepared, &found, store_incarnation).await?;
    let Scanned { tail, index, .. } = found;
    Ok(resume(prepared, (tail, index)))
}
