//! What is known of producers is kept in a compacted topic of the store, a record for each log. When the broker starts it takes that over, and reads the headers of the
//! batches that came behind it.

use super::{Kept, Numbered, Producers};
use crate::broker::Broker;
use crate::internal;
use crate::record::BatchHeader;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::batch::Record;
use strandline::{Log, LogId, Offset, ReadError};

/// The topic. Clients may read it, and not write to it or delete it.
pub(crate) const TOPIC: &str = "__producer_state";

/// How often what is new is kept: a start reads what came since.
const KEPT_EVERY: Duration = Duration::from_secs(10);

/// How soon it is saved if an eviction waits for that.
const POLL: Duration = Duration::from_millis(500);

/// How much is read at once, in bytes.
const READ_BYTES: usize = 1 << 20;

/// The producers of a log, of all batches before an offset.
#[derive(Serialize, Deserialize)]
struct Snapshot {
    until: u64,
    producers: Vec<Kept>,
}

/// Takes over what was kept in `log`, and reads what came since. It blocks.
///
/// # Errors
/// What the store answers.
pub(crate) fn restore(producers: &Producers, log: Option<&Log>, logs: &[Log]) -> Result<(), ReadError> {
    let mut rows: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    if let Some(log) = log {
        log.table().catch_up(&mut rows)?;
    }
    let mut has_bucket = true;
    for log in logs {
        let snapshot = rows.get(&key(log)).and_then(|row| serde_json::from_slice::<Snapshot>(row).ok());
        let has_producers = snapshot.as_ref().is_some_and(|snapshot| !snapshot.producers.is_empty());
        let from = match snapshot {
            // Of another log that had its name.
            Some(Snapshot { until, .. }) if until > log.latest().0 => log.earliest(),
            Some(Snapshot { until, producers: kept }) => {
                producers.take_over(log.id(), Offset(until), kept);
                Offset(until)
            }
            None => log.earliest(),
        };
        let learn = |batch, at| {
            log.eviction().hold_from(at);
            producers.learn(log.id(), batch, at);
        };
        // Only a full disk or another program evicts numbered batches that no snapshot covers.
        let local = from.max(log.eviction().evicted_end());
        if has_producers && has_bucket && from < local {
            let Err(error) = each_numbered(log, from, learn) else { continue };
            tracing::warn!(log = %log.id(), %error, "cannot read evicted batches; their retries may be stored twice");
            has_bucket = false;
        }
        if let Err(error) = each_numbered(log, local, learn) {
            // A batch that comes again from there may be stored twice; nobody is kept from producing for that.
            tracing::warn!(log = %log.id(), %error, "cannot restore producer state; retries may be stored twice");
        }
    }
    Ok(())
}

/// Looks into a log for the batches whose write had failed, if there are any. It blocks.
///
/// # Errors
/// What the store answers.
pub(crate) fn look(producers: &Producers, log: &Log) -> Result<(), ReadError> {
    let Some(from) = producers.doubts_begin(log.id()) else { return Ok(()) };
    let end = each_numbered(log, from, |batch, at| producers.find(log.id(), batch, at))?;
    producers.looked_up_to(log.id(), end);
    Ok(())
}

/// Reads the headers of all numbered batches from an offset on, and says how far it came.
fn each_numbered(log: &Log, from: Offset, take: impl Fn(Numbered, Offset)) -> Result<Offset, ReadError> {
    let (mut from, end) = (from.max(log.earliest()), log.latest());
    while from < end {
        let read = match log.read(from, READ_BYTES).wait() {
            Err(ReadError::Corrupt { to, .. }) => {
                from = to;
                continue;
            }
            read => read?,
        };
        for stored in read.batches.iter().filter(|stored| stored.is_foreign()) {
            let Ok(header) = BatchHeader::read(stored.payload()) else { continue };
            if header.producer >= 0 {
                let BatchHeader { producer, epoch, sequence, last, .. } = header;
                // As many as were sent, whatever compaction has left of them.
                let records = last.saturating_add(1);
                take(Numbered { producer, epoch, sequence, records }, stored.first());
            }
        }
        if read.next <= from {
            break;
        }
        from = read.next;
    }
    Ok(from)
}

fn key(log: &Log) -> Vec<u8> {
    format!("{} {}", log.id().topic, log.id().range.get()).into_bytes()
}

/// Keeps what is new, now and then, until it is dropped.
pub(crate) async fn keep_on(broker: &Arc<Broker>) {
    loop {
        let started = tokio::time::Instant::now();
        tokio::time::sleep(if broker.store.config().bucket().is_some() { POLL } else { KEPT_EVERY }).await;
        while started.elapsed() < KEPT_EVERY && !broker.store.tiers().take_awaits_hold() {
            tokio::time::sleep(POLL).await;
        }
        broker.aside_alone(keep).await;
    }
}

/// Keeps what is new. It blocks.
pub(crate) fn keep(broker: &Broker) {
    let topics = broker.topics.all().into_iter().filter(|(name, _)| !internal::is_internal(name));
    let logs: BTreeMap<LogId, Log> =
        topics.flat_map(|(_, of)| of.values().map(|log| (log.id().clone(), log.clone())).collect::<Vec<_>>()).collect();
    broker.producers.retain(|id| logs.contains_key(id));
    for (id, log) in logs {
        if let Err(error) = look(&broker.producers, &log) {
            tracing::warn!(log = %id, %error, "cannot check the log for batches of failed writes");
        }
        // Before the producers are looked at: what comes later is read again.
        let end = log.latest();
        let Some((until, producers)) = broker.producers.to_keep(&id, end) else { continue };
        let snapshot = Snapshot { until: until.0, producers };
        if let Err(error) = append(broker, &key(&log), Some(&snapshot)) {
            broker.producers.not_kept(&id);
            tracing::warn!(log = %id, error, "cannot save producer state");
        } else {
            log.eviction().release_below(until);
        }
    }
}

/// Forgets the producers of a log that was deleted: another one of its name begins anew. It blocks.
pub(crate) fn forget(broker: &Broker, log: &Log) {
    broker.producers.forget(log.id());
    if broker.topics.partition(TOPIC, 0).is_some()
        && let Err(error) = append(broker, &key(log), None)
    {
        tracing::warn!(log = %log.id(), error, "cannot delete the producer state of a deleted log");
    }
}

fn append(broker: &Broker, key: &[u8], snapshot: Option<&Snapshot>) -> Result<(), String> {
    let log = internal::log(broker, TOPIC)?;
    let value = snapshot.map(serde_json::to_vec).transpose().map_err(|error| error.to_string())?;
    let mut batch = log.batch();
    let record = Record { key: Some(key), value: value.as_deref(), ..Record::default() };
    batch.push(&record).map_err(|error| error.to_string())?;
    let batch = batch.build().map_err(|error| error.to_string())?;
    log.append_blocking(batch).map(drop).map_err(|error| error.to_string())
}
