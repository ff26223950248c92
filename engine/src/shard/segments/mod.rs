//! The life cycle of segments: prepare, grow, roll, idle and reopen, seal, shrink, release.

pub(crate) mod checkpoint;
mod create;
mod grow;
pub(crate) mod idle;
mod prepare;
pub(crate) mod release;
pub(crate) mod roll;
mod seal;
mod shrink;
mod size_limit;
mod upkeep;

use crate::error::OperationError;
use crate::format::manifest::Edit;
use crate::id::{Seq, Uid};
use crate::manifest::ManifestError;
use crate::outlined::boxed;
use crate::pending::Answer;
use crate::segment::active::PreparedFile;
use crate::shard::context::Mailbox;
use crate::shard::core::Core;
use crate::shard::failures::as_disk_error;
use crate::shard::file_cache;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{LogNumber, OperationResult, Sealed};
use crate::shard::recovery::reopen::Reopened;
use create::PrepareError;
use idle::{ReopenError, schedule_clean, schedule_mark};
use release::ReleasedFile;
use roll::schedule_age_check;
use seal::{SealError, SealedAs};
use shrink::Shrink;
use std::cell::Cell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::Future;
use std::time::Duration;
use strandline_disk::{Disk, DiskError, File};

/// How long appends are rejected after a failure to prepare or resume, before the next attempt, in ns.
pub(crate) const RETRY_NS: u64 = 100_000_000;
/// The delay before a failed seal or shrink is retried.
const BACKGROUND_RETRY: Duration = Duration::from_secs(10);

pub(crate) enum SegmentCompletion {
    Prepared(Result<PreparedFile, PrepareError>),
    /// A manifest edit that no caller waits for.
    Recorded(Result<(), ManifestError>),
    /// The new allocation of the file with this uid.
    Grown(Uid, Result<u64, DiskError>),
    Reopened(Result<Option<Reopened>, ReopenError>),
    Sealed(Seq, Result<SealedAs, SealError>),
    /// The footer was moved and the manifest has the new size. The file is still to be truncated.
    Shrunk(Shrink, OperationResult<(File, u64)>),
    Truncated(Result<(), DiskError>),
    Released(Vec<ReleasedFile>, Result<(), ManifestError>),
    /// The manifest has released a prepared file.
    Discarded(ReleasedFile),
}

/// A caller waiting for a seal, with the number of offsets truncated before it.
type SealWaiter = (u64, Answer<OperationResult<Sealed>>);

#[derive(Default)]
pub(crate) struct Segments {
    seal_waiters: HashMap<(LogNumber, Seq), Vec<SealWaiter>>,
    failed_seals: BTreeMap<(LogNumber, Seq), SealError>,
    shrink_queue: VecDeque<Shrink>,
    /// At most one for each log.
    shrinking: Vec<Shrink>,
    pub upkeep: upkeep::Upkeep,
    failed_edits: Vec<DiskError>,
    /// How many allocations are being changed.
    growing: Cell<usize>,
    /// The earliest time for freeing unused allocation again.
    release_after_ns: u64,
    /// The slots that this has yet to visit.
    to_release: std::ops::Range<usize>,
    checkpoints: checkpoint::Checkpoints,
    mailbox: Mailbox<(LogNumber, SegmentCompletion)>,
}

impl Segments {
    /// Starts the timers and background work of a recovered log.
    pub(crate) fn adopt<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        core.logs[number].appends.touch(core.cx.now().boot_ns);
        schedule_mark(core, number);
        schedule_age_check(core, number);
        file_cache::schedule_close(&mut core.cx, number);
        if core.cx.config.erase_step().is_some() {
            // At once, or frequent restarts could put it off forever.
            core.cx.set_timer(number, crate::shard::context::timers::Timer::Erase, std::time::Duration::ZERO);
        }
        self.release_trimmed(core, number); // A crash may have interrupted a trim.
    }

    /// Drops what is left of a freed log.
    pub(crate) fn forget<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        self.prune_failed_seals(&core.logs, number);
        self.shrink_next(core); // The queue may have been waiting for this log's retry timer.
    }

    /// Forgets the failed seals of a log's segments that are gone, and returns the others.
    fn prune_failed_seals(&mut self, logs: &LogTable, number: LogNumber) -> Vec<Seq> {
        let own = self.failed_seals.range((number, Seq::default())..).take_while(|((log, _), _)| *log == number);
        let (kept, gone): (Vec<Seq>, _) =
            own.map(|((_, seq), _)| *seq).partition(|seq| logs[number].segments.get(*seq).is_some());
        for seq in gone {
            self.failed_seals.remove(&(number, seq));
        }
        kept
    }

    pub(crate) fn completion(&self) -> Option<(LogNumber, SegmentCompletion)> {
        self.mailbox.take()
    }

    /// Returns the error if an idle log could not be reopened, for the operation that may be waiting on it.
    pub(crate) fn complete<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        completion: SegmentCompletion,
    ) -> Option<DiskError> {
        match completion {
            SegmentCompletion::Prepared(result) => self.complete_prepare(core, number, result),
            SegmentCompletion::Grown(uid, result) => self.complete_grow(core, number, uid, result),
            SegmentCompletion::Recorded(Ok(())) => {}
            SegmentCompletion::Recorded(Err(error)) => {
                // Recovery finds the segment by its header, so appends continue until the next roll.
                tracing::warn!(log = %core.logs[number].id, %error, "cannot record a segment's state in the manifest");
                self.failed_edits.push(as_disk_error(&error));
                core.fail_on_flush_error(&error);
            }
            SegmentCompletion::Reopened(Ok(reopened)) => self.complete_reopen(core, number, reopened),
            SegmentCompletion::Reopened(Err(error)) => return Some(idle::fail_reopen(core, number, error)),
            SegmentCompletion::Sealed(seq, result) => self.complete_seal(core, number, seq, result),
            SegmentCompletion::Shrunk(shrink, result) => self.complete_shrink(core, shrink, result),
            SegmentCompletion::Truncated(result) => {
                self.finish_shrink(core, number, result.map_err(OperationError::Disk))
            }
            SegmentCompletion::Released(files, result) => self.complete_release(core, number, files, result),
            SegmentCompletion::Discarded(file) => release::remove_files(core, number, [file]),
        }
        None
    }

    /// Retries a log's failed background work.
    pub(crate) fn retry<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        self.shrink_next(core);
        self.retry_seals(core, number, false);
    }

    /// Catches up on what an exclusive operation held back.
    pub(crate) fn after_exclusive<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        if core.logs[number].gate.take_deferred_release() && !core.logs[number].meta.is_deleted() {
            self.release_trimmed(core, number);
        }
        core.logs.schedule(number);
        schedule_mark(core, number);
        schedule_clean(&mut core.cx, number);
        self.shrink_next(core);
    }

    /// The background failures that make a close unclean.
    pub(crate) fn errors(&self, logs: &LogTable) -> impl Iterator<Item = DiskError> {
        let seals = self
            .failed_seals
            .iter()
            .filter_map(|((number, seq), error)| Some(error.to_disk_error(&logs[*number].segments.get(*seq)?.id)));
        // Without its footer a segment is complete all the same, and the next open seals it.
        seals.filter(|error| !error.is_full()).chain(self.failed_edits.iter().cloned())
    }

    fn spawn<D: Disk>(
        &self,
        core: &mut Core<D>,
        number: LogNumber,
        task: impl Future<Output = SegmentCompletion> + 'static,
    ) {
        core.spawn_background(
            number,
            &self.mailbox,
            futures_util::FutureExt::map(boxed(task), move |done| (number, done)),
        );
    }

    fn record<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, edit: Edit) {
        let durable = core.cx.edits.submit(vec![edit]);
        self.spawn(core, number, async move { SegmentCompletion::Recorded(durable.await) });
    }
}
