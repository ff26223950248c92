//! Responds to clients.

use crate::member::Member;
use crate::metadata::{Command, Topic};
use crate::network::CALL_TIMEOUT;
use crate::protocol::{ClientRequest, Commit, Failure, Partition, Records, Status, reply};
use serde_bytes::ByteBuf;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_embed::{AtomicWrite, Log, Record, Role};

/// Longer than an eviction takes, so that a write outlasts the failure of a replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 1 << 20;
const READ_RECORDS_MAX: usize = 10_000;

pub async fn respond(member: &Member, request: ClientRequest) -> Result<Vec<u8>, Failure> {
    let command = match request {
        ClientRequest::CreateTopic(name, spec) => Command::CreateTopic(name, spec),
        ClientRequest::SetLimits(name, limits) => Command::SetLimits(name, limits),
        ClientRequest::DeleteTopic(name) => Command::DeleteTopic(name),
        ClientRequest::Write { appends, commit } => return reply(write(member, appends, commit).await?),
        ClientRequest::Read { partition, group, from, count, is_local } => {
            let (_, log) = find(member, &partition).await?;
            if !is_local {
                check_leader(&log)?;
                // This shows that the member still leads, and makes every acknowledged write readable.
                log.append_replicated_async(log.batch(), REPLICA_TIMEOUT).await?;
            }
            return reply(read(member, &log, group, from, count).await?);
        }
        ClientRequest::Status => return reply(status(member)),
    };
    member.commit(command).await?;
    reply(())
}

/// Fails until the partition has a role, since earlier writes would never be replicated.
async fn find(member: &Member, Partition(name, index): &Partition) -> Result<(Topic, Log), Failure> {
    if !member.metadata().topics.contains_key(name) {
        // Only Raft's leader can know that this is not due to outdated metadata.
        let is_current = tokio::time::timeout(CALL_TIMEOUT, member.consensus.raft.ensure_linearizable()).await;
        if !matches!(is_current, Ok(Ok(_))) {
            return Err(Failure::Unavailable(format!("it does not know topic {name:?}")));
        }
    }
    let topic = member.metadata().topics.get(name).filter(|topic| *index < topic.spec.partitions).cloned();
    let topic = topic.ok_or_else(|| Failure::Refused(format!("partition {index} of topic {name:?} does not exist")))?;
    let log = member.logs.borrow().get(&topic.id).map(|logs| logs[*index as usize].clone());
    let log = log.filter(|log| log.role().is_some()).ok_or_else(|| Failure::unavailable("it is starting"))?;
    Ok((topic, log))
}

fn check_leader(log: &Log) -> Result<(), Failure> {
    match log.role() {
        Some(Role::Leader(_)) => Ok(()),
        _ => Err(Failure::unavailable("it does not lead the partition")),
    }
}

async fn write(
    member: &Member,
    appends: Vec<(Partition, Vec<ByteBuf>)>,
    commit: Option<Commit>,
) -> Result<Vec<u64>, Failure> {
    let mut placements = BTreeSet::new();
    let mut batches = Vec::new();
    for (partition, values) in &appends {
        let (topic, log) = find(member, partition).await?;
        if values.is_empty() {
            return Err(Failure::Refused("an append needs at least one record".to_owned()));
        }
        let mut batch = log.batch();
        for value in values {
            batch.push(&Record::new(&value[..]))?;
        }
        placements.insert(topic.spec.placement);
        batches.push((log, batch));
    }
    let mut write = AtomicWrite::default();
    if let Some(Commit { group, partition, expected, next }) = &commit {
        let (topic, log) = find(member, partition).await?;
        // A mistyped group would hold the queue's records for ever.
        if !topic.spec.groups.is_empty() && !topic.spec.groups.contains(group) {
            return Err(Failure::Refused(format!("{group:?} is not a group of queue {}", partition.0)));
        }
        placements.insert(topic.spec.placement);
        write.expect_committed(group, &log, *expected).commit(group, &log, *next);
    } else if batches.len() == 1 {
        let (log, batch) = batches.remove(0);
        return Ok(vec![log.append_replicated_async(batch, REPLICA_TIMEOUT).await?.start]);
    }
    if placements.len() > 1 {
        return Err(Failure::Refused("the topics of one write must be in one placement group".to_owned()));
    }
    for (log, batch) in batches {
        write.append(&log, batch);
    }
    Ok(member.store.write_async(write).await?.into_iter().map(|offsets| offsets.start).collect())
}

async fn read(
    member: &Member,
    log: &Log,
    group: Option<String>,
    from: Option<u64>,
    count: usize,
) -> Result<Records, Failure> {
    let committed = match group {
        Some(group) => member.store.committed_async(&group, log).await?,
        None => None,
    };
    let readable = log.offsets();
    let from = from.unwrap_or(committed.unwrap_or(0).clamp(readable.start, readable.end));
    let entries = log.read_async(from, count.min(READ_RECORDS_MAX), READ_BYTES).await?;
    let values = entries.iter().map(|entry| (entry.offset(), ByteBuf::from(entry.value().unwrap_or_default())));
    Ok(Records { committed, end: log.offsets().end, values: values.collect() })
}

fn status(member: &Member) -> Status {
    let metadata = member.metadata();
    Status {
        node: member.node,
        members: metadata.voters.iter().map(|(node, name)| (name.clone(), *node)).collect(),
        topics: metadata.topics.iter().map(|(name, topic)| (name.clone(), topic.spec.clone())).collect(),
        placements: metadata.placements.clone(),
    }
}
