//! Makes partitions leaders or replicas.

use super::ledger::Ledger;
use super::partition::{Following, Partition, assign_id};
use super::rules::writes::{self, Share, Stage, WriteId};
use super::{Replication, Term, engine_error, links, unless_offline, versions};
use crate::defect::Defect;
use crate::node::clock;
use crate::node::error::{Reason, Result};
use futures_util::future::{BoxFuture, join_all};
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use strandline::outlined::{self, boxed_send};
use strandline::{Log, Offset, StoredRole};

/// How many partitions of one promotion change concurrently.
const CONCURRENCY: usize = 256;

/// A partition to lead.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The partition.
    pub log: Log,
    /// The epoch in which it leads.
    pub epoch: u64,
    /// The replicas that have to confirm its writes.
    pub in_sync: Vec<u64>,
}

struct Candidate {
    partition: Arc<Partition>,
    role: StoredRole,
    in_sync: Vec<u64>,
}

/// Runs one step of a promotion for each partition.
async fn for_each<'a>(
    candidates: &[&'a Candidate],
    step: &(dyn Fn(&'a Candidate) -> BoxFuture<'a, Result<()>> + Sync),
) -> Result<()> {
    for some in candidates.chunks(CONCURRENCY) {
        let mut steps = Vec::new();
        for &candidate in some {
            steps.push(async move { unless_offline(&candidate.partition.log, step(candidate).as_mut()).await });
        }
        join_all(steps).await.into_iter().collect::<Result<()>>()?;
    }
    Ok(())
}

impl Replication {
    /// Leads the partitions, with each atomic write among them whole or absent. One that it leads in that epoch already
    /// only gets its new in-sync set.
    pub(in crate::node) async fn lead(self: &Arc<Self>, promotions: Vec<Promotion>) -> Result<()> {
        let candidates = self.candidates(promotions)?;
        let mut locks = Vec::new();
        for Candidate { partition, role, .. } in &candidates {
            let mut changing = partition.changing.lock().await;
            unless_offline(&partition.log, pin!(partition.begin_change(&mut changing, self))).await?;
            partition.check_role(*role)?;
            locks.push(changing);
        }
        let (leading, new): (Vec<_>, Vec<_>) = candidates.iter().partition(|candidate| {
            candidate.partition.state().term.as_ref().is_some_and(|term| term.epoch == candidate.role.epoch)
        });
        for Candidate { partition, role, .. } in &new {
            partition.state().requested = Some(*role);
            self.resign(partition);
        }
        // The roles come first, so that no crash lets a log follow its old leader after it has truncated.
        for_each(&new, &|candidate| boxed_send(self.take_role(candidate))).await?;
        let incomplete = self.incomplete_writes(&new)?;
        if !incomplete.is_empty() {
            // The links go last, since a repeated promotion needs them to find the remaining parts.
            for_each(&new, &|candidate| boxed_send(self.truncate(candidate, &incomplete))).await?;
            for_each(&new, &|candidate| boxed_send(self.unlink(&candidate.partition.log, &incomplete))).await?;
        }
        for_each(&new, &|candidate| boxed_send(self.begin_term(candidate))).await?;
        if !new.is_empty() {
            self.note_promotion();
        }
        for_each(&leading, &|candidate| boxed_send(self.change_in_sync(candidate))).await?;
        for mut is_unfinished in locks {
            *is_unfinished = false;
        }
        Ok(())
    }

    /// Sorted, so that concurrent promotions take their locks in the same order.
    fn candidates(&self, mut promotions: Vec<Promotion>) -> Result<Vec<Candidate>> {
        outlined::sort_by(&mut promotions, |one, other| one.log.id().cmp(other.log.id()));
        if let Some(pair) = promotions.windows(2).find(|pair| pair[0].log.id() == pair[1].log.id()) {
            return Err(Reason::BadReplication.because(format!("log {} is listed twice", pair[0].log.id())));
        }
        let candidate = |Promotion { log, epoch, in_sync }| Candidate {
            partition: self.partition(&log),
            role: StoredRole { epoch, is_replica: false },
            in_sync,
        };
        Ok(promotions.into_iter().map(candidate).collect())
    }

    /// Afterwards, the partition's records and links stay as they are.
    async fn take_role(&self, Candidate { partition, role, .. }: &Candidate) -> Result<()> {
        let log = &partition.log;
        // Its writes would look incomplete, and be rolled back.
        if !log.is_end_known() {
            return Err(
                Reason::DriveOffline.because(format!("log {} is not recovered: run `strandline doctor`", log.id()))
            );
        }
        if log.latest() == Offset(0) || (log.stored_role().is_none() && !log.is_replica()) {
            assign_id(log, role.epoch, true).await?;
        }
        let may_have_links = log.stored_role().is_some();
        partition.store_role(*role).await?;
        partition.check_unreserved()?;
        if may_have_links {
            let drive = self.drive_of(log.id())?;
            drive.await_commits().await?;
            drive.catch_up_offsets().await?;
        }
        Ok(())
    }

    fn incomplete_writes(&self, candidates: &[&Candidate]) -> Result<HashSet<WriteId>> {
        if Defect::KeepIncomplete.is_injected() {
            return Ok(HashSet::new());
        }
        let mut partitions = Vec::new();
        let mut promoted = HashMap::new();
        for Candidate { partition, .. } in candidates {
            let drive = self.drive_of(partition.log.id())?;
            partitions.push(links::shares(&drive, &partition.log));
            promoted.insert(partition.log.id(), (drive, &partition.log));
        }
        let mut gaps = HashMap::new();
        for Share { link, .. } in partitions.iter().flatten() {
            if let Some((drive, log)) = links::next_log(link)
                .and_then(|next| promoted.get(&next).map(|(drive, log)| (drive.clone(), Log::clone(log))))
                && links::find(&drive, log.id(), link.write).is_none()
            {
                let gap = links::gap(&drive, &log, link);
                gaps.entry(link.write).and_modify(|known| *known = gap.max(*known)).or_insert(gap);
            }
        }
        Ok(writes::rolled_back(&partitions, &gaps))
    }

    async fn truncate(&self, Candidate { partition, role, .. }: &Candidate, writes: &HashSet<WriteId>) -> Result<()> {
        let log = &partition.log;
        // Replicas cannot tell a truncation within an epoch, and without replicas all records were readable.
        let Some(watermark) = log.high_watermark().filter(|_| log.leader_epoch() < role.epoch) else { return Ok(()) };
        let mut cut = None;
        for Share { link, stage, .. } in links::shares(&self.drive_of(log.id())?, log).iter().rev() {
            let first = Offset(link.first);
            if *stage == Stage::Decided && link.end > 0 {
                break;
            }
            if writes.contains(&link.write) && link.appends() && first >= watermark && log.epoch_at(first) == link.epoch
            {
                cut = Some(first);
            }
        }
        if let Some(cut) = cut {
            assert!(cut >= watermark, "a promotion rolls back nothing of {} that was readable", log.id());
            assert!(partition.state().term.is_none(), "{} is truncated before its term", log.id());
            log.truncate_to(cut).await?;
        }
        Ok(())
    }

    async fn unlink(&self, log: &Log, writes: &HashSet<WriteId>) -> Result<()> {
        let drive = self.drive_of(log.id())?;
        let mut changes = Vec::new();
        // The latest goes first, so that no crash leaves a write without one that it follows.
        for Share { link, .. } in links::shares(&drive, log).iter().rev() {
            if writes.contains(&link.write) {
                assert!(!link.decided, "a decided write in {} is never rolled back", log.id());
                changes.push(links::removed(link));
            }
        }
        drive.change_groups(log, changes).await
    }

    async fn begin_term(self: &Arc<Self>, Candidate { partition, role, in_sync }: &Candidate) -> Result<()> {
        let log = &partition.log;
        log.begin_epoch(role.epoch).await.map_err(engine_error)?;
        partition.use_high_watermark(!in_sync.is_empty()).await?;
        let drive = self.drive_of(log.id())?;
        let mut ledger =
            Ledger::new(links::shares(&drive, log), links::last_released(&drive, log.id()), log.commit_count());
        ledger.lost_commits = std::mem::take(&mut partition.state().lost_commits);
        let has_links = !ledger.is_empty();
        if has_links {
            self.start_resolver()?;
        }
        let term = Arc::new(Term::new(
            log.clone(),
            role.epoch,
            ledger,
            versions::history(&drive, log),
            self.resolver.signal.clone(),
        ));
        term.set_in_sync(in_sync);
        let previous = partition.state().term.replace(term.clone());
        assert!(previous.is_none(), "{} has one term at a time", log.id());
        if has_links {
            self.resolver.signal.watch(&term);
        }
        self.resolver.signal.wake();
        log.set_leading(true);
        self.host().note_promotion(log);
        Ok(())
    }

    pub(in crate::node) async fn follow(&self, log: &Log, epoch: u64, leader: u64) -> Result<()> {
        let partition = self.partition(log);
        let mut changing = partition.changing.lock().await;
        match partition.state().following.as_ref().filter(|current| current.epoch == epoch) {
            Some(current) if current.leader == leader => return Ok(()),
            Some(Following { leader: other, .. }) => {
                let why =
                    format!("log {} follows node {other} in epoch {epoch}: a new leader needs a later one", log.id());
                return Err(Reason::BadReplication.because(why));
            }
            None => {}
        }
        let role = self.request_replica(&partition, epoch)?;
        *changing = true;
        unless_offline(log, pin!(partition.store_role(role))).await?;
        // The leader's offsets must replace the commits that are still in flight.
        self.drive_of(log.id())?.await_commits().await?;
        *changing = false;
        partition.state().following = Some(Following { leader, epoch, ..Following::default() });
        self.fetchers.lock().entry(leader).or_default().follow(partition.clone());
        Ok(())
    }

    /// Ends the term of a partition whose drive is offline, so that the others stop waiting for their writes to it.
    pub(in crate::node) async fn step_down(&self, log: &Log, epoch: u64) -> Result<()> {
        let partition = self.partition(log);
        let _changing = partition.changing.lock().await;
        if partition.state().following.is_none() {
            self.request_replica(&partition, epoch)?;
        }
        Ok(())
    }

    /// Ends a leader's term, so that its calls fail at once instead of waiting for replicas that follow another node. Does
    /// not block.
    pub fn stop_leading(&self, log: &Log) {
        let partition = self.partition(log);
        if partition.state().term.is_some() {
            self.resign(&partition);
        }
    }

    fn request_replica(&self, partition: &Arc<Partition>, epoch: u64) -> Result<StoredRole> {
        let role = StoredRole { epoch, is_replica: true };
        partition.check_role(role)?;
        partition.state().requested = Some(role);
        self.resign(partition);
        partition.state().lost_commits.clear();
        Ok(role)
    }

    /// Stops leading or following.
    pub(super) fn resign(&self, partition: &Arc<Partition>) {
        partition.log.set_leading(false);
        let mut state = partition.state();
        state.generation += 1;
        let term = state.term.take();
        let following = state.following.take();
        if let Some(term) = &term {
            state.lost_commits = term.with_ledger(|ledger| std::mem::take(&mut ledger.lost_commits));
            *self.resolver.resigned_at.lock() = Some(clock::now());
        }
        drop(state);
        if let Some(term) = term {
            term.end();
            self.note_confirmed(partition, &term);
        }
        if let Some(Following { leader, policy, .. }) = following {
            self.fetchers.lock().entry(leader).or_default().remove(partition);
            // This node's policy may have changed since the last comparison.
            self.note_leaders_policies(Vec::from_iter(policy.map(|(_, policy)| (partition.log.id().clone(), policy))));
        }
    }

    async fn change_in_sync(&self, Candidate { partition, in_sync, .. }: &Candidate) -> Result<()> {
        let term = partition.state().term.clone().ok_or_else(|| super::changing_role(&partition.log))?;
        self.note_confirmed(partition, &term);
        // In this order, no write is acknowledged that a high watermark hides.
        if !in_sync.is_empty() {
            term.set_in_sync(in_sync);
        }
        partition.use_high_watermark(!in_sync.is_empty()).await?;
        term.set_in_sync(in_sync);
        Ok(())
    }
}
