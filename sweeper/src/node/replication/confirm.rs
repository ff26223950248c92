//! The calls that wait for a leader's in-sync replicas.

use super::term::Wanted;
use super::{Replication, Term, links};
use crate::defect::Defect;
use crate::node::error::{Reason, Result};
use crate::node::topic::check_undeleted;
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use strandline::{Batch, Log, Offset};

/// What the replicas have to confirm before a call returns. It does not keep the node open.
#[must_use]
pub struct Confirmation {
    replication: Arc<Replication>,
    pub(super) waits: Vec<(Arc<Term>, Wanted)>,
    pub(super) is_released: Option<Arc<AtomicBool>>,
    copies_min: usize,
}

impl Confirmation {
    /// Adds a leader, before the write: the write may go into a later term, and must then not be confirmed.
    pub fn add(&mut self, log: &Log) -> Result<()> {
        self.waits.extend(self.replication.term_of(log)?.map(|term| (term, Wanted::default())));
        Ok(())
    }

    /// Call it before a write of records. Fails unless its leaders have the minimum of copies, as does the wait later.
    pub fn require_copies(&mut self) -> Result<()> {
        self.copies_min = self.replication.copies_min();
        self.waits.iter().try_for_each(|(term, _)| term.check_copies(self.copies_min))
    }

    /// Asks for the records that the leaders have now.
    pub fn of_records(self) -> Confirmation {
        self.of(|term| Wanted::records(term.log.latest()))
    }

    /// Asks for the records below `end`.
    pub fn of_records_below(self, end: Offset) -> Confirmation {
        self.of(|_| if Defect::AppendAlone.is_injected() { Wanted::default() } else { Wanted::records(end) })
    }

    /// Asks for the commits that they have now.
    pub fn of_commits(self) -> Confirmation {
        self.of(Term::all_commits)
    }

    /// Like [`Confirmation::of_commits`], with an update that is read after this call. That also proves that the leaders
    /// were not replaced before it.
    pub fn of_new_commits(self) -> Confirmation {
        for (term, _) in &self.waits {
            term.log.note_commit();
        }
        self.of_commits()
    }

    /// Asks for all that they have now, and for proof that they still lead.
    pub(in crate::node) fn of_everything(self) -> Confirmation {
        self.of(Term::everything)
    }

    fn of(mut self, want: impl Fn(&Term) -> Wanted) -> Confirmation {
        for (term, wanted) in &mut self.waits {
            *wanted = want(term);
        }
        self
    }

    /// Waits until the in-sync replicas have confirmed the write, at most for the node's timeout.
    pub async fn wait(self) -> Result<()> {
        let Some(first) = self.waits.first() else { return Ok(()) };
        let timeout = self.replication.timeout();
        let confirmed = async {
            for (term, wanted) in &self.waits {
                term.confirm(Wanted { copies: self.copies_min, ..wanted.clone() }).await?;
            }
            Ok(())
        };
        let late = || self.waits.iter().find(|(term, wanted)| !term.is_confirmed(wanted)).unwrap_or(first);
        self.replication.timers.within(timeout, confirmed).await.unwrap_or_else(|| Err(late().0.timed_out(timeout)))?;
        if self.is_released.is_some_and(|is_released| is_released.load(SeqCst)) {
            return Err(
                Reason::Unconfirmed.because("a partition of this atomic write or an earlier one has another leader")
            );
        }
        Ok(())
    }
}

/// An ordinary commit in flight.
pub(in crate::node) struct CommitTurn<'a> {
    replication: &'a Replication,
    key: (usize, String),
    pub term: Arc<Term>,
}

impl Drop for CommitTurn<'_> {
    fn drop(&mut self) {
        let mut committing = self.replication.committing.lock();
        if let Some((key, count @ 2..)) = committing.remove_entry(&self.key) {
            committing.insert(key, count - 1);
        }
    }
}

pub(super) fn check_commit(term: &Term, group: &str, offset: Option<i64>) -> Result<()> {
    if term.with_ledger(|ledger| ledger.admit_commit(group, offset)) {
        return Ok(());
    }
    Err(Reason::Conflict.because(format!(
        "an earlier commit of group {group:?} in log {} was dropped in a failover: continue from its committed offset, and first commit that offset again or pass it to expect_committed",
        term.log.id()
    )))
}

impl Replication {
    /// A confirmation that waits for no partition yet.
    pub fn confirmation(self: &Arc<Self>) -> Confirmation {
        Confirmation { replication: self.clone(), waits: Vec::new(), is_released: None, copies_min: 0 }
    }

    /// Asks for proof that this node still leads all its partitions.
    pub(in crate::node) fn confirm_all_terms(self: &Arc<Self>) -> Confirmation {
        let partitions = Vec::from_iter(self.partitions.lock().values().cloned());
        let mut confirmation = self.confirmation();
        for partition in partitions {
            confirmation.waits.extend(partition.state().term.clone().map(|term| (term, Wanted::default())));
        }
        confirmation.of_everything()
    }

    /// Appends with `acks=all`. Without a batch, it waits for everything so far.
    pub async fn append(&self, log: &Log, batch: Option<Batch>, timeout: Duration) -> Result<Range<u64>> {
        check_undeleted(log)?;
        let term = self.term_of(log)?;
        let append = pin!(async {
            let Some(batch) = batch else {
                let end = log.latest().0;
                if let Some(term) = &term {
                    term.confirm(term.everything()).await?;
                }
                return Ok(end..end);
            };
            let copies = self.copies_min();
            if let Some(term) = &term {
                term.check_copies(copies)?;
            }
            let receipt = log.append_when_room(batch).await?;
            if let Some(term) = &term {
                term.confirm(Wanted { copies, ..Wanted::records(receipt.end) }).await?;
            }
            Ok(receipt.first.0..receipt.end.0)
        });
        let late = || match &term {
            Some(term) => term.timed_out(timeout),
            None => Reason::Unconfirmed.because(format!("log {} has waited {timeout:?} for its drive", log.id())),
        };
        self.timers.within(timeout, append).await.unwrap_or_else(|| Err(late()))
    }

    /// On a new leader: what it takes until every record that its predecessor acknowledged is readable.
    pub fn until_readable(self: &Arc<Self>, log: &Log) -> Option<Confirmation> {
        let term = self.term_of(log).ok()??;
        let wanted = term.unreadable()?;
        Some(Confirmation { waits: vec![(term, wanted)], ..self.confirmation() })
    }

    /// What it takes for a read that begins now to show every acknowledged write. Fails on a replica.
    ///
    /// Any in-sync replica may have been elected, so each has to report after this call. It need not take new records for
    /// that, so a full disk holds up no read.
    pub fn until_current(self: &Arc<Self>, log: &Log) -> Result<Option<Confirmation>> {
        let Some(term) = self.term_of(log)? else { return Ok(None) };
        let mut wanted = term.unreadable().unwrap_or_default();
        if !Defect::ReadAlone.is_injected() {
            log.note_commit();
            wanted.progress.commits = Some(log.commit_count());
        }
        Ok(Some(Confirmation { waits: vec![(term, wanted)], ..self.confirmation() }))
    }

    /// What it takes until the atomic writes that commit for a group are decided on all in-sync replicas. Fails if one
    /// waits for a leader to get its role back. The offsets must be loaded.
    pub fn until_decided(self: &Arc<Self>, log: &Log, group: &str) -> Result<Confirmation> {
        let mut confirmation = self.confirmation();
        if log.stored_role().is_none_or(|role| role.is_replica) {
            return Ok(confirmation);
        }
        if let Ok(Some(term)) = self.term_of(log) {
            if let Some(last) = term.with_ledger(|ledger| ledger.last_unsettled_commit(group)) {
                confirmation.waits.push((term, Wanted { links: last..last + 1, ..Wanted::default() }));
            }
            return Ok(confirmation);
        }
        for share in links::shares(&self.drive_of(log.id())?, log) {
            if share.link.commit_of(group).is_some() {
                return Err(Reason::Unconfirmed.because(format!("log {} waits for its role", log.id())));
            }
        }
        Ok(confirmation)
    }

    /// By how many offsets each replica is behind, once its records were compared with the leader's.
    pub fn lag(&self, log: &Log) -> Result<BTreeMap<u64, u64>> {
        Ok(self.term_of(log)?.map(|term| term.lag()).unwrap_or_default())
    }

    /// The last offset that an unfinished atomic write commits for a group.
    pub(in crate::node) fn last_commit(&self, log: &Log, group: &str) -> Option<i64> {
        self.term_of(log).ok()??.with_ledger(|ledger| ledger.last_commit(group)?.commit_of(group))
    }

    /// Lets the group's unfinished atomic writes go before an ordinary commit, which must not skip their input. Later
    /// ones wait until its turn is dropped.
    pub(in crate::node) async fn order_commit(
        self: &Arc<Self>,
        log: &Log,
        group: &str,
        offset: i64,
    ) -> Result<Option<CommitTurn<'_>>> {
        let Some(term) = self.term_of(log)? else { return Ok(None) };
        let turn = CommitTurn { replication: self, key: (log.handle_id(), group.to_owned()), term: term.clone() };
        *self.committing.lock().entry(turn.key.clone()).or_default() += 1;
        self.after_commits(group, vec![term.clone()]).wait().await?;
        // Unlike an atomic write, it cannot be a repetition of the one that was dropped.
        let stored = self.drive_of(log.id())?.committed(group, log.id()).map_or(0, |row| row.offset);
        check_commit(&term, group, (offset > stored).then(|| offset.saturating_add(1)))?;
        Ok(Some(turn))
    }

    /// Waits for a group's unfinished atomic writes in all partitions.
    pub(in crate::node) fn after_all_commits(self: &Arc<Self>, group: &str) -> Confirmation {
        self.after_commits(group, self.resolver.signal.terms())
    }

    fn after_commits(self: &Arc<Self>, group: &str, terms: Vec<Arc<Term>>) -> Confirmation {
        let mut confirmation = self.confirmation();
        for term in terms {
            if let Some(last) = term.with_ledger(|ledger| ledger.last_commit(group).map(|link| link.sequence)) {
                confirmation.waits.push((term, Wanted { links: last..last + 1, ..Wanted::default() }));
            }
        }
        confirmation
    }
}
