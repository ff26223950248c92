//! The loop that applies the metadata to this member, and proposes changes to it.

use crate::member::Member;
use crate::metadata::Metadata;
use crate::placement::{LocalCopy, Placement, View};
use crate::topics::Topics;
use anyhow::{Context, Result};
use futures_util::future::join_all;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(100);

pub struct Controller {
    member: Arc<Member>,
    topics: Topics,
    placements: BTreeMap<String, Placement>,
}

impl Controller {
    pub fn new(member: Arc<Member>) -> Controller {
        Controller { member, topics: Topics::default(), placements: BTreeMap::new() }
    }

    pub async fn run(mut self) -> Result<()> {
        let mut changes = self.member.consensus.metadata.clone();
        let mut last_cause = None;
        loop {
            let metadata = changes.borrow_and_update().clone();
            let cause = self.step(&metadata).await.err().map(|error| format!("{error:#}"));
            // The replicas take over from an unhealthy leader, and no leader takes an unhealthy replica back.
            self.member.healthy_at.send_replace(cause.is_none().then(Instant::now));
            match &cause {
                Some(cause) if last_cause.is_none() => tracing::warn!("this member is unhealthy: {cause}"),
                None if last_cause.is_some() => tracing::info!("this member is healthy again"),
                _ => {}
            }
            last_cause = cause;
            if let Ok(changed) = tokio::time::timeout(INTERVAL, changes.changed()).await {
                changed.context("Raft has stopped")?;
            }
        }
    }

    async fn step(&mut self, metadata: &Metadata) -> Result<()> {
        let member = &*self.member;
        let mut result = Ok(());
        if !self.topics.is_current(metadata) {
            result = self.topics.apply(&member.store, metadata).await.map_err(Into::into);
            member.logs.send_replace(self.topics.logs.clone());
        }
        let mut copies = self.copies(metadata)?;
        self.placements.retain(|name, _| metadata.placements.contains_key(name));
        for name in metadata.placements.keys() {
            self.placements.entry(name.clone()).or_default();
        }
        let alive = &member.peers.alive().into_values().map(|pong| (pong.node, pong)).collect();
        let mut steps = Vec::new();
        for (name, placement) in &mut self.placements {
            if let Some(copies) = copies.remove(name.as_str()) {
                steps.push(placement.step(View {
                    member,
                    name,
                    assignment: &metadata.placements[name],
                    copies,
                    alive,
                }));
            }
        }
        for stepped in join_all(steps).await {
            result = result.and(stepped);
        }
        if let Some(problem) = member.store.node()?.failures().into_iter().find(|problem| problem.is_critical()) {
            anyhow::bail!(problem.message);
        }
        result
    }

    /// The partitions of each placement group. One that lacks a topic here is left out, since its roles change together.
    fn copies<'a>(&self, metadata: &'a Metadata) -> Result<HashMap<&'a str, Vec<LocalCopy>>> {
        let statuses = self.member.store.replication_status()?.into_iter();
        let mut statuses = HashMap::<_, _>::from_iter(statuses.map(|own| ((own.topic.clone(), own.partition), own)));
        let mut all = HashMap::<_, Vec<_>>::new();
        let mut incomplete = Vec::new();
        for topic in metadata.topics.values() {
            let placement = topic.spec.placement.as_str();
            let Some(logs) = self.topics.logs.get(&topic.id) else {
                incomplete.push(placement);
                continue;
            };
            for log in logs {
                let status = statuses.remove(&(log.topic(), log.partition()));
                all.entry(placement).or_default().push(LocalCopy { log: log.clone(), status });
            }
        }
        all.retain(|placement, _| !incomplete.contains(placement));
        Ok(all)
    }
}
