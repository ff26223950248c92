//! Forms the cluster, and replaces the node of a member that has a new ID.

use crate::member::Member;
use crate::metadata::Command;
use crate::network::CALL_TIMEOUT;
use crate::peers::{PING_INTERVAL, WARNING_INTERVAL};
use crate::protocol::{Failure, PeerRequest, Request};
use anyhow::Result;
use openraft::{BasicNode, ChangeMembers};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// Returns once this node is a voter, and has applied everything that was decided before its process started.
pub async fn join(member: &Member) -> Result<()> {
    let mut warned_at = Instant::now();
    let index = loop {
        form(member).await;
        match request_admission(member).await {
            Ok(index) => break index,
            Err(failure) if warned_at.elapsed() > WARNING_INTERVAL => {
                tracing::warn!("cannot join yet; a new cluster needs all members, and any other a majority: {failure}");
                warned_at = Instant::now();
            }
            Err(_) => {}
        }
        tokio::time::sleep(PING_INTERVAL).await;
    };
    member.consensus.metadata.clone().wait_for(|metadata| metadata.index >= index).await?;
    member.peers.identity.join(member.metadata().cluster);
    Ok(())
}

/// Whether a member may take part in forming a cluster.
pub async fn is_new(member: &Member) -> bool {
    member.consensus.raft.is_initialized().await == Ok(false)
        && member.store.topics_async().await.is_ok_and(|topics| topics.is_empty())
}

/// A cluster forms only if all its members are new, so one that has lost its disk never starts a second.
async fn form(member: &Member) {
    let peers = &member.peers;
    let others = peers.alive();
    let is_first = peers.addresses.iter().all(|other| peers.name < other.name);
    let are_new = others.len() == peers.addresses.len() && others.values().all(|pong| pong.is_new);
    if is_first && are_new && is_new(member).await {
        let mut nodes = BTreeMap::from_iter(others.iter().map(|(name, pong)| (pong.node, BasicNode::new(name))));
        nodes.insert(member.node, BasicNode::new(&peers.name));
        if let Err(error) = member.consensus.raft.initialize(nodes).await {
            tracing::warn!(%error, "cannot form the cluster");
        }
    }
}

async fn request_admission(member: &Member) -> Result<u64, Failure> {
    let mut result = admit(member, &member.peers.name, member.node).await;
    for (other, pong) in member.peers.alive() {
        if result.is_err()
            && let Some(mut connection) = member.peers.connect(&other)
        {
            result = connection.call(&Request::Peer(pong.node, PeerRequest::Join(member.node)), CALL_TIMEOUT).await;
        }
    }
    result
}

/// On Raft's leader: makes `node` the only one of its name, and returns the index of the entry that records its start.
pub async fn admit(member: &Member, name: &str, node: u64) -> Result<u64, Failure> {
    // Of two processes with one name, the one at that member's address wins.
    let is_at_address = node == member.node || member.peers.alive().get(name).is_some_and(|pong| pong.node == node);
    if !is_at_address || member.metadata().retired.contains(&node) {
        return Err(Failure::Unavailable(format!("node {node} does not respond at the address of member {name}")));
    }
    let replace = async {
        let _admitting = member.admitting.lock().await;
        replace(member, name, node).await
    };
    let replaced = tokio::time::timeout(CALL_TIMEOUT, replace).await;
    replaced.map_err(|_| Failure::unavailable("Raft has no quorum"))?.map_err(Failure::unavailable)?;
    member.commit(Command::Started(node)).await
}

/// Each step can be repeated after a failure.
async fn replace(member: &Member, name: &str, node: u64) -> Result<()> {
    let raft = &member.consensus.raft;
    let current = raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await?;
    let is_former = |(other, own): &(&u64, &BasicNode)| own.addr == name && **other != node;
    let former = BTreeSet::from_iter(current.nodes().filter(is_former).map(|(other, _)| *other));
    let mut voters = current.get_joint_config().last().cloned().unwrap_or_default();
    if !voters.contains(&node) || current.get_joint_config().len() > 1 {
        voters.retain(|voter| !former.contains(voter));
        voters.insert(node);
        raft.add_learner(node, BasicNode::new(name), false).await?;
        raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await?;
    }
    if !former.is_empty() {
        raft.change_membership(ChangeMembers::RemoveNodes(former), false).await?;
    }
    Ok(())
}
