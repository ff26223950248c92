//! Decides when a log's next segment is prepared, so that a roll does not wait for it.

use super::create::{BURST_BYTES_MAX, Creator, PrepareError};
use super::release::{ReleasedFile, release_unused, remove_files};
use super::{RETRY_NS, SegmentCompletion, Segments};
use crate::log::grade::next_size;
use crate::log::{FillControl, Successor, Unprepared};
use crate::segment::active::PreparedFile;
use crate::shard::core::Core;
use crate::shard::failures::as_disk_error;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use std::rc::Rc;
use strandline_disk::Disk;

/// Commits per burst of zero-filling. A flush that meets a burst waits for all of it, so rare, large bursts delay one
/// commit in a thousand where a steady trickle would delay all.
const COMMITS_PER_BURST: u64 = 1_000;
/// Preparing starts when this fraction (1/n) of the active segment is used, so tiny logs have no next segment.
const START_FRACTION: u64 = 64;
/// From this fill level of the active segment, per mille, the next one is needed soon.
pub const NEEDED_SOON_PER_MILLE: u64 = 500;

/// How a new file is zero-filled.
#[derive(Clone, Copy)]
pub enum Urgency {
    /// In step with the appends to the active segment.
    Paced,
    /// Completely, without pausing.
    Whole,
    /// Not at all: appends are waiting.
    Hurry,
}

impl Segments {
    /// Advances the preparation of the next segment as the active one fills.
    pub fn prepare_ahead<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let log = &core.logs[number];
        // The manifest must record this segment as live before it records the next as prepared.
        let Some(active) = log.segments.active().filter(|active| active.announced) else { return };
        let written = active.staged_end().0;
        let used = written.saturating_mul(1000) / active.size.max(1);
        match log.next.state() {
            // Filling ends when four fifths are used, which leaves time for the syncs.
            Successor::Preparing(fill) => {
                fill.want(used as u32 * 5 / 4 + 10, active.mean_commit_bytes() * COMMITS_PER_BURST)
            }
            Successor::None if written < active.size / START_FRACTION => {}
            Successor::None
                if used < NEEDED_SOON_PER_MILLE && (log.next.is_deferred() || core.cx.descriptors.are_scarce()) => {}
            Successor::Failed(_, at_ns) if core.cx.now().boot_ns.saturating_sub(*at_ns) < 10 * RETRY_NS => {}
            Successor::None | Successor::Failed(..) => self.prepare(core, number, Urgency::Paced),
            Successor::Ready(_) => {}
        }
    }

    /// Starts creating the next segment, or reopening the parked one.
    pub fn prepare<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, urgency: Urgency) {
        let log = &mut core.logs[number];
        if log.next.is_exhausted() {
            return;
        }
        let (parked, next) = (log.next.parked().cloned(), log.next.seq().map(|seq| log.segment_id(seq)));
        let fill = Rc::new(FillControl::default());
        match urgency {
            Urgency::Paced => {}
            Urgency::Whole => fill.want(u32::MAX, BURST_BYTES_MAX),
            Urgency::Hurry => fill.hurry(),
        }
        log.next.set_state(Successor::Preparing(fill.clone()));
        let creator =
            Creator { env: core.cx.env(), epoch: log.meta.epoch(), size: next_size(log, &core.cx.config), fill };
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
                if let Some(parked) = core.logs[number].next.release_parked() {
                    self.record(core, number, release_unused(&parked));
                }
                None
            }
            Err(PrepareError::Disk(source)) => {
                if source.is_full() {
                    core.cx.siblings.removal.note_use(true);
                }
                core.observe(&source);
                Some(Unprepared::Disk(source))
            }
            Err(PrepareError::Manifest(error)) => {
                core.observe(&error);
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
            log.next.set_state(Successor::Failed(cause, core.cx.now().boot_ns));
        }
        if core.cx.config.idle_close_after.is_some() && log.is_idle() {
            log.next.park();
        }
        core.logs.schedule(number);
        file_cache::schedule_close(&mut core.cx, number);
        core.logs.finish_creation(number);
    }
}
