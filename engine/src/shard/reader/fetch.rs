//! Reads whole batches from an offset: from the tail cache, the backlog, the page cache, the block cache or disk.

use super::ahead::limits;
use super::spilled::SpilledRead;
use super::window::Plan;
use super::{ReaderCompletion, Retry, ShardReader, remote};
use crate::error::ReadError;
use crate::id::{Epoch, Offset, Seq, Uid};
use crate::log::Log;
use crate::log::locate::{ReadStart, locate};
use crate::outlined::boxed;
use crate::pending::Answer;
use crate::scheduler::LARGE_READ_BYTES;
use crate::segment::active::Active;
use crate::segment::cache::{CachedFile, FileKey, SharedNeed};
use crate::segment::closed::{Closed, Loaded};
use crate::segment::remote::{CHUNK_BYTES, is_missing};
use crate::segment::source::SegmentSource;
use crate::semaphore::Permit;
use crate::shard::context::Env;
use crate::shard::context::read_limits::ReadKind;
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::{Admitted, Class, LogNumber, RawResponse, Unverified};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use strandline_disk::{BLOCK, Disk, DiskError, Position};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRange {
    pub offset: Offset,
    pub bytes: usize,
    pub past_durable: bool,
}

impl ReadRange {
    pub(crate) fn durable(offset: Offset, bytes: usize) -> ReadRange {
        ReadRange { offset, bytes, past_durable: false }
    }
}

const FINISHED_AGE_NS: u64 = 5_000_000_000;

pub(crate) type Caller = (Answer<RawResponse>, Admitted);

/// A file's name in the block cache. It changes whenever the log reassigns offsets, and with them positions.
pub(crate) fn file_key(log: &Log<Admitted>, uid: Uid) -> FileKey {
    (uid, log.shared.cuts())
}

/// Identifies a closed segment's contents, which may be rewritten, extended or truncated while a task reads it.
#[derive(Clone, Copy)]
pub(crate) struct SegmentVersion {
    seq: Seq,
    uid: Uid,
    end: Offset,
    epoch: Epoch,
    is_evicted: bool,
}

impl SegmentVersion {
    pub(crate) fn of(log: &Log<Admitted>, closed: &Closed) -> SegmentVersion {
        SegmentVersion {
            seq: closed.id.seq,
            uid: closed.uid,
            end: closed.end,
            epoch: log.meta.epoch(),
            is_evicted: closed.evicted.is_some(),
        }
    }

    /// The segment, if it has not changed.
    pub(crate) fn resolve(self, log: &mut Log<Admitted>) -> Option<&mut Closed> {
        log.segments.get_mut(self.seq).filter(|closed| {
            (closed.uid, closed.end, log.meta.epoch(), closed.evicted.is_some())
                == (self.uid, self.end, self.epoch, self.is_evicted)
        })
    }

    /// Keeps the file that a task opened for later reads, if the segment has not changed.
    pub(crate) fn keep_open<D: Disk>(self, core: &mut Core<D>, number: LogNumber, loaded: Option<Rc<Loaded>>) {
        let (Some(closed), Some(loaded)) = (self.resolve(&mut core.logs[number]), loaded) else { return };
        if closed.loaded.is_none() || loaded.is_scanned {
            loaded.used_ns.set(core.cx.now().boot_ns);
            closed.loaded = Some(loaded);
            core.files.note_loaded(&mut core.logs, number, self.seq);
            file_cache::schedule_close(&mut core.cx, number);
        }
    }
}

pub(crate) struct ReadDone {
    pub(super) number: LogNumber,
    pub(super) range: ReadRange,
    pub(super) caller: Caller,
    /// The file that was read.
    pub(super) file: Option<FileKey>,
    /// The log's epoch when the read started.
    pub(super) epoch: Epoch,
    /// Where the log's backlog began when the read started.
    pub(super) backlog: Option<(Position, Offset)>,
    /// The closed segment that was read, and its file if this read opened it.
    pub(super) segment: Option<(SegmentVersion, Option<Rc<Loaded>>)>,
    pub(super) result: RawResponse,
}

impl ShardReader {
    pub(crate) fn read<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        (offset, bytes, past_durable): (Offset, usize, bool),
        (reply, admitted): Caller,
    ) {
        let (log, bytes) = (&core.logs[number], bytes.clamp(1, core.cx.config.read_bytes_max as usize));
        log.is_cached.set(core.cx.config.tail_cache_bytes > 0);
        log.shared.was_read.store(true, Ordering::Relaxed);
        // The caller may have checked the tail cache before the last commit reached it.
        if let Some(batches) = log.shared.read(offset, bytes, past_durable).filter(|batches| !batches.is_empty()) {
            return admitted.respond(reply, Ok(Unverified::good(batches, offset)));
        }
        let range = ReadRange { offset, bytes, past_durable };
        let location = locate(log, offset, past_durable).ok().filter(|_| !log.meta.is_deleted());
        match location.and_then(|location| self.plan_lookup(core, number, &location, range)) {
            Some(lookup) => {
                core.cx.queue.counters.reads.fetch_add(1, Ordering::Relaxed);
                self.look_up(core, number, lookup, range, (reply, admitted));
            }
            None => self.fetch(core, number, range, (reply, admitted)),
        }
    }

    pub(super) fn fetch<D: Disk>(&mut self, core: &Core<D>, number: LogNumber, range: ReadRange, caller: Caller) {
        let (cx, log, env) = (&core.cx, &core.logs[number], core.cx.env());
        let (epoch, backlog) = (log.meta.epoch(), log.backlog.start());
        let location = match log.meta.is_deleted() {
            true => Err(ReadError::Deleted { log: log.id.clone() }),
            false => locate(log, range.offset, range.past_durable),
        };
        let Some(mut caller) = remote::admit(log, &location, caller) else { return };
        let done = move |caller, file, segment, result| {
            ReaderCompletion::Read(Box::new(ReadDone { number, range, caller, file, epoch, backlog, segment, result }))
        };
        match location {
            Ok(ReadStart::Active(active)) => {
                let end = if range.past_durable { log.appends.written_end() } else { log.appends.durable_end() };
                let (backlog, end) = log.backlog_of(active, end);
                if let Some(batches) = backlog.read(range.offset..end, range.bytes) {
                    let next = batches.last().map_or(end, |last| last.end()); // No batches means an offset gap.
                    let result = Ok(Unverified::good(batches, range.offset).up_to(next));
                    return self.begin_task(cx, number, std::future::ready(done(caller, None, None, result)));
                }
                if let Some(read) = SpilledRead::plan(log, range.offset, range.bytes) {
                    return self.begin_task(
                        cx,
                        number,
                        async move { done(caller, None, None, read.run(&env.disk).await) },
                    );
                }
                let need = self.need(core, number, range.offset);
                let (key, plan) = (file_key(log, active.uid), plan_active(&env, log, active, range, need));
                let cursor = self.history.position(number, range.offset, key);
                self.begin_task(cx, number, async move {
                    let read =
                        async |plan: Plan| Plan { from: cursor.unwrap_or(plan.from), ..plan }.run(&env.disk).await;
                    done(caller, Some(key), None, async { read(plan.await?).await }.await)
                });
            }
            Ok(ReadStart::Closed(index)) => {
                let closed = log.segments.closed()[index].clone();
                if let Some(loaded) = &closed.loaded {
                    loaded.used_ns.set(cx.now().boot_ns);
                }
                let (version, key) = (SegmentVersion::of(log, &closed), file_key(log, closed.uid));
                let cursor = self.history.position(number, range.offset, key);
                let need = self.need(core, number, range.offset);
                let kind = if need.get().rate() > 0 { ReadKind::Needed } else { ReadKind::Surplus };
                let cached = cx.cache.file(key, need);
                let opens_file = closed.loaded.is_none() && closed.evicted.is_none();
                self.begin_task(cx, number, async move {
                    let permit = env.read_permit(kind, opens_file && range.bytes >= LARGE_READ_BYTES).await;
                    if permit.is_some() && caller.0.is_abandoned() {
                        return done(caller, None, None, Ok(Unverified::good(Vec::new(), range.offset)));
                    }
                    let (loaded, result) = match remote::turn(&closed, range.bytes).await {
                        Ok(_turn) => read_closed(&env, (&closed, &cached), cursor, range, &mut caller.1, permit).await,
                        Err(error) => (None, Err(error)),
                    };
                    done(caller, Some(key), Some((version, loaded)), result)
                });
            }
            end_or_error => {
                let result = end_or_error.map(|_| Unverified::good(Vec::new(), range.offset));
                return self.begin_task(cx, number, std::future::ready(done(caller, None, None, result)));
            }
        }
        cx.queue.counters.reads.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn complete_read<D: Disk>(&mut self, core: &mut Core<D>, done: ReadDone) {
        let ReadDone { number, range, caller, file, epoch, backlog, segment, result } = done;
        self.end_task(number);
        let result = result.map_err(|error| core.cx.descriptors.explain_read(error));
        // An active segment that this read had to open may have been sealed and rewritten meanwhile.
        let has_rolled = core.logs[number].segments.closed().back().is_some_and(|last| range.offset < last.end)
            && core.logs[number].rolled_at(range.offset).is_none()
            && core.logs[number].health.unreadable().is_none();
        let replaced = segment.map_or(has_rolled, |(version, loaded)| {
            version.keep_open(core, number, loaded);
            let closed = version.resolve(&mut core.logs[number]);
            // Age a fully read segment, so that its file is closed before those that still have readers.
            let finished = closed
                .as_ref()
                .filter(|closed| result.as_ref().is_ok_and(|read| closed.sealed && read.next() >= closed.end));
            finished
                .and_then(|closed| closed.loaded.as_ref())
                .inspect(|loaded| loaded.used_ns.update(|ns| ns.saturating_sub(FINISHED_AGE_NS)));
            closed.is_none()
        });
        let log = &core.logs[number];
        let failed =
            matches!(result, Err(ReadError::Corrupt { .. } | ReadError::Disk { .. } | ReadError::TooManyOpen { .. }));
        // A running truncation may be clearing what was read.
        let from_disk = failed || result.as_ref().is_ok_and(|read| read.next() > range.offset);
        let truncated = epoch != log.meta.epoch() || (log.gate.is_truncating() && from_disk);
        let removed = failed
            && (range.offset < log.meta.start()
                || log.meta.is_deleted()
                || replaced
                || was_written_back(log, backlog, range.offset));
        if truncated || removed {
            return self.retry(core, number, Retry::Read(range, caller));
        }
        if let Ok(read) = &result {
            let next = read.next();
            if read.is_gap(range.offset) && next < log.appends.durable_end() {
                return self.fetch(core, number, ReadRange::durable(next, range.bytes), caller);
            }
            if let (Some(file), Some(first), Some(last)) = (file, read.batches().first(), read.batches().last()) {
                let span = first.position()..last.position().plus(last.header().total_length());
                let (offsets, limits) =
                    ((range.offset..next, range.offset == log.meta.start()), limits(core, number, next));
                let bytes = self.history.note(number, offsets, (file, span), limits);
                log.shared.views.note_read(next);
                let need = self.need(core, number, next);
                self.read_ahead(core, number, next, bytes, need);
            }
        }
        let (reply, admitted) = caller;
        admitted.respond(reply, result);
    }
}

/// Whether `offset` was in a backlog with this start, which has been written back since.
pub(crate) fn was_written_back(log: &Log<Admitted>, start: Option<(Position, Offset)>, offset: Offset) -> bool {
    start.is_some_and(|(_, first)| first <= offset) && log.backlog.start() != start
}

/// Plans a read of what the active segment's file holds, which ends where the backlog starts.
pub(crate) fn plan_active<D: Disk>(
    env: &Rc<Env<D>>,
    log: &Log<Admitted>,
    active: &Active,
    range: ReadRange,
    need: SharedNeed,
) -> impl Future<Output = Result<Plan, ReadError>> + use<D> {
    let ReadRange { offset, bytes, past_durable } = range;
    let (to, end) = match past_durable {
        true => (active.written_end(), log.appends.written_end()),
        false => (active.durable_end(), log.appends.durable_end()),
    };
    let (to, end) = log.backlog_of(active, end).0.start().unwrap_or((to, end));
    let (segment, uid, from) = (active.id.clone(), active.uid, active.index.locate(offset));
    let (file, cache) = (file_cache::open_active(env, active), env.cache.file(file_key(log, uid), need));
    async move {
        match file.await {
            Ok(file) => Ok(Plan { segment, uid, file: file.into(), cache, from, to, end, offset, bytes }),
            Err(source) => Err(ReadError::Disk { segment, position: from, source }),
        }
    }
}

/// Reads a rolled segment. Also returns its file and index if this read opened or scanned it. If its file is damaged,
/// the bucket's copy is read.
pub(super) async fn read_closed<D: Disk>(
    env: &Env<D>,
    (closed, cached): (&Closed, &CachedFile),
    cursor: Option<Position>,
    range: ReadRange,
    admitted: &mut Admitted,
    permit: Option<Permit>,
) -> (Option<Rc<Loaded>>, RawResponse) {
    // Boxed, so that a read that waits is small.
    let (loaded, local) = boxed(read_copy(env, (closed, cached), cursor, range)).await;
    drop(permit); // Local reads must not wait for the bucket.
    let Some(copy) = (closed.uploaded.is_some() && remote::is_damaged(&local)).then(|| closed.remote_copy()).flatten()
    else {
        return (loaded, local);
    };
    let download = async {
        admitted.exchange(Class::Remote)?;
        let _turn = remote::turn(&copy, range.bytes).await?;
        read_copy(env, (&copy, cached), None, range).await.1
    };
    let result = match boxed(download).await {
        // Not reported as corruption, which a consumer may skip.
        Err(ReadError::Disk { source, .. }) if !is_missing(&source) => Err(cannot_open(closed, source)),
        downloaded if remote::is_damaged(&downloaded) => local,
        downloaded => {
            env.common.damaged_files.add(&closed.id);
            downloaded
        }
    };
    (loaded, result)
}

/// The stored index is only a hint: on corruption the read is repeated with an index rebuilt from the data, which also
/// locates the damage.
async fn read_copy<D: Disk>(
    env: &Env<D>,
    (closed, cached): (&Closed, &CachedFile),
    cursor: Option<Position>,
    range: ReadRange,
) -> (Option<Rc<Loaded>>, RawResponse) {
    let loaded = match file_cache::load(env, closed).await {
        Ok(loaded) => loaded,
        Err(source) => return (None, Err(cannot_open(closed, source))),
    };
    let opened = closed.loaded.is_none().then(|| loaded.clone());
    let read = read_loaded(env, (closed, cached), &loaded, cursor, range).await;
    if loaded.is_scanned || !matches!(read, Err(ReadError::Corrupt { .. })) {
        return (opened, read);
    }
    match closed.scan_from(SegmentSource::new(&env.disk, &loaded.file), env.new_index()).await {
        Ok(scanned) => {
            let read = read_loaded(env, (closed, cached), &scanned, None, range).await;
            (Some(Rc::new(scanned)), read)
        }
        Err(source) => (opened, Err(cannot_open(closed, source))),
    }
}

pub(crate) fn cannot_open(closed: &Closed, source: DiskError) -> ReadError {
    ReadError::Disk { segment: closed.id.clone(), position: Position(0), source }
}

async fn read_loaded<D: Disk>(
    env: &Env<D>,
    (closed, cached): (&Closed, &CachedFile),
    loaded: &Loaded,
    cursor: Option<Position>,
    range: ReadRange,
) -> RawResponse {
    let (ReadRange { offset, bytes, .. }, segment) = (range, closed.id.clone());
    if let Some(damage) = loaded.damage.iter().find(|damage| damage.from <= offset && offset < damage.to) {
        let (position, reason) = (damage.position, damage.reason.clone());
        return Err(ReadError::Corrupt { segment, position, from: offset, to: damage.to, reason });
    }
    let bytes = if closed.evicted.is_some() { bytes.min(CHUNK_BYTES - 2 * BLOCK) } else { bytes };
    let (file, cache, from) =
        (loaded.file.clone(), cached.clone(), cursor.unwrap_or_else(|| loaded.index.locate(offset)));
    let mut plan =
        Plan { segment, uid: closed.uid, file, cache, from, to: loaded.data_end, end: closed.end, offset, bytes };
    if closed.evicted.is_some() {
        remote::end_at_batch(&mut plan, &loaded.index);
    }
    plan.run(&env.disk).await
}
