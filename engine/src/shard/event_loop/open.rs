//! Builds a shard from its share of the store's logs.

use super::Shard;
use super::idle::IdlePolicy;
use crate::config::CheckedConfig;
use crate::error::OpenError;
use crate::id::{LogId, StoreId, StoreIncarnation};
use crate::manifest::state::LogRecord;
use crate::manifest::{Edits, Manifest};
use crate::scheduler::window::WriteWindow;
use crate::segment::cache::BlockCache;
use crate::segment::index;
use crate::shard::catalog::Catalog;
use crate::shard::context::common::CommonState;
use crate::shard::context::descriptors::Descriptors;
use crate::shard::context::read_limits::ReadLimits;
use crate::shard::context::{Context, Env};
use crate::shard::control::Control;
use crate::shard::control::clamp_replicas;
use crate::shard::core::Core;
use crate::shard::failures::Failures;
use crate::shard::file_cache::FileCache;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::Queue;
use crate::shard::reader::ShardReader;
use crate::shard::recovery::log::{Recovered, Recovery};
use crate::shard::recovery::report::OpenReport;
use crate::shard::recovery::store::{Opened, elapsed, open_manifest, recover_all, with_manifest_commits};
use crate::shard::segments::Segments;
use crate::shard::writer::Writer;
use std::sync::Arc;
use strandline_disk::Disk;

/// Recovering this many logs leaves tens of MiB of free heap.
const TRIM_FROM_LOGS: usize = 8_192;

/// One shard's part of an opening store.
#[derive(Debug)]
pub struct Share<D> {
    pub store: StoreId,
    pub store_incarnation: StoreIncarnation,
    pub edits: Edits,
    /// Present only for the shard that owns the manifest and commits the others' edits.
    pub manifest: Option<Manifest<D>>,
    pub common: Arc<CommonState>,
    pub logs: Vec<(LogId, Arc<LogRecord>)>,
}

/// Opens a single-shard store. Released files wait for a `Remover`.
///
/// # Errors
/// [`OpenError`]. Corrupt segments are reported instead of failing the open.
pub async fn open<D: Disk>(
    disk: D,
    config: CheckedConfig,
    queue: Arc<Queue>,
) -> Result<(Shard<D>, OpenReport), OpenError> {
    let Opened { manifest, store, store_incarnation, logs, released, common, mut report } =
        open_manifest(&disk, &config).await?;
    let share = Share { store, store_incarnation, edits: manifest.edits(), manifest: Some(manifest), common, logs };
    let (shard, part) = open_logs(disk, config, queue, share).await?;
    shard.core.cx.common.give(released);
    report.took += part.took;
    report.absorb(part);
    Ok((shard, report))
}

/// Recovers the logs of one shard.
///
/// # Errors
/// [`OpenError`] if the manifest cannot record what recovery found.
pub async fn open_logs<D: Disk>(
    disk: D,
    config: CheckedConfig,
    queue: Arc<Queue>,
    share: Share<D>,
) -> Result<(Shard<D>, OpenReport), OpenError> {
    let started_ns = disk.now().boot_ns;
    let Share { store, store_incarnation, edits, mut manifest, common, logs: records } = share;
    if let Some(manifest) = &manifest {
        // Reserves the names of files awaiting removal, before any shard creates a file.
        let released = manifest.state().released.iter().filter(|(uid, _)| !common.held.has(**uid));
        common.services.pending.note(released.map(|(uid, record)| (*uid, record)));
    }
    let entries_max = index::entries_max(records.len());
    let recovery = Recovery { disk: &disk, config: &config, store_incarnation, store, common: &common, entries_max };
    let recovered = with_manifest_commits(manifest.as_mut(), recover_all(&recovery, &edits, records)).await?;
    common.add_recovered_logs(recovered.len());
    let mut report = OpenReport { took: elapsed(&disk, started_ns), ..OpenReport::default() };
    let cx = context(disk, config, queue, (store, store_incarnation, edits, common), entries_max);
    let reader = ShardReader::default();
    let mut writer = Writer::new(&cx.config, cx.disk.block_bytes());
    let mut segments = Segments::default();
    let mut core = Core { logs: LogTable::new(), failures: Failures::default(), files: FileCache::default(), cx };
    let mut to_seal = Vec::new();
    let mut findings = Vec::new();
    let logs = recovered.into_iter().map(|Recovered { log, unsealed, report, .. }| {
        findings.push((unsealed, report));
        log
    });
    for (number, (unsealed, part)) in core.logs.take_over(&core.cx.queue, logs).into_iter().zip(findings) {
        let log = &core.logs[number];
        core.cx.queue.faults.set_health(&log.shared, &log.health);
        segments.adopt(&mut core, number);
        to_seal.extend(unsealed.into_iter().map(|seq| (number, seq)));
        report.absorb(part);
    }
    segments.note_scanned(report.scanned_bytes);
    release_recovery_memory(&core);
    let clamped = clamp_replicas(&mut core);
    if !clamped.is_empty()
        && let Err(error) = with_manifest_commits(manifest.as_mut(), core.cx.edits.submit(clamped)).await
    {
        tracing::warn!(?error, "cannot save the leader epochs and high watermarks of damaged logs");
    }
    with_manifest_commits(manifest.as_mut(), writer.start_journal(&mut core)).await;
    to_seal.into_iter().for_each(|(number, seq)| segments.seal(&mut core, number, seq));
    let (catalog, control, idle) = (manifest.map(Catalog::new), Control::default(), IdlePolicy::default());
    Ok((
        Shard {
            catalog,
            control,
            writer,
            segments,
            reader,
            core,
            idle,
            gathering: Default::default(),
            commands: Default::default(),
            deferred: Default::default(),
            has_reservations: false,
            closer: None,
            watermark_round: None,
            inventories: Default::default(),
        },
        report,
    ))
}

fn release_recovery_memory<D: Disk>(core: &Core<D>) {
    core.cx.common.replayed().durable_ends.shrink_to_fit();
    core.cx.common.replayed().indexes.shrink_to_fit();
    core.cx.common.replayed().synced.shrink_to_fit();
    if core.logs.len() >= TRIM_FROM_LOGS {
        strandline_disk::heap::trim();
    }
}

fn context<D: Disk>(
    disk: D,
    config: CheckedConfig,
    queue: Arc<Queue>,
    (store, store_incarnation, edits, common): (StoreId, StoreIncarnation, Edits, Arc<CommonState>),
    entries_max: usize,
) -> Context<D> {
    if crate::config::sabotaged!(config, IgnoreMovedBlocks) {
        disk.handles().ignore_moves();
    }
    let descriptors = Descriptors::new(disk.handles(), config.descriptors_of_a_shard());
    let (flushes, index_entries_max) = (common.flushes.join_as_shard(), entries_max.into());
    let cache = BlockCache::new(config.block_cache_bytes() / config.shards, common.services.scheduler.clone());
    let read_limits = ReadLimits::new(descriptors.budget());
    Context::new(Env {
        disk,
        config,
        queue,
        store,
        store_incarnation,
        edits,
        common,
        descriptors,
        flushes,
        read_limits,
        window: WriteWindow::new(),
        urgent_window: WriteWindow::new(),
        checkpoint: Default::default(),
        shared_flush: Default::default(),
        offload: Default::default(),
        cache,
        index_entries_max,
    })
}
