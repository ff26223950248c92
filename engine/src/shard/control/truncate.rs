//! Drops a log's records from an offset on. The new end and epoch are durable before any file changes, so dropped
//! records never come back.

use super::compact::replaced;
use super::edit::Change;
use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::config::OFFSET_MAX;
use crate::config::sabotaged;
use crate::error::OperationError;
use crate::format::manifest::{Edit, ReleaseReason};
use crate::format::segment::{DATA_START, SegmentFooter, SegmentHeader, SegmentState};
use crate::host::Refusal;
use crate::id::{Cut, Epoch, LogId, Offset, Uid};
use crate::layout;
use crate::log::Log;
use crate::manifest::ManifestError;
use crate::removal::workers::successor::Successor;
use crate::segment::active::{Active, PreparedFile};
use crate::segment::closed::{Closed, Loaded};
use crate::segment::reader::SegmentReader;
use crate::segment::scan::{Expected, Scanned, Scanner};
use crate::segment::source::{Backing, SegmentSource};
use crate::segment::time::Latest;
use crate::segment::{rewrite, seal, torn};
use crate::shard::context::Env;
use crate::shard::failures;
use crate::shard::failures::as_disk_error;
use crate::shard::protocol::{Admitted, OperationResult, Sealed, Truncated};
use crate::shard::segments::idle::schedule_mark;
use crate::shard::segments::release::{ReleasedFile, remove_files};
use std::rc::Rc;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, files, transfer};

pub(crate) enum AfterTruncation {
    Respond(Reply<Truncated>),
    /// Fence the log and seal what is left.
    Seal(Reply<Sealed>),
}

/// The segment that contains the truncation point.
enum Straddling {
    Active { file: PreparedFile, base: Offset, opened_at_ms: u64, span: (Position, Position) },
    Closed(Closed),
}

/// What is left of that segment.
enum Remainder {
    None,
    /// Nothing is left, and the log starts at the truncation point, after a record of this leader epoch.
    Reset(u64),
    /// The shortened active segment, with the result of clearing the dropped bytes.
    Active(Active, Result<(), DiskError>),
    Rewritten(Closed),
}

pub(crate) struct TruncationDone {
    result: OperationResult<(Cut, Remainder)>,
    released: Vec<ReleasedFile>,
    submitted: bool,
    then: AfterTruncation,
}

impl<D: Disk> Runner<'_, D> {
    pub(crate) fn truncate(&mut self, requested: Offset, then: AfterTruncation) {
        let log = self.log();
        let (id, start, end, epoch) = (log.id.clone(), log.meta.start(), log.appends.end(), log.meta.epoch());
        if requested < start {
            return self.proceed(then, Err(OperationError::OutOfRange { log: id, requested, start, end }));
        }
        if requested >= end {
            return self.proceed(then, Ok(Truncated { end, dropped: 0, epoch }));
        }
        let (straddling, released) = plan(log, requested);
        let mut copy_lock = None;
        if let Some(Straddling::Closed(closed)) = &straddling {
            if let Some(error) = self.segments.seal_error(self.number, &closed.id) {
                return self.proceed(then, Err(error));
            }
            copy_lock = Some(self.control.copy_lock.clone());
        }
        let (env, epoch, sealed_at_ms) = (self.core.cx.env(), Epoch(epoch.0 + 1), self.core.cx.seal_time_ms());
        let leader_epoch = self.log().shared.replica.epoch();
        let mut task =
            Truncation { env, log: id, start, epoch, leader_epoch, sealed_at_ms, released, submitted: false };
        self.log_mut().gate.set_truncating(true);
        self.spawn(Blocks::AppendsAndOperations, async move {
            let _guard = if let Some(lock) = &copy_lock { Some(lock.lock().await) } else { None };
            let result = task.run(requested, straddling).await.map(|(end, remainder)| (Cut { end, epoch }, remainder));
            Outcome::Truncated(TruncationDone { result, released: task.released, submitted: task.submitted, then })
        });
    }

    /// Drops all records and leader epochs, and moves the log to `start`, in one commit. It keeps `epoch` as
    /// that of the record before `start`.
    pub(crate) fn reset(&mut self, start: Offset, epoch: u64, reply: Reply<Truncated>) {
        let (log, id) = (self.log(), || self.log().id.clone());
        if start > OFFSET_MAX {
            return reply.give(Err(OperationError::OutOfRange {
                log: id(),
                requested: start,
                start: Offset(0),
                end: OFFSET_MAX,
            }));
        }
        let (cut, (_, released)) = (Cut { end: start, epoch: Epoch(log.meta.epoch().0 + 1) }, plan(log, Offset(0)));
        let edits = [
            Edit::StartOffset { log: id(), start, epoch: log.meta.epoch() },
            Edit::Truncated { log: id(), end: start, epoch: cut.epoch },
        ];
        let edits = edits.into_iter().chain(released.iter().map(|file| file.expired_edit(&log.id)));
        let cleared =
            (log.shared.replica.epoch() > 0).then(|| Edit::LeaderEpoch { log: id(), epoch: 0, start: Offset(0) });
        let last = Offset(start.0.saturating_sub(1));
        let kept = (epoch > 0).then(|| Edit::LeaderEpoch { log: id(), epoch, start: last });
        let durable = self.core.cx.edits.submit(edits.chain(cleared).chain(kept).collect());
        let then = AfterTruncation::Respond(reply);
        self.log_mut().gate.set_truncating(true);
        self.spawn(Blocks::AppendsAndOperations, async move {
            let result = durable.await.map(|()| (cut, Remainder::Reset(epoch))).map_err(OperationError::from);
            Outcome::Truncated(TruncationDone { result, released, submitted: true, then })
        });
    }

    fn proceed(&mut self, then: AfterTruncation, result: OperationResult<Truncated>) {
        match (then, result) {
            (AfterTruncation::Respond(reply), result) => reply.give(result),
            (AfterTruncation::Seal(reply), Ok(truncated)) => self.edit(Change::FenceAndSeal(truncated, reply)),
            (AfterTruncation::Seal(reply), Err(error)) => reply.give(Err(error)),
        }
    }

    pub(crate) fn complete_truncation(&mut self, TruncationDone { result, released, submitted, then }: TruncationDone) {
        self.log_mut().gate.set_truncating(false);
        self.core.fail_on_flush_error(&result);
        if let (Err(error), true) = (&result, submitted) {
            self.fail_if_uncertain(error);
        }
        let result = result.and_then(|(cut, remainder)| self.apply_truncation(cut, remainder, released));
        self.reader.retry_deferred(self.core);
        self.proceed(then, result);
    }

    fn apply_truncation(
        &mut self,
        cut: Cut,
        remainder: Remainder,
        released: Vec<ReleasedFile>,
    ) -> OperationResult<Truncated> {
        let (log, mut cleared) = (self.log_mut(), Ok(()));
        let dropped =
            log.appends.end().since(if matches!(remainder, Remainder::Reset(_)) { log.meta.start() } else { cut.end });
        match remainder {
            Remainder::None => {}
            Remainder::Reset(epoch) => {
                log.meta.reset_start(cut.end);
                log.shared.replica.with(|replica| {
                    replica.begin_epoch(0, Offset(0));
                    replica.begin_epoch(epoch, Offset(cut.end.0.saturating_sub(1)));
                });
            }
            Remainder::Active(active, result) => {
                log.segments.activate(active);
                cleared = result;
            }
            Remainder::Rewritten(next) => log.segments.replace(next),
        }
        log.segments.remove(released.iter().map(|file| (file.seq, file.uid)));
        log.truncate(cut);
        self.invalidate_caches(None);
        self.log_mut().notify_waiters();
        remove_files(self.core, self.number, released);
        schedule_mark(self.core, self.number);
        if let Err(source) = cleared {
            tracing::error!(log = %self.log().id, %source, "cannot clear truncated records; the log rejects appends");
            self.core.fail_on_flush_error(&source);
            self.log_mut().health.set_uncleared(cut);
            failures::fail_log(&self.core.cx, &mut self.core.logs, self.number, &source, !source.is_failed_flush());
            return Err(OperationError::Disk(source));
        }
        Ok(Truncated { end: cut.end, dropped, epoch: cut.epoch })
    }

    /// Fails the log if an edit may be durable despite `error`. Only the next open can tell.
    pub(crate) fn fail_if_uncertain(&mut self, error: &OperationError) {
        if let OperationError::Manifest(error @ (ManifestError::Disk(_) | ManifestError::Gone)) = error {
            let source = as_disk_error(error);
            tracing::error!(log = %self.log().id, %source, "outcome of a manifest change is unknown until the store is reopened");
            self.core.fail_log(self.number, &source);
        }
    }
}

/// The segment to cut, and the segments to release whole, newest first.
fn plan(log: &Log<Admitted>, end: Offset) -> (Option<Straddling>, Vec<ReleasedFile>) {
    let mut released = Vec::new();
    if let Some(active) = log.segments.active() {
        let Active { uid, generation, size, look_ahead, prewritten, base, opened_at_ms, .. } = *active;
        if base < end {
            let (id, file, span) = (
                active.id.clone(),
                active.file.clone().expect("a truncation reopens the file first"),
                (active.index.locate(end), active.durable_end()),
            );
            let file =
                PreparedFile { id, uid, generation, size, look_ahead, prewritten, allocated: active.allocated(), file };
            return (Some(Straddling::Active { file, base, opened_at_ms, span }), released);
        }
        released.push(ReleasedFile::unrecyclable(active.id.seq, uid, generation));
    }
    for closed in log.segments.closed().iter().rev() {
        if closed.base < end {
            return ((closed.end > end).then(|| Straddling::Closed(closed.unopened())), released);
        }
        released.push(ReleasedFile::truncated(closed));
    }
    (None, released)
}

struct Truncation<D> {
    env: Rc<Env<D>>,
    log: LogId,
    start: Offset,
    epoch: Epoch,
    leader_epoch: u64,
    sealed_at_ms: u64,
    released: Vec<ReleasedFile>,
    /// Whether the manifest edit was submitted.
    submitted: bool,
}

impl<D: Disk> Truncation<D> {
    async fn run(&mut self, end: Offset, straddling: Option<Straddling>) -> OperationResult<(Offset, Remainder)> {
        let env = self.env.clone();
        let _permit = env.descriptors.reserve(4).await?;
        let (file, base, opened_at_ms, span) = match straddling {
            None => return self.drop_whole(end, None).await,
            Some(Straddling::Closed(closed)) => return self.cut_closed(closed, end).await,
            Some(Straddling::Active { file, base, opened_at_ms, span }) => (file, base, opened_at_ms, span),
        };
        // Unlike a rewrite, a cut in place cannot keep part of an offset gap.
        let end = self.boundary(&file.file, file.uid, span, (end, false), &file.id).await?;
        if end == base || end < self.start {
            return self
                .drop_whole(end, Some(ReleasedFile::unrecyclable(file.id.seq, file.uid, file.generation)))
                .await;
        }
        let found = self.scan_cut(&file, base, end).await?;
        // Everything is opened before the commit, after which a lack of descriptors could not be reported as harmless.
        let directory =
            transfer::open_directory(&env.disk, &env.disk.root(), &layout::directory_name(&file.id)).await?;
        torn::save(&env.disk, &directory, &file.file, &found, env.config.torn_copy(env.store_incarnation)).await?;
        self.commit(end, Vec::new()).await?;
        let cleared = torn::clear(&env.disk, &file.file, &found).await;
        let Scanned { tail, index, .. } = found;
        Ok((end, Remainder::Active(Active::resume(file, base, opened_at_ms, (tail, index)), cleared)))
    }

    /// Truncates between segments. A batch that spans the log's start is dropped whole, leaving the log empty.
    async fn drop_whole(&mut self, end: Offset, also: Option<ReleasedFile>) -> OperationResult<(Offset, Remainder)> {
        self.released.extend(also);
        let end = end.max(self.start);
        self.commit(end, Vec::new()).await?;
        Ok((end, Remainder::None))
    }

    /// Makes the new end durable, in one frame with `more` and the releases.
    async fn commit(&mut self, end: Offset, more: Vec<Edit>) -> Result<(), ManifestError> {
        let edits = [Edit::Truncated { log: self.log.clone(), end, epoch: self.epoch }].into_iter().chain(more);
        let edits = edits.chain(self.released.iter().map(|file| file.expired_edit(&self.log)));
        // `Truncated` drops the epochs from `end` on, but the latest one must keep fencing older leaders.
        let latest = (self.leader_epoch > 0).then(|| Edit::LeaderEpoch {
            log: self.log.clone(),
            epoch: self.leader_epoch,
            start: end,
        });
        let durable = self.env.edits.submit(edits.chain(latest).collect());
        self.submitted = true;
        if sabotaged!(self.env.config, CutBeforeEdit) { Ok(()) } else { durable.await }
    }

    /// Rewrites a sealed segment up to `end` as a new generation.
    async fn cut_closed(&mut self, closed: Closed, end: Offset) -> OperationResult<(Offset, Remainder)> {
        if !closed.sealed {
            return Err(OperationError::Damaged { segment: closed.id, position: Position(0) });
        }
        let (env, old) = (self.env.clone(), ReleasedFile::truncated(&closed));
        let loaded = closed.load(&env.disk).await?;
        let end = self
            .boundary(&loaded.file, closed.uid, (loaded.index.locate(end), loaded.data_end), (end, true), &closed.id)
            .await?;
        if end == closed.base || end < self.start {
            return self.drop_whole(end, Some(old)).await;
        }
        // Retention may have removed it from the application's list.
        env.register(&closed.id)
            .await
            .map_err(|Refusal { reason }| OperationError::Host { segment: closed.id.clone(), reason })?;
        let (successor, file, directory) =
            Successor::begin(&env.disk, &env.edits, &env.common.services, &closed).await?;
        let (uid, generation, sealed_at_ms) = (successor.uid, successor.generation, self.sealed_at_ms);
        // The size of an evicted segment leaves space only for a sparse index.
        let dense = seal::fitting_size(loaded.data_end, loaded.data_end.0 as usize / BLOCK);
        let size = if closed.evicted.is_some() { dense } else { closed.size };
        let next = Closed {
            uid,
            generation,
            size,
            end,
            sealed_at_ms,
            prewritten: false,
            evicted: None,
            uploaded: None,
            ..closed.unopened()
        };
        let failures = env.common.failures.count();
        let footer = self.rewrite((&closed, &loaded), (&file, &next)).await?;
        // The file's name must be durable before the manifest refers to it.
        transfer::sync_directory(&env.disk, &directory).await?;
        env.await_other_flushes().await;
        env.check_flushes_since(failures)?;
        let next = Closed { logical_bytes: footer.logical_bytes(), latest: Latest::of(&footer), ..next };
        let superseded = Edit::released(&closed.id, closed.uid, closed.generation, ReleaseReason::Superseded);
        let result = self.commit(end, vec![Edit::Gone { uid }, replaced(&next, &footer), superseded]).await;
        if !matches!(result, Err(ManifestError::Full { .. })) {
            successor.keep(); // After any other error the edit may be durable; the next open decides.
        }
        result?;
        self.released.push(old);
        Ok((end, Remainder::Rewritten(next)))
    }

    async fn boundary(
        &self,
        file: impl Into<Backing>,
        uid: Uid,
        span: (Position, Position),
        (end, splits_gaps): (Offset, bool),
        segment: &crate::id::SegmentId,
    ) -> OperationResult<Offset> {
        let reader = SegmentReader::new(SegmentSource::new(&self.env.disk, file), uid, span.0..span.1);
        rewrite::truncation_point(reader, end, splits_gaps).await.map_err(|error| error.in_segment(segment))
    }

    /// Scans the active segment for the cut. Cutting directly after corruption is refused, since the next append would
    /// overwrite the corrupt bytes.
    async fn scan_cut(&self, file: &PreparedFile, base: Offset, end: Offset) -> OperationResult<Scanned> {
        // The cut gives the end. Passing it as `end` would hide dropped data far beyond it.
        let expected = Expected {
            uid: file.uid,
            base,
            end: None,
            size: file.size,
            look_ahead: file.look_ahead,
            cut: Some(Cut { end, epoch: self.epoch }),
        };
        let found =
            Scanner::new(SegmentSource::new(&self.env.disk, &file.file), &expected, self.env.new_index()).run().await?;
        match found.damage.iter().find(|damage| damage.to >= end) {
            Some(damage) => Err(OperationError::Damaged { segment: file.id.clone(), position: damage.position }),
            None => Ok(found),
        }
    }

    /// Copies the kept batches into the next generation and syncs the file, but not its directory.
    async fn rewrite(
        &self,
        (closed, loaded): (&Closed, &Loaded),
        (to, next): (&File, &Closed),
    ) -> OperationResult<SegmentFooter> {
        files::allocate(&self.env.disk, to, next.size).await?;
        let header = SegmentHeader {
            uid: next.uid,
            store: self.env.store,
            state: SegmentState::Live,
            segment: next.id.clone(),
            generation: next.generation,
            base: next.base,
            opened_at_ms: next.opened_at_ms,
            epoch: self.epoch,
            size: next.size,
            look_ahead: next.look_ahead,
        };
        let source = SegmentSource::new(&self.env.disk, &loaded.file);
        let reader = SegmentReader::new(source, closed.uid, DATA_START..loaded.data_end);
        rewrite::truncate(reader, (to, &header), next.end, self.sealed_at_ms)
            .await
            .map_err(|error| error.in_segment(&closed.id))
    }
}
