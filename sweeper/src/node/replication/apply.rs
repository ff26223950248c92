//! Applies one entry of a fetch response to a replica.

use super::messages::{OffsetChanges, Position, Refusal, SentPolicy, Update, UpdateExtension};
use super::partition::{Failure, Partition};
use super::rules::copy::{self, LeaderState, ReplicaState, Verdict};
use super::rules::history::Version;
use super::{Replication, engine_error, offsets, unless_offline};
use crate::defect::Defect;
use crate::node::clock;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::topic::no_such_topic;
use std::pin::pin;
use std::sync::Arc;
use strandline::format::provenance::ProvenanceChange;
use strandline::outlined::boxed_send;
use strandline::{EncodedUpdates, Log, Offset, ReplicaUpdate, ReplicationError, Reservation, SealAge};

/// One entry of a response.
pub(super) enum Step {
    Update(Update),
    Watermark(u64),
    Refusal(Refusal),
}

/// What the next request says about a partition.
pub(super) enum Next {
    Report {
        position: Position,
        has_offsets: bool,
    },

    /// The records were refused. It stays in the session, since only commits and trims can free its disk.
    Full(Position, NodeError),
    Wait,
    Rejoin,
}

/// A partition in a session.
#[derive(Clone)]
pub(super) struct Member {
    pub partition: Arc<Partition>,
    pub epoch: u64,
    leader: u64,
    generation: u64,
}

impl Member {
    /// Voids the updates on their way to the partition. `None` if it no longer follows that node.
    pub(crate) fn join(partition: &Arc<Partition>, leader: u64) -> Option<Member> {
        let mut state = partition.state();
        let epoch = state.following.as_ref().filter(|now| now.leader == leader && partition.log.is_open())?.epoch;
        state.generation += 1;
        Some(Member { partition: partition.clone(), epoch, leader, generation: state.generation })
    }

    fn is_current(&self) -> bool {
        self.partition.state().generation == self.generation
    }

    /// Returns whether the policy is new. Responses can arrive in any order.
    pub(crate) fn note_policy(&self, sent: &SentPolicy) -> bool {
        let order = (self.generation, sent.version);
        if let Some(following) = &mut self.partition.state().following
            && following.policy.is_none_or(|(known, _)| known <= order)
        {
            return following.policy.replace((order, sent.policy)).is_none_or(|(_, known)| known != sent.policy);
        }
        false
    }

    pub(crate) fn note_confirmed(&self, version: Version) {
        let mut state = self.partition.state();
        if state.generation == self.generation {
            state.confirmed = state.confirmed.max(Some(version));
        }
    }

    /// Returns whether it is a conflict.
    pub(crate) fn note_failure(&self, error: &NodeError) -> bool {
        let is_conflict = matches!(error, NodeError::Refused(Reason::Conflict, _));
        if let Some(following) = &mut self.partition.state().following {
            let since = following.failure.as_ref().map_or_else(clock::now, |failure| failure.since);
            following.failure = Some(Failure { since, is_conflict, cause: error.to_string() });
        }
        is_conflict
    }

    /// Applies a step that only advances the high watermark, unless it would have to wait.
    pub(crate) fn try_apply_now(&self, step: &Step) -> bool {
        let Step::Watermark(offset) = *step else { return false };
        let Some(_changing) = self.partition.changing.try_lock() else { return false };
        let is_plain = self.is_current() && self.partition.log.reservation() == Reservation::None;
        if is_plain {
            self.partition.log.advance_high_watermark(Offset(offset));
        }
        is_plain
    }

    pub(crate) async fn apply(
        &self,
        replication: &Replication,
        step: Step,
        updates: &EncodedUpdates,
        awaits_trim: bool,
    ) -> Result<Next> {
        let log = &self.partition.log;
        let apply = pin!(async {
            let mut changing = self.partition.changing.lock().await;
            if !log.is_open() {
                return Err(no_such_topic(&log.id().topic));
            }
            if !self.is_current() {
                return Ok(Next::Wait);
            }
            self.partition.begin_change(&mut changing, replication).await?;
            let next = match step {
                Step::Update(update) => self.apply_update(replication, update, updates, awaits_trim).await?,
                Step::Watermark(offset) => {
                    log.advance_high_watermark(Offset(offset));
                    Next::Wait
                }
                Step::Refusal(refusal) => return Err(self.refused(refusal)),
            };
            *changing = false;
            Ok(next)
        });
        unless_offline(log, apply).await
    }

    fn refused(&self, refusal: Refusal) -> NodeError {
        let Member { partition, epoch, leader, .. } = self;
        let id = partition.log.id();
        match refusal {
            Refusal::NotLeader => {
                Reason::NotLeader.because(format!("node {leader} does not lead log {id} in epoch {epoch}"))
            }
            Refusal::Recreated => self.conflict(),
            Refusal::Failed { is_retryable, cause } => {
                let reason = if is_retryable { Reason::DriveOffline } else { Reason::BadReplication };
                reason.because(format!("node {leader} cannot read log {id}: {}", cause.escape_debug()))
            }
        }
    }

    async fn apply_update(
        &self,
        replication: &Replication,
        update: Update,
        updates: &EncodedUpdates,
        awaits_trim: bool,
    ) -> Result<Next> {
        let log = &self.partition.log;
        let mut records = updates.decode(update.bytes.clone()).map_err(engine_error)?;
        let UpdateExtension { ref leader, offsets } = update.extension;
        records.complete(Some(Offset(leader.watermark)), Some(leader.prior_epoch));
        self.check_incarnation(update.incarnation)?;
        let compares = update.incarnation.is_some() && is_comparable(log, leader);
        match log.check_update(&records, compares).await {
            Ok(()) => {}
            // An update of the previous session was still being applied when this one was requested.
            Err(ReplicationError::StaleUpdate { .. }) => return Ok(Next::Rejoin),
            Err(ReplicationError::Diverged { .. }) => return Err(self.conflict()),
            Err(error) => return Err(engine_error(error)),
        }
        self.check_commits(replication, offsets.as_ref(), leader).await?;
        let verdict = self.verdict(&records, leader);
        if verdict != Verdict::Apply {
            boxed_send(self.start_over(replication, verdict, leader)).await?;
            return Ok(Next::Rejoin);
        }
        let cuts = log.cuts();
        // The leader's segment may end where the copy does, and the new records must not join it.
        if records.end() > log.latest() && update.ages.iter().any(|age| age.end == log.latest()) {
            boxed_send(self.backdate(&update.ages)).await;
        }
        let stored = self.store(replication, &records, leader, offsets).await;
        if stored.is_ok() && !update.ages.is_empty() {
            boxed_send(self.backdate(&update.ages)).await;
        }
        let position = log.replica_position().into();
        if let Some(trimming) = log.trim_for(&records)
            && (awaits_trim || stored.is_err())
        {
            trimming.await?;
        }
        // Starting over at the leader's start has moved the copied offsets back, and only a new member gets them all.
        if records.matched().is_some() && log.cuts() != cuts {
            return stored.map(|_| Next::Rejoin);
        }
        match stored {
            Err(NodeError::Append(error))
                if error.is_out_of_space()
                    && records.matched().is_some()
                    && records.end() > log.latest()
                    && log.latest() >= records.first() =>
            {
                Ok(Next::Full(position, error.into()))
            }
            Err(error) => Err(error),
            Ok(has_offsets) => {
                let is_paused = records.end() == records.first() && leader.end > records.end().0;
                if !is_paused && let Some(following) = &mut self.partition.state().following {
                    following.failure = None;
                }
                Ok(Next::Report { position, has_offsets })
            }
        }
    }

    fn check_incarnation(&self, incarnation: Option<u64>) -> Result<()> {
        if let Some(incarnation) = incarnation
            && let Some(following) = &mut self.partition.state().following
            && *following.incarnation.get_or_insert(incarnation) != incarnation
        {
            return Err(self.conflict());
        }
        Ok(())
    }

    /// A failure only delays expiry, so it does not stop the copying. The next session sends the latest ages again.
    async fn backdate(&self, ages: &[SealAge]) {
        let log = &self.partition.log;
        if let Err(error) = log.backdate(ages).await {
            tracing::warn!(log = %log.id(), %error, "cannot give copied segments the age of the leader's");
        }
    }

    /// Fails if the leader's offsets lack commits that this copy knows to be confirmed.
    async fn check_commits(
        &self,
        replication: &Replication,
        offsets: Option<&OffsetChanges>,
        leader: &LeaderState,
    ) -> Result<()> {
        if let Some(offsets) = offsets.filter(|offsets| offsets.is_complete)
            && leader.id.is_some()
            && leader.id == self.partition.log.provenance().id
            && !Defect::IgnoreConflicts.is_injected()
            && !boxed_send(replication.has_confirmed(&self.partition, offsets)).await?
        {
            return Err(self.conflict_over("commits"));
        }
        Ok(())
    }

    fn verdict(&self, records: &ReplicaUpdate, leader: &LeaderState) -> Verdict {
        let log = &self.partition.log;
        let bounds = log.bounds();
        let own = ReplicaState {
            start: bounds.start.0,
            end: bounds.end.0,
            watermark: log.high_watermark().unwrap_or(bounds.end).0,
            last_epoch: log.epoch_before(bounds.end),
            epoch: self.epoch,
            provenance: log.provenance(),
            cut: log.truncation_by(records).map(|cut| cut.0),
        };
        match copy::verdict(&own, records.leader_start().0, leader) {
            Verdict::Conflict if Defect::IgnoreConflicts.is_injected() && !own.provenance.is_damaged() => {
                Verdict::Apply
            }
            Verdict::Recopy | Verdict::RecopyLater | Verdict::RecopyOutsideSet
                if Defect::IgnoreTombstones.is_injected() =>
            {
                Verdict::Apply
            }
            verdict => verdict,
        }
    }

    /// Empties the copy, if the verdict allows that.
    async fn start_over(&self, replication: &Replication, verdict: Verdict, leader: &LeaderState) -> Result<()> {
        let log = &self.partition.log;
        let missed = format!("this replica of log {} may have missed deletions, and is copied again once", log.id());
        match verdict {
            Verdict::Discard => replication.discard(&self.partition).await,
            Verdict::Replace => {
                tracing::warn!(log = %log.id(), "the replica has lost records in a repair, and is copied again");
                let acknowledged = log.high_watermark().unwrap_or_default().max(Offset(leader.watermark));
                self.partition.restart_catch_up();
                // The mark of the damage stays until the records are gone.
                log.reset(Offset(0)).await?;
                self.change(ProvenanceChange::RecopyEnd(Some(acknowledged))).await
            }
            Verdict::Recopy => {
                assert!(!leader.is_in_sync, "a replica that can be elected keeps its records");
                tracing::warn!(log = %log.id(), "the replica may have missed a tombstone, and is copied again");
                self.partition.restart_catch_up();
                // Durable before the records go, so that no restart lets the incomplete copy lead.
                self.change(ProvenanceChange::RecopyEnd(Some(Offset(leader.watermark)))).await?;
                log.reset(Offset(0)).await?;
                Ok(())
            }
            Verdict::RecopyOutsideSet => {
                Err(Reason::Conflict.because(format!("{missed} you remove it from the in-sync set")))
            }
            Verdict::RecopyLater => {
                Err(Reason::NotLeader.because(format!("{missed} the new leader's replicas have caught up")))
            }
            _ => Err(self.conflict()),
        }
    }

    /// Returns whether the replica now has the update's offsets.
    async fn store(
        &self,
        replication: &Replication,
        records: &ReplicaUpdate,
        leader: &LeaderState,
        changes: Option<OffsetChanges>,
    ) -> Result<bool> {
        assert!(self.partition.state().term.is_none(), "a leader copies nothing");
        self.partition.check_unreserved()?;
        let log = &self.partition.log;
        // Links precede their records, and the ID, which says that the copy has all links.
        if let Some(changes) = &changes
            && records.matched().is_some()
        {
            boxed_send(offsets::store_links(replication, log, changes)).await?;
        }
        if log.latest() == Offset(0) && leader.id.is_none() && log.provenance().recopy_end.is_none() {
            // An ID from an earlier leader says nothing about this one's records.
            self.change(ProvenanceChange::Clear).await?;
        }
        let own = log.provenance();
        if records.matched().is_some() {
            if let Some(id) = leader.id.filter(|id| own.id != Some(*id)) {
                // A new copy, as on a replaced disk, is no more whole than one that was reset.
                let is_new = own.id.is_none() && own.recopy_end.is_none() && log.earliest() == log.latest();
                if is_new && records.end() < Offset(leader.watermark) {
                    self.change(ProvenanceChange::RecopyEnd(Some(Offset(leader.watermark)))).await?;
                }
                self.change(ProvenanceChange::Id(id)).await?;
            }
            let floor = Offset(leader.tombstone_floor);
            if floor.max(own.tombstone_floor) > log.latest() {
                self.change(ProvenanceChange::AdoptTombstoneFloor(floor)).await?;
            }
        }
        log.apply_update(records, replication.worker_end(log)?).await.map_err(engine_error)?;
        let catch_up_end = self.catch_up_end(leader);
        let has_all = records.matched().is_some() && log.latest() >= records.end();
        match &changes {
            _ if !has_all => return Ok(false),
            Some(changes) if changes.has_only_links => return Ok(false),
            Some(changes) => boxed_send(offsets::store_commits(replication, log, changes)).await?,
            None => {}
        }
        if catch_up_end.is_some_and(|end| end <= log.latest()) {
            self.change(ProvenanceChange::CaughtUp).await?;
        }
        // A repair may have ended while this was stored.
        if log.provenance().is_damaged() {
            return Err(Reason::NotLeader.because(format!("this replica of log {} has lost records", log.id())));
        }
        Ok(changes.is_some())
    }

    /// Where a copy that is not whole becomes so: all that was acknowledged lies below the end of the leader's first
    /// update, and an in-sync set has waited for the copy since.
    fn catch_up_end(&self, leader: &LeaderState) -> Option<Offset> {
        let known = self.partition.log.provenance().recopy_end?;
        let leader_end = Offset(leader.end);
        Some(known.max(*self.partition.state().following.as_mut()?.catch_up_end.get_or_insert(leader_end)))
    }

    async fn change(&self, change: ProvenanceChange) -> Result<()> {
        self.partition.log.change_provenance(change).await.map_err(engine_error)
    }

    fn conflict(&self) -> NodeError {
        self.conflict_over("records")
    }

    fn conflict_over(&self, what: &str) -> NodeError {
        Reason::Conflict.because(format!(
            "the leader's log {} lacks acknowledged {what} of this replica: one of them was recreated or restored, or the leader was not in sync. Elect another, or give up this copy with reset_replica or `strandline replication reset`",
            self.partition.log.id()
        ))
    }
}

/// Evicted records are compared only for lack of an ID, since the other partitions would wait for the bucket.
fn is_comparable(log: &Log, leader: &LeaderState) -> bool {
    log.latest() > log.eviction().evicted_end() || log.provenance().id.is_none() || leader.id.is_none()
}
