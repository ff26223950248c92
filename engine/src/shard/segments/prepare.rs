//! Decides when a log's next segment is prepared (created and preallocated), so that a roll does not wait for it.

use super::create::{Creator, PrepareError};
use super::release::{ReleasedFile, remove_files};
use super::{RETRY_NS, SegmentCompletion, Segments, size_limit};
use crate::format::batch::total_length;
use crate::format::segment::DATA_START;
use crate::log::preallocation;
use crate::log::{Successor, Unprepared};
use crate::segment::active::PreparedFile;
use crate::shard::core::Core;
use crate::shard::failures::as_disk_error;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use strandline_disk::Disk;

/// From this fill level of the active segment, per mille, the next one is needed soon.
pub(crate) const NEEDED_SOON_PER_MILLE: u64 = 500;
/// From this level on, it is not left to the periodic checkpoint.
const URGENT_PER_MILLE: u64 = 875;

impl Segments {
    /// Grows the active segment's allocation, and prepares the next segment, before appends need them.
    pub(crate) fn prepare_ahead<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        self.grow_ahead(core, number);
        let log = &core.logs[number];
        // The manifest must record this segment as live before it records the next as prepared.
        let Some(active) = log.segments.active().filter(|active| active.announced) else { return };
        let per_mille = active.staged_end().0 * 1000 / active.roll_bytes.max(1);
        if per_mille < NEEDED_SOON_PER_MILLE {
            return;
        }
        match log.next.state() {
            Successor::Failed(_, at_ns) if core.cx.now().boot_ns.saturating_sub(*at_ns) < 10 * RETRY_NS => {}
            // It would only be evicted again.
            Successor::None if log.next.parked().is_some() && core.cx.descriptors.are_scarce() => {}
            Successor::None | Successor::Failed(..) => self.prepare(core, number),
            Successor::Preparing if per_mille >= URGENT_PER_MILLE => hurry_next(core, number),
            Successor::Preparing | Successor::Ready(_) => {}
        }
    }

    /// Starts creating the next segment, or reopens it if it exists and its file was closed (parked).
    pub(crate) fn prepare<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let (logs, size) = (core.logs.len(), size_limit::next_segment_bytes(&core.cx, &core.logs[number]));
        let log = &mut core.logs[number];
        if log.next.is_exhausted() {
            return;
        }
        let (parked, next) = (log.next.parked().cloned(), log.next.seq().map(|seq| log.segment_id(seq)));
        log.next.set_state(Successor::Preparing);
        // A spare file is worth taking for a log that will fill most of it.
        let (expected, allocation) =
            (preallocation::expected_bytes(log) * 4, preallocation::for_next_segment(log, size, logs));
        let first_end =
            log.appends.queued().front().map(|first| DATA_START.plus(total_length(first.batch.payload().len())));
        let needed = first_end.map_or(0, |end| super::grow::least_for(end.0));
        let creator = Creator {
            env: core.cx.env(),
            number,
            epoch: log.meta.epoch(),
            size,
            expected,
            allocation,
            needed,
            claimant: log.claimant(),
        };
        core.files.note_open(&core.logs, number);
        self.spawn(
            core,
            number,
            async move { SegmentCompletion::Prepared(creator.open_or_create(parked, next).await) },
        );
    }

    pub(super) fn complete_prepare<D: Disk>(
        &self,
        core: &mut Core<D>,
        number: LogNumber,
        result: Result<PreparedFile, PrepareError>,
    ) {
        let cause = match result {
            Ok(prepared) => {
                let replaced = core.logs[number].next.set_ready(prepared);
                remove_files(core, number, replaced.as_ref().map(ReleasedFile::from));
                None
            }
            Err(PrepareError::Exhausted) => {
                core.logs[number].next.set_exhausted();
                self.discard_parked(core, number);
                None
            }
            Err(PrepareError::Disk(source)) => {
                if source.is_full() {
                    core.cx.common.services.note_space_use(true);
                }
                core.fail_on_flush_error(&source);
                Some(Unprepared::Disk(source))
            }
            Err(PrepareError::Manifest(error)) => {
                core.fail_on_flush_error(&error);
                Some(Unprepared::Disk(as_disk_error(&error)))
            }
            Err(PrepareError::Host(refusal)) => Some(Unprepared::Host(refusal)),
        };
        let log = &mut core.logs[number];
        if let Some(cause) = cause {
            match &cause {
                Unprepared::Disk(error) => tracing::warn!(log = %log.id, %error, "cannot prepare the next segment"),
                Unprepared::Host(refusal) => {
                    tracing::warn!(log = %log.id, %refusal, "the application rejected the next segment")
                }
            }
            log.next.set_state(Successor::Failed(Box::new(cause), core.cx.now().boot_ns));
        }
        // Otherwise the file cache would have to search for it.
        let is_early = core.cx.descriptors.are_scarce() && log.backlog.has_used_journal() && !log.appends.has_queued();
        if is_early || (core.cx.config.idle_close_after.is_some() && log.is_idle()) {
            log.next.park();
        }
        core.logs.schedule(number);
        file_cache::schedule_close(&mut core.cx, number);
        core.logs.finish_creation(number);
    }
}

/// Keeps a log's next segment from waiting for periodic checkpoints. Reopening a parked one needs none.
pub(super) fn hurry_next<D: Disk>(core: &Core<D>, number: LogNumber) {
    if core.logs[number].next.parked().is_none() {
        core.hurry_background(number);
    }
}
