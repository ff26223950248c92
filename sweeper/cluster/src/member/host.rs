//! The part of a member that lasts as long as its process. It starts one node after another.
//!
//! A node ends when its Raft state can no longer be trusted: the disk was restored, the log is lost, or the cluster has
//! started anew after a loss. The next node has a new ID and no Raft state, but keeps the records.

use super::monitor::Findings;
use super::peers::Peers;
use super::raft::Storage;
use super::saved::Saved;
use super::{Member, has_hold, membership, monitor, unblock};
use crate::error::unavailable;
use crate::metadata::{Metadata, TopicConfig, gate};
use crate::net::protocol::{Ping, Pong, Report, Verdict};
use crate::rules::status::{ClusterStatus, Observation, Presence};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{Error, ErrorKind, Strandline};
use strandline_sweeper::node::ClusterState;
use tokio::sync::watch;
use tokio::time::timeout;

/// After a failure, the disk may hang.
const CLOSE_TIME: Duration = Duration::from_secs(5);
/// How long a status waits for the latest metadata.
const REFRESH_TIME: Duration = Duration::from_secs(1);

pub(crate) struct Host {
    pub store: Strandline,
    pub peers: Arc<Peers>,
    pub saved: Saved,
    /// Notified whenever this member has acted on a change of the metadata, and when it stops.
    pub changes: watch::Sender<()>,
    /// Set once nothing runs any more.
    pub outcome: watch::Sender<Option<Result<(), String>>>,
    pub findings: watch::Sender<Findings>,
    /// The declarations of this process's application that were not applied whole, by topic.
    pub unapplied: antidote::Mutex<BTreeMap<String, TopicConfig>>,
    /// Held while a loss is accepted.
    pub recovering: tokio::sync::Mutex<()>,
    lag_max_ms: u64,
    member: watch::Sender<Option<Arc<Member>>>,
    order: watch::Sender<Option<Order>>,
}

/// What follows the current node.
#[derive(Clone)]
pub(crate) enum Order {
    Stop,
    Renew(&'static str),
    /// A new node that starts a new Raft group with this state.
    Seed(Box<Metadata>),
}

impl Host {
    pub(crate) fn new(store: Strandline, peers: Peers, saved: Saved, lag_max_ms: u64) -> Host {
        Host {
            store,
            peers: Arc::new(peers),
            saved,
            changes: Default::default(),
            outcome: Default::default(),
            findings: Default::default(),
            unapplied: Default::default(),
            recovering: Default::default(),
            lag_max_ms,
            member: Default::default(),
            order: Default::default(),
        }
    }

    pub(crate) fn member(&self) -> Result<Arc<Member>, Error> {
        if self.outcome.borrow().is_some() {
            return Err(Error::new(ErrorKind::Closed, "the member has stopped"));
        }
        self.member.borrow().clone().ok_or_else(|| unavailable("it is starting"))
    }

    /// The latest that it has applied or saved.
    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        let saved = self.saved.metadata();
        self.member().ok().map(|member| member.metadata()).filter(|own| own.index >= saved.index).unwrap_or(saved)
    }

    /// Ends the current node.
    pub(crate) fn order(&self, order: Order) {
        self.order.send_modify(|current| {
            if !matches!(current, Some(Order::Stop)) {
                *current = Some(order);
            }
        });
    }

    /// Runs until it is ordered to stop, or fails.
    pub(crate) async fn run(&self) -> Result<()> {
        tokio::select! {
            result = self.run_nodes() => result,
            never = self.peers.run() => match never {},
            never = monitor::run(self) => match never {},
            never = monitor::reload_certificates(self) => match never {},
        }
    }

    /// Call it once nothing runs any more.
    pub(crate) fn finish(&self, outcome: Result<(), String>) {
        if let Ok(node) = self.store.node() {
            let problems = vec![("cluster_no_quorum", format!("Member {} has stopped.", self.peers.name))];
            node.set_cluster_state(Some(ClusterState { problems, ..ClusterState::default() }));
        }
        self.member.send_replace(None);
        self.outcome.send_replace(Some(outcome));
        self.changes.send_replace(());
    }

    async fn run_nodes(&self) -> Result<()> {
        let mut seed = None;
        loop {
            match self.run_node(seed.take()).await? {
                Order::Stop => return Ok(()),
                Order::Renew(cause) => tracing::warn!("{cause}: joining as a new node"),
                Order::Seed(metadata) => seed = Some(*metadata),
            }
            let peers = self.peers.clone();
            unblock(move || peers.identity.renew()).await.context("cannot take a new node ID")?;
        }
    }

    async fn run_node(&self, seed: Option<Metadata>) -> Result<Order> {
        if !self.peers.identity.is_fresh() {
            tokio::select! {
                biased;
                order = self.next_order() => return order,
                () = self.peers.await_verdict() => {}
            }
            // The verdict that has ended the wait may be the one that rejects it.
            if let Ok(order) = timeout(Duration::ZERO, self.next_order()).await {
                return order;
            }
        }
        // Nothing interrupts the opening and closing, so no file of this node is in use when the next one starts.
        let storage = Storage::open(&self.peers).await.with_context(|| {
    let directory = self.peers.identity.directory.display();
    format!("cannot open the Raft log in {directory}: free space or correct its permissions, or, if it is corrupt, delete that directory while a majority of the other members run")
})?;
        let result = self.run_raft(&storage, seed).await;
        if matches!(result, Ok(Order::Renew(_) | Order::Seed(_))) {
            _ = storage.close().await;
        } else {
            _ = timeout(CLOSE_TIME, storage.close()).await;
        }
        result
    }

    async fn run_raft(&self, storage: &Storage, seed: Option<Metadata>) -> Result<Order> {
        let Some(consensus) = storage.start(&self.peers, seed).await? else {
            return Ok(Order::Renew("the Raft log is lost"));
        };
        let (member, calls) = Member::new(self.store.clone(), consensus, self.peers.clone(), self.lag_max_ms);
        let member = Arc::new(member);
        self.member.send_replace(Some(member.clone()));
        let result = tokio::select! {
            order = self.last_order(&member) => order,
            order = self.follow_roster(&member) => Ok(order),
            Err(error) = member.run(calls, &self.changes) => Err(error),
            never = self.saved.follow(&self.store, member.consensus.metadata.clone()) => match never {},
        };
        self.member.send_replace(None);
        member.stop_leading();
        _ = timeout(CLOSE_TIME, member.consensus.raft.shutdown()).await;
        result
    }

    /// The order that ends a running node. The node keeps running while it hands over for a stop.
    async fn last_order(&self, member: &Member) -> Result<Order> {
        let order = self.next_order().await?;
        if matches!(order, Order::Stop) && !*self.peers.is_removed.borrow() {
            member.hand_over().await;
        }
        Ok(order)
    }

    async fn next_order(&self) -> Result<Order> {
        let node = self.peers.identity.node();
        let mut refusals = self.peers.refusal.subscribe();
        let mut removals = self.peers.is_removed.subscribe();
        let mut orders = self.order.subscribe();
        let mut rejections = self.peers.rejected.subscribe();
        loop {
            if let Some(refusal) = &*refusals.borrow_and_update() {
                bail!(refusal.clone());
            }
            if *removals.borrow_and_update() {
                tracing::warn!("member {} was removed from its cluster: its directory can be deleted", self.peers.name);
                return Ok(Order::Stop);
            }
            if orders.borrow_and_update().is_some() {
                return Ok(self.order.send_replace(None).expect("only this task takes orders"));
            }
            if *rejections.borrow_and_update() == Some(node) {
                return Ok(Order::Renew("this disk was restored, or its node was replaced"));
            }
            tokio::select! {
                _ = refusals.changed() => {}
                _ = removals.changed() => {}
                _ = orders.changed() => {}
                _ = rejections.changed() => {}
            }
        }
    }

    /// Passes Raft's roster on to the pings. Returns once they show that a later Raft group has replaced this one.
    async fn follow_roster(&self, member: &Member) -> Order {
        let mut decisions = member.consensus.metadata.clone();
        let mut rosters = self.peers.watch_roster();
        loop {
            let metadata = decisions.borrow_and_update().clone();
            self.peers.adopt(&metadata.roster);
            if metadata.index > 0 && metadata.roster.generation < rosters.borrow_and_update().generation {
                return Order::Renew("the cluster has started anew after a loss");
            }
            tokio::select! {
                Ok(()) = decisions.changed() => {}
                _ = rosters.changed() => {}
            }
        }
    }

    fn report(&self) -> Report {
        let member = self.member().ok();
        let progress = member.as_ref().and_then(|member| member.progress.borrow().clone());
        let is_ready = progress.is_some();
        let progress = progress.unwrap_or_default();
        let Findings { has_quorum, problems } = self.findings.borrow().clone();
        Report {
            roster: self.peers.roster(),
            generation: member.map_or(0, |member| member.metadata().roster.generation),
            level: gate::LEVEL,
            is_finalized: true,
            is_ready,
            applied: progress.applied,
            flaws: progress.flaws,
            faults: progress.faults,
            has_quorum,
            has_hold: has_hold(&self.store),
            problems,
        }
    }

    fn own_pong(&self) -> Pong {
        Pong {
            node: self.peers.identity.node(),
            is_new: false,
            is_healthy: self.member().is_ok_and(|member| member.is_healthy()),
            verdict: Verdict::Rejected,
            report: self.report(),
        }
    }

    pub(crate) async fn pong(&self, ping: &Ping) -> Result<Pong, Error> {
        self.peers.check_ping(ping)?;
        let mut pong = self.own_pong();
        if let Ok(member) = self.member() {
            pong.is_new = membership::is_new(&member).await;
            if member.metadata().retired.contains(&ping.node) {
                return Ok(pong);
            }
        }
        Ok(Pong { verdict: self.peers.identity.observe(ping), ..pong })
    }

    /// Evaluates what this member and the `others` report.
    pub(crate) fn observe<T>(
        &self,
        mut others: BTreeMap<String, Arc<Pong>>,
        evaluate: impl Fn(&Observation<'_>) -> T,
    ) -> T {
        others.insert(self.peers.name.clone(), Arc::new(self.own_pong()));
        let mut running = BTreeMap::new();
        for (name, pong) in others {
            let report = pong.report.clone();
            let presence = Presence {
                node: pong.node,
                is_ready: report.is_ready,
                is_healthy: pong.is_healthy,
                flaws: report.flaws,
                faults: report.faults,
                problems: report.problems,
            };
            running.insert(name, presence);
        }
        let mut roster = self.peers.roster();
        for (name, entry) in &mut roster.members {
            if let Some(address) = self.peers.address(name) {
                entry.endpoint = address.endpoint;
            }
        }
        evaluate(&Observation {
            reporter: &self.peers.name,
            metadata: &self.metadata(),
            roster: &roster,
            running,
            raft_leader: self.member().ok().and_then(|member| member.raft_leader()),
        })
    }

    /// An operator acts on it, so it has nothing from before the call if that can be helped.
    pub(crate) async fn status(&self) -> ClusterStatus {
        let others = self.peers.alive_now().await;
        if let Ok(member) = self.member() {
            _ = timeout(REFRESH_TIME, member.current_metadata()).await;
            self.peers.adopt(&member.metadata().roster);
        }
        self.observe(others, |observation| observation.status())
    }
}
