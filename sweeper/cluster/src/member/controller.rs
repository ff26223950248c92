//! The loop that applies the metadata to this member, and proposes changes to it.
//!
//! A step visits the placement groups that have changed or are changing. It visits all of them when a member's or a
//! drive's health changes, and otherwise in a periodic sweep.

use super::copy::Troubles;
use super::placement::{Action, Local, Placement, View};
use super::repair::Repair;
use super::topics::Topics;
use super::{Member, Progress};
use crate::metadata::{Command, Metadata};
use crate::rules::{CopyFault, Flaw};
use anyhow::{Context, Result};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_sweeper::node::Node;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_millis(100);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Sweeps take about the same share of a core for any number of groups, until they are this far apart.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL_PER_GROUP: Duration = Duration::from_millis(2);

/// How often anything looks at every placement group.
pub(super) fn sweep_interval(metadata: &Metadata) -> Duration {
    (SWEEP_INTERVAL_PER_GROUP * metadata.placements.len() as u32).min(SWEEP_INTERVAL_MAX)
}

type Faults = BTreeMap<String, CopyFault>;

/// What the decisions for all groups depend on.
#[derive(Default, PartialEq, Eq)]
struct Circumstances {
    is_healthy: bool,
    is_stopping: bool,
    troubles: Troubles,
    /// By node: whether it is healthy, and what is wrong with its copies.
    peers: BTreeMap<u64, (bool, BTreeMap<String, Flaw>, Faults)>,
}

#[derive(Default)]
struct Tracked {
    placement: Placement,
    repair: Repair,
    /// Why the store could not do what the last visit has decided.
    error: Option<String>,
}

pub(crate) struct Controller<'a> {
    member: &'a Member,
    topics: Topics,
    placements: BTreeMap<String, Tracked>,
    /// The groups for the next step.
    due: BTreeSet<String>,
    circumstances: Circumstances,
    swept_at: Instant,
    /// The index of the metadata in the last step.
    index: Option<u64>,
    flaws: BTreeMap<String, Flaw>,
    faults: Faults,
}

impl Controller<'_> {
    pub(crate) fn new(member: &Member) -> Controller<'_> {
        Controller {
            member,
            topics: Topics::default(),
            placements: BTreeMap::new(),
            due: BTreeSet::new(),
            circumstances: Circumstances::default(),
            swept_at: Instant::now(),
            index: None,
            flaws: BTreeMap::new(),
            faults: BTreeMap::new(),
        }
    }

    pub(crate) async fn run(mut self, changes: &watch::Sender<()>) -> Result<Infallible> {
        let mut decisions = self.member.consensus.metadata.clone();
        let mut stops = self.member.is_stopping.subscribe();
        let mut last_cause = None;
        let mut notified = None;
        loop {
            let metadata = decisions.borrow_and_update().clone();
            let is_stopping = *stops.borrow_and_update();
            let stepped = self.step(&metadata, is_stopping).await;
            let cause = match &stepped {
                Ok(_) => self.member.store.node().ok().and_then(|node| Some(node.critical_failure()?.message)),
                Err(error) => Some(format!("{error:#}")),
            };
            let proposals = stepped.unwrap_or_default();
            self.member.progress.send_replace(Some(Progress {
                applied: self.index.unwrap_or(0),
                flaws: self.flaws.clone(),
                faults: self.faults.clone(),
                has_handed_over: is_stopping && proposals.is_empty(),
                // The replicas take over from an unhealthy leader, and no leader takes an unhealthy replica back.
                healthy_at: cause.is_none().then(Instant::now),
            }));
            if notified.replace(metadata.index) != Some(metadata.index) {
                changes.send_replace(());
            }
            match &cause {
                Some(cause) if last_cause.is_none() => tracing::warn!("this member is unhealthy: {cause}"),
                None if last_cause.is_some() => tracing::info!("this member is healthy again"),
                _ => {}
            }
            last_cause = cause;
            self.member.propose_all(proposals).await;
            tokio::select! {
                changed = decisions.changed() => changed.context("Raft has stopped")?,
                _ = stops.changed() => {}
                () = tokio::time::sleep(INTERVAL) => {}
            }
        }
    }

    /// Returns its proposals. An error of one group fails only that group's copy.
    async fn step(&mut self, metadata: &Arc<Metadata>, is_stopping: bool) -> Result<Vec<Command>> {
        let member = self.member;
        let node = member.store.node()?;
        node.replication().set_copies_min(metadata.copies_min);
        // The store's errors then name the leader.
        for (id, name) in &metadata.nodes {
            if let Some(address) = member.peers.address(name) {
                member.store.set_node_address(*id, name, address.endpoint());
            }
        }
        self.due.extend(self.topics.apply(member, metadata).await?);

        let mut alive = BTreeMap::from_iter(member.peers.alive().into_values().map(|pong| (pong.node, pong)));
        alive.retain(|id, _| metadata.nodes.contains_key(id));
        let peers = alive
            .iter()
            .map(|(id, pong)| (*id, (pong.is_healthy, pong.report.flaws.clone(), pong.report.faults.clone())));
        let is_healthy = member.is_healthy();
        self.select(
            &node,
            metadata,
            Circumstances { is_healthy, is_stopping, troubles: Troubles::of(&node), peers: peers.collect() },
        );

        let local = Local {
            store: &member.store,
            node: member.node,
            process: member.peers.identity.process,
            is_healthy,
            is_stopping,
            lag_max_ms: member.lag_max_ms,
            confirm_timeout: CONFIRM_TIMEOUT,
            metadata,
            alive,
        };
        if self.index != Some(metadata.index) {
            member.decided_at.send_replace(Instant::now());
        }
        let proposals = self.visit(&node, &local).await;
        self.index = Some(metadata.index);
        Ok(proposals)
    }

    /// Decides which groups are due.
    fn select(&mut self, node: &Node, metadata: &Metadata, circumstances: Circumstances) {
        let is_sweep = self.circumstances != circumstances || self.swept_at.elapsed() >= sweep_interval(metadata);
        self.circumstances = circumstances;
        if is_sweep {
            self.swept_at = Instant::now();
        } else if self.index == Some(metadata.index) {
            return;
        }
        for (name, _) in self.placements.extract_if(.., |name, _| !metadata.placements.contains_key(name)) {
            node.set_cluster_leader(&name, None);
            self.member.producers.remove(&name);
            self.flaws.remove(&name);
            self.faults.remove(&name);
        }
        for (name, assignment) in &metadata.placements {
            if is_sweep || self.placements.get(name).is_none_or(|own| own.placement.is_due(assignment)) {
                self.due.insert(name.clone());
            }
        }
    }

    async fn visit(&mut self, node: &Node, local: &Local<'_>) -> Vec<Command> {
        let member = self.member;
        let mut visits = Vec::new();
        for name in std::mem::take(&mut self.due) {
            let Some((name, assignment)) = local.metadata.placements.get_key_value(&name) else { continue };
            let mut tracked = self.placements.remove(name).unwrap_or_default();
            let logs = member.logs.borrow().of_group(name);
            let view = logs.iter().map(|log| self.circumstances.troubles.inspect(node, log)).collect();
            let table = member.logs.borrow().receipts(name).cloned();
            let producers = table.map(|table| member.producers.get_or_add(name, &member.store, &table));
            let view = View::new(local, name, view, producers);
            let incomplete = self.topics.error_of(name);
            visits.push(async move {
                let mut found = (view.flaw(), view.fault());
                let result = match incomplete {
                    // The roles of a group change together, so one that lacks a topic here gets none.
                    Some(error) => {
                        for log in logs.iter().filter(|_| assignment.leader != local.node) {
                            node.replication().stop_leading(log.engine());
                        }
                        Err(anyhow::Error::msg(error))
                    }
                    None => tracked.visit(member, view).await,
                };
                if result.is_err() {
                    found.1 = found.1.or(Some(CopyFault::Failed));
                }
                (name, tracked, found, result)
            });
        }
        let mut proposals = Vec::new();
        for (name, mut tracked, (flaw, fault), result) in join_all(visits).await {
            set(&mut self.flaws, name, flaw);
            set(&mut self.faults, name, fault);
            let error = result.as_ref().err().map(|error| format!("{error:#}"));
            match &error {
                Some(error) if tracked.error.is_none() => {
                    tracing::warn!("the copy of placement group {name} has failed: {error}")
                }
                None if tracked.error.is_some() => tracing::info!("the copy of placement group {name} works again"),
                _ => {}
            }
            tracked.error = error;
            let proposal = result.ok().flatten();
            if proposal.is_some() || flaw.is_some() || tracked.placement.is_due(&local.metadata.placements[name]) {
                self.due.insert(name.clone());
            }
            proposals.extend(proposal);
            self.placements.insert(name.clone(), tracked);
        }
        proposals
    }
}

impl Tracked {
    async fn visit(&mut self, member: &Member, view: View<'_>) -> Result<Option<Command>> {
        let assignment = view.assignment;
        match self.placement.step(view).await? {
            Some(Action::Propose(command)) => Ok(Some(command)),
            Some(Action::Repair(log)) => self.repair.step(member, assignment, &log).await.map(|()| None),
            None => Ok(None),
        }
    }
}

fn set<T>(all: &mut BTreeMap<String, T>, name: &str, value: Option<T>) {
    match value {
        Some(value) => all.insert(name.to_owned(), value),
        None => all.remove(name),
    };
}
