//! The background work of a store: removal, and the CPU-bound rewriting and verifying of segments.

use super::compactor::Compactor;
use super::exchange::StoreServices;
use super::flush_gate::FlushGate;
use super::remover::{Alarm, Remover};
use super::settings::Settings;
use crate::error::ManifestError;
use crate::id::StoreId;
use crate::manifest::Edits;
use futures_util::future::{join, join4};
use std::sync::Arc;
use strandline_disk::Disk;

/// Runs all background work on one disk until the store closes. The next open completes what is left.
///
/// # Errors
/// The manifest takes no more edits.
pub async fn upkeep<D: Disk>(
    disk: D,
    (store, edits): (StoreId, Edits),
    exchange: Arc<StoreServices>,
    settings: Settings,
    alarm: Alarm,
) -> Result<(), ManifestError> {
    let gate = FlushGate::new(disk.clone(), exchange.scheduler.clone());
    let remover = Remover::new(disk.clone(), store, edits.clone(), exchange.clone(), settings, alarm);
    // The remover closes the inboxes of the others when it ends.
    join(compute_behind(&gate, &disk, store, &edits, &exchange), gate.flushing(remover.run())).await.1
}

/// Compacts, erases, scrubs and verifies uploads, while a [`Remover`] runs on another thread.
pub(crate) async fn compute<D: Disk>(disk: &D, store: StoreId, edits: &Edits, exchange: &Arc<StoreServices>) {
    compute_behind(&FlushGate::new(disk.clone(), exchange.scheduler.clone()), disk, store, edits, exchange).await;
}

async fn compute_behind<D: Disk>(
    gate: &FlushGate<D>,
    disk: &D,
    store: StoreId,
    edits: &Edits,
    exchange: &Arc<StoreServices>,
) {
    let [compactor, eraser] = [&exchange.compactions, &exchange.erasures]
        .map(|inbox| gate.computing(Compactor::new(disk.clone(), (store, edits.clone()), exchange.clone()).run(inbox)));
    let scrubber = gate.computing(super::scrubber::run(disk.clone(), exchange.clone()));
    let exporter = gate.computing(super::exporter::run(disk.clone(), exchange.clone()));
    join4(compactor, eraser, scrubber, exporter).await;
}
