//! Forms the cluster, and admits the node of a member that is new or has a new ID.

use super::Member;
use super::peers::{PING_INTERVAL, SILENCE, WARNING_INTERVAL};
use crate::error::{invalid, unavailable};
use crate::metadata::{Command, Metadata};
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::{PeerRequest, Pong, Request};
use crate::rules::voters;
use anyhow::Result;
use openraft::{BasicNode, ChangeMembers, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Instant;
use strandline_embed::Error;
use tokio::time::sleep;

/// Returns once this node is admitted, and has applied everything that was decided before it started.
pub(crate) async fn join(member: &Member) -> Result<()> {
    let started = Instant::now();
    let mut warned_at = started;
    let index = loop {
        // By then, a cluster that has this member would have pinged it, even if the list of members lacks them.
        if started.elapsed() >= SILENCE {
            form(member).await;
        }
        match request_admission(member).await {
            Ok(index) => break index,
            Err(error) if warned_at.elapsed() > WARNING_INTERVAL => {
                tracing::warn!(
                    "cannot join yet; a new cluster needs all members with the same list, and any other a majority: {error}"
                );
                warned_at = Instant::now();
            }
            Err(_) => {}
        }
        sleep(PING_INTERVAL).await;
    };
    member.consensus.metadata.clone().wait_for(|metadata| metadata.index >= index).await?;
    // A leader of the previous level may admit a node before it has recorded the roster.
    while !member.metadata().has_roster() {
        _ = member.propose(Command::FirstRoster(member.peers.listed.clone())).await;
        sleep(PING_INTERVAL).await;
    }
    member.peers.identity.join(member.metadata().cluster);
    Ok(())
}

/// Logs that the member has joined, but only once it is whole. An operator takes that as leave to replace the next one.
pub(crate) async fn announce(member: &Member) -> Infallible {
    let name = &member.peers.name;
    tracing::info!("member {name} is catching up as node {}", member.node);
    while !is_whole(member, &member.metadata()) {
        sleep(PING_INTERVAL).await;
    }
    tracing::info!("member {name} has joined as node {}", member.node);
    std::future::pending().await
}

fn is_whole(member: &Member, metadata: &Metadata) -> bool {
    let progress = member.progress.borrow();
    let Some(progress) = progress.as_ref().filter(|progress| progress.applied >= metadata.index) else { return false };
    if !metadata.voters.contains(&member.node) && !voters::are_complete(metadata) {
        return false;
    }
    metadata.placements.iter().all(|(placement, assignment)| {
        let has_copy = assignment.in_sync.contains(&member.node) && !progress.flaws.contains_key(placement);
        has_copy || !metadata.holders(placement).contains(&member.peers.name)
    })
}

/// Whether a member may take part in forming a cluster.
pub(crate) async fn is_new(member: &Member) -> bool {
    member.peers.identity.cluster().is_none()
        && member.consensus.raft.is_initialized().await == Ok(false)
        && member.store.replication_status().is_ok_and(|roles| roles.is_empty())
}

/// A cluster forms only if all its members are new, so one that has lost its disk never starts a second.
async fn form(member: &Member) {
    let peers = &member.peers;
    let others = peers.alive();
    let is_first = peers.listed.keys().next() == Some(&peers.name);
    let has_same_list = |pong: &Pong| pong.report.roster.members.keys().eq(peers.listed.keys());
    let are_new =
        others.len() + 1 == peers.listed.len() && others.values().all(|pong| pong.is_new && has_same_list(pong));
    if is_first && are_new && is_new(member).await {
        let mut nodes = BTreeMap::from_iter(others.iter().map(|(name, pong)| (pong.node, BasicNode::new(name))));
        nodes.insert(member.node, BasicNode::new(&peers.name));
        if let Err(error) = member.consensus.raft.initialize(nodes).await {
            tracing::warn!(%error, "cannot form the cluster");
        }
    }
}

async fn request_admission(member: &Member) -> Result<u64, Error> {
    let peers = &member.peers;
    let roster = peers.roster();
    if !roster.members.contains_key(&peers.name) {
        return Err(unavailable(format!("the cluster has no member {}: run add-member", peers.name)));
    }
    let mut result = admit(member, &peers.name, member.node).await;
    for (other, pong) in peers.alive() {
        if result.is_err() && pong.report.generation >= roster.generation {
            let request = Request::Peer(pong.node, PeerRequest::Join(member.node));
            result = peers.link(&other).call(&request, CALL_TIMEOUT).await;
        }
    }
    result
}

/// On Raft's leader: makes `node` the only one of its name, and returns the index of the entry that records its start.
pub(crate) async fn admit(member: &Member, name: &str, node: u64) -> Result<u64, Error> {
    if member.peers.alive().get(name).is_some_and(|pong| pong.report.level < member.metadata().level) {
        return Err(invalid(format!("member {name} runs an earlier release than its cluster: upgrade it")));
    }
    if member.raft_leader() != Some(member.node) {
        return Err(unavailable("Raft has no leader that responds"));
    }
    // Of two processes with one name, the one at that member's address wins.
    let is_at_address = node == member.node || member.peers.alive().get(name).is_some_and(|pong| pong.node == node);
    if !is_at_address || member.metadata().retired.contains(&node) {
        return Err(unavailable(format!("node {node} does not respond at the address of member {name}")));
    }
    member.record_members().await?;
    let replace = async {
        let _changing = member.changing_nodes.lock().await;
        replace(member, name, node).await
    };
    let replaced = tokio::time::timeout(CALL_TIMEOUT, replace).await;
    replaced.map_err(|_| unavailable("Raft has no quorum"))?.map_err(unavailable)?;
    member.commit(Command::Started(node)).await
}

/// The nodes and voters, including a change that is not committed yet.
pub(crate) async fn effective(member: &Member) -> Result<Membership<u64, BasicNode>> {
    Ok(member.consensus.raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await?)
}

/// A node votes if its predecessor did. Each step can be repeated after a failure.
async fn replace(member: &Member, name: &str, node: u64) -> Result<()> {
    let raft = &member.consensus.raft;
    let current = effective(member).await?;
    let is_former = |(other, own): &(&u64, &BasicNode)| own.addr == name && **other != node;
    let former = BTreeSet::from_iter(current.nodes().filter(is_former).map(|(other, _)| *other));
    if current.get_node(&node).is_none() {
        member.read_index().await?;
        let is_expected = member.metadata().roster.staying().any(|own| own == name);
        anyhow::ensure!(is_expected, "member {name} is removed, or was never added");
        raft.add_learner(node, BasicNode::new(name), false).await?;
    }
    let mut voters = current.get_joint_config().last().cloned().unwrap_or_default();
    let has_voted = !voters.is_disjoint(&former);
    if has_voted {
        voters.retain(|voter| !former.contains(voter));
        voters.insert(node);
    }
    if has_voted || current.get_joint_config().len() > 1 {
        raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await?;
    }
    if !former.is_empty() {
        raft.change_membership(ChangeMembers::RemoveNodes(former), false).await?;
    }
    Ok(())
}
