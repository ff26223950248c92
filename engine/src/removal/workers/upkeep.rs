//! The background work of a store: removal, and the CPU-bound rewriting and verifying of segments.

use super::compactor::Compactor;
use super::flush_gate::FlushGate;
use super::remover::{Alarm, Remover};
use super::services::StoreServices;
use super::settings::Settings;
use crate::error::ManifestError;
use crate::id::StoreId;
use crate::manifest::Edits;
use crate::outlined::boxed;
use futures_util::future::{join, join4};
use std::sync::Arc;
use strandline_disk::Disk;

/// Runs all background work on one disk until the store closes. The next open completes what is left.
///
/// # Errors
/// The manifest accepts no more edits.
pub async fn upkeep<D: Disk>(
    disk: D,
    (store, edits): (StoreId, Edits),
    services: Arc<StoreServices>,
    settings: Settings,
    alarm: Alarm,
) -> Result<(), ManifestError> {
    let gate = FlushGate::new(disk.clone(), services.scheduler.clone());
    let remover = Remover::new(disk.clone(), store, edits.clone(), services.clone(), settings, alarm);
    // The remover closes the inboxes of the others when it ends.
    join(compute_between_flushes(&gate, &disk, store, &edits, &services), gate.flushing(boxed(remover.run()))).await.1
}

/// Compacts, erases, scrubs and verifies uploads, while a [`Remover`] runs on another thread.
pub(crate) async fn compute<D: Disk>(disk: &D, store: StoreId, edits: &Edits, services: &Arc<StoreServices>) {
    let gate = FlushGate::new(disk.clone(), services.scheduler.clone());
    compute_between_flushes(&gate, disk, store, edits, services).await;
}

async fn compute_between_flushes<D: Disk>(
    gate: &FlushGate<D>,
    disk: &D,
    store: StoreId,
    edits: &Edits,
    services: &Arc<StoreServices>,
) {
    let [compactor, eraser] = [&services.compactions, &services.erasures].map(|inbox| {
        gate.computing(boxed(Compactor::new(disk.clone(), (store, edits.clone()), services.clone()).run(inbox)))
    });
    let scrubber = gate.computing(boxed(super::scrubber::run(disk.clone(), services.clone())));
    let upload_reader = gate.computing(boxed(super::upload_reader::run(disk.clone(), services.clone())));
    join4(compactor, eraser, scrubber, upload_reader).await;
}
