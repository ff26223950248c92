//! Upkeep: what is done beside the shards, on a disk and a thread of its own: files are removed, and sealed segments written anew.

use super::compactor::Compactor;
use super::exchange::Exchange;
use super::flush_gate::FlushGate;
use super::remover::{Alarm, Remover};
use super::settings::Settings;
use crate::error::ManifestError;
use crate::id::StoreId;
use crate::manifest::Edits;
use futures_util::future::join;
use std::sync::Arc;
use strandline_disk::Disk;

/// Goes on until the store is closed. What is left then is done after the next open.
///
/// # Errors
/// The manifest takes no more edits: nothing can be forgotten any more.
pub async fn upkeep<D: Disk>(
    disk: D,
    (store, edits): (StoreId, Edits),
    exchange: Arc<Exchange>,
    settings: Settings,
    alarm: Alarm,
) -> Result<(), ManifestError> {
    let gate = FlushGate::new(disk.clone(), exchange.scheduler.clone());
    let [compactor, eraser] = [&exchange.compactions, &exchange.erasures]
        .map(|inbox| gate.computing(Compactor::new(disk.clone(), (store, edits.clone()), exchange.clone()).run(inbox)));
    let reads = join(
        gate.computing(super::scrubber::run(disk.clone(), exchange.clone())),
        gate.computing(super::exporter::run(disk.clone(), exchange.clone())),
    );

    let remover = Remover::new(disk, store, edits, exchange.clone(), settings, alarm);
    // The one ends what the other waits for.
    join(join(join(compactor, eraser), reads), gate.flushing(remover.run())).await.1
}
