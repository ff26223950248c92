//! Collects what the running members have, and carries out what `rules::recovery` decides from it.

use super::Progress;
use super::host::{Host, Order};
use super::peers::PING_INTERVAL;
use super::receipts::now_ms;
use super::topics::identify;
use super::unblock;
use crate::error::{invalid, unavailable};
use crate::metadata::{Command, Metadata, NO_LEADER, RosterEntry, TopicConfig, numbered, parse_numbered};
use crate::net::protocol::Request;
use crate::rules::recovery::{self, Extent, Inventory, Loss, StoredTopic};
use crate::rules::{CopyFault, Flaw};
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use strandline::{LogId, Offset};
use strandline_embed::Error;
use strandline_sweeper::node::{ClusterMark, Node};
use tokio::time::{sleep, timeout};

/// Longer than a start and an election take.
const QUORUM_TIME: Duration = Duration::from_secs(6);
const INVENTORY_TIME: Duration = Duration::from_secs(10);
const TAKEOVER_TIME: Duration = Duration::from_secs(10);

pub(crate) async fn inventory(host: &Host) -> Result<Inventory, Error> {
    let metadata = Metadata::clone(&host.metadata());
    let progress = host.member().ok().and_then(|member| member.progress.borrow().clone());
    let Progress { mut flaws, mut faults, .. } = progress.unwrap_or_default();
    let node = host.store.node()?;
    let Stored { topics, troubled } = unblock(move || stored_topics(&node)).await?;
    // Without a quorum, no controller has looked at the copies.
    for (stored, is_incomplete, fault) in troubled {
        let Some(topic) = parse_numbered(&stored).and_then(|(name, _)| metadata.topics.get(name)) else { continue };
        if is_incomplete {
            flaws.entry(topic.placement.clone()).or_insert(Flaw::Incomplete);
        }
        faults.extend(fault.map(|fault| (topic.placement.clone(), fault)));
    }
    let identity = &host.peers.identity;
    Ok(Inventory {
        name: host.peers.name.clone(),
        process: identity.process,
        node: identity.node(),
        cluster: identity.cluster(),
        is_finalized: true,
        metadata,
        flaws,
        faults,
        topics,
    })
}

/// What a store has of the cluster's topics, by `NAME.ID`.
#[derive(Default)]
pub(crate) struct Stored {
    pub topics: BTreeMap<String, StoredTopic>,
    /// For each partition that is incomplete or has a fault: its topic, and which of the two.
    troubled: Vec<(String, bool, Option<CopyFault>)>,
}

/// Blocks.
pub(crate) fn stored_topics(node: &Node) -> Result<Stored, Error> {
    node.require_offsets()?;
    let groups = node.topics_by_group();
    let mut commits = HashMap::<LogId, Vec<u64>>::new();
    for group in groups.keys() {
        for (log, committed) in node.committed_by(group) {
            commits.entry(log.id().clone()).or_default().extend(u64::try_from(committed.offset));
        }
    }
    let faults = node.faults();
    let mut stored = Stored::default();
    for (topic, entry) in node.catalog()?.topics() {
        let Some(ClusterMark { id, name: Some(name), placement }) = identify(node, topic, entry) else { continue };
        let key = numbered(&name, id);
        let mut config = TopicConfig::new(0).with_policy(entry.settings.policy.fields.clone());
        config.placement = Some(placement).filter(|placement| !placement.is_empty());
        if config.policy.expires_consumed() == Some(true) {
            let readers = groups.iter().filter(|(_, topics)| topics.contains(topic));
            config.groups = readers.map(|(group, _)| group.clone()).collect();
        }
        let mut partitions = BTreeMap::new();
        for log in entry.partitions.values() {
            config.partitions = log.id().partition.get() + 1;
            let Some(status) = node.replication().status_of(log) else { continue };
            let extent = Extent {
                end: status.end,
                watermark: status.high_watermark,
                last_epoch: log.epoch_before(Offset(status.end)),
                epoch: status.epoch,
                is_damaged: status.damaged,
                consumed: commits.get(log.id()).into_iter().flatten().map(|offset| status.end.min(*offset)).sum(),
            };
            partitions.insert(status.partition, extent);
            let fault = node.fault_of(&faults, log);
            if status.recopying || fault.is_some() {
                stored.troubled.push((key.clone(), status.recopying, fault));
            }
        }
        let has_own_name = topic.as_bytes() == name.as_bytes();
        stored.topics.insert(key, StoredTopic { config, partitions, has_own_name });
    }
    Ok(stored)
}

/// Fails if a running member gives none, since its copy might be the best.
async fn inventories(host: &Host) -> Result<Vec<Inventory>, Error> {
    let request = async |name: String| {
        let response = host.peers.link(&name).call(&Request::Inventory, INVENTORY_TIME).await;
        response.map_err(|error| invalid(format!("member {name} runs, but does not say what it has: {error}")))
    };
    let mut all = try_join_all(host.peers.alive_now().await.into_keys().map(request)).await?;
    all.push(inventory(host).await?);
    Ok(all)
}

/// `None` if no majority responds.
async fn current_metadata(host: &Host) -> Option<Arc<Metadata>> {
    let retry = async {
        loop {
            if let Ok(member) = host.member()
                && let Ok(metadata) = member.current_metadata().await
            {
                return metadata;
            }
            sleep(PING_INTERVAL).await;
        }
    };
    timeout(QUORUM_TIME, retry).await.ok()
}

/// Whether the cluster works, and only this member is not admitted to it.
fn has_other_quorum(host: &Host) -> bool {
    host.peers.alive().values().any(|pong| pong.report.has_quorum)
}

/// Says what would be lost. If that `is_confirmed`, the cluster continues without it.
pub(crate) async fn accept_loss(host: &Host, is_confirmed: bool) -> Result<Loss, Error> {
    let _recovering = host.recovering.lock().await;
    let current = current_metadata(host).await;
    if current.is_none() && has_other_quorum(host) {
        return Err(unavailable("it is not part of the majority that is running"));
    }
    let inventories = inventories(host).await?;
    let loss = match current {
        Some(metadata) => pass_on_groups(host, &metadata, &inventories, is_confirmed).await?,
        None => start_anew(host, &inventories, is_confirmed)?,
    };
    if is_confirmed {
        await_heirs(host).await;
    }
    Ok(loss)
}

async fn pass_on_groups(
    host: &Host,
    metadata: &Metadata,
    inventories: &[Inventory],
    is_confirmed: bool,
) -> Result<Loss, Error> {
    let loss = recovery::assess(metadata, inventories, true);
    if is_confirmed {
        for (placement, group) in &loss.placements {
            let version = metadata.placements[placement].version;
            let heir = recovery::heir(group, inventories);
            host.member()?.propose(Command::AcceptLoss { placement: placement.clone(), version, heir }).await?;
        }
        host.member()?.current_metadata().await?;
    }
    Ok(loss)
}

fn start_anew(host: &Host, inventories: &[Inventory], is_confirmed: bool) -> Result<Loss, Error> {
    if inventories.iter().all(|own| own.cluster.is_none() && own.topics.is_empty()) {
        return Err(invalid("all running members are empty: start one that has data, or restore a backup"));
    }
    let mut metadata = recovery::latest(inventories, host.peers.listed.clone());
    let roster = &mut metadata.roster;
    // A backup can be older than a member.
    for address in inventories.iter().filter_map(|own| host.peers.address(&own.name)) {
        roster.former.remove(&address.name);
        roster
            .members
            .insert(address.name, RosterEntry { endpoint: address.endpoint, has_joined: true, is_leaving: false });
    }
    let loss = recovery::assess(&metadata, inventories, false);
    if is_confirmed {
        tracing::warn!("the cluster starts anew from this member, after a loss was accepted");
        host.order(Order::Seed(Box::new(recovery::seed(metadata, &loss, inventories, now_ms()))));
    }
    Ok(loss)
}

/// Until then, a second request would find the same loss.
async fn await_heirs(host: &Host) {
    let wait = async {
        loop {
            if let Some(metadata) = current_metadata(host).await
                && metadata.placements.values().all(|assignment| assignment.leader != NO_LEADER)
            {
                return;
            }
            sleep(PING_INTERVAL).await;
        }
    };
    _ = timeout(TAKEOVER_TIME, wait).await;
}
