//! Empties, drops and withdraws copies. One that is not whole neither counts nor leads until it has caught up.

use super::Replication;
use super::partition::{Following, Partition};
use super::{engine_error, unless_offline};
use crate::node::error::{Reason, Result};
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use strandline::format::provenance::{PartitionId, ProvenanceChange};
use strandline::{Log, Offset};

/// What an emptied replica does next.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Afterwards {
    CopyAgain,
    StayEmpty,
}

impl Replication {
    /// Empties a replica, so that it can copy any leader.
    pub(in crate::node) async fn reset(&self, log: &Log, afterwards: Afterwards) -> Result<()> {
        let partition = self.partition(log);
        let mut changing = partition.changing.lock().await;
        if !log.stored_role().max(partition.state().requested).is_some_and(|role| role.is_replica) {
            let why = format!("log {} is no replica, so it may be the only copy: call become_replica first", log.id());
            return Err(Reason::BadReplication.because(why));
        }
        // It leaves the session first, so that it stops counting even if this call is cancelled.
        match afterwards {
            Afterwards::CopyAgain => self.rejoin(&partition),
            Afterwards::StayEmpty => self.resign(&partition),
        }
        let reset = async {
            partition.begin_change(&mut changing, self).await?;
            // Durable before the records go, so that no restart lets the empty copy lead.
            if log.provenance().recopy_end.is_none() {
                log.change_provenance(ProvenanceChange::RecopyEnd(Some(Offset(0)))).await.map_err(engine_error)?;
            }
            self.discard(&partition).await
        };
        unless_offline(log, pin!(reset)).await?;
        *changing = false;
        if let Some(following) = &mut partition.state().following {
            following.incarnation = None;
            following.failure = None;
        }
        self.rejoin(&partition);
        Ok(())
    }

    /// Drops a copy's records, its offsets and then its ID. The records go first, which frees space for the rest.
    pub(super) async fn discard(&self, partition: &Partition) -> Result<()> {
        let log = &partition.log;
        assert!(partition.state().term.is_none(), "the leader of {} keeps its records", log.id());
        partition.restart_catch_up();
        log.reset(Offset(0)).await?;
        let drive = self.drive_of(log.id())?;
        partition.state().confirmed = None;
        partition.state().saved = None;
        // The confirmed version may be on its way to the disk.
        drive.await_commits().await?;
        let groups = drive.changed_groups(log, None).await?.changes;
        self.adopt_copied(log, &groups).await?;
        drive.change_groups(log, groups.into_iter().map(|(group, _)| (group, None)).collect()).await?;
        // A copy that is discarded without a mark had nothing acknowledged, and so lacks no more than before.
        let is_marked = log.provenance().recopy_end.is_some();
        let change = if is_marked { ProvenanceChange::Emptied } else { ProvenanceChange::Clear };
        log.change_provenance(change).await.map_err(engine_error)
    }

    /// Lets a copy lead although it is not whole. Its new ID keeps the other copies from counting as equal to it.
    pub(in crate::node) async fn accept_loss(&self, log: &Log) -> Result<()> {
        let partition = self.partition(log);
        let mut changing = partition.changing.lock().await;
        let Some(role) = log.stored_role().filter(|_| log.provenance().recopy_end.is_some()) else { return Ok(()) };
        self.resign(&partition);
        let number = NonZeroU64::new(crate::passes::tiering::random() as u64).unwrap_or(NonZeroU64::MIN);
        let id = PartitionId { number, epoch: role.epoch, is_original: true };
        let accept = async {
            partition.begin_change(&mut changing, self).await?;
            log.change_provenance(ProvenanceChange::AcceptLoss(id)).await.map_err(engine_error)
        };
        unless_offline(log, pin!(accept)).await?;
        *changing = false;
        Ok(())
    }

    /// Ends the terms of the copies that a repair has damaged, and takes such replicas out of their sessions. Call it about
    /// once a second. Meanwhile, they acknowledge nothing.
    pub(in crate::node) fn withdraw_damaged(&self) {
        for partition in self.open_partitions() {
            if !partition.log.provenance().is_damaged() {
                continue;
            }
            let Some(_changing) = partition.changing.try_lock() else { continue };
            let mut state = partition.state();
            let leads = state.term.is_some();
            let is_new = |following: &mut Following| !std::mem::replace(&mut following.has_reported_damage, true);
            let rejoins = state.following.as_mut().is_some_and(is_new);
            drop(state);
            if leads {
                self.resign(&partition);
            } else if rejoins {
                self.rejoin(&partition);
            }
        }
    }

    fn rejoin(&self, partition: &Arc<Partition>) {
        let mut state = partition.state();
        state.generation += 1;
        let Some(Following { leader, .. }) = state.following else { return };
        drop(state);
        self.fetchers.lock().entry(leader).or_default().add(partition.clone());
    }
}
