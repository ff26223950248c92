//! The loop that applies the metadata to this member, and proposes changes to it.

use super::placement::{Action, Local, Placement, View};
use super::repair::Repair;
use super::topics::Topics;
use super::{Member, Progress, copy, monitor};
use crate::metadata::Metadata;
use crate::rules::Flaw;
use anyhow::{Context, Result, bail};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_millis(100);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Controller<'a> {
    member: &'a Member,
    topics: Topics,
    placements: BTreeMap<String, (Placement, Repair)>,
    flaws: BTreeMap<String, Flaw>,
}

impl Controller<'_> {
    pub(crate) fn new(member: &Member) -> Controller<'_> {
        Controller { member, topics: Topics::default(), placements: BTreeMap::new(), flaws: BTreeMap::new() }
    }

    pub(crate) async fn run(mut self, changes: &watch::Sender<()>) -> Result<Infallible> {
        let mut decisions = self.member.consensus.metadata.clone();
        let mut last_cause = None;
        let mut last_index = None;
        let mut applied = 0;
        loop {
            let metadata = decisions.borrow_and_update().clone();
            let stepped = self.step(&metadata).await;
            if stepped.is_ok() {
                applied = metadata.index;
            }
            let cause = stepped.and_then(|()| self.check_store()).err().map(|error| format!("{error:#}"));
            // The replicas take over from an unhealthy leader, and no leader takes an unhealthy replica back.
            let healthy_at = cause.is_none().then(Instant::now);
            self.member.progress.send_replace(Some(Progress { applied, flaws: self.flaws.clone(), healthy_at }));
            if last_index.replace(metadata.index) != Some(metadata.index) {
                changes.send_replace(());
            }
            match &cause {
                Some(cause) if last_cause.is_none() => tracing::warn!("this member is unhealthy: {cause}"),
                None if last_cause.is_some() => tracing::info!("this member is healthy again"),
                _ => {}
            }
            last_cause = cause;
            if let Ok(changed) = tokio::time::timeout(INTERVAL, decisions.changed()).await {
                changed.context("Raft has stopped")?;
            }
        }
    }

    fn check_store(&self) -> Result<()> {
        for problem in self.member.store.node()?.failures() {
            if problem.is_critical() && !monitor::is_of_cluster(problem.code) {
                bail!(problem.message);
            }
        }
        Ok(())
    }

    async fn step(&mut self, metadata: &Metadata) -> Result<()> {
        let member = self.member;
        member.store.node()?.replication().set_copies_min(metadata.copies_min);
        // The store's errors then name the leader.
        for (node, name) in &metadata.nodes {
            if let Some(address) = member.peers.address(name) {
                member.store.set_node_address(*node, name, address.endpoint());
            }
        }
        let mut result = self.topics.apply(member, metadata).await.map_err(Into::into);
        // A group that lacks a topic here is left out, since its roles change together.
        let logs = member.logs.borrow().by_placement(metadata);
        let mut copies = copy::inspect(&member.store, logs)?;
        self.placements.retain(|name, _| metadata.placements.contains_key(name));
        for name in metadata.placements.keys() {
            self.placements.entry(name.clone()).or_default();
        }
        let mut alive = BTreeMap::from_iter(member.peers.alive().into_values().map(|pong| (pong.node, pong)));
        alive.retain(|node, _| metadata.nodes.contains_key(node));
        let local = Local {
            store: &member.store,
            node: member.node,
            process: member.peers.identity.process,
            is_healthy: member.is_healthy(),
            lag_max_ms: member.lag_max_ms,
            confirm_timeout: CONFIRM_TIMEOUT,
            metadata,
            alive,
        };
        self.flaws.clear();
        let mut steps = Vec::new();
        for (name, (placement, repair)) in &mut self.placements {
            let Some(copies) = copies.remove(name.as_str()) else { continue };
            let view = View::new(&local, name, copies);
            self.flaws.extend(view.flaw().map(|flaw| (name.clone(), flaw)));
            steps.push(async move {
                match placement.step(view).await? {
                    Some(Action::Propose(command)) => _ = member.propose(command).await,
                    Some(Action::Repair(log)) => repair.step(member, &metadata.placements[name], &log).await?,
                    None => {}
                }
                Ok(())
            });
        }
        for stepped in join_all(steps).await {
            result = result.and(stepped);
        }
        result
    }
}
