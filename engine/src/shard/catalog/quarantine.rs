//! Quarantines orphan directories: each is inspected again, recorded durably, and moved to the trash. A batch shares
//! its manifest commits and syncs.

use super::{Catalog, CatalogCompletion};
use crate::config::sabotaged;
use crate::error::{OperationError, OrphanError};
use crate::format::manifest::{Edit, ReleaseReason};
use crate::id::{SegmentId, StoreId, Uid};
use crate::layout;
use crate::manifest::state::{ListedFiles, ReleasedRecord, State};
use crate::manifest::{Edits, ManifestError};
use crate::outlined::boxed;
use crate::pending::Answer;
use crate::removal::reclaim::evidence;
use crate::removal::reclaim::evidence::{Contents, Evidence};
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::reclaim::trash;
use crate::removal::reclaim::trash::CachedInspection;
use crate::scheduler::{Class, Permit};
use crate::shard::context::Context;
use crate::shard::context::Env;
use crate::shard::context::common::Claim;
use crate::shard::core::Core;
use crate::shard::protocol::{ObservedDirectory, OrphanResponse, QuarantineOutcome};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use std::collections::{HashMap, HashSet};
use std::future::Future;
use strandline_disk::{Access, Disk, EntryKind, Errno, Name, transfer};

/// Directories inspected concurrently. Each may need two descriptors.
const INSPECTED_AT_ONCE: usize = 16;

/// How many listed segments are compared with the directories' uids in one step.
const STEP_SEGMENTS: usize = 2_048;
/// What the scheduler charges for one such step, and for inspecting or moving one directory.
const STEP_BYTES: u64 = 16 << 10;
const DIRECTORY_BYTES: u64 = 128 << 10;

/// A directory claimed for quarantine.
pub(crate) struct Claimed {
    pub name: Name,
    candidates: Vec<SegmentId>,
    _claim: Claim,
}

/// A claimed directory that has been inspected again.
pub(crate) struct Inspected {
    claimed: Claimed,
    contents: Contents,
    ctime_ms: u64,
    /// A listed segment whose file has the uid of one in the directory.
    live: Option<(Uid, SegmentId)>,
}

/// A directory about to move to the trash.
pub(crate) struct PendingMove {
    inspected: Inspected,
    outgoing: Outgoing,
    /// `None` if an earlier attempt recorded the release but failed to move the directory.
    edit: Option<Edit>,
}

/// One result per directory, in request order.
pub(crate) type PerDirectory<T> = Vec<OrphanResponse<T>>;

pub(crate) type QuarantineResponse = Answer<OrphanResponse<PerDirectory<QuarantineOutcome>>>;

impl Claimed {
    pub(crate) fn into_name(self) -> String {
        self.name.as_str().to_owned()
    }
}

/// Claims a directory unless a segment `occupies` it. A segment that is being created holds its own claim.
pub(crate) fn claim_directory<D>(
    cx: &Context<D>,
    name: &str,
    occupies: impl Fn(&SegmentId) -> bool,
) -> OrphanResponse<Claimed> {
    let foreign = |reason: &str| OrphanError::Foreign { name: name.to_owned(), reason: reason.to_owned() };
    let candidates = layout::candidate_ids(name);
    let plain = Name::new(name).map_err(|error| foreign(&error.to_string()))?;
    if candidates.is_empty() || layout::is_reserved(name) {
        return Err(foreign("its name is not a segment name"));
    }
    let known = |segment: SegmentId| OrphanError::Known { name: name.to_owned(), segment };
    let claim = cx.common.claim(candidates.clone()).map_err(known)?;
    match candidates.iter().find(|id| occupies(id)) {
        Some(segment) => Err(known(segment.clone())),
        None => Ok(Claimed { name: plain, candidates, _claim: claim }),
    }
}

impl<D: Disk> Catalog<D> {
    pub(super) fn quarantine(
        &self,
        cx: &Context<D>,
        directories: Vec<(String, ObservedDirectory)>,
        hold_until_ms: u64,
        reply: QuarantineResponse,
    ) {
        let (state, env) = (self.manifest.state(), cx.env());
        let released: HashSet<&SegmentId> = awaiting_removal(state).collect();
        let occupies = |id: &SegmentId| state.lists(id) || released.contains(id);
        let claims: PerDirectory<_> =
            directories.into_iter().map(|(name, seen)| Ok((claim_directory(cx, &name, occupies)?, seen))).collect();
        let listed = ListedFiles::of(state);
        cx.spawn(&self.mailbox, async move {
            let inspections = claims.into_iter().map(|claim| async {
                let (claimed, seen) = claim?;
                let _permit = admit(&env, DIRECTORY_BYTES).await;
                let contents = inspect(&env.disk, &claimed.name, &seen, env.store).await?;
                Ok(contents.map(|contents| Inspected { claimed, contents, ctime_ms: seen.ctime_ms, live: None }))
            });
            let mut directories = stream::iter(inspections).map(boxed).buffered(INSPECTED_AT_ONCE).collect().await;
            find_live_files(&env, &listed, &mut directories).await;
            CatalogCompletion::Inspected { directories, hold_until_ms, reply }
        });
    }

    /// Records the directories as released, then moves them. The last check and the edits happen in the same turn.
    pub(super) fn record_orphans(
        &self,
        cx: &Context<D>,
        directories: PerDirectory<Option<Inspected>>,
        hold_until_ms: u64,
        reply: QuarantineResponse,
    ) {
        let (state, env) = (self.manifest.state(), cx.env());

        let directories = directories.into_iter().map(|inspected| {
            let Some(inspected) = inspected? else { return Ok(None) };
            check_orphan(state, &inspected)?;
            reserve_move(cx, state, inspected, hold_until_ms).map(Some)
        });
        let (directories, moves_first): (PerDirectory<_>, _) =
            (directories.collect(), sabotaged!(cx.config, MoveBeforeEdit));
        let durable = if moves_first { Vec::new() } else { submit_edits(&env.edits, &directories) };
        cx.spawn(&self.mailbox, async move {
            let durable = join_all(durable).await;
            let moved = move_all(&env, &directories, durable).await;
            if moves_first {
                join_all(submit_edits(&env.edits, &directories)).await;
            }
            CatalogCompletion::Quarantined { directories, moved, reply }
        });
    }
}

/// Waits for the scheduler, unless the store is closing.
async fn admit<D: Disk>(env: &Env<D>, bytes: u64) -> Permit<D> {
    env.common.services.scheduler.admit(&env.disk, Class::Orphans, bytes, || env.queue.is_closed()).await
}

/// Reserves a directory's uid in the trash, unless a copy is already there or being moved there.
fn reserve_move<D: Disk>(
    cx: &Context<D>,
    state: &State,
    inspected: Inspected,
    hold_until_ms: u64,
) -> OrphanResponse<PendingMove> {
    let (claimed, header) = (&inspected.claimed, inspected.contents.evidence.header());
    let uid = header.map_or_else(|| Uid(cx.disk.random()), |header| header.uid);
    let segment = header.map(|header| &header.segment).filter(|segment| claimed.candidates.contains(segment));
    let segment = segment.or(claimed.candidates.first()).ok_or(OperationError::Closed)?.clone();
    if cx.common.held.has(uid) || !cx.common.arriving.put(uid, None) {
        return Err(OrphanError::Copy { name: claimed.name.as_str().to_owned(), uid });
    }
    let (generation, reason) = (header.map(|header| header.generation).unwrap_or_default(), ReleaseReason::Orphan);
    let record = ReleasedRecord { segment: segment.clone(), generation, reason, hold_until_ms };
    let edit = (!state.released.contains_key(&uid)).then_some(Edit::Released {
        segment,
        uid,
        generation,
        reason,
        hold_until_ms,
    });
    // Keeps new segments from taking this name until the directory has moved.
    let outgoing = Outgoing::new(FileRelease::new(uid, record), &cx.common.services.pending);
    Ok(PendingMove { inspected, outgoing, edit })
}

/// Applies the outcomes of the moves.
pub(crate) fn finish<D: Disk>(
    core: &mut Core<D>,
    directories: PerDirectory<Option<PendingMove>>,
    moved: PerDirectory<Option<u64>>,
) -> PerDirectory<QuarantineOutcome> {
    let mut moved = moved.into_iter();
    let outcomes = directories.into_iter().map(|moving| {
        let Some(PendingMove { inspected, outgoing, .. }) = moving? else { return Ok(QuarantineOutcome::Absent) };
        let moved = moved.next().unwrap_or(Err(OperationError::Closed.into()));
        core.fail_on_flush_error(&moved);
        let (common, FileRelease { uid, record, .. }) = (&core.cx.common, outgoing.release.clone());
        drop(outgoing);
        match moved {
            Ok(Some(ctime_ms)) => {
                _ = common.held.put(uid, Some(CachedInspection { contents: inspected.contents, ctime_ms }))
            }
            Ok(None) => {}
            // Its name stays reserved until the next attempt or the next open.
            Err(_) => common.services.pending.note(std::iter::once((uid, &record))),
        }
        common.arriving.take(uid);
        Ok(moved?.map_or(QuarantineOutcome::Absent, |_| QuarantineOutcome::Held(uid)))
    });
    outcomes.collect()
}

fn submit_edits(
    edits: &Edits,
    moving: &PerDirectory<Option<PendingMove>>,
) -> Vec<impl Future<Output = Result<(), ManifestError>> + use<>> {
    let moving = moving.iter().filter_map(|moving| moving.as_ref().ok()?.as_ref());
    moving.map(|moving| edits.submit(moving.edit.iter().cloned().collect())).collect()
}

/// Moves directories whose release is durable, so that the manifest knows everything in the trash. Returns each new
/// ctime, or `None` if the directory is missing.
async fn move_all<D: Disk>(
    env @ Env { disk, edits, .. }: &Env<D>,
    moving: &PerDirectory<Option<PendingMove>>,
    durable: Vec<Result<(), ManifestError>>,
) -> PerDirectory<Option<u64>> {
    let moving = moving.iter().filter_map(|moving| moving.as_ref().ok()?.as_ref());
    let recorded: Vec<_> = moving.zip(durable.into_iter().chain(std::iter::repeat(Ok(())))).collect();
    let batch = recorded.iter().filter(|(_, durable)| durable.is_ok()).map(|(moving, _)| {
        let Inspected { claimed, ctime_ms, .. } = &moving.inspected;
        (claimed.name.clone(), moving.outgoing.release.uid, *ctime_ms)
    });
    let batch: Vec<_> = batch.collect();
    let mut moved = trash::move_all_in(disk, &batch, &|| admit(env, DIRECTORY_BYTES)).await.into_iter();
    let mut results = PerDirectory::new();
    for (moving, durable) in recorded {
        let moved = match durable {
            Err(error) => Err(OperationError::from(error).into()),
            Ok(()) => moved.next().unwrap_or(Ok(None)).map_err(OrphanError::from),
        };
        let gone =
            matches!(moved, Ok(None)).then(|| edits.submit(vec![Edit::Gone { uid: moving.outgoing.release.uid }]));
        let forgotten = match gone {
            Some(gone) => gone.await,
            None => Ok(()),
        };
        results.push(forgotten.map_err(|error| OperationError::from(error).into()).and(moved));
    }
    results
}

/// Released segments whose files are still in place. Orphans are excluded so that a failed move can be retried.
pub(crate) fn awaiting_removal(state: &State) -> impl Iterator<Item = &SegmentId> {
    state.released.values().filter(|released| !trash::is_held(released)).map(|released| &released.segment)
}

/// Checks that a directory matches `seen` and is safe to quarantine. `None` if it is missing.
async fn inspect<D: Disk>(
    disk: &D,
    name: &Name,
    seen: &ObservedDirectory,
    store: StoreId,
) -> Result<Option<Contents>, OrphanError> {
    let text = || name.as_str().to_owned();
    let changed = |reason: &str| OrphanError::Changed { name: text(), reason: reason.to_owned() };
    let foreign = |reason: String| OrphanError::Foreign { name: text(), reason };
    let root = disk.root();
    let stat = match disk.stat(&root, name) {
        Err(error) if error.is_absent() => return Ok(None), // Already gone.
        stat => stat?,
    };
    if stat.kind != EntryKind::Directory {
        return Err(changed("it is not a directory"));
    }
    if stat.ctime_ms != seen.ctime_ms {
        return Err(changed("its ctime differs"));
    }
    let directory = match transfer::open_directory(disk, &root, name).await {
        Err(error) if error.is_absent() => return Ok(None),
        Err(error) if [Errno::NOTDIR, Errno::LOOP].contains(&error.errno) => {
            return Err(changed("it is not a directory"));
        }
        Err(error) if error.errno == Errno::XDEV => return Err(foreign("it is a mount point".to_owned())),
        opened => opened?,
    };
    // The requester just read these headers, so they are in the page cache.
    let contents = evidence::read(disk, &directory, Access::Buffered).await?;
    if let Some(entry) = &contents.foreign {
        return Err(foreign(format!("it contains unexpected entry {entry:?}")));
    }
    if contents.evidence != seen.evidence {
        return Err(changed("its file headers differ"));
    }
    match &contents.evidence {
        Evidence::NoHeader => return Err(foreign("it holds data without a valid header block".to_owned())),
        Evidence::Unread => return Err(foreign("it could not be read".to_owned())),
        evidence => match evidence.header() {
            Some(header) if header.store != store => {
                return Err(foreign(format!("it belongs to store {}", header.store)));
            }
            _ => {}
        },
    }
    Ok(Some(contents))
}

/// Looks for the directories' uids among all listed segments, in steps.
async fn find_live_files<D: Disk>(
    env: &Env<D>,
    listed: &ListedFiles,
    directories: &mut PerDirectory<Option<Inspected>>,
) {
    let uids: HashSet<&Uid> =
        directories.iter().flatten().flatten().flat_map(|inspected| &inspected.contents.uids).collect();
    let mut live = HashMap::new();
    for (count, (log, seq, uid)) in (1..).zip(listed.iter()).take_while(|_| !uids.is_empty()) {
        if count % STEP_SEGMENTS == 0 {
            drop(admit(env, STEP_BYTES).await);
        }
        live.extend(uids.contains(&uid).then(|| (uid, SegmentId { log: log.clone(), seq })));
    }
    for inspected in directories.iter_mut().flatten().flatten() {
        inspected.live = inspected.contents.uids.iter().find_map(|uid| Some((*uid, live.get(uid)?.clone())));
    }
}

/// Rechecks the orphan against the current manifest.
fn check_orphan(state: &State, Inspected { claimed, contents, live, .. }: &Inspected) -> Result<(), OrphanError> {
    let name = || claimed.name.as_str().to_owned();
    if let Some(segment) = claimed.candidates.iter().find(|id| state.lists(id)) {
        return Err(OrphanError::Known { name: name(), segment: segment.clone() });
    }
    let identity = contents.evidence.header().filter(|_| !matches!(contents.evidence, Evidence::Spare(_)));
    if let Some(header) = identity.filter(|header| !claimed.candidates.contains(&header.segment)) {
        return Err(OrphanError::Foreign {
            name: name(),
            reason: format!("its file belongs to segment {}", header.segment),
        });
    }
    if let Some((uid, segment)) = live.clone() {
        return Err(OrphanError::LiveUid { name: name(), uid, segment });
    }
    let moving = |uid: &&Uid| state.released.get(uid).is_some_and(|record| !trash::is_held(record));
    match contents.uids.iter().find(moving).and_then(|uid| state.released.get(uid)) {
        Some(record) => Err(OrphanError::Known { name: name(), segment: record.segment.clone() }),
        None => Ok(()),
    }
}
