//! Makes a partition a leader or a replica, and appends with `acks=all`.

use crate::policies::ACTOR;
use crate::{Batch, Error, Log, ReplicationStatus, Result, Strandline};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline::pending::block_on;
use strandline_sweeper::node::{Confirmation, Promotion, Replication};

/// A partition's part in replication, with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// It accepts writes.
    Leader(u64),
    /// It accepts only its leader's records and offsets. After a restart, a leader has this role until
    /// [`Log::become_leader`] is called again.
    Replica(u64),
}

impl Log {
    /// The partition's role. `None` if it was never given one, or its drive has been missing since the start. Does not
    /// block.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        let epoch = self.inner.stored_role()?.epoch;
        Some(if self.inner.check_leader().is_ok() { Role::Leader(epoch) } else { Role::Replica(epoch) })
    }

    /// Durably begins `epoch` as its leader. Its reads and writes then wait for the
    /// replicas `in_sync`, which do not include this node.
    ///
    /// Epochs start at 1, and each has one leader. Call this again with the same epoch to change the set, and after a
    /// restart. An earlier epoch than the log has seen fails with [`Error::NotLeader`], as does a copy that is
    /// [not whole](Log::accept_loss). Promote partitions that share atomic writes with
    /// [`Strandline::become_leader_of`].
    #[inline]
    pub fn become_leader(&self, epoch: u64, in_sync: &[u64]) -> Result<()> {
        block_on(self.become_leader_async(epoch, in_sync))
    }

    /// The non-blocking form of [`Log::become_leader`]. After an error or a cancellation, call it again.
    pub async fn become_leader_async(&self, epoch: u64, in_sync: &[u64]) -> Result<()> {
        self.store()?.become_leader_of_async(&[(self, epoch, in_sync)]).await
    }

    /// Durably makes it a read-only replica of the node `leader` in `epoch`. It then takes part in the
    /// [fetches](Strandline::fetch_request) from that node, which also remove the records that the leader lacks. Call
    /// this again after a restart. An earlier epoch than the log has seen fails with [`Error::NotLeader`].
    #[inline]
    pub fn become_replica(&self, epoch: u64, leader: u64) -> Result<()> {
        block_on(self.become_replica_async(epoch, leader))
    }

    /// The non-blocking form of [`Log::become_replica`]. After an error or a cancellation, call it again.
    pub async fn become_replica_async(&self, epoch: u64, leader: u64) -> Result<()> {
        let log = self.inner.clone();
        self.store()?.call(|node| async move { Ok(node.become_replica(&log, epoch, leader).await?) }).await
    }

    /// Durably deletes this replica's records and consumer offsets, so that it copies its leader from the start. This
    /// ends an [`Error::Conflict`], and gives up what the leader lacks. Other partitions stay as they are.
    ///
    /// The replica refuses to lead until it has caught up. A partition that is no replica is refused.
    pub fn reset_replica(&self) -> Result<()> {
        self.store()?.node()?.reset_replica(&self.inner, ACTOR)?;
        Ok(())
    }

    /// The non-blocking form of [`Log::reset_replica`].
    pub async fn reset_replica_async(&self) -> Result<()> {
        let log = self.clone();
        self.store()?.unblock(move |_| log.reset_replica()).await
    }

    /// Durably deletes this node's copy of the partition, with its consumer offsets, and stops following the leader. The
    /// partition stays listed, empty and read-only, and refuses to lead. [`Log::become_replica`] copies it again.
    ///
    /// Remove the node from the leader's in-sync set first, or writes wait for it. A partition that is no replica is
    /// refused.
    pub fn drop_replica(&self) -> Result<()> {
        self.store()?.node()?.drop_replica(&self.inner, ACTOR)?;
        Ok(())
    }

    /// The non-blocking form of [`Log::drop_replica`].
    pub async fn drop_replica_async(&self) -> Result<()> {
        let log = self.clone();
        self.store()?.unblock(move |_| log.drop_replica()).await
    }

    /// Lets this copy lead although a repair has dropped records of it, or it has not caught up since it was emptied.
    /// **What it lacks is lost,** so call this only if no whole copy is left. Then call [`Log::become_leader`].
    ///
    /// Other copies with acknowledged records report [`Error::Conflict`] until they are [reset](Log::reset_replica). The
    /// call does nothing to a whole copy.
    pub fn accept_loss(&self) -> Result<()> {
        self.store()?.node()?.accept_loss(&self.inner, ACTOR)?;
        Ok(())
    }

    /// The non-blocking form of [`Log::accept_loss`].
    pub async fn accept_loss_async(&self) -> Result<()> {
        let log = self.clone();
        self.store()?.unblock(move |_| log.accept_loss()).await
    }

    /// Like [`Log::append_batch`], with a `timeout` of its own in place of the [store's](crate::Builder::replica_timeout).
    /// It waits for the replicas even on a [local](Log::local) handle.
    ///
    /// An empty batch appends nothing, and waits for all records and offsets so far. Use that to learn when a replica that
    /// was added to the set can be elected. It also proves that no replica of the set had a later leader when it began.
    #[inline]
    pub fn append_replicated(&self, batch: Batch, timeout: Duration) -> Result<Range<u64>> {
        block_on(self.append_replicated_async(batch, timeout))
    }

    /// The non-blocking form of [`Log::append_replicated`].
    pub async fn append_replicated_async(&self, batch: Batch, timeout: Duration) -> Result<Range<u64>> {
        let replication = self.store()?.replication()?;
        let batch = if batch.is_empty() { None } else { Some(batch.build()?) };
        replication.append(&self.inner, batch, timeout).await.map_err(|error| self.redirect(error))
    }

    /// On a leader: by how many offsets each replica is behind, whether it is in sync or not. A replica is listed once its
    /// records were compared with the leader's. Does not block.
    pub fn replica_lag(&self) -> Result<BTreeMap<u64, u64>> {
        Ok(self.store()?.replication()?.lag(&self.inner)?)
    }

    pub(crate) fn store(&self) -> Result<&Strandline> {
        self._store
            .as_ref()
            .ok_or_else(|| Error::Invalid("this call needs a log from `Strandline`, not the engine".to_owned()))
    }
}

impl Strandline {
    /// Like [`Log::become_leader`], for several partitions together. An atomic write whose partitions are all among them
    /// is then whole or absent, whether it was acknowledged or not. This node must have been in the in-sync set of each.
    ///
    /// Each entry has a partition, its epoch and its replicas in sync.
    ///
    /// ```
    /// # use strandline_embed::{Role, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let input = store.log("orders", 0)?;
    /// let output = store.log("invoices", 0)?;
    /// store.become_leader_of(&[(&input, 7, &[2, 3]), (&output, 7, &[2, 3])])?;
    /// assert_eq!(output.role(), Some(Role::Leader(7)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn become_leader_of(&self, partitions: &[(&Log, u64, &[u64])]) -> Result<()> {
        block_on(self.become_leader_of_async(partitions))
    }

    /// The non-blocking form of [`Strandline::become_leader_of`]. After an error or a cancellation, call it again.
    pub async fn become_leader_of_async(&self, partitions: &[(&Log, u64, &[u64])]) -> Result<()> {
        let mut promotions = Vec::new();
        for &(log, epoch, in_sync) in partitions {
            promotions.push(Promotion { log: log.inner.clone(), epoch, in_sync: in_sync.to_vec() });
        }
        self.call(|node| async move { Ok(node.become_leader(promotions).await?) }).await
    }

    /// The role, epoch, high watermark and replicas of each partition that has a role. Those in trouble come first.
    pub fn replication_status(&self) -> Result<Vec<ReplicationStatus>> {
        Ok(self.node()?.replication_status()?)
    }

    pub(crate) fn replication(&self) -> Result<Arc<Replication>> {
        Ok(self.services()?.node.replication().clone())
    }

    /// On a new leader: what it takes until every record that the previous leader acknowledged is readable.
    pub(crate) fn until_readable(&self, log: &strandline::Log) -> Result<Option<Confirmation>> {
        if log.high_watermark().is_none() {
            return Ok(None);
        }
        Ok(self.replication()?.until_readable(log))
    }
}

pub(crate) fn not_readable(log: &strandline::Log) -> String {
    format!("log {} cannot be read until its replicas have caught up", log.id())
}
