//! The role of one partition, and the lock under which it changes.

use super::rules::history::Version;
use super::{Replication, Term, engine_error};
use crate::node::error::{Reason, Result};
use crate::passes::compaction::floor::initial_floor;
use antidote::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;
use strandline::format::provenance::{PartitionId, ProvenanceChange};
use strandline::{Log, Offset, Reservation, StoredRole};

/// A partition that was given a role since the node opened.
pub(super) struct Partition {
    pub log: Log,
    /// Held while its role changes or a leader's update is applied. The value is true from the start of a change until
    /// its success, so the next holder knows whether operations of a cancelled one may be in flight.
    pub changing: futures_util::lock::Mutex<bool>,
    state: Mutex<PartitionState>,
}

#[derive(Default)]
pub(super) struct PartitionState {
    /// The role that was last requested. It may not be durable, if the call failed or was cancelled.
    pub requested: Option<StoredRole>,
    pub term: Option<Arc<Term>>,
    /// What its last term passes on to the next, unless it follows in between.
    pub lost_commits: HashMap<String, i64>,
    pub following: Option<Following>,
    /// The latest version of its consumer offsets that is known to be acknowledged, and the one that is stored as such.
    pub confirmed: Option<Version>,
    pub saved: Option<Version>,
    /// Rises whenever the updates that were requested so far must no longer be applied.
    pub generation: u64,
    pub receipts: Receipts,
}

/// Whether a cluster keeps receipts of producers in a partition's batches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Receipts {
    #[default]
    Never,
    /// Some may be only there.
    Unsaved,
    Saved,
}

#[derive(Default)]
pub(super) struct Following {
    pub leader: u64,
    pub epoch: u64,
    /// The incarnation of the leader's log, once the leader has responded.
    pub incarnation: Option<u64>,
    /// The leader's policy, after the generation and the version in which it was sent.
    pub policy: Option<((u64, u64), crate::passes::decide::DeletionPolicy)>,
    pub failure: Option<Failure>,
    /// While the copy is not whole: the leader's end in its first update since.
    pub catch_up_end: Option<Offset>,
    /// Whether it has rejoined the session because a repair has dropped records.
    pub has_reported_damage: bool,
}

/// Why a replica's updates fail.
pub(super) struct Failure {
    pub since: Instant,
    pub is_conflict: bool,
    pub cause: String,
}

impl Partition {
    pub(crate) fn new(log: Log) -> Partition {
        Partition { log, changing: Default::default(), state: Mutex::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, PartitionState> {
        let state = self.state.lock();
        assert!(state.term.is_none() || state.following.is_none(), "{} both leads and follows", self.log.id());
        state
    }

    /// Waits for what an interrupted change has left in flight. `is_unfinished` is the value of `changing`.
    pub(crate) async fn begin_change(&self, is_unfinished: &mut bool, replication: &Replication) -> Result<()> {
        if std::mem::replace(is_unfinished, true) {
            self.log.flush().await?;
            Box::pin(replication.drive_of(self.log.id())?.await_commits()).await?;
        }
        Ok(())
    }

    /// Refuses a role that precedes the current one, or that the log cannot take.
    pub(crate) fn check_role(&self, role: StoredRole) -> Result<()> {
        let log = self.log.id();
        if !(1..=StoredRole::EPOCH_MAX).contains(&role.epoch) {
            return Err(Reason::BadReplication.because(format!(
                "epoch {} is not between 1 and {}",
                role.epoch,
                StoredRole::EPOCH_MAX
            )));
        }
        if self.log.fence_limit().is_some() && self.log.stored_role().is_none() {
            return Err(Reason::BadReplication
                .because(format!("log {log} is fenced, as after a read-only restore, and can take no role")));
        }
        let written = StoredRole { epoch: self.log.leader_epoch(), is_replica: false };
        let current = self.log.stored_role().max(self.state().requested).unwrap_or(written).max(written);
        if role < current {
            let why = if role.epoch < current.epoch { "has seen epoch" } else { "is a replica in epoch" };
            return Err(
                Reason::NotLeader.because(format!("log {log} {why} {}: use a later epoch than that", current.epoch))
            );
        }
        if !role.is_replica {
            check_whole(&self.log)?;
        }
        Ok(())
    }

    /// Call it before the copy's records are deleted.
    pub(crate) fn restart_catch_up(&self) {
        if let Some(following) = &mut self.state().following {
            following.catch_up_end = None;
            following.has_reported_damage = false;
        }
    }

    /// An atomic write from an earlier term must not complete in a later epoch.
    pub(crate) fn check_unreserved(&self) -> Result<()> {
        if self.log.reservation() == Reservation::Blocked {
            return Err(
                Reason::DriveOffline.because(format!("log {} waits for an unfinished atomic write", self.log.id()))
            );
        }
        Ok(())
    }

    /// Also waits for the appends in flight.
    pub(crate) async fn store_role(&self, role: StoredRole) -> Result<()> {
        if self.log.stored_role() == Some(role) {
            self.log.flush().await?;
        } else {
            self.log.fence(Some(role.fence())).await?;
        }
        Ok(())
    }

    /// Turns the high watermark on or off. That of a leader without replicas is its durable end.
    pub(crate) async fn use_high_watermark(&self, is_used: bool) -> Result<()> {
        if self.log.high_watermark().is_some() != is_used {
            self.log.set_high_watermark(is_used.then_some(Offset(u64::MAX))).await.map_err(engine_error)?;
        }
        Ok(())
    }
}

/// Refuses a copy that is known to lack acknowledged records.
pub(super) fn check_whole(log: &Log) -> Result<()> {
    let provenance = log.provenance();
    let why = match provenance.recopy_end {
        None => return Ok(()),
        Some(_) if provenance.is_damaged() => "has lost records in a repair, and cannot lead until it is copied again",
        Some(_) => "was emptied, and cannot lead until it is copied again",
    };
    Err(Reason::NotLeader.because(format!(
        "log {} {why}: elect a replica of the in-sync set or, if none is left, call accept_loss or run `strandline replication accept-loss`",
        log.id()
    )))
}

/// Gives a leader's partition an ID, unless it has one. Concurrent calls choose the same.
pub(super) async fn assign_id(log: &Log, epoch: u64, is_original: bool) -> Result<()> {
    if log.provenance().id.is_some() {
        return Ok(());
    }
    let (store, incarnation) = log.identity();
    let number = NonZeroU64::new(store as u64 ^ incarnation).unwrap_or(NonZeroU64::MIN);
    log.change_provenance(ProvenanceChange::Id(PartitionId { number, epoch, is_original })).await.map_err(engine_error)
}

/// Gives a leader's log a tombstone floor, if it was compacted without one. Call it before a replica is compared with it.
pub(super) async fn assign_floor(log: &Log) -> Result<()> {
    if log.provenance().tombstone_floor > Offset(0) || log.earliest() == log.latest() {
        return Ok(());
    }
    let info = log.inspect().await?;
    if info.cleaned.is_some()
        && let Some(floor) = initial_floor(log, &info)
    {
        log.change_provenance(ProvenanceChange::RaiseTombstoneFloor(floor)).await.map_err(engine_error)?;
    }
    Ok(())
}
