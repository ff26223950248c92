//! Roles, fetches and the state of replication.

use super::Node;
use crate::node::clock;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::problem::listed;
use crate::node::replication::{Afterwards, PartitionRole, Promotion, Replication, ReplicationStatus};
use crate::node::topic::audit_event;
use crate::passes::series;
use crate::topic_text::{label, read_bytes};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use strandline::audit::AuditRecord;
use strandline::outlined;
use strandline::pending::block_on;
use strandline::{Audited, Log};

/// The most partitions that get series of their own.
const SERIES_MAX: usize = 1_000;

impl Node {
    /// Every partition that has a role: first those in trouble, and then those whose replicas lag most.
    pub fn replication_status(&self) -> Result<Vec<ReplicationStatus>> {
        let catalog = self.catalog()?;
        let now = clock::now();
        let logs = catalog.topics().flat_map(|(_, entry)| entry.partitions.values());
        let mut all = Vec::from_iter(logs.filter_map(|log| self.replication().status(log, now)));
        outlined::sort_by_key(&mut all, |status| {
            let lag = status.replicas.iter().map(|replica| replica.lag).max().unwrap_or(0);
            Reverse((status.in_conflict, status.stalled, lag))
        });
        Ok(all)
    }

    /// Names the partitions that have had a role, and have none now. A copy that was dropped needs none.
    pub(super) fn unassigned_partitions(&self) -> Option<String> {
        let mut all = self.replication_status().ok()?;
        all.retain(|status| status.role == PartitionRole::Unassigned && !status.recopying);
        listed(all.iter().map(|status| format!("{}-r{}", status.topic, status.partition)))
    }

    pub(super) fn publish_replication(&self) {
        let Ok(all) = self.replication_status() else { return };
        series::CONFLICTS.set(all.iter().filter(|status| status.in_conflict).count() as u64, &[]);
        series::STALLED.set(all.iter().filter(|status| status.stalled).count() as u64, &[]);
        for status in all.iter().take(SERIES_MAX) {
            let topic = label(&read_bytes(&status.topic).unwrap_or_default());
            let partition = status.partition.to_string();
            series::ROLE.set(status.role as u64, &[&topic, &partition]);
            series::EPOCH.set(status.epoch, &[&topic, &partition]);
            series::WATERMARK.set(status.high_watermark, &[&topic, &partition]);
            for replica in &status.replicas {
                let labels: [&str; 3] = [&topic, &partition, &replica.node.to_string()];
                series::IN_SYNC.set(replica.in_sync.into(), &labels);
                series::REPLICA_LAG.set(replica.lag, &labels);
                series::REPLICA_LAG_TIME.set_f64(replica.lag_ms as f64 / 1e3, &labels);
            }
        }
    }
}

impl Node {
    /// For the calls that only wait for replicas, and so must not keep the node open.
    pub fn replication(&self) -> &Arc<Replication> {
        &self.controller.replication
    }

    /// Makes this node the leader of partitions.
    pub async fn become_leader(&self, promotions: Vec<Promotion>) -> Result<()> {
        for promotion in &promotions {
            self.check_replicable(&promotion.log)?;
        }
        self.replication().lead(promotions).await
    }

    /// Makes a partition follow the node `leader` in an epoch.
    pub async fn become_replica(&self, log: &Log, epoch: u64, leader: u64) -> Result<()> {
        if let Err(error) = self.check_replicable(log) {
            if matches!(error, NodeError::Refused(Reason::DriveOffline, _)) {
                self.replication().step_down(log, epoch).await?;
            }
            return Err(error);
        }
        self.replication().follow(log, epoch, leader).await
    }

    /// Deletes a replica's records and offsets, and copies them again.
    pub fn reset_replica(&self, log: &Log, actor: &str) -> Result<Audited<()>> {
        self.change_copy(log, actor, "replica_reset", &|| {
            block_on(self.replication().reset(log, Afterwards::CopyAgain))
        })
    }

    /// Deletes a replica's records and offsets, and stops following.
    pub fn drop_replica(&self, log: &Log, actor: &str) -> Result<Audited<()>> {
        self.change_copy(log, actor, "replica_dropped", &|| {
            block_on(self.replication().reset(log, Afterwards::StayEmpty))
        })
    }

    /// Lets a copy lead although it may lack acknowledged records.
    pub fn accept_loss(&self, log: &Log, actor: &str) -> Result<Audited<()>> {
        self.change_copy(log, actor, "loss_accepted", &|| block_on(self.replication().accept_loss(log)))
    }

    fn change_copy(
        &self,
        log: &Log,
        actor: &str,
        event: &'static str,
        change: &dyn Fn() -> Result<()>,
    ) -> Result<Audited<()>> {
        let run = || {
            self.check_replicable(log)?;
            change()
        };
        self.lead().store().audited(actor, run, |_, base| AuditRecord {
            partition: Some(log.id().partition.get()),
            ..audit_event(event, &log.id().topic, base)
        })
    }

    /// Responds to a replica's request, after waiting up to `max_wait` for changes.
    pub async fn serve_fetch(&self, request: &[u8], max_bytes: usize, max_wait: Duration) -> Result<Vec<u8>> {
        self.replication().serve(request, max_bytes, max_wait).await
    }

    /// Applies a leader's response. Returns the partitions that could not be copied.
    pub async fn apply_fetch(&self, response: Vec<u8>) -> Result<Vec<(Log, NodeError)>> {
        self.replication().apply(response).await
    }

    fn check_replicable(&self, log: &Log) -> Result<()> {
        self.check_unprotected(&log.id().topic)?;
        self.online_drive_of(log).map(drop)
    }
}
