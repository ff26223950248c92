//! Releases files: first durably in the manifest, then, once no read uses them, to the removal thread.

use super::prepare::NEEDED_SOON_PER_MILLE;
use super::{SegmentCompletion, Segments};
use crate::config::sabotaged;
use crate::format::manifest::{Edit, ReleaseReason};
use crate::format::segment::DATA_START;
use crate::id::{Generation, LogId, SegmentId, Seq, Uid};
use crate::log::{Log, Successor};
use crate::manifest::ManifestError;
use crate::manifest::state::ReleasedRecord;
use crate::removal::pool::recycle::Blocks;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::workers::inbox::Inbox;
use crate::scheduler::backlog::Work;
use crate::segment::active::{Active, PreparedFile};
use crate::segment::closed::Closed;
use crate::segment::unopened::Unopened;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::LogNumber;
use std::time::Duration;
use strandline_disk::{BLOCK, Disk, File, transfer};

/// How often to check whether a released file still has readers.
const READER_POLL: Duration = Duration::from_millis(1);
/// Keeps the manifest commit of a large trim short.
const RELEASED_AT_ONCE: usize = 1_024;

#[derive(Clone, Debug)]
pub(crate) struct ReleasedFile {
    pub seq: Seq,
    pub uid: Uid,
    pub generation: Generation,
    blocks: Option<Blocks>,
    /// The open handle, which in-flight reads may share.
    file: Option<File>,
    /// Whether there is no local file to remove.
    is_evicted: bool,
}

impl From<&Closed> for ReleasedFile {
    fn from(closed: &Closed) -> ReleasedFile {
        let Closed { uid, generation, size, prewritten, sealed, logical_bytes, .. } = *closed;
        let file = closed.loaded.as_ref().and_then(|loaded| loaded.file.local().cloned());
        // Past its data, a sealed file has only its index and footer written.
        let data_end = DATA_START.plus(logical_bytes as usize).block_ceiling(BLOCK).0;
        let written = sealed.then_some(Blocks { size, written_to: data_end.min(size) });
        ReleasedFile {
            seq: closed.id.seq,
            uid,
            generation,
            blocks: whole(prewritten, size).or(written),
            file,
            is_evicted: closed.evicted.is_some(),
        }
    }
}

impl From<&Active> for ReleasedFile {
    fn from(active: &Active) -> ReleasedFile {
        let Active { uid, generation, size, prewritten, .. } = *active;
        let file = active.file.clone();
        ReleasedFile { seq: active.id.seq, uid, generation, blocks: whole(prewritten, size), file, is_evicted: false }
    }
}

impl From<&PreparedFile> for ReleasedFile {
    fn from(prepared: &PreparedFile) -> ReleasedFile {
        let PreparedFile { uid, generation, size, prewritten, .. } = *prepared;
        let file = Some(prepared.file.clone());
        ReleasedFile { seq: prepared.id.seq, uid, generation, blocks: whole(prewritten, size), file, is_evicted: false }
    }
}

impl From<&Unopened> for ReleasedFile {
    fn from(unopened: &Unopened) -> ReleasedFile {
        let Unopened { uid, generation, size, prewritten, .. } = *unopened;
        ReleasedFile {
            seq: unopened.id.seq,
            uid,
            generation,
            blocks: whole(prewritten, size),
            file: None,
            is_evicted: false,
        }
    }
}

fn whole(prewritten: bool, size: u64) -> Option<Blocks> {
    prewritten.then_some(Blocks { size, written_to: size })
}

impl ReleasedFile {
    /// A file that is never recycled.
    pub(crate) fn unrecyclable(seq: Seq, uid: Uid, generation: Generation) -> ReleasedFile {
        ReleasedFile { seq, uid, generation, blocks: None, file: None, is_evicted: false }
    }

    /// Like `unrecyclable`, for a rolled segment, which may be evicted.
    pub(crate) fn truncated(closed: &Closed) -> ReleasedFile {
        let file = ReleasedFile::unrecyclable(closed.id.seq, closed.uid, closed.generation);
        ReleasedFile { is_evicted: closed.evicted.is_some(), ..file }
    }

    pub(crate) fn expired_edit(&self, log: &LogId) -> Edit {
        Edit::released(
            &SegmentId { log: log.clone(), seq: self.seq },
            self.uid,
            self.generation,
            ReleaseReason::Expired,
        )
    }
}

/// The edit that releases a prepared file, which holds no records.
pub(crate) fn release_unused(file: &Unopened) -> Edit {
    Edit::released(&file.id, file.uid, file.generation, ReleaseReason::Orphan)
}

impl Segments {
    /// Releases the sealed segments below a log's start, oldest first, up to one that is pinned or being shrunk.
    pub(crate) fn release_trimmed<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let log = &core.logs[number];
        let trimmed = log.segments.closed().iter().take_while(|closed| closed.sealed && closed.end <= log.meta.start());
        let mut kept_bytes: u64 = trimmed.clone().map(|closed| closed.logical_bytes).sum();
        let is_releasable = |closed: &&Closed| {
            let is_held = log.is_pinned_below(closed.end) && kept_bytes <= core.cx.config.pin_bytes_max;
            kept_bytes -= closed.logical_bytes;
            !is_held && self.shrinking(number) != Some(closed.id.seq)
        };
        let files: Vec<_> = trimmed.take_while(is_releasable).take(RELEASED_AT_ONCE).map(ReleasedFile::from).collect();
        if files.is_empty() {
            return;
        }
        if log.gate.is_exclusive() {
            return core.logs[number].gate.defer_release();
        }
        let edits = files.iter().map(|file| file.expired_edit(&log.id)).collect();
        if sabotaged!(core.cx.config, ReleaseBeforeEdit) {
            remove_files(core, number, files.clone());
        }
        // From now on, appends that lack space wait for these files.
        core.cx
            .common
            .services
            .scheduler
            .backlog(Work::Removal, |backlog| backlog.note_progress(core.cx.now().boot_ns));
        self.release(core, number, files, edits);
        core.logs[number].gate.admit_appends();
    }

    /// Releases an idle log's preallocated next segment, if that is not open and the active one is mostly empty.
    pub(crate) fn release_parked<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let Log { segments, next, gate, .. } = &mut core.logs[number];
        let usage = segments.active().map(|active| (active.staged_end(), active.size));
        let usage =
            usage.or(segments.idle().zip(segments.idle_entry()).map(|(idle, closed)| (idle.end_position, closed.size)));
        let has_space =
            usage.is_some_and(|(end, size)| end.0.saturating_mul(1000) / size.max(1) < NEEDED_SOON_PER_MILLE);
        let is_busy = gate.is_exclusive() || segments.is_reopening() || core.cx.is_closing();
        if has_space
            && !is_busy
            && matches!((next.state(), next.parked()), (Successor::None, Some(_)))
            && let Some(parked) = next.release_parked()
        {
            self.release(core, number, vec![ReleasedFile::from(&parked)], vec![release_unused(&parked)]);
        }
    }

    /// Releases a log's preallocated next segment if that is not open, without blocking the log's appends.
    pub(super) fn discard_parked<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let Some(parked) = core.logs[number].next.release_parked() else { return };
        let durable = core.cx.edits.submit(vec![release_unused(&parked)]);
        self.spawn(core, number, async move {
            match durable.await {
                Ok(()) => SegmentCompletion::Discarded(ReleasedFile::from(&parked)),
                failed => SegmentCompletion::Recorded(failed),
            }
        });
    }

    fn release<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, files: Vec<ReleasedFile>, edits: Vec<Edit>) {
        let durable = core.cx.edits.submit(edits);
        core.logs[number].gate.set_exclusive(true);
        core.cx.spawn(&self.mailbox, async move { (number, SegmentCompletion::Released(files, durable.await)) });
    }

    pub(super) fn complete_release<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        files: Vec<ReleasedFile>,
        result: Result<(), ManifestError>,
    ) {
        core.logs[number].gate.set_exclusive(false);
        let has_more = result.is_ok() && files.len() == RELEASED_AT_ONCE;
        core.fail_on_flush_error(&result);
        match result {
            Ok(()) => {
                core.logs[number].segments.remove(files.iter().map(|file| (file.seq, file.uid)));
                remove_files(core, number, files);
            }
            // The next trim or open tries again.
            Err(error) => tracing::warn!(log = %core.logs[number].id, %error, "cannot release segments"),
        }
        if has_more {
            self.release_trimmed(core, number);
        }
        if !core.logs[number].gate.is_exclusive() {
            self.after_exclusive(core, number);
        }
    }
}

/// With `erase_within`, schedules erasing the trimmed part of a log's oldest segment. Trims until then share a rewrite.
pub(crate) fn schedule_erasure<D: Disk>(core: &mut Core<D>, number: LogNumber) {
    if let Some(step) = core.cx.config.erase_step() {
        core.cx.set_timer(number, Timer::Erase, step);
    }
}

/// Passes files that the manifest has released to the removal thread.
pub(crate) fn remove_files<D: Disk>(core: &Core<D>, number: LogNumber, files: impl IntoIterator<Item = ReleasedFile>) {
    let (log, env) = (&core.logs[number], core.cx.env());
    let outgoing = files.into_iter().filter(|file| !file.is_evicted).map(
        |ReleasedFile { seq, uid, generation, blocks, file, .. }| {
            let (segment, blocks) = (log.segment_id(seq), blocks.filter(|_| !log.segments.is_compacting(uid)));
            let record = ReleasedRecord { segment, generation, reason: ReleaseReason::Expired, hold_until_ms: 0 };
            (Outgoing::new(FileRelease { uid, record, blocks }, &env.common.services.pending), file)
        },
    );
    let outgoing = outgoing.collect();
    core.cx.spawn_detached(async move { remove_when_unread(&env.disk, &env.common.services.inbox, outgoing).await });
}

/// Queues each file for removal once its in-flight reads finish, so that none sees it shrunk or recycled. No new reads
/// start, because the log has dropped these files.
async fn remove_when_unread<D: Disk>(disk: &D, inbox: &Inbox<Outgoing>, mut outgoing: Vec<(Outgoing, Option<File>)>) {
    loop {
        let is_unread = |(_, file): &mut (_, Option<File>)| file.as_ref().is_none_or(|file| file.holders() == 1);
        inbox.put(outgoing.extract_if(.., is_unread).map(|(unread, _)| unread));
        // If the disk has failed, the next open removes the rest.
        if outgoing.is_empty() || transfer::sleep(disk, READER_POLL).await.is_err() {
            return;
        }
    }
}
