//! Reopens an idle log's segment for writing: a full scan the first time, and only its last block after an eviction.
//!
//! Everything below the recorded end was durable, so invalid data there is corruption. The `Dirty` edit must be durable
//! before the first write, or recovery would skip that write.

use super::log::fenced;
use super::report::OpenReport;
use crate::format::manifest::Edit;
use crate::id::Life;
use crate::log::IdleSegment;
use crate::segment::active::{Active, Found, PreparedFile};
use crate::segment::closed::{Closed, Known, Loaded};
use crate::segment::survey::{Damage, Expected, Survey};
use crate::segment::tail::Tail;
use crate::segment::{mend, survey};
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
        edit: Edit,
        /// Messages for the operator.
        sentences: Vec<String>,
    },
}

/// Opens and verifies an idle segment. Writes nothing below its end.
///
/// # Errors
/// Any I/O error. The log is unchanged.
pub async fn reopen_segment<D: Disk>(
    disk: &D,
    closed: &Closed,
    idle: &IdleSegment,
    life: Option<Life>,
) -> Result<Reopened, DiskError> {
    let prepared = idle.file.open(disk).await?;
    if let Some(known) = &closed.known
        && let Some(found) = look_again(disk, &prepared, known).await?
    {
        let active = Active::resume(prepared, closed.base, closed.opened_at_ms, found);
        return Ok(Reopened::Active { active: Box::new(active) });
    }
    let expected = Expected {
        uid: closed.uid,
        base: closed.base,
        end: Some(closed.end),
        size: closed.size,
        look_ahead: closed.look_ahead,
        cut: None,
    };
    let mut found = survey::survey(disk, &prepared.file, &expected).await?;
    if found.damage.is_empty() && found.end < idle.end_position {
        // The records are intact but the final mark is not. Those bytes were durable, so do not overwrite them.
        let reason = "the mark at the end of the segment is invalid".to_owned();
        let (position, until) = (found.end, idle.end_position);
        found.damage.push(Damage { position, until, from: closed.end, to: closed.end, reason });
    }
    if !found.damage.is_empty() {
        let loaded = Some(Rc::new(Loaded::surveyed(prepared.file, found)));
        let closed = Closed { fenced: true, loaded, known: None, ..closed.clone() };
        let mut report = OpenReport::default();
        let edit = fenced(&closed, idle.end_position, &mut report);
        return Ok(Reopened::Damaged { closed: Box::new(closed), edit, sentences: report.damaged });
    }
    // Nothing should follow the end. Clear anything that does, so that it is never mistaken for data.
    mend::neutralise(disk, &prepared, &found, life).await?;
    let Survey { tail, index, store_times_ms, .. } = found;
    let found = Found { tail, index, store_times_ms };
    let active = Active::resume(prepared, closed.base, closed.opened_at_ms, found);
    Ok(Reopened::Active { active: Box::new(active) })
}

/// Rereads the last block of an evicted segment. `None` if it changed, which forces a full scan.
async fn look_again<D: Disk>(disk: &D, prepared: &PreparedFile, known: &Known) -> Result<Option<Found>, DiskError> {
    let kept = survey::read_window(disk, &prepared.file, known.end.block_floor(BLOCK), known.end).await?;
    let whole = known.end.since(known.end.block_floor(BLOCK)) as usize == kept.len();
    let tail = whole.then(|| Tail::from_block(known.end, &kept));
    let tail = tail.filter(|tail| tail.checksum() == known.tail_checksum);
    Ok(tail.map(|tail| Found { tail, index: known.index.clone(), store_times_ms: known.store_times_ms }))
}
