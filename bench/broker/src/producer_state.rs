//! Saves each partition's producer state in the node. At startup, it loads that and replays the later batches.

use crate::partition::{Partition, scan_idempotent_batches};
use crate::producers::SavedProducer;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};
use strandline::Offset;
use strandline_sweeper::node::{Drive, Node, NodeError};

const INTERVAL: Duration = Duration::from_secs(10);

/// How soon the state is saved if an eviction waits for that.
const POLL: Duration = Duration::from_millis(500);

/// The producers of a log, as of all batches before an offset.
#[derive(Serialize, Deserialize)]
struct Snapshot {
    until: u64,
    producers: Vec<SavedProducer>,
}

/// The `partitions` on `drive` whose `is_restored` flag has the given value.
fn partitions_on(drive: &Drive, partitions: &[Arc<Partition>], is_restored: bool) -> Vec<Arc<Partition>> {
    let is_wanted = |of: &&Arc<Partition>| of.is_restored.load(Acquire) == is_restored && drive.store().owns(&of.log);
    partitions.iter().filter(is_wanted).cloned().collect()
}

/// Restores the partitions that need it. Blocks.
pub(crate) fn restore(node: &Node, partitions: Vec<Arc<Partition>>) -> Result<(), NodeError> {
    node.on_each_drive(move |drive| restore_on(drive, &partitions_on(drive, &partitions, false))).into_iter().collect()
}

/// If a read fails in a way that takes the drive offline, the partition is left for a later call.
fn restore_on(drive: &Drive, partitions: &[Arc<Partition>]) -> Result<(), NodeError> {
    let mut saved = drive.partition_states()?;
    let mut bucket_works = true;
    for partition in partitions {
        let log = &partition.log;
        partition.sequencer().producers = Default::default();
        let snapshot = saved(log.id()).and_then(|row| serde_json::from_slice::<Snapshot>(&row).ok());
        // A snapshot that reaches past the log's end predates a restore from backup.
        let is_outdated = snapshot.as_ref().is_some_and(|snapshot| snapshot.until > log.latest().0);
        let snapshot = snapshot.filter(|_| !is_outdated);
        let from = snapshot.as_ref().map_or(log.earliest(), |snapshot| Offset(snapshot.until));
        let has_producers = snapshot.as_ref().is_some_and(|snapshot| !snapshot.producers.is_empty());
        snapshot
            .into_iter()
            .for_each(|snapshot| partition.sequencer().producers.load_snapshot(from, snapshot.producers));
        let replay = |batch, at, log_epoch| {
            log.eviction().hold_from(at);
            let producers = &mut partition.sequencer().producers;
            producers.log_epoch = log_epoch;
            producers.replay(batch, at);
        };
        // Only a full disk or another program evicts idempotent batches that no snapshot covers.
        let local = from.max(log.eviction().evicted_end());
        if has_producers && bucket_works && from < local {
            let Err(error) = scan_idempotent_batches(log, from, replay) else {
                partition.is_restored.store(true, Release);
                continue;
            };
            tracing::warn!(log = %log.id(), %error, "cannot read evicted batches; their retries may be stored twice");
            bucket_works = false;
        }
        if let Err(error) = scan_idempotent_batches(log, local, replay) {
            if drive.can_go_offline()
                && matches!(&error, strandline::ReadError::Disk { source, .. } if source.is_device_failure())
                || !log.is_available()
            {
                continue;
            }
            // A retry of an unread batch may be stored twice. That does not justify blocking all producers.
            tracing::warn!(log = %log.id(), %error, "cannot restore producer state; retries may be stored twice");
        }

        if is_outdated {
            partition.sequencer().producers.mark_unsaved();
            save_on(drive, std::slice::from_ref(partition));
        }
        partition.is_restored.store(true, Release);
    }
    Ok(())
}

/// Waits until the next save is due.
pub(crate) async fn due(node: &Node) {
    let started = Instant::now();
    tokio::time::sleep(if node.store().config().bucket().is_some() { POLL } else { INTERVAL }).await;
    while started.elapsed() < INTERVAL
        && !node.all_drives().iter().any(|drive| drive.store().tiers().take_awaits_hold())
    {
        tokio::time::sleep(POLL).await;
    }
}

/// Saves what has changed. Blocks.
pub(crate) fn save(node: &Node, partitions: Vec<Arc<Partition>>) {
    node.on_each_drive(move |drive| {
        save_on(drive, &partitions_on(drive, &partitions, true));
        Ok(())
    });
}

fn save_on(drive: &Drive, partitions: &[Arc<Partition>]) {
    let mut changed = Vec::new();
    for partition in partitions {
        if let Err(error) = partition.resolve_doubts() {
            tracing::warn!(log = %partition.log.id(), %error, "cannot check the log for batches of failed writes");
        }
        // Read the end before the state, so that a restart replays any batch that arrives in between.
        let end = partition.log.latest();
        changed.extend(
            partition
                .sequencer()
                .producers
                .changed_state(end)
                .map(|(until, producers)| (partition, Snapshot { until: until.0, producers })),
        );
    }
    if changed.is_empty() {
        return;
    }
    let rows = changed
        .iter()
        .map(|(partition, snapshot)| (partition.log.clone(), serde_json::to_vec(snapshot).expect("plain data")));
    match drive.save_partition_states(rows.collect()) {
        Ok(()) => changed
            .iter()
            .for_each(|(partition, snapshot)| partition.log.eviction().release_below(Offset(snapshot.until))),
        Err(error) => {
            tracing::warn!(%error, "cannot save producer state");
            changed.iter().for_each(|(partition, _)| partition.sequencer().producers.mark_unsaved());
        }
    }
}
