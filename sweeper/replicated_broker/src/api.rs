//! Responds to clients.

use crate::protocol::{Commit, Partition, Records, Request};
use serde_bytes::ByteBuf;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_cluster::{Cluster, Error, ErrorKind, Response, Service, WriteId};
use strandline_embed::{AtomicWrite, Batch, Log, Record};

/// Longer than an eviction takes, so that a read outlasts the failure of a replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 1 << 20;
const READ_RECORDS_MAX: usize = 10_000;

pub(crate) struct Api;

impl Service for Api {
    type Request = Request;

    async fn respond(&self, cluster: &Cluster, request: Request) -> Result<Response, Error> {
        match request {
            Request::CreateTopic(name, spec) => Response::new(cluster.create_topic(&name, &spec.into()).await?),
            Request::SetLimits(name, limits) => Response::new(cluster.set_limits(&name, limits).await?),
            Request::DeleteTopic(name) => Response::new(cluster.delete_topic(&name).await?),
            Request::Write { appends, commit, id } => Response::new(write(cluster, appends, commit, id).await?),
            Request::Read { partition, group, from, count, is_local } => {
                let log = readable(cluster, &partition, is_local).await?;
                Response::new(read(cluster, &log, group, from, count).await?)
            }
            Request::Status => Response::new(cluster.assignments()?),
        }
    }
}

async fn write(
    cluster: &Cluster,
    appends: Vec<(Partition, Vec<ByteBuf>)>,
    commit: Option<Commit>,
    id: WriteId,
) -> Result<Vec<u64>, Error> {
    let mut batches = Vec::new();
    for (Partition(topic, partition), values) in &appends {
        let log = cluster.log(topic, *partition).await?;
        batches.push((log.clone(), batch_of(&log, values)?));
    }
    let Some(Commit { group, partition: Partition(topic, partition), expected, next }) = &commit else {
        return cluster.append_once(id, batches).await;
    };
    let source = cluster.log(topic, *partition).await?;
    // A mistyped group would hold the queue's records for ever.
    if cluster.topic(topic).is_some_and(|own| !own.groups.is_empty() && !own.groups.contains(group)) {
        return Err(Error::new(ErrorKind::Invalid, format!("{group:?} is not a group of queue {topic}")));
    }
    let topics = appends.iter().map(|(Partition(topic, _), _)| topic).chain([topic]);
    if BTreeSet::from_iter(topics.filter_map(|topic| cluster.topic(topic)?.placement)).len() > 1 {
        return Err(Error::new(ErrorKind::Invalid, "the topics of one write must be in one placement group"));
    }
    let mut write = AtomicWrite::default();
    // The expected offset keeps a repeated write from being stored twice.
    write.expect_committed(group, &source, *expected).commit(group, &source, *next);
    for (log, batch) in batches {
        write.append(&log, batch);
    }
    Ok(cluster.store().write_async(write).await?.into_iter().map(|offsets| offsets.start).collect())
}

fn batch_of(log: &Log, values: &[ByteBuf]) -> Result<Batch, Error> {
    if values.is_empty() {
        return Err(Error::new(ErrorKind::Invalid, "an append needs at least one record"));
    }
    let mut batch = log.batch();
    for value in values {
        batch.push(&Record::new(&value[..]))?;
    }
    Ok(batch)
}

async fn readable(cluster: &Cluster, Partition(topic, partition): &Partition, is_local: bool) -> Result<Log, Error> {
    let log = cluster.log(topic, *partition).await?;
    if is_local {
        return cluster
            .has_copy(topic)
            .then_some(log)
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "it has no copy"));
    }
    // This fails unless the member still leads, and makes every acknowledged write readable.
    log.append_replicated_async(log.batch(), REPLICA_TIMEOUT).await?;
    Ok(log)
}

async fn read(
    cluster: &Cluster,
    log: &Log,
    group: Option<String>,
    from: Option<u64>,
    count: usize,
) -> Result<Records, Error> {
    let committed = match group {
        Some(group) => cluster.store().committed_async(&group, log).await?,
        None => None,
    };
    let readable = log.offsets();
    let from = from.unwrap_or(committed.unwrap_or(0).clamp(readable.start, readable.end));
    let entries = log.read_async(from, count.min(READ_RECORDS_MAX), READ_BYTES).await?;
    let values = entries.iter().map(|entry| (entry.offset(), ByteBuf::from(entry.value().unwrap_or_default())));
    Ok(Records { committed, end: log.offsets().end, values: values.collect() })
}
