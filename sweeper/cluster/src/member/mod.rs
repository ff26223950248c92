//! Runs one member: `host` lasts as long as the process, and starts a [`Member`] for each node ID that it has.

mod changes;
mod combiner;
mod controller;
mod copy;
pub(crate) mod fetch;
pub(crate) mod host;
pub(crate) mod identity;
mod link;
mod machine;
pub(crate) mod membership;
mod monitor;
pub(crate) mod peers;
mod placement;
mod planner;
mod producers;
pub(crate) mod raft;
pub(crate) mod receipts;
pub(crate) mod recovery;
pub(crate) mod repair;
pub(crate) mod saved;
#[cfg(test)]
mod tests;
mod topics;

use crate::address::Address;
use crate::error::unavailable;
use crate::metadata::Metadata;
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::{PeerRequest, Request};
use crate::rules::{CopyFault, Flaw};
use anyhow::{Context, Result};
use combiner::{Calls, Combiner};
use controller::Controller;
use peers::{PING_INTERVAL, Peers};
use producers::Producers;
use raft::Consensus;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use strandline::policy::RETENTION_HOLD;
use strandline_embed::{Error, ErrorKind, Leader, Strandline};
use tokio::sync::watch;
use tokio::time::timeout;
use topics::Logs;

/// A member whose controller or disk has not completed a step for this long is unhealthy.
const STALL_TIME: Duration = Duration::from_secs(4);
/// A member that stops waits no longer for its handover, which needs a majority.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// One node of a member, while its Raft runs.
pub(crate) struct Member {
    pub node: u64,
    pub store: Strandline,
    pub consensus: Consensus,
    pub peers: Arc<Peers>,
    pub lag_max_ms: u64,
    /// The partitions that the store has, from the controller.
    pub logs: watch::Sender<Logs>,
    /// `None` until the controller's first step.
    pub progress: watch::Sender<Option<Progress>>,
    combiner: Combiner,
    producers: Producers,
    /// Held while Raft's nodes are changed.
    changing_nodes: tokio::sync::Mutex<()>,
    /// Held while a topic is changed.
    changing_topics: tokio::sync::Mutex<()>,
    /// Set once the member is about to stop.
    is_stopping: watch::Sender<bool>,
    ticked_at: watch::Sender<Instant>,
    /// When the controller last began to act on new metadata.
    decided_at: watch::Sender<Instant>,
}

/// The result of the controller's last step.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    /// The index of the last metadata that it has acted on.
    pub applied: u64,
    /// By placement group.
    pub flaws: BTreeMap<String, Flaw>,
    pub faults: BTreeMap<String, CopyFault>,
    /// Whether the member is about to stop, and has nothing more to hand over.
    has_handed_over: bool,
    /// When it ended, if it has found nothing wrong with this member.
    healthy_at: Option<Instant>,
}

/// Runs a call that blocks on a thread for such calls.
pub(crate) async fn unblock<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(call).await.map_err(|error| error.try_into_panic()) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Whether nothing may expire in the store, as after a restore.
pub(crate) fn has_hold(store: &Strandline) -> bool {
    store.node().is_ok_and(|node| node.stored_policies().definitions.contains_key(RETENTION_HOLD))
}

impl Member {
    fn new(store: Strandline, consensus: Consensus, peers: Arc<Peers>, lag_max_ms: u64) -> (Member, Calls) {
        let (combiner, calls) = Combiner::new();
        let member = Member {
            node: peers.identity.node(),
            store,
            consensus,
            peers,
            lag_max_ms,
            logs: Default::default(),
            progress: Default::default(),
            combiner,
            producers: Default::default(),
            changing_nodes: Default::default(),
            changing_topics: Default::default(),
            is_stopping: Default::default(),
            ticked_at: watch::Sender::new(Instant::now()),
            decided_at: watch::Sender::new(Instant::now()),
        };
        (member, calls)
    }

    /// Returns only if Raft has failed. `changes` is notified after the controller has acted on new metadata.
    async fn run(self: &Arc<Self>, calls: Calls, changes: &watch::Sender<()>) -> Result<Infallible> {
        let work = async {
            membership::join(self).await?;
            tokio::select! {
                result = Controller::new(self).run(changes) => result,
                never = fetch::run(self) => Ok(never),
                never = planner::run(self) => Ok(never),
                never = calls.serve(&self.store) => Ok(never),
                never = self.producers.run() => Ok(never),
                never = receipts::expire(self) => Ok(never),
                never = membership::announce(self) => Ok(never),
            }
        };
        let mut metrics = self.consensus.raft.metrics();
        tokio::select! {
            result = work => result,
            never = self.tick() => Ok(never),
            stopped = metrics.wait_for(|metrics| metrics.running_state.is_err()) => {
                let state = stopped.context("Raft has stopped")?.running_state.clone();
                Err(state.expect_err("it has failed")).context("Raft has stopped")
            }
        }
    }

    async fn tick(&self) -> Infallible {
        let mut has_failed = false;
        loop {
            let peers = self.peers.clone();
            let ticked = unblock(move || peers.identity.tick()).await;
            match &ticked {
                Ok(()) => _ = self.ticked_at.send_replace(Instant::now()),
                Err(error) if !has_failed => tracing::warn!(%error, "cannot write the member's identity"),
                Err(_) => {}
            }
            has_failed = ticked.is_err();
            tokio::time::sleep(PING_INTERVAL).await;
        }
    }

    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        self.consensus.metadata.borrow().clone()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.progress.borrow().is_some()
    }

    pub(crate) fn is_healthy(&self) -> bool {
        let ticked_at = *self.ticked_at.borrow();
        let healthy_at = self.progress.borrow().as_ref().and_then(|progress| progress.healthy_at);
        healthy_at.is_some_and(|at| at.min(ticked_at).elapsed() < STALL_TIME) && !*self.is_stopping.borrow()
    }

    /// Passes on the groups that it leads, and leaves the in-sync sets that can spare it, so that its stop pauses no write.
    pub(crate) async fn hand_over(&self) {
        self.is_stopping.send_replace(true);
        let started_at = self.metadata().index;
        let hand_over = async {
            let is_done = |progress: &Option<Progress>| progress.as_ref().is_none_or(|own| own.has_handed_over);
            _ = self.progress.subscribe().wait_for(is_done).await;
            // Until the others have acted on it, they wait for this member's fetches and may need its vote.
            let index = self.metadata().index;
            while index > started_at
                && self.peers.alive().values().any(|pong| pong.is_healthy && pong.report.applied < index)
            {
                tokio::time::sleep(PING_INTERVAL / 4).await;
            }
        };
        _ = timeout(HANDOVER_TIME, hand_over).await;
    }

    /// Ends the terms of its partitions, whose writes no replica would confirm any more.
    fn stop_leading(&self) {
        let Ok(node) = self.store.node() else { return };
        for log in self.logs.borrow().all() {
            node.replication().stop_leading(log.engine());
        }
    }

    /// The member that was last elected to lead a placement group.
    pub(crate) fn leader(&self, placement: &str) -> Option<(u64, Address)> {
        let metadata = self.metadata();
        let node = metadata.placements.get(placement)?.leader;
        Some((node, self.peers.address(metadata.nodes.get(&node)?)?))
    }

    pub(crate) fn not_leader(&self, placement: &str) -> Error {
        let error = Error::new(ErrorKind::NotLeader, format!("it does not lead placement group {placement}"));
        match self.leader(placement).filter(|(node, _)| *node != self.node) {
            Some((node, address)) => error.with_leader(Leader::new(node).at(address.name(), address.endpoint())),
            None => error,
        }
    }

    pub(crate) fn raft_leader(&self) -> Option<u64> {
        self.consensus.raft.metrics().borrow().current_leader
    }

    /// Only Raft's leader succeeds. Its metadata then has every decision so far, and this returns its index.
    pub(crate) async fn read_index(&self) -> Result<u64, Error> {
        match timeout(CALL_TIMEOUT, self.consensus.raft.ensure_linearizable()).await {
            Ok(Ok(_)) => Ok(self.metadata().index),
            _ => Err(unavailable("it does not lead a majority in Raft")),
        }
    }

    async fn call_raft_leader(&self, request: PeerRequest) -> Result<u64, Error> {
        let leader = self.raft_leader();
        let found = self.peers.alive().into_iter().find(|(_, pong)| Some(pong.node) == leader);
        let (name, pong) = found.ok_or_else(|| unavailable("Raft has no leader"))?;
        self.peers.link(&name).call(&Request::Peer(pong.node, request), CALL_TIMEOUT).await
    }

    /// Metadata with every decision so far. This needs a quorum.
    pub(crate) async fn current_metadata(&self) -> Result<Arc<Metadata>, Error> {
        let index = if self.raft_leader() == Some(self.node) {
            self.read_index().await?
        } else {
            self.call_raft_leader(PeerRequest::ReadIndex).await?
        };
        let mut changes = self.consensus.metadata.clone();
        match timeout(CALL_TIMEOUT, changes.wait_for(|metadata| metadata.index >= index)).await {
            Ok(Ok(metadata)) => Ok(metadata.clone()),
            _ => Err(unavailable("its metadata is behind")),
        }
    }

    /// Waits a while for the controller to act on the entry at `index`.
    pub(crate) async fn await_applied(&self, index: u64) {
        let is_applied = |progress: &Option<Progress>| progress.as_ref().is_some_and(|own| own.applied >= index);
        _ = timeout(CALL_TIMEOUT, self.progress.subscribe().wait_for(is_applied)).await;
    }
}
