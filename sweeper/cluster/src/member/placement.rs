//! Gathers the facts about one placement group, and carries out what `rules::roles` decides from them.

use super::copy::LocalCopy;
use super::producers::Group as Producers;
use crate::metadata::{Assignment, Change, Command, Group, Metadata, NO_LEADER};
use crate::net::protocol::Pong;
use crate::rules::roles::{Facts, Peer, Role, Step, decide};
use crate::rules::{CopyFault, Flaw};
use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::{Log, PartitionRole, Strandline};

/// How long a leader may be unhealthy. A leader that has just joined counts as unhealthy until its first step.
const UNHEALTHY_MAX: Duration = Duration::from_secs(1);

/// What a node knows in one step.
pub(crate) struct Local<'a> {
    pub store: &'a Strandline,
    pub node: u64,
    pub process: u64,
    pub is_healthy: bool,
    pub is_stopping: bool,
    pub lag_max_ms: u64,
    /// How long a leader waits for its replicas to confirm that they have everything.
    pub confirm_timeout: Duration,
    pub metadata: &'a Metadata,
    /// The other admitted nodes that respond to pings.
    pub alive: BTreeMap<u64, Arc<Pong>>,
}

/// The same for one placement group.
pub(crate) struct View<'a> {
    local: &'a Local<'a>,
    name: &'a str,
    pub assignment: &'a Assignment,
    copies: Vec<LocalCopy>,
    /// `None` until the group's table of receipts is open.
    producers: Option<Arc<Producers>>,
}

/// What a step leaves to do, because it needs the network.
pub(crate) enum Action {
    /// The next step proposes it again, if it is still needed.
    Propose(Command),
    Repair(Log),
}

#[derive(Default)]
pub(crate) struct Placement {
    version: u64,
    /// The nodes whose addition was proposed for that version of the assignment, and may yet be committed.
    proposed: BTreeSet<u64>,
    unhealthy_since: Option<Instant>,
}

impl Placement {
    /// Whether it has yet to act on this assignment, or counts the time for which the leader is unhealthy.
    pub(crate) fn is_due(&self, assignment: &Assignment) -> bool {
        self.version != assignment.version
            || self.unhealthy_since.is_some_and(|since| since.elapsed() < 2 * UNHEALTHY_MAX)
    }

    pub(crate) async fn step(&mut self, view: View<'_>) -> Result<Option<Action>> {
        let Assignment { version, leader, .. } = *view.assignment;
        if self.version != version {
            tracing::info!("placement group {} has {}", view.name, view.describe());
            let other = Some(leader).filter(|leader| ![NO_LEADER, view.local.node].contains(leader));
            view.local.store.node()?.set_cluster_leader(view.name, other);
            *self = Placement { version, ..Placement::default() };
        }
        if leader == view.local.node || view.local.alive.get(&leader).is_some_and(|pong| view.is_healthy(pong)) {
            self.unhealthy_since = None;
        } else {
            self.unhealthy_since.get_or_insert_with(Instant::now);
        }
        let is_leader_ailing = self.unhealthy_since.is_some_and(|since| since.elapsed() >= UNHEALTHY_MAX);
        let (role, step) = decide(&view.facts(&self.proposed, is_leader_ailing));
        match role {
            Role::Lead(awaited) => view.promote(&awaited).await?,
            Role::Follow => view.follow().await?,
            Role::Drop => view.drop_copies().await?,
            Role::Unchanged => {}
        }
        match step {
            Some(step) => self.take(step, &view).await,
            None => Ok(None),
        }
    }

    async fn take(&mut self, step: Step, view: &View<'_>) -> Result<Option<Action>> {
        let version = self.version;
        let placement = view.name.to_owned();
        match step {
            Step::Propose(change) => Ok(Some(Action::Propose(Command::Assign { placement, version, change }))),
            Step::Confirm(joining) => {
                // An empty append waits until every awaited replica has all records and offsets so far.
                let logs = view.copies.iter().map(|copy| &copy.log);
                let waits = logs.map(|log| log.append_replicated_async(log.batch(), view.local.confirm_timeout));
                if try_join_all(waits).await.is_err() {
                    return Ok(None);
                }
                self.proposed.clone_from(&joining);
                Ok(Some(Action::Propose(Command::Assign { placement, version, change: Change::Confirm(joining) })))
            }
            Step::Recopy => {
                for LocalCopy { log, .. } in view.copies.iter().filter(|copy| copy.is_in_conflict()) {
                    tracing::warn!("partition {} of {} is copied again", log.partition(), log.topic());
                    log.reset_replica_async().await?;
                }
                Ok(None)
            }
            Step::Repair => {
                Ok(view.copies.iter().find(|copy| copy.is_corrupt).map(|copy| Action::Repair(copy.log.clone())))
            }
            Step::Inherit => {
                tracing::warn!("placement group {placement} continues from this member's copy");
                for copy in view.copies.iter().filter(|copy| copy.is_incomplete()) {
                    copy.log.accept_loss_async().await?;
                }
                Ok(Some(Action::Propose(Command::Inherit { placement, version, node: view.local.node })))
            }
        }
    }
}

impl<'a> View<'a> {
    pub(super) fn new(
        local: &'a Local<'a>,
        name: &'a str,
        copies: Vec<LocalCopy>,
        producers: Option<Arc<Producers>>,
    ) -> View<'a> {
        View { local, name, assignment: &local.metadata.placements[name], copies, producers }
    }

    /// The partitions of its topics, without the table of receipts.
    fn partitions(&self, producers: &Producers) -> Vec<Log> {
        self.copies.iter().map(|copy| copy.log.clone()).filter(|log| !producers.has_table(log)).collect()
    }

    /// The group's producers, unless this member leads them in this epoch already.
    fn producers_to_lead(&self) -> Option<&Producers> {
        let producers = self.producers.as_deref()?;
        let table = self.copies.iter().find(|copy| producers.has_table(&copy.log))?;
        (!table.has_role(PartitionRole::Leader, self.assignment.epoch)).then_some(producers)
    }

    fn describe(&self) -> String {
        let Assignment { epoch, leader, .. } = self.assignment;
        let leader =
            self.local.metadata.nodes.get(leader).map_or("no leader".to_owned(), |name| format!("leader {name}"));
        let listed = |names: BTreeSet<String>| Vec::from_iter(names).join(", ");
        let in_sync = listed(self.local.metadata.in_sync(self.name));
        format!(
            "{leader} in epoch {epoch}, holders [{}] and in sync [{in_sync}]",
            listed(self.local.metadata.holders(self.name))
        )
    }

    pub(crate) fn fault(&self) -> Option<CopyFault> {
        self.copies.iter().filter_map(|copy| copy.fault).max()
    }

    fn is_healthy(&self, pong: &Pong) -> bool {
        pong.is_healthy && !pong.report.faults.contains_key(self.name)
    }

    pub(crate) fn flaw(&self) -> Option<Flaw> {
        // Outside the in-sync set, a copy is expected to be incomplete.
        if self.assignment.in_sync.contains(&self.local.node) && self.copies.iter().any(LocalCopy::is_incomplete) {
            Some(Flaw::Incomplete)
        } else if self.copies.iter().any(LocalCopy::is_in_conflict) {
            Some(Flaw::InConflict)
        } else {
            self.copies.iter().any(|copy| copy.is_corrupt).then_some(Flaw::Corrupt)
        }
    }

    fn facts<'b>(&'b self, proposed: &'b BTreeSet<u64>, is_leader_ailing: bool) -> Facts<'b> {
        let Metadata { groups, nodes, .. } = self.local.metadata;
        let Group { holders, heir, .. } = &groups[self.name];
        let is_in_sync = |name: &String| self.assignment.in_sync.iter().any(|node| nodes.get(node) == Some(name));
        Facts {
            node: self.local.node,
            assignment: self.assignment,
            holders: self.local.metadata.nodes_of(holders),
            copies: holders.len(),
            copies_min: self.local.metadata.copies_min,
            has_all_holders: holders.iter().all(is_in_sync),
            is_heir: *heir == Some(self.local.process),
            is_healthy: self.local.is_healthy && self.fault().is_none(),
            is_stopping: self.local.is_stopping,
            is_leader_ailing,
            peers: self.local.alive.iter().map(|(node, pong)| (*node, self.peer(*node, pong))).collect(),
            proposed,
            flaw: self.flaw(),
            fault: self.fault(),
            is_empty: self.copies.iter().all(LocalCopy::is_empty),
            is_following: self.copies.iter().all(|copy| copy.has_role(PartitionRole::Replica, self.assignment.epoch)),
        }
    }

    fn peer(&self, node: u64, pong: &Pong) -> Peer {
        let flaw = pong.report.flaws.get(self.name);
        let statuses = || self.copies.iter().flat_map(LocalCopy::replicas).filter(|replica| replica.node == node);
        Peer {
            is_healthy: self.is_healthy(pong),
            has_failed: pong.report.faults.get(self.name) == Some(&CopyFault::Failed),
            is_current: pong.report.applied >= self.assignment.version,
            is_damaged: matches!(flaw, Some(Flaw::Corrupt | Flaw::Incomplete)),
            is_near: !self.assignment.in_sync.contains(&node) && self.copies.iter().all(|copy| copy.is_near(node)),
            // A replica in conflict has what the leader lacks, and stays to take over.
            lags: statuses().any(|replica| replica.lag_ms > self.local.lag_max_ms)
                && !statuses().any(|replica| replica.in_conflict),
        }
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
            let producers = self.producers_to_lead();
            if let Some(producers) = producers {
                producers.prepare_to_lead(epoch, self.partitions(producers))?;
            }
            self.local.store.become_leader_of_async(&promotions).await?;
            producers.inspect(|producers| producers.note_promotion());
        }
        Ok(())
    }

    async fn follow(&self) -> Result<()> {
        let Assignment { epoch, leader, .. } = *self.assignment;
        let outdated = self.copies.iter().filter(|copy| !copy.has_role(PartitionRole::Replica, epoch));
        // A partition whose drive has failed must not keep the others leading.
        let results = join_all(outdated.map(|copy| copy.log.become_replica_async(epoch, leader))).await;
        results.into_iter().collect::<Result<(), _>>()?;
        self.release_producers()
    }

    /// Call it once no partition leads.
    fn release_producers(&self) -> Result<()> {
        if let Some(producers) = self.producers.as_deref().filter(|producers| !producers.is_following()) {
            producers.follow(&self.partitions(producers))?;
        }
        Ok(())
    }

    /// A partition without a role would take writes, so even one that never had a copy is made a replica and dropped.
    async fn drop_copies(&self) -> Result<()> {
        let Assignment { epoch, leader, .. } = *self.assignment;
        if !self.copies.iter().all(LocalCopy::is_empty) {
            tracing::info!("the copy of placement group {} has moved, and is deleted here", self.name);
        }
        let drop_copy = async |copy: &LocalCopy| {
            copy.log.become_replica_async(epoch, leader).await?;
            copy.log.drop_replica_async().await
        };
        try_join_all(self.copies.iter().filter(|copy| !copy.is_dropped()).map(drop_copy)).await?;
        self.release_producers()
    }
}
