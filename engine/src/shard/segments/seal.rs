//! Writes a rolled segment's index and footer in the background, then records it as sealed.
//!
//! The data is durable and readable without them. Failures to open the file and ENOSPC are retried. A failed flush is
//! not: the next open of the store seals that segment.

use super::shrink::Shrink;
use super::{BACKGROUND_RETRY, SegmentCompletion, Segments};
use crate::config::sabotaged;
use crate::error::OperationError;
use crate::format::index::INDEX_ENTRY_BYTES;
use crate::format::segment::SegmentFooter;
use crate::id::{SegmentId, Seq};
use crate::layout;
use crate::manifest::ManifestError;
use crate::outlined;
use crate::pending::Answer;
use crate::segment::closed::Closed;
use crate::segment::index::SegmentIndex;
use crate::segment::seal;
use crate::segment::source::open_file;
use crate::shard::context::timers::Timer;
use crate::shard::context::{Env, Turn};
use crate::shard::core::Core;
use crate::shard::failures::as_disk_error;
use crate::shard::file_cache;
use crate::shard::protocol::{LogNumber, OperationResult, Sealed};
use std::collections::BTreeSet;
use std::rc::Rc;
use strandline_disk::{Disk, DiskError, Errno, File, OpenFile, OperationKind, Position};

pub(crate) enum SealError {
    Read(DiskError),
    Corrupt(Position),
    Write(DiskError),
    Manifest(ManifestError),
}

impl SealError {
    fn is_retryable(&self) -> bool {
        match self {
            SealError::Read(_) | SealError::Manifest(ManifestError::Full { .. }) => true,
            SealError::Write(source) => source.is_without_room(),
            SealError::Corrupt(_) | SealError::Manifest(_) => false,
        }
    }

    fn to_response(&self, segment: &SegmentId) -> OperationError {
        match self {
            SealError::Read(source) | SealError::Write(source) => source.clone().into(),
            SealError::Corrupt(position) => OperationError::Damaged { segment: segment.clone(), position: *position },
            SealError::Manifest(error) => error.clone().into(),
        }
    }

    pub(super) fn to_disk_error(&self, segment: &SegmentId) -> DiskError {
        match self {
            SealError::Read(source) | SealError::Write(source) => source.clone(),
            SealError::Corrupt(_) => {
                DiskError::new(OperationKind::Read, layout::directory_name(segment).as_str(), Errno::IO)
            }
            SealError::Manifest(error) => as_disk_error(error),
        }
    }
}

pub(crate) struct SealedAs {
    at_ms: u64,
    logical_bytes: u64,
    shrink_to: Option<u64>,
    /// Whether the seal has written all blocks after the data.
    is_filled: bool,
}

impl Segments {
    /// Seals a log's newest segment for a caller, or reports how it was sealed.
    pub(crate) fn seal_newest<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        dropped: u64,
        reply: Answer<OperationResult<Sealed>>,
    ) {
        let log = &core.logs[number];
        let seq = match (log.segments.active(), log.segments.closed().back()) {
            (Some(active), _) => active.id.seq,
            (None, None) => {
                return reply.give(Ok(Sealed { segment: None, end: log.appends.staged_end(), byte_size: 0, dropped }));
            }
            (None, Some(closed)) if closed.sealed => return reply.give(Ok(sealed(closed, dropped))),
            (None, Some(closed)) if closed.is_damaged() && !log.segments.is_idle(closed.id.seq) => {
                return reply.give(Err(
                    SealError::Corrupt(closed.first_damage().unwrap_or(Position(0))).to_response(&closed.id)
                ));
            }
            (None, Some(closed)) => match self.failed_seals.get(&(number, closed.id.seq)) {
                Some(error) if !error.is_retryable() => return reply.give(Err(error.to_response(&closed.id))),
                _ => closed.id.seq,
            },
        };
        self.seal_waiters.entry((number, seq)).or_default().push((dropped, reply));
        if log.segments.is_active(seq) {
            self.close_active(core, number);
        } else {
            self.seal(core, number, seq);
        }
        core.hurry_background(number);
    }

    pub(crate) fn seal<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, seq: Seq) {
        self.start_seal(core, number, seq, false);
    }

    fn start_seal<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, seq: Seq, footer_optional: bool) {
        let Some(closed) = core.logs[number].segments.get(seq).filter(|closed| !closed.sealed && !closed.fenced) else {
            return;
        };
        // Replay skips a sealed segment. Write-back calls this again.
        let has_backlog = core.logs[number].rolled.as_ref().is_some_and(|rolled| rolled.segment.uid == closed.uid);
        if has_backlog && !sabotaged!(core.cx.config, SealBeforeWriteBack) {
            return;
        }
        let (closed, env, at_ms) = (closed.clone(), core.cx.env(), core.cx.seal_time_ms());
        self.clear_seal_error(number, seq);
        self.spawn(core, number, async move {
            SegmentCompletion::Sealed(seq, write_seal(&env, &closed, at_ms, footer_optional).await)
        });
    }

    pub(super) fn complete_seal<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        seq: Seq,
        result: Result<SealedAs, SealError>,
    ) {
        let Some(closed) = core.logs[number].segments.get_mut(seq) else { return };
        let waiters = self.seal_waiters.remove(&(number, seq)).into_iter().flatten();
        match result {
            Ok(SealedAs { at_ms, logical_bytes, shrink_to, is_filled }) => {
                closed.prewritten |= is_filled;
                (closed.sealed, closed.sealed_at_ms, closed.logical_bytes, closed.loaded) =
                    (true, at_ms, logical_bytes, None);
                closed.known = None;
                waiters.for_each(|(dropped, reply)| reply.give(Ok(sealed(closed, dropped))));
                // It may expire before it is shrunk.
                let file_bytes = shrink_to.map_or(closed.size, |size| size.max(closed.allocated));
                super::size_limit::note_seal(&core.cx, &core.logs[number], logical_bytes, file_bytes);
                self.release_trimmed(core, number);
                self.shrink_queue.extend(shrink_to.map(|size| Shrink { number, seq, size }));
                self.retry(core, number);
            }
            Err(error) => {
                let response = error.to_response(&closed.id);
                tracing::warn!(segment = %closed.id, error = %response, "cannot seal segment");
                // Only the loaded state records corruption, so a corrupt segment stays open.
                closed.loaded.take_if(|loaded| loaded.damage.is_empty());
                match &error {
                    SealError::Write(source) => core.flush_failed(source),
                    SealError::Manifest(error) => core.fail_on_flush_error(error),
                    // Retention retries after ENOSPC.
                    SealError::Read(source) if !source.is_without_room() => {
                        core.cx.set_timer(number, Timer::Retry, BACKGROUND_RETRY)
                    }
                    SealError::Read(_) | SealError::Corrupt(_) => {}
                }
                self.failed_seals.insert((number, seq), error);
                waiters.for_each(|(_, reply)| reply.give(Err(response.clone())));
            }
        }
    }

    /// Why a segment's last seal failed.
    pub(crate) fn seal_error(&self, number: LogNumber, segment: &SegmentId) -> Option<OperationError> {
        self.failed_seals.get(&(number, segment.seq)).map(|error| error.to_response(segment))
    }

    pub(crate) fn clear_seal_error(&mut self, number: LogNumber, seq: Seq) {
        self.failed_seals.remove(&(number, seq));
    }

    /// Retries all failed seals, since retention expires only sealed segments.
    pub(crate) fn unblock_retention<D: Disk>(&mut self, core: &mut Core<D>) {
        let logs: BTreeSet<LogNumber> = outlined::collect(self.failed_seals.keys().map(|(number, _)| *number));
        logs.into_iter().for_each(|number| self.retry_seals(core, number, true));
    }

    /// With `for_retention`, the log's oldest segment is sealed without a footer if the disk is still full.
    pub(crate) fn retry_seals<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, for_retention: bool) {
        let log = &core.logs[number];
        let mut due = self.prune_failed_seals(&core.logs, number);
        due.retain(|seq| self.failed_seals[&(number, *seq)].is_retryable());
        if due.is_empty() || (log.health.is_failed() && !log.health.is_resumable()) || core.cx.is_closing() {
            return;
        }
        if log.gate.is_exclusive() || log.gate.is_linking() {
            return core.cx.set_timer(number, Timer::Retry, BACKGROUND_RETRY);
        }
        let oldest = log.segments.closed().front().map(|closed| closed.id.seq).filter(|_| for_retention);
        due.into_iter().for_each(|seq| self.start_seal(core, number, seq, oldest == Some(seq)));
    }
}

fn sealed(closed: &Closed, dropped: u64) -> Sealed {
    Sealed { segment: Some(closed.id.clone()), end: closed.end, byte_size: closed.logical_bytes, dropped }
}

async fn write_seal<D: Disk>(
    env: &Rc<Env<D>>,
    closed: &Closed,
    at_ms: u64,
    footer_optional: bool,
) -> Result<SealedAs, SealError> {
    let loaded = file_cache::load(env, closed).await.map_err(SealError::Read)?;
    if let Some(damage) = loaded.damage.first() {
        tracing::error!(segment = %closed.id, position = %damage.position, "segment is corrupt and stays unsealed");
        return Err(SealError::Corrupt(damage.position));
    }
    let file = if let Some(file) = loaded.file.local().filter(|file| !file.is_read_only()) {
        file.clone()
    } else {
        // It had a hard link when a reader opened it. Opening for writing fails if it still has.
        let _permit = env.descriptors.reserve(2).await.map_err(SealError::Read)?;
        open_file(&env.disk, &closed.id, closed.generation, OpenFile::Existing).await.map_err(SealError::Read)?
    };
    let footer = closed.footer(&loaded, at_ms);
    let joins = closed.allocated >= closed.size && seal::is_nearly_full(closed.size, loaded.data_end);
    let written = write_footer(env, &file, closed.size, &loaded.index, footer, joins).await;
    let is_filled = joins && written.is_ok();
    let shrink_to = match written {
        Ok(()) => seal::shrunk_size(closed.size, loaded.data_end, loaded.index.rebuilt_entries_max()),
        Err(error) if footer_optional && error.is_full() => {
            tracing::warn!(segment = %closed.id, %error, "sealing without an index so that the segment can expire");
            None
        }
        Err(error) => return Err(SealError::Write(error)),
    };
    env.edits.submit(vec![closed.sealed_edit(&footer)]).await.map_err(SealError::Manifest)?;
    Ok(SealedAs { at_ms, logical_bytes: footer.logical_bytes(), shrink_to, is_filled })
}

/// Durably writes the index and the footer, and again if the flush of another file failed meanwhile.
async fn write_footer<D: Disk>(
    env: &Rc<Env<D>>,
    file: &File,
    size: u64,
    index: &SegmentIndex,
    footer: SegmentFooter,
    joins: bool,
) -> Result<(), DiskError> {
    let write = async || {
        let _permit = env.window.admit(index.entries().len() * INDEX_ENTRY_BYTES).await;
        if joins {
            seal::write_joined(&env.disk, file, size, index, footer).await
        } else {
            seal::write(&env.disk, (file, size), index, footer, false).await
        }
    };
    // Durable before the manifest records the seal. Until then, a torn write is only repeated.
    env.write_in_background(file, Turn::Full, write).await
}
