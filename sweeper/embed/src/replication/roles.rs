//! Makes a partition a leader or a replica, and appends with `acks=all`.

use super::term::Progress;
use super::{Following, Partition, Replication, Term};
use crate::calls::lock;
use crate::{Batch, Error, Log, Result, Strandline};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline::outlined;
use strandline::pending::block_on;
use strandline::{Offset, OperationError, StoredRole};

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
        let StoredRole { epoch, .. } = StoredRole::from_fence(self.inner.fence_limit()?)?;
        Some(if self.inner.check_leader().is_ok() { Role::Leader(epoch) } else { Role::Replica(epoch) })
    }

    /// Durably begins `epoch` as its leader. Readers, tables, commits and [`Log::append_replicated`] then wait for the
    /// replicas `in_sync`, which do not include this node.
    ///
    /// Epochs start at 1, and each has one leader. Call this again with the same epoch to change the set, and after a
    /// restart. An earlier epoch than the log has seen fails with [`Error::NotLeader`].
    #[inline]
    pub fn become_leader(&self, epoch: u64, in_sync: &[u64]) -> Result<()> {
        block_on(self.become_leader_async(epoch, in_sync))
    }

    /// The non-blocking form of [`Log::become_leader`]. After an error or a cancellation, call it again.
    pub async fn become_leader_async(&self, epoch: u64, in_sync: &[u64]) -> Result<()> {
        let (replication, partition) = self.prepare_role(epoch)?;
        let in_sync: BTreeSet<_> = outlined::collect(in_sync.iter().copied());
        unless_offline(&self.inner, replication.lead(&partition, epoch, in_sync)).await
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
        let (replication, partition) = self.prepare_role(epoch)?;
        let log = self.inner.clone();
        // The leader's offsets must replace the commits that are still in flight.
        let commits_in_flight = self.store()?.call(|node| async move { Ok(node.await_commits(&log).await?) });
        unless_offline(&self.inner, replication.follow(&partition, epoch, leader, commits_in_flight)).await
    }

    /// Like [`Log::append_batch`], but on a leader it also waits until all replicas in sync have the batch durably
    /// (`acks=all`). It is then readable, and survives a failover to any of them. If `timeout` passes or the leader is
    /// deposed meanwhile, the error is [`Error::Unconfirmed`].
    ///
    /// An empty batch appends nothing, and waits for all records and offsets so far. Use that to learn when a replica that
    /// was added to the set can be elected.
    #[inline]
    pub fn append_replicated(&self, batch: Batch, timeout: Duration) -> Result<Range<u64>> {
        block_on(self.append_replicated_async(batch, timeout))
    }

    /// The non-blocking form of [`Log::append_replicated`].
    pub async fn append_replicated_async(&self, batch: Batch, timeout: Duration) -> Result<Range<u64>> {
        let store = self.store()?;
        let term = store.term_of(&self.inner)?;
        let append = async {
            let (offsets, commits) = match batch.is_empty() {
                true => (self.inner.latest().0..self.inner.latest().0, Some(self.inner.commit_count())),
                false => (self.append_batch_async(batch).await?, None),
            };
            if let Some(term) = &term {
                term.confirm(Progress { end: Offset(offsets.end), commits }).await?;
            }
            Ok(offsets)
        };
        let late = || match &term {
            Some(term) => term.timed_out(timeout),
            None => Error::Unconfirmed(format!("log {} has waited {timeout:?} for its drive", self.inner.id())),
        };
        store.replication()?.timers.within(timeout, append).await.unwrap_or_else(|| Err(late()))
    }

    /// On a leader: by how many offsets each replica is behind, whether it is in sync or not. A replica is listed once its
    /// records were compared with the leader's. Does not block.
    pub fn replica_lag(&self) -> Result<BTreeMap<u64, u64>> {
        Ok(self.store()?.term_of(&self.inner)?.map(|term| term.lag()).unwrap_or_default())
    }

    fn store(&self) -> Result<&Strandline> {
        self._store
            .as_ref()
            .ok_or_else(|| Error::Invalid("replication needs a log from `Strandline`, not the engine".to_owned()))
    }

    fn prepare_role(&self, epoch: u64) -> Result<(Arc<Replication>, Arc<Partition>)> {
        if !(1..=StoredRole::EPOCH_MAX).contains(&epoch) {
            return Err(Error::Invalid(format!("epoch {epoch} is not between 1 and {}", StoredRole::EPOCH_MAX)));
        }
        let node = self.store()?.node()?;
        node.check_unprotected(&self.inner.id().topic)?;
        node.drive_in_format_5(&self.inner)?;
        let replication = self.store()?.replication()?;
        let partition = replication.partition(&self.inner);
        Ok((replication, partition))
    }
}

/// Fails if the log's drive goes offline first.
pub(super) async fn unless_offline<T>(log: &strandline::Log, work: impl Future<Output = Result<T>>) -> Result<T> {
    log.unless_offline(work).await.unwrap_or(Err(OperationError::ShardGone.into()))
}

impl Partition {
    /// Refuses a role that precedes the current one, and otherwise records it as requested.
    fn request(&self, role: StoredRole) -> Result<()> {
        let log = self.log.id();
        let fence = self.log.fence_limit();
        if fence.is_some_and(|until| StoredRole::from_fence(until).is_none()) {
            return Err(Error::Invalid(format!(
                "log {log} is fenced, as after a read-only restore, and can take no role"
            )));
        }
        let mut state = lock(&self.state);
        let written = StoredRole { epoch: self.log.leader_epoch(), is_replica: false };
        let current = fence.and_then(StoredRole::from_fence).max(state.requested).unwrap_or(written).max(written);
        if role < current {
            let why = if role.epoch < current.epoch { "has seen epoch" } else { "is a replica in epoch" };
            return Err(Error::NotLeader(format!("log {log} {why} {}: use a later epoch than that", current.epoch)));
        }
        state.requested = Some(role);
        Ok(())
    }

    async fn store_role(&self, role: StoredRole) -> Result<()> {
        if self.log.fence_limit() != Some(role.fence()) {
            self.log.fence(Some(role.fence())).await?;
        }
        Ok(())
    }

    /// Turns the high watermark on or off. A leader without replicas needs none.
    async fn use_high_watermark(&self, is_used: bool) -> Result<()> {
        if self.log.high_watermark().is_some() != is_used {
            self.log.set_high_watermark(is_used.then_some(Offset(u64::MAX))).await.map_err(Error::from_replication)?;
        }
        Ok(())
    }
}

impl Replication {
    async fn lead(&self, partition: &Arc<Partition>, epoch: u64, in_sync: BTreeSet<u64>) -> Result<()> {
        let _changing = partition.changing.lock().await;
        let role = StoredRole { epoch, is_replica: false };
        partition.request(role)?;
        let log = &partition.log;
        let current = lock(&partition.state).term.clone().filter(|term| term.epoch == epoch);
        if let Some(term) = current {
            // In this order, no write is acknowledged that a high watermark hides.
            if !in_sync.is_empty() {
                term.set_in_sync(in_sync.clone());
            }
            partition.use_high_watermark(!in_sync.is_empty()).await?;
            term.set_in_sync(in_sync);
            return Ok(());
        }
        self.resign(partition);
        partition.store_role(role).await?;
        let inherited = log.begin_epoch(epoch).await.map_err(Error::from_replication)?;
        partition.use_high_watermark(!in_sync.is_empty()).await?;
        lock(&partition.state).term = Some(Arc::new(Term::new(log.clone(), epoch, inherited, in_sync)));
        log.set_leading(true);
        Ok(())
    }

    async fn follow(
        &self,
        partition: &Arc<Partition>,
        epoch: u64,
        leader: u64,
        commits_in_flight: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let _changing = partition.changing.lock().await;
        if let Some(current) = { lock(&partition.state).following }.filter(|current| current.epoch == epoch) {
            let (log, other) = (partition.log.id(), current.leader);
            let why = || {
                Error::Invalid(format!(
                    "log {log} follows node {other} in epoch {epoch}: a new leader needs a later one"
                ))
            };
            return (other == leader).then_some(()).ok_or_else(why);
        }
        let role = StoredRole { epoch, is_replica: true };
        partition.request(role)?;
        self.resign(partition);
        partition.store_role(role).await?;
        commits_in_flight.await?;
        lock(&partition.state).following = Some(Following { leader, epoch, incarnation: None });
        lock(&self.fetchers).entry(leader).or_default().add(partition.clone(), epoch);
        Ok(())
    }

    /// Stops leading or following.
    pub(super) fn resign(&self, partition: &Arc<Partition>) {
        partition.log.set_leading(false);
        let (term, following) = {
            let mut state = lock(&partition.state);
            (state.term.take(), state.following.take())
        };
        term.inspect(|term| term.end());
        // A deleted log leaves its session by itself, and a new log may have its name by now.
        if let Some(Following { leader, .. }) = following.filter(|_| partition.log.is_open()) {
            lock(&self.fetchers).entry(leader).or_default().remove(partition.log.id());
        }
    }
}
