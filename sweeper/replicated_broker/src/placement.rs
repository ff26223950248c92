//! Gives the partitions of one placement group their roles, and proposes elections and changes to the in-sync set.
//!
//! One rule keeps acknowledged writes safe: the leader waits for every node that the metadata lists as in sync, or may
//! be about to. So a node is evicted in Raft before the leader stops waiting for it, and is added the other way round.

use crate::member::Member;
use crate::metadata::{Assignment, Change, Command};
use crate::protocol::Pong;
use anyhow::Result;
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use strandline_embed::{Log, PartitionRole, ReplicaStatus, ReplicationStatus};

/// A replica is taken back once it is at most this far behind in every partition.
const JOIN_LAG_MS: u64 = 500;
const JOIN_LAG_OFFSETS: u64 = 10_000;
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader may be unhealthy. One that has just joined is, until its first step.
const UNHEALTHY_MAX: Duration = Duration::from_secs(1);

/// This member's copy of a partition. It has no status before its first role.
pub struct LocalCopy {
    pub log: Log,
    pub status: Option<ReplicationStatus>,
}

/// What one step knows.
pub struct View<'a> {
    pub member: &'a Member,
    pub name: &'a str,
    pub assignment: &'a Assignment,
    pub copies: Vec<LocalCopy>,
    /// The other nodes that respond to pings.
    pub alive: &'a BTreeMap<u64, Pong>,
}

#[derive(Default)]
pub struct Placement {
    version: u64,
    /// The nodes whose addition was proposed for that version of the assignment, and may yet be committed.
    proposed: BTreeSet<u64>,
    unhealthy_since: Option<Instant>,
}

impl Placement {
    pub async fn step(&mut self, view: View<'_>) -> Result<()> {
        let Assignment { version, leader, .. } = *view.assignment;
        if self.version != version {
            tracing::info!("placement group {} has {:?}", view.name, view.assignment);
            *self = Placement { version, ..Placement::default() };
        }
        self.unhealthy_since = (!view.is_healthy(leader)).then(|| self.unhealthy_since.unwrap_or_else(Instant::now));
        let is_ailing = self.unhealthy_since.is_some_and(|since| since.elapsed() >= UNHEALTHY_MAX);
        let change = if leader == view.member.node { self.lead(&view).await? } else { view.follow(is_ailing).await? };
        if let Some(change) = change {
            // The next step proposes it again, if it is still needed.
            _ = view.member.propose(Command::Assign { placement: view.name.to_owned(), version, change }).await;
        }
        Ok(())
    }

    async fn lead(&mut self, view: &View<'_>) -> Result<Option<Change>> {
        let Assignment { in_sync, is_confirmed, .. } = view.assignment;
        let copies_min = view.member.copies_min;
        if !view.is_whole() {
            let successor = in_sync.iter().find(|node| view.is_healthy(**node));
            return Ok(successor.map(|leader| Change::Elect { leader: *leader, keeps_predecessor: false }));
        }
        let mut joining = self.proposed.clone();
        joining.extend(view.alive.keys().filter(|node| !in_sync.contains(node) && view.has_caught_up(**node)));
        let mut awaited = in_sync | &joining;
        awaited.remove(&view.member.node);
        view.promote(&awaited).await?;

        let late = BTreeSet::from_iter(awaited.iter().copied().filter(|node| view.is_late(*node)));
        let punctual = 1 + awaited.len() - late.len();
        if !late.is_empty() {
            // An eviction that leaves too few copies resumes no write, and would only leave fewer nodes to elect.
            return Ok((punctual >= copies_min).then_some(Change::Evict(late)));
        }
        if (*is_confirmed && joining.is_empty()) || punctual < copies_min {
            return Ok(None);
        }
        // An empty append waits until every awaited replica has all records and offsets so far.
        let waits =
            view.copies.iter().map(|LocalCopy { log, .. }| log.append_replicated_async(log.batch(), CONFIRM_TIMEOUT));
        if try_join_all(waits).await.is_err() {
            return Ok(None);
        }
        self.proposed.clone_from(&joining);
        Ok(Some(Change::Confirm(joining)))
    }
}

impl LocalCopy {
    fn has_role(&self, role: PartitionRole, epoch: u64) -> bool {
        self.status.as_ref().is_some_and(|status| status.role == role && status.epoch == epoch)
    }

    fn replicas(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.status.iter().flat_map(|status| &status.replicas)
    }

    fn is_in_conflict(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.in_conflict)
    }
}

impl View<'_> {
    /// Whether no partition was emptied or has lost records in a repair. The store refuses to lead such a one.
    fn is_whole(&self) -> bool {
        !self.copies.iter().flat_map(|copy| &copy.status).any(|status| status.recopying)
    }

    fn is_healthy(&self, node: u64) -> bool {
        self.alive.get(&node).is_some_and(|pong| pong.is_healthy)
    }

    fn has_caught_up(&self, node: u64) -> bool {
        let is_near = |copy: &LocalCopy| {
            copy.replicas().any(|replica| replica.node == node && replica.lag_ms <= JOIN_LAG_MS)
                && copy.log.replica_lag().is_ok_and(|lag| lag.get(&node).is_some_and(|lag| *lag <= JOIN_LAG_OFFSETS))
        };
        self.is_healthy(node) && self.copies.iter().all(is_near)
    }

    /// A replica in conflict has what the leader lacks, and stays to take over.
    fn is_late(&self, node: u64) -> bool {
        let statuses = || self.copies.iter().flat_map(LocalCopy::replicas).filter(|replica| replica.node == node);
        let lags = statuses().any(|replica| replica.lag_ms > self.member.lag_max_ms);
        !self.alive.contains_key(&node) || (lags && !statuses().any(|replica| replica.in_conflict))
    }

    /// All partitions are promoted in one call, which keeps each atomic write among them whole or absent.
    async fn promote(&self, awaited: &BTreeSet<u64>) -> Result<()> {
        let epoch = self.assignment.epoch;
        let is_current = |copy: &LocalCopy| {
            let in_sync = copy.replicas().filter(|replica| replica.in_sync).map(|replica| &replica.node);
            copy.has_role(PartitionRole::Leader, epoch) && BTreeSet::from_iter(in_sync).into_iter().eq(awaited)
        };
        if !self.copies.iter().all(is_current) {
            let awaited = Vec::from_iter(awaited.iter().copied());
            let promotions = Vec::from_iter(self.copies.iter().map(|copy| (&copy.log, epoch, &awaited[..])));
            self.member.store.become_leader_of_async(&promotions).await?;
        }
        Ok(())
    }

    async fn follow(&self, is_leader_ailing: bool) -> Result<Option<Change>> {
        let Assignment { epoch, leader, ref in_sync, is_confirmed, .. } = *self.assignment;
        let node = self.member.node;
        let outdated = Vec::from_iter(self.copies.iter().filter(|copy| !copy.has_role(PartitionRole::Replica, epoch)));
        if !outdated.is_empty() {
            try_join_all(outdated.iter().map(|copy| copy.log.become_replica_async(epoch, leader))).await?;
            return Ok(None);
        }
        if !in_sync.contains(&node) {
            // Once the in-sync set has confirmed the leader, this copy has nothing acknowledged that the leader lacks.
            for copy in self.copies.iter().filter(|copy| is_confirmed && copy.is_in_conflict()) {
                tracing::warn!("partition {} of {} is copied again", copy.log.partition(), copy.log.topic());
                copy.log.reset_replica_async().await?;
            }
            return Ok(None);
        }
        if !self.is_whole() {
            return Ok(None);
        }
        // The leader lacks acknowledged writes, as after its drive has lost them.
        if self.copies.iter().any(LocalCopy::is_in_conflict) {
            return Ok(Some(Change::Elect { leader: node, keeps_predecessor: false }));
        }
        // A member whose own disk is full still serves reads and commits, which is better than no leader.
        if !self.alive.contains_key(&leader) || (is_leader_ailing && self.member.is_healthy()) {
            return Ok(Some(Change::Elect {
                leader: node,
                keeps_predecessor: in_sync.len() <= self.member.copies_min,
            }));
        }
        Ok(None)
    }
}
