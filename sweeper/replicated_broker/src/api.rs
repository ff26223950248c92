//! Responds to clients.

use crate::protocol::{Commit, Partition, Records, Request};
use serde_bytes::ByteBuf;

use strandline_cluster::{Cluster, Error, ErrorKind, Response, Service, WriteId};
use strandline_embed::{AtomicWrite, Batch, Log, Record};

const READ_BYTES: usize = 1 << 20;
const READ_RECORDS_MAX: usize = 10_000;

pub(crate) struct Api;

impl Service for Api {
    type Request = Request;

    async fn respond(&self, cluster: &Cluster, request: Request) -> Result<Response, Error> {
        if let (Request::CreateTopic(..) | Request::SetLimits(..) | Request::DeleteTopic(_), Some(caller)) =
            (&request, cluster.caller())
        {
            caller.require_operator()?;
        }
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
    if is_local && !cluster.has_copy(topic) {
        return Err(Error::new(ErrorKind::Unavailable, "it has no copy"));
    }
    Ok(if is_local { log.local() } else { log })
}

async fn read(
    cluster: &Cluster,
    log: &Log,
    group: Option<String>,
    from: Option<u64>,
    count: usize,
) -> Result<Records, Error> {
    // The response has the log's end, and only a read that reaches that makes sure that it is current.
    log.read_async(log.offsets().end, 1, 1).await?;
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
