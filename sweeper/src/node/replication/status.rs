//! What an operator sees of replication.

use super::Replication;
use super::partition::{Following, Partition};
use crate::node::clock;
use crate::node::problem::{Problem, Problems, listed, name};
use crate::topic_text::show;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::{Log, outlined};

/// A lag or a failure that lasts this long is a problem.
const STALL_TIME: Duration = Duration::from_secs(10);
/// A fetch waits for less than a second, so a leader that is silent for this long is out of reach.
const SILENCE: Duration = Duration::from_secs(2);

/// What a node does for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PartitionRole {
    /// It takes the writes.
    Leader = 1,
    /// It copies a leader.
    Replica = 2,
    /// It has not been given its role again since the node started, and is read-only.
    Unassigned = 0,
}

impl PartitionRole {
    /// Its name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            PartitionRole::Leader => "leader",
            PartitionRole::Replica => "replica",
            PartitionRole::Unassigned => "unassigned",
        }
    }
}

/// A replica as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// Its node ID.
    pub node: u64,
    /// Whether writes wait for it.
    pub in_sync: bool,
    /// Whether it refuses to follow this leader.
    pub in_conflict: bool,
    /// The offsets that it lacks, by its last report.
    pub lag: u64,
    /// For how long it has been behind, to within about a second.
    pub lag_ms: u64,
}

/// The state of a partition that has a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicationStatus {
    /// The topic, escaped as the CLI shows it.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// Its role on this node.
    pub role: PartitionRole,
    /// The leader epoch of that role.
    pub epoch: u64,
    /// The end of the records that are known to be on all in-sync replicas.
    pub high_watermark: u64,
    /// The log's durable end.
    pub end: u64,
    /// On a replica: the node that it follows.
    pub leader: Option<u64>,
    /// On a leader: its replicas.
    pub replicas: Vec<ReplicaStatus>,
    /// Whether it is not whole, and cannot lead until it has been copied again.
    pub recopying: bool,
    /// Whether a repair has dropped records of it. It cannot lead, and is copied again as a replica.
    #[serde(default)]
    pub damaged: bool,
    /// Whether this copy or one of its replicas refuses to follow the leader.
    pub in_conflict: bool,
    /// Whether replication has been held up for ten seconds.
    pub stalled: bool,
    /// The cause of a conflict or a stall, or else of a replica's last failure.
    pub cause: Option<String>,
}

impl Replication {
    /// The node that a replica follows. `None` for any other log.
    #[must_use]
    pub fn leader_of(&self, log: &Log) -> Option<u64> {
        let partition = self.partitions.lock().get(log.id()).cloned()?;
        partition.state().following.as_ref().map(|following| following.leader)
    }

    /// Whether a log's end and commits are at most a fetch behind its leader's. Does not block.
    pub(in crate::node) fn keeps_up(&self, log: &Log) -> bool {
        if log.check_leader().is_ok() {
            return true;
        }
        let Some(leader) = self.leader_of(log).filter(|_| log.provenance().recopy_end.is_none()) else { return false };
        let is_copying = |following: &Following| following.incarnation.is_some() && following.failure.is_none();
        let is_copying = self.partition(log).state().following.as_ref().is_some_and(is_copying);
        let heard_at = self.fetchers.lock().get(&leader).and_then(|fetcher| fetcher.heard_at);
        is_copying && heard_at.is_some_and(|at| clock::since(at) < SILENCE)
    }

    /// The state of one partition. `None` for a log without a role. Does not block.
    #[must_use]
    pub fn status_of(&self, log: &Log) -> Option<ReplicationStatus> {
        self.status(log, clock::now())
    }

    /// `None` for a log without a role. Does not block.
    pub(in crate::node) fn status(&self, log: &Log, now: Instant) -> Option<ReplicationStatus> {
        let mut status = ReplicationStatus {
            epoch: log.stored_role()?.epoch,
            topic: show(&log.id().topic),
            partition: log.id().partition.get(),
            role: PartitionRole::Unassigned,
            high_watermark: log.high_watermark().unwrap_or(log.latest()).0,
            end: log.latest().0,
            leader: None,
            replicas: Vec::new(),
            recopying: log.provenance().recopy_end.is_some(),
            damaged: log.provenance().is_damaged(),
            in_conflict: false,
            stalled: false,
            cause: None,
        };
        let Some(partition) = self.partitions.lock().get(log.id()).cloned() else { return Some(status) };
        let state = partition.state();
        if let Some(term) = &state.term {
            status.add_replicas(term.replicas(now));
            if !status.stalled && term.with_ledger(|ledger| ledger.wait_time(now)) >= STALL_TIME {
                status.stalled = true;
                status.cause.get_or_insert("an atomic write waits for a drive or for its other partitions".to_owned());
            }
        }
        let Some(following) = &state.following else { return Some(status) };
        let leader = following.leader;
        status.role = PartitionRole::Replica;
        status.leader = Some(leader);
        if let Some(failure) = &following.failure {
            status.in_conflict = failure.is_conflict;
            status.stalled = now - failure.since >= STALL_TIME;
            status.cause = Some(failure.cause.clone());
        }
        drop(state);
        let heard_at = self.fetchers.lock().get(&leader).and_then(|fetcher| fetcher.heard_at);
        if heard_at.is_some_and(|at| now - at >= STALL_TIME) && !status.in_conflict {
            status.stalled = true;
            status.cause = Some(format!("no response from node {leader}"));
        }
        Some(status)
    }

    /// Does not block.
    pub(in crate::node) fn problems(&self) -> Vec<Problem> {
        let now = clock::now();
        let partitions = self.open_partitions();
        let all = partitions.iter().filter_map(|partition| self.status(&partition.log, now));
        let mut troubled = Vec::from_iter(all.filter(|status| status.in_conflict || status.stalled));
        outlined::sort_by(&mut troubled, |one, other| {
            (&one.topic, one.partition).cmp(&(&other.topic, other.partition))
        });
        let describe = |in_conflict: bool, what: &str| {
            let own = troubled.iter().filter(|status| status.in_conflict == in_conflict);
            let cause = own.clone().next()?.cause.as_ref()?;
            let names = listed(own.map(|status| format!("{}-r{}", status.topic, status.partition)))?;
            Some(format!(
                "Replication of {names} {what}: {cause}. Reads and retention stop at the high watermark. See `strandline replication list`."
            ))
        };
        let mut problems = Problems::default();
        problems.add("replica_conflict", describe(true, "is in conflict"));
        problems.add("replication_stalled", describe(false, "is stalled"));
        problems.add("copy_damaged", names_of(&partitions, |own| own.log.provenance().is_damaged()).map(|names| {
            format!("A repair has dropped records of {names}, which can neither lead nor count until copied again. Elect another replica of the in-sync set. If none is left, run `strandline replication accept-loss`.")
        }));
        let min = self.copies_min.lock().unwrap_or(2);
        let is_short = |own: &Partition| own.state().term.as_ref().is_some_and(|term| term.copies() < min);
        let effect = if self.copies_min() > 1 { "Writes are refused" } else { "New records exist only on this node" };
        problems.add("too_few_copies", names_of(&partitions, is_short).map(|names| {
            format!("Fewer than {min} copies of {names} are in sync. {effect} until a replica is added to the in-sync set. See `strandline replication list`.")
        }));
        problems.0
    }
}

fn names_of(partitions: &[Arc<Partition>], applies: impl Fn(&Partition) -> bool) -> Option<String> {
    let mut logs = Vec::from_iter(partitions.iter().filter(|own| applies(own)).map(|own| own.log.id()));
    outlined::sort(&mut logs);
    listed(logs.into_iter().map(name))
}

impl ReplicationStatus {
    fn add_replicas(&mut self, replicas: Vec<ReplicaStatus>) {
        self.role = PartitionRole::Leader;
        let is_late =
            |replica: &&ReplicaStatus| replica.in_sync && u128::from(replica.lag_ms) >= STALL_TIME.as_millis();
        if let Some(ReplicaStatus { node, .. }) = replicas.iter().find(is_late) {
            self.stalled = true;
            self.cause = Some(format!("replica {node} is behind; bring it back, or remove it from the in-sync set"));
        }
        if let Some(ReplicaStatus { node, .. }) = replicas.iter().find(|replica| replica.in_conflict) {
            self.in_conflict = true;
            self.cause = Some(format!("replica {node} refuses to follow; `strandline doctor` on that node says why"));
        }
        self.replicas = replicas;
    }
}
