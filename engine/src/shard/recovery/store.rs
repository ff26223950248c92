//! Reads the manifest and the store's directory, and recovers a shard's logs concurrently.

use super::log::{Recovered, Recovery};
use super::report::OpenReport;
use crate::claimant::Claimant;
use crate::config::{CheckedConfig, sabotaged};
use crate::error::OpenError;
use crate::format::manifest::Edit;
use crate::id::{LogId, SegmentId, StoreId, StoreIncarnation, Uid};
use crate::journal::replay::{Replayed, replay};
use crate::journal::{file, roster};
use crate::manifest::state::{self, LogRecord};
use crate::manifest::{Edits, Manifest, ManifestError};
use crate::outlined::{self, boxed};
use crate::removal::pool::recycle;
use crate::removal::pool::spares::Spares;
use crate::removal::reclaim::evidence;
use crate::removal::reclaim::evidence::Evidence;
use crate::removal::reclaim::release;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::reclaim::trash;
use crate::removal::space::pressure::{Stage, WatermarkConfig};
use crate::removal::space::reserve;
use crate::removal::workers::recover_merges;
use crate::removal::workers::services::StoreServices;
use crate::segment::checkpoint::{self, Saved};
use crate::segment::index;
use crate::segment::remote::RemoteCache;
use crate::shard::context::clock::StoreClock;
use crate::shard::context::common::CommonState;
use crate::shard::context::flushes::Flushes;
use crate::shard::context::reopen_state::ReopenState;
use crate::{layout, manifest};
use futures_util::stream;
use futures_util::stream::{StreamExt, TryStreamExt};
use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use strandline_disk::host::open_files;
use strandline_disk::{Access, Disk, DiskError, EntryKind, Name, transfer};

/// Logs recovered concurrently per shard, to overlap I/O with verification.
const RECOVERED_AT_ONCE: usize = 16;

/// Descriptors per recovery: the directory and file of a segment and of its successor, a torn-tail file, and a segment
/// awaiting its seal.
const DESCRIPTORS_OF_A_RECOVERY: usize = 6;

/// A store whose manifest is loaded and whose new incarnation is durable.
#[derive(Debug)]
pub struct Opened<D> {
    pub manifest: Manifest<D>,
    pub store: StoreId,
    pub store_incarnation: StoreIncarnation,
    /// Its logs, in the order of their ids.
    pub logs: Vec<(LogId, Arc<LogRecord>)>,
    /// Released files that can be removed now.
    pub released: Vec<FileRelease>,
    pub common: Arc<CommonState>,
    pub report: OpenReport,
}

/// Loads the manifest, migrates it if it has an earlier format, and durably starts a new incarnation.
///
/// # Errors
/// [`OpenError`].
pub async fn open_manifest<D: Disk>(disk: &D, config: &CheckedConfig) -> Result<Opened<D>, OpenError> {
    reopen_manifest(disk, config, &ReopenState::new(config)).await
}

/// Like [`open_manifest`], for a store that may have been open in this process.
///
/// # Errors
/// [`OpenError`].
pub(crate) async fn reopen_manifest<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    reopen_state: &ReopenState,
) -> Result<Opened<D>, OpenError> {
    assert!(!sabotaged!(config, PanicOnOpen), "a deliberate panic");
    match try_open_manifest(disk, config, reopen_state).await {
        // Even an overwrite needs space if the file system copies on write.
        Err(OpenError::Disk(error)) if error.is_full() && reserve::release(disk).await == Ok(true) => {
            tracing::warn!(%error, "opening ran out of disk space; released the reserve");
            try_open_manifest(disk, config, reopen_state).await
        }
        opened => opened,
    }
}

async fn try_open_manifest<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    reopen_state: &ReopenState,
) -> Result<Opened<D>, OpenError> {
    // Anchor the clock first, since loading may take long.
    let opened_at = disk.now();
    let started_ns = opened_at.boot_ns;
    let masters = super::keys::masters(config, &reopen_state.keyring)?;
    let store = manifest::identity::identify_as(disk, config, &reopen_state.id).await?;
    let key_files = super::keys::load(disk, masters, &reopen_state.keyring).await?;
    let name = Name::new(layout::MANIFEST_DIRECTORY).expect("a plain name");
    let directory = transfer::open_directory(disk, &disk.root(), &name).await?;
    let loaded = manifest::load::load(disk, &directory, store).await?;
    let mut manifest = loaded.manifest;
    reopen_state.clock.adopt(&StoreClock::open(opened_at, manifest.state()));
    let store_incarnation = StoreIncarnation(manifest.state().store_incarnation.0 + 1);
    let (mut strays, known) = strays(disk, &manifest)?;
    if known == 0 && !config.adopt_unknown {
        refuse_unknown_data(disk, config, store, &strays).await?;
    }
    refuse_journal_loss(disk, config, store, manifest.state()).await?;
    let pooled = recycle::find(disk, store).await?;
    strays.extend(pooled.foreign);
    let degraded = !loaded.damage.is_empty();
    let trash = trash::find(disk, manifest.state(), degraded).await?;
    strays.extend(trash.foreign);
    let spares = Spares::new(config.spare_bytes_max, config.spare_max_age(), pooled.spares, disk.now().boot_ns)
        .with_half_removed(pooled.half_removed);
    manifest.set_scheduler(reopen_state.scheduler.clone());
    manifest.publish_to(reopen_state.policies.clone());
    let mut common = CommonState::new(spares, reopen_state).with_trash(trash.held, degraded);
    common.flushes = Flushes::new(config.shards);
    let url = manifest.state().remote.claim.as_ref().map_or("", |claim| &claim.url);
    common.remote = Arc::new(RemoteCache::new(config.bucket().cloned(), url));
    let common = Arc::new(common.with_scrub(manifest.state().scrub.clone()));
    measure_free_space(disk, config, &common);
    manifest.leave_free(Claimant::Producer.least_left(common.services.gauge.read().marks.hard));

    // Durable before any write, so that no two incarnations share a number, and every write has the current format.
    let gone = trash.gone.into_iter().chain(replaced_files(manifest.state())).map(|uid| Edit::Gone { uid });
    let migration = manifest.state().migration();
    let migrated_from = migration.is_some().then(|| manifest.state().format());
    let durable = manifest
        .edits()
        .submit([Edit::Opened { store_incarnation }].into_iter().chain(migration).chain(gone).collect());
    with_manifest_commits(Some(&mut manifest), durable).await.map_err(refused)?;
    // After the commit above, so that what decides which entries apply is durable.
    let mut replayed = replay_and_unlist(disk, config, store, &mut manifest).await?;
    replayed
        .warnings
        .extend(super::keys::recover(disk, (&reopen_state.keyring, key_files), (store, manifest.state())).await?);
    replayed.indexes = load_indexes(disk, config, manifest.state()).await;
    let released = removable(disk, config, &common, manifest.state());
    let logs = manifest.state().logs.iter().map(|(id, record)| (id.clone(), record.clone())).collect();
    let took = elapsed(disk, started_ns);
    let warnings = loaded
        .damage
        .into_iter()
        .chain(trash.warnings)
        .chain(replayed.warnings.drain(..))
        .chain(super::unapplied::warnings(disk, config, &manifest))
        .collect();
    let damaged = std::mem::take(&mut replayed.damage);
    let report = OpenReport { warnings, strays, took, damaged, migrated_from, ..OpenReport::default() };
    common.services.retained.set(std::mem::take(&mut replayed.kept), replayed.failed.keys().copied(), manifest.state());
    *common.replayed() = replayed;
    Ok(Opened { manifest, store, store_incarnation, logs, released, common, report })
}

async fn refuse_journal_loss<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    store: StoreId,
    state: &state::State,
) -> Result<(), OpenError> {
    if !config.accepts_journal_loss
        && let Some(what) = roster::find_loss(disk, store, state).await?
    {
        return Err(OpenError::JournalLost { root: config.root.clone(), what });
    }
    Ok(())
}

/// Replays the journals. The shards list those again that they reuse.
async fn replay_and_unlist<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    store: StoreId,
    manifest: &mut Manifest<D>,
) -> Result<Replayed, OpenError> {
    let mut replayed =
        replay(disk, config, store, manifest.state()).await.map_err(|source| open_error(disk, config, source))?;
    let unlisted = manifest.edits().submit(roster::unlist_all(manifest.state()));
    with_manifest_commits(Some(manifest), unlisted).await.map_err(refused)?;
    for name in std::mem::take(&mut replayed.unused) {
        file::remove(disk, &name).await;
    }
    Ok(replayed)
}

/// The released files whose names have since been reused by files in the manifest.
fn replaced_files(state: &state::State) -> impl Iterator<Item = Uid> {
    let in_place = state.released.iter().filter(|(_, record)| !trash::is_held(record));
    in_place.filter(|(_, record)| release::is_name_reused(state, record)).map(|(uid, _)| *uid)
}

/// The released files that can be removed now.
fn removable<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    common: &CommonState,
    state: &state::State,
) -> Vec<FileRelease> {
    let mut released = release::due(state, disk.now().wall_ms);
    // Only a sweep, which checks the clock, deletes quarantined orphans.
    released.retain(|file| !trash::is_held(&file.record));
    if let Some(host) = &config.host {
        recover_merges::recover_merges(host, &common.services, state, &mut released);
    }
    released
}

async fn load_indexes<D: Disk>(disk: &D, config: &CheckedConfig, state: &state::State) -> HashMap<Uid, Saved> {
    let live = state.logs.values().flat_map(|log| {
        let live = log.segments.iter().filter(|(_, record)| matches!(record.stage, state::Stage::Live(_)));
        live.map(|(_, record)| (record.uid, log.epoch))
    });
    checkpoint::load(disk, &live.collect(), index::entries_max(state.logs.len() / config.shards)).await
}

/// Runs before any request, so that a full disk rejects even the first append.
fn measure_free_space<D: Disk>(disk: &D, config: &CheckedConfig, common: &CommonState) {
    let wanted = WatermarkConfig::of(config);
    if wanted.is_off() {
        return;
    }
    let StoreServices { gauge, spares, .. } = &*common.services;
    match disk.space() {
        Ok(space) => {
            let found = gauge.read().after(space, wanted.marks(space.total), false);
            spares.set_open(found.stage == Stage::Calm);
            gauge.publish(found);
        }
        Err(error) => tracing::warn!(%error, "cannot measure free space yet"),
    }
}

pub(crate) fn elapsed<D: Disk>(disk: &D, started_ns: u64) -> Duration {
    Duration::from_nanos(disk.now().boot_ns.saturating_sub(started_ns))
}

/// Recovers logs concurrently. Returns them in input order once their edits are durable.
pub(crate) async fn recover_all<D: Disk>(
    recovery: &Recovery<'_, D>,
    edits: &Edits,
    logs: Vec<(LogId, Arc<LogRecord>)>,
) -> Result<Vec<Recovered>, OpenError> {
    let most = recovery.config.descriptors_of_a_shard() / 2 / DESCRIPTORS_OF_A_RECOVERY;
    let at_once = RECOVERED_AT_ONCE.min(most).max(1);
    // Drop each manifest record after its recovery, to limit peak memory with many logs.
    let recoveries = logs.into_iter().enumerate().map(|(order, (id, record))| async move {
        let mut recovered = recovery
            .recover(&id, &record)
            .await
            .map_err(|source| open_error(recovery.disk, recovery.config, source))?;
        // Submit per log: only one log's edits must be atomic, and all together may not fit a frame.
        let group = std::mem::take(&mut recovered.edits);
        let durable = (!group.is_empty()).then(|| edits.submit(group));
        Ok::<_, OpenError>((order, recovered, durable))
    });
    let mut recovered: Vec<_> = stream::iter(recoveries).map(boxed).buffer_unordered(at_once).try_collect().await?;
    outlined::sort_by_key(&mut recovered, |(order, ..)| *order);
    let mut done = Vec::with_capacity(recovered.len());
    for (_, mut log, durable) in recovered {
        // Adoptions and fences must be durable before the first append.
        if let Some(durable) = durable {
            durable.await.map_err(refused)?;
        }
        recovery.common.give(std::mem::take(&mut log.released));
        done.push(log);
    }
    Ok(done)
}

/// Runs `work` while committing manifest edits, if this shard owns the manifest.
pub(crate) async fn with_manifest_commits<D: Disk, F: Future>(
    mut manifest: Option<&mut Manifest<D>>,
    work: F,
) -> F::Output {
    let (mut work, mut output, mut commit) = (boxed(work), None, None);
    std::future::poll_fn(|context| {
        loop {
            if output.is_none()
                && let Poll::Ready(done) = work.as_mut().poll(context)
            {
                output = Some(done);
            }
            let Some(manifest) = manifest.as_deref_mut() else { break };
            if output.is_none() && commit.is_none() && manifest.is_busy() {
                match manifest.stage() {
                    Some(started) => commit = Some(boxed(started)),
                    None => continue, // All queued edits were rejected, which woke their waiters.
                }
            }
            // Finish a started commit, since other shards may be waiting for it.
            let Some(started) = commit.as_mut() else { break };
            let Poll::Ready(ended) = started.as_mut().poll(context) else { return Poll::Pending };
            commit = None;
            manifest.settle(ended);
        }
        output.take().map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

fn open_error<D: Disk>(disk: &D, config: &CheckedConfig, source: DiskError) -> OpenError {
    if !source.is_out_of_descriptors() {
        return source.into();
    }
    OpenError::TooManyOpen {
        held: disk.handles().open(),
        budget: config.descriptors_of_a_shard(),
        limit: open_files(),
        source,
    }
}

fn refused(error: ManifestError) -> OpenError {
    match error {
        ManifestError::Disk(source) | ManifestError::ReadOnly(source) => OpenError::Disk(source),
        ManifestError::Full { needed, room } => OpenError::ManifestFull { needed, room },
        ManifestError::Gone => OpenError::ShardGone(error.to_string()),
    }
}

/// The directories that the manifest does not list, and the count of those it does.
fn strays<D: Disk>(disk: &D, manifest: &Manifest<D>) -> Result<(Vec<String>, usize), OpenError> {
    let state = manifest.state();
    let released: HashSet<&SegmentId> = state.released.values().map(|released| &released.segment).collect();
    let is_known =
        |name: &String| layout::candidate_ids(name).iter().any(|id| state.lists(id) || released.contains(id));
    let entries = disk.list(&disk.root())?;
    let directories = entries.into_iter().filter(|entry| entry.kind == EntryKind::Directory);
    let names = directories.map(|entry| entry.name.to_string_lossy().into_owned());
    let names = names.filter(|name| !layout::is_reserved(name));
    let mut count = 0;
    let strays: Vec<String> = names.inspect(|_| count += 1).filter(|name| !is_known(name)).collect();
    let known = count - strays.len();
    Ok((strays, known))
}

/// Fails if any directory holds data. Called when the manifest lists none of them.
async fn refuse_unknown_data<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    store: StoreId,
    strays: &[String],
) -> Result<(), OpenError> {
    for directory in strays.iter().filter(|name| !layout::candidate_ids(name.as_str()).is_empty()) {
        let name = Name::new(directory).expect("what reads as a segment is a plain name");
        let opened = match transfer::open_directory(disk, &disk.root(), &name).await {
            Ok(opened) => opened,
            // A skipped directory could hold data.
            Err(error) if error.is_out_of_descriptors() => return Err(error.into()),
            Err(_) => continue, // An unreadable directory is just a stray.
        };
        if let Evidence::Live { header, .. } = evidence::read(disk, &opened, Access::Auto).await?.evidence {
            let (root, directory) = (config.root.clone(), directory.clone());
            return Err(OpenError::UnknownData { root, directory, of: header.store, store });
        }
    }
    Ok(())
}
