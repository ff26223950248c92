//! The engine's part of leader and replica roles: whether a log accepts appends, and watching it for changes.

use super::Log;
use crate::error::{AppendError, OperationError, ReplicationError};
use crate::format::provenance::{Provenance, ProvenanceChange};
use crate::id::Offset;
use crate::log::SharedLog;
use crate::log::waiters::{Waiter, WaiterKey};
use crate::role::StoredRole;
use crate::shard::protocol::{Class, Command, LogInfo, Operation, ReplicaChange, SealAge};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;

impl Log {
    /// The offset at which the log is fenced, if it is. The value may encode a [role](crate::StoredRole) instead. Does
    /// not block.
    pub fn fence_limit(&self) -> Option<Offset> {
        self.shared.access.fence()
    }

    /// The role that the log has stored, if any.
    pub fn stored_role(&self) -> Option<StoredRole> {
        self.fence_limit().and_then(StoredRole::from_fence)
    }

    /// What is known about the origin of the log's records.
    pub fn provenance(&self) -> Provenance {
        self.shared.replica.with(|replica| replica.provenance())
    }

    /// Durably makes a change, unless it has no effect.
    pub async fn change_provenance(&self, change: ProvenanceChange) -> Result<(), ReplicationError> {
        let old = self.provenance();
        if old.changed(change, self.latest()) != old {
            self.change_replica(ReplicaChange::Provenance(change)).await?;
        }
        Ok(())
    }

    /// Like [`Log::stats`], without waiting for appends or other operations.
    pub async fn inspect(&self) -> Result<LogInfo, OperationError> {
        let logs = Arc::from([self.id().clone()]);
        let command = |reply, admitted| Command::InventoryOf { logs, reply, admitted };
        let listed = self.queue.request(Class::Control, command);
        listed.await?.pop().ok_or_else(|| OperationError::NoSuchLog { log: self.id().clone() })
    }

    /// On a replica: makes its segments as old as its leader's, whose `ages` are in the order of their offsets. If the
    /// log ends where one of those does, it is sealed there, so that younger records get a segment of their own.
    pub async fn backdate(&self, ages: &[SealAge]) -> Result<(), OperationError> {
        assert!(self.stored_role().is_some_and(|role| role.is_replica), "only a copy of {} is backdated", self.id());
        if ages.is_empty() {
            return Ok(());
        }
        if ages.iter().any(|age| age.end == self.latest() && age.age_ms > SealAge::TOLERANCE_MS) {
            self.seal().await?;
        }
        while self.request(|reply| Operation::Backdate { ages: ages.to_vec(), reply }).await? {}
        Ok(())
    }

    /// Keeps compaction from dropping tombstones while the guard lives.
    pub fn hold_tombstones(&self) -> TombstoneHold {
        self.shared.replica.tombstone_holds.fetch_add(1, SeqCst);
        TombstoneHold(self.shared.clone())
    }

    /// Whether a [`TombstoneHold`] exists for the log.
    pub fn holds_tombstones(&self) -> bool {
        self.shared.replica.tombstone_holds.load(SeqCst) > 0
    }

    /// Changes before a rewritten segment can be read.
    pub fn rewrite_count(&self) -> u32 {
        self.shared.replica.rewrites.load(SeqCst)
    }

    /// Lets appends pass the fence of a leader's role, until the store is closed.
    pub fn set_leading(&self, is_leading: bool) {
        self.shared.access.is_leading.store(is_leading, SeqCst);
    }

    /// Fails if it has a role, and is not leading.
    pub fn check_leader(&self) -> Result<(), AppendError> {
        let role = self.fence_limit().filter(|until| StoredRole::from_fence(*until).is_some());
        match role.filter(|until| !self.shared.access.is_exempt_from(*until)) {
            Some(until) => Err(AppendError::Fenced { log: self.id().clone(), until }),
            None => Ok(()),
        }
    }

    /// How often its consumer offsets have changed since the store was opened.
    pub fn commit_count(&self) -> u64 {
        self.shared.access.commits.load(SeqCst)
    }

    /// Counts a durable change to its consumer offsets, if it has a role and so replicates them.
    pub fn note_commit(&self) {
        if self.fence_limit().is_some() {
            self.shared.access.commits.fetch_add(1, SeqCst);
            self.wake_watchers();
        }
    }

    /// Starts to watch the log for changes.
    pub fn watch(&self) -> LogWatch {
        LogWatch { shared: self.shared.clone(), key: None }
    }

    /// Wakes every [`LogWatch`] and tailing reader of the log.
    pub fn wake_watchers(&self) {
        self.shared.wake_tailing_readers();
    }
}

/// Keeps compaction from dropping a log's tombstones.
#[derive(Debug)]
pub struct TombstoneHold(Arc<SharedLog>);

impl Drop for TombstoneHold {
    fn drop(&mut self) {
        self.0.replica.tombstone_holds.fetch_sub(1, SeqCst);
    }
}

/// Wakes a task when a log's bounds, high watermark or consumer offsets change, or when it is closed or reopened.
#[derive(Debug)]
pub struct LogWatch {
    shared: Arc<SharedLog>,
    key: Option<WaiterKey>,
}

impl LogWatch {
    /// Wakes `waker` at the next change. Check the log after this call, or an earlier change could be missed.
    pub fn register(&mut self, waker: Waker) {
        self.key = Some(self.shared.waiters.register(self.key, Waiter::Task(waker), Default::default()));
    }
}

impl Drop for LogWatch {
    fn drop(&mut self) {
        drop(self.key.take().and_then(|key| self.shared.waiters.remove(key)));
    }
}
