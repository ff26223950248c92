//! Finds the first offset at or after a time, skipping segments known to end before it.

use super::fetch::{ReadRange, SegmentVersion, cannot_open, file_key, plan_active, read_closed, was_written_back};
use super::spilled::SpilledRead;
use super::window::Plan;
use super::{ReaderCompletion, Retry, ShardReader, remote};
use crate::batch::StoredBatch;
use crate::encryption::Decryptor;
use crate::error::ReadError;
use crate::id::{Epoch, Offset, Uid};
use crate::log::locate::{ReadStart, locate_time};
use crate::outlined::boxed;
use crate::pending::Answer;
use crate::segment::cache::FileKey;
use crate::segment::closed::{Closed, Loaded};
use crate::segment::time::{Latest, Time};
use crate::shard::context::Env;
use crate::shard::context::read_limits::ReadKind;
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::{Admitted, Class, LogNumber, SeekMatch, SeekResponse, Unverified};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use strandline_disk::{BLOCK, Disk, Position};

/// Bytes per read, which covers one index interval.
const SEEK_BYTES: usize = 4 * BLOCK;

struct Seek {
    number: LogNumber,
    time: Time,
    /// Where the caller wants the search to start.
    first: Offset,
    /// No record before this matches.
    from: Offset,
    /// The log's durable end when the lookup began.
    until: Offset,
    /// Its start and epoch at that time.
    bounds: (Offset, Epoch),
    reply: Answer<SeekResponse>,
    admitted: Admitted,
}

pub(crate) struct SeekDone {
    seek: Seek,
    discovered: Option<(SegmentVersion, Discovered)>,
    /// Where the backlog began, if its part in the spill file was searched.
    spilled: Option<(Position, Offset)>,
    /// The active segment's file, if that was searched.
    active: Option<Uid>,
    result: Result<SearchOutcome, ReadError>,
}

/// How the search of a segment ended.
enum SearchOutcome {
    Found(SeekMatch),
    /// Continue from this offset.
    Past(Offset),
}

/// What a search learned of a closed segment.
#[derive(Default)]
struct Discovered {
    latest: Option<Latest>,
    /// The segment, when this search opened it.
    loaded: Option<Rc<Loaded>>,
}

/// What a step of a lookup searches for.
struct Target {
    time: Time,
    from: Offset,
    keys: (Decryptor, std::sync::Arc<crate::log::SharedLog>),
}

impl ShardReader {
    pub(crate) fn seek<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        time: Time,
        from: Offset,
        reply: Answer<SeekResponse>,
        admitted: Admitted,
    ) {
        let log = &core.logs[number];
        let first = from;
        let (from, until) = (from.max(log.meta.start()), log.appends.durable_end());
        self.search_next(
            core,
            Seek { number, time, first, from, until, bounds: (log.meta.start(), log.meta.epoch()), reply, admitted },
        );
    }

    fn search_next<D: Disk>(&mut self, core: &Core<D>, seek: Seek) {
        let (log, env) = (&core.logs[seek.number], core.cx.env());
        if log.meta.is_deleted() {
            return seek.admitted.respond(seek.reply, Err(ReadError::Deleted { log: log.id.clone() }));
        }
        let (time, from) = (seek.time, seek.from.max(log.meta.start()));
        let target = Target {
            time,
            from,
            keys: (Decryptor::new(&env.common.services.keyring, &log.id.topic), log.shared.clone()),
        };
        let location = locate_time(log, time, from, seek.until);
        let Some((reply, admitted)) = remote::admit(log, &location, (seek.reply, seek.admitted)) else { return };
        let mut seek = Seek { reply, admitted, ..seek };
        match location {
            Ok(ReadStart::Closed(index)) => {
                let closed = log.segments.closed()[index].clone();
                let (version, key, mut discovered) =
                    (SegmentVersion::of(log, &closed), file_key(log, closed.uid), Discovered::default());
                self.begin_task(&core.cx, seek.number, async move {
                    let result = search_copies(&env, (closed, key), &target, &mut discovered, &mut seek.admitted).await;
                    let discovered = Some((version, discovered));
                    ReaderCompletion::Seek(Box::new(SeekDone { seek, discovered, spilled: None, active: None, result }))
                });
            }
            Ok(ReadStart::Active(active)) => {
                let (position, first) = time.start(&active.index, active.base);
                let (backlog, end) = log.backlog_of(active, log.appends.durable_end());
                if let Some(batches) = backlog.read(first.max(from)..end, usize::MAX) {
                    let found = first_of(Unverified::good(batches, from), &target);
                    if found.is_none() && log.rolled_at(active.base).is_some() {
                        return self.search_next(core, Seek { from: end, ..seek });
                    }
                    return seek.admitted.respond(seek.reply, Ok(found.unwrap_or(SeekMatch::At(seek.until))));
                }
                if let Some(read) = SpilledRead::plan(log, first.max(from), SEEK_BYTES) {
                    let spilled = log.backlog.start();
                    return self.begin_task(&core.cx, seek.number, async move {
                        let result = read.run(&env.disk).await.map(|read| {
                            let next = read.next();
                            first_of(read, &target).map_or(SearchOutcome::Past(next), SearchOutcome::Found)
                        });
                        ReaderCompletion::Seek(Box::new(SeekDone {
                            seek,
                            discovered: None,
                            spilled,
                            active: None,
                            result,
                        }))
                    });
                }
                let plan =
                    plan_active(&env, log, active, ReadRange::durable(first.max(from), SEEK_BYTES), Rc::default());
                let active = Some(active.uid);
                self.begin_task(&core.cx, seek.number, async move {
                    let _permit = env.read_permit(ReadKind::Lookup, true).await;
                    let result =
                        async { search_active(&env.disk, Plan { from: position, ..plan.await? }, &target).await }.await;
                    ReaderCompletion::Seek(Box::new(SeekDone { seek, discovered: None, spilled: None, active, result }))
                });
            }
            end_or_error => {
                return seek
                    .admitted
                    .respond(seek.reply, end_or_error.map(|_| SeekMatch::At(seek.until.max(log.meta.start()))));
            }
        }
        core.cx.queue.counters.reads.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn complete_seek<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        SeekDone { seek, discovered, spilled, active, result }: SeekDone,
    ) {
        self.end_task(seek.number);
        // A segment that has rolled may have been rewritten too.
        let log = &core.logs[seek.number];
        let mut unsealed = log.rolled.iter().map(|rolled| &rolled.segment).chain(log.segments.active());
        let mut replaced = active.is_some_and(|uid| unsealed.all(|segment| segment.uid != uid));
        if let Some((version, Discovered { latest, loaded })) = discovered {
            match version.resolve(&mut core.logs[seek.number]) {
                Some(closed) => {
                    let intact = loaded.as_deref().filter(|loaded| loaded.damage.is_empty());
                    closed.latest = latest.or(intact.map(Loaded::latest)).unwrap_or(closed.latest)
                }
                None => replaced = true,
            }
            version.keep_open(core, seek.number, loaded);
        }
        let log = &core.logs[seek.number];
        // An error during a truncation may come from bytes that are being cleared.
        let truncated = seek.bounds.1 != log.meta.epoch() || (log.gate.is_truncating() && result.is_err());
        if truncated || is_trimmed(&seek, &result, log.meta.start()) {
            return self.retry(core, seek.number, Retry::Seek(seek.time, seek.first, seek.reply, seek.admitted));
        }
        match result {
            // A file that was being removed may have looked empty.
            Ok(SearchOutcome::Past(_)) if replaced => self.search_next(core, seek),
            Err(_) if replaced || was_written_back(log, spilled, seek.until) => self.search_next(core, seek),
            Err(error) => seek.admitted.respond(seek.reply, Err(core.cx.descriptors.explain_read(error))),
            Ok(SearchOutcome::Found(matched)) => seek.admitted.respond(seek.reply, Ok(matched)),
            Ok(SearchOutcome::Past(from)) => self.search_next(core, Seek { from, ..seek }),
        }
    }
}

/// Whether a trim since the start of a lookup may have removed what it found.
fn is_trimmed(seek: &Seek, result: &Result<SearchOutcome, ReadError>, start: Offset) -> bool {
    let found = match result {
        Ok(SearchOutcome::Found(SeekMatch::At(offset))) => *offset,
        Ok(SearchOutcome::Found(SeekMatch::Within { read, from, .. })) => {
            read.batches().first().map_or(*from, StoredBatch::first)
        }
        Ok(SearchOutcome::Past(_)) => seek.until,
        Err(_) => seek.from,
    };
    start > seek.bounds.0.max(found)
}

/// Whether only records below `from` give a batch its timestamp. A corrupt batch is left for the caller to report.
fn matches_only_below(batch: &StoredBatch, &Target { time, from, ref keys }: &Target) -> bool {
    let Time::Client(time_ms) = time else { return false };
    if batch.first() >= from || batch.is_foreign() || !batch.verifies() {
        return false;
    }
    let mut plain = [batch.clone()];
    keys.0.clone().open_all(&mut plain).is_ok()
        && plain[0]
            .records()
            .all(|record| record.is_ok_and(|record| record.offset < from || record.timestamp_ms < Some(time_ms)))
}

/// Searches the copy in the bucket if the file fails or has damage, which a rebuilt index would skip.
async fn search_copies<D: Disk>(
    env: &Env<D>,
    (mut closed, key): (Closed, FileKey),
    target: &Target,
    discovered: &mut Discovered,
    admitted: &mut Admitted,
) -> Result<SearchOutcome, ReadError> {
    let copy = closed.remote_copy();
    // While it has the permit, it must not wait for the bucket.
    closed.uploaded = None;
    let was_damaged = closed.is_damaged();
    let permit = env.read_permit(ReadKind::Lookup, closed.evicted.is_none()).await;
    // Boxed, so that a lookup that waits is small.
    let local = boxed(search_closed(env, (closed, key), target, discovered, admitted)).await;
    drop(permit);
    let Some(copy) = copy else { return local };
    let is_valid = match &local {
        Ok(SearchOutcome::Found(SeekMatch::Within { read, .. })) => read.batches().iter().all(StoredBatch::verifies),
        result => result.is_ok(),
    };
    if is_valid && !was_damaged && discovered.loaded.as_ref().is_none_or(|loaded| loaded.damage.is_empty()) {
        return local;
    }
    admitted.exchange(Class::Remote)?;
    let segment = copy.id.clone();
    let searched = boxed(search_closed(env, (copy, key), target, &mut Discovered::default(), admitted)).await?;
    if matches!(&local, Err(ReadError::Corrupt { .. })) || (local.is_ok() && !is_valid) {
        env.common.damaged_files.add(&segment);
    }
    Ok(searched)
}

async fn search_closed<D: Disk>(
    env: &Env<D>,
    (mut closed, key): (Closed, FileKey),
    target @ &Target { time, from, .. }: &Target,
    discovered: &mut Discovered,
    admitted: &mut Admitted,
) -> Result<SearchOutcome, ReadError> {
    let evicted = closed.unopened();
    let (_turn, failed) = (remote::turn(&evicted, usize::MAX).await?, |source| cannot_open(&closed, source));
    if closed.latest.reaches(time).is_none() && closed.loaded.is_none() {
        // The footer is enough to rule out most segments.
        let _permit = env.descriptors.reserve(2).await.map_err(failed)?;
        discovered.latest = closed.read_latest(&env.disk).await.map_err(failed)?;
        if discovered.latest.and_then(|latest| latest.reaches(time)) == Some(false) {
            return Ok(SearchOutcome::Past(closed.end));
        }
    }
    let loaded = file_cache::load(env, &closed).await.map_err(failed)?;
    discovered.loaded = closed.loaded.is_none().then(|| loaded.clone());
    if loaded.damage.is_empty() && loaded.latest().reaches(time) == Some(false) {
        discovered.latest = Some(loaded.latest());
        return Ok(SearchOutcome::Past(closed.end));
    }
    let mut next = time.start(&loaded.index, closed.base).1.max(from);
    closed.loaded = Some(loaded);
    while next < closed.end {
        let (loaded, result) = read_closed(
            env,
            (&closed, &env.cache.file(key, Rc::default())),
            None,
            ReadRange::durable(next, SEEK_BYTES),
            admitted,
            None,
        )
        .await;
        if loaded.is_some() {
            (closed.loaded, discovered.loaded) = (loaded.clone(), loaded);
        }
        let read = result?;
        next = read.next();
        if let Some(matched) = first_of(read, target) {
            return Ok(SearchOutcome::Found(matched));
        }
    }
    Ok(SearchOutcome::Past(closed.end))
}

async fn search_active<D: Disk>(disk: &D, mut plan: Plan, target: &Target) -> Result<SearchOutcome, ReadError> {
    while plan.offset < plan.end {
        let read = plan.clone().run(disk).await?;
        let Some(last) = read.batches().last() else { break };
        (plan.from, plan.offset) = (last.position().plus(last.header().total_length()), read.next());
        if let Some(matched) = first_of(read, target) {
            return Ok(SearchOutcome::Found(matched));
        }
    }
    Ok(SearchOutcome::Past(plan.end))
}

/// The first batch at or after `time`.
fn first_of(read: Unverified, target @ &Target { time, from, .. }: &Target) -> Option<SeekMatch> {
    let reached = |(_, batch): &(usize, &StoredBatch)| {
        batch.end() > from && time.is_reached_by(batch.header()) && !matches_only_below(batch, target)
    };
    let (index, batch) = read.batches().iter().enumerate().find(reached)?;
    match time {
        // The receiver finds the exact record.
        Time::Client(time_ms) if !batch.is_foreign() => {
            let (keys, log) = target.keys.clone();
            Some(SeekMatch::Within { read: read.only(index).with_keys(keys, log), time_ms, from })
        }
        Time::Client(_) | Time::Store(_) => Some(SeekMatch::At(batch.first().max(from))),
    }
}
