//! What a placement group's leader knows of its producers beyond the table of their receipts.

use crate::error::unavailable;
use crate::member::receipts::{LIFETIME, Producer};
use antidote::{Mutex, MutexGuard, RwLock};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;
use strandline::Offset;
use strandline_embed::{Appending, Batch, Error, Log, Strandline, Table};
use tokio::sync::Notify;

/// Tagged batches of this size are saved before the interval is over, which bounds what is kept for them.
const UNSAVED_BYTES_MAX: usize = 1 << 20;

/// Counts this member's changes of role. Whatever began in one term must not act in another.
pub(super) type Term = u64;

#[derive(Default)]
pub(super) enum Phase {
    /// An earlier run of the member may have left records kept in the store.
    #[default]
    Starting,
    Following,
    /// It has yet to save the receipts of earlier leaders in these partitions.
    Recovering(Vec<Log>),
    Leading,
}

/// How a write is stored.
#[derive(Clone)]
pub(in crate::member) enum Route {
    /// As a tagged batch in this partition.
    Tagged(Log),
    /// Together with its receipt.
    Atomic,
}

/// A partition that may have a row in the table.
pub(super) struct Open {
    pub log: Log,
    /// The receipts below this offset are saved.
    pub from: u64,
    /// Whether the replicas are known to have its row.
    pub has_row: bool,
    /// `None` if no attempt has used it in this term.
    pub used_at: Option<Instant>,
    /// Each attempt that may still submit a batch has a clone.
    pub users: Arc<()>,
    /// Where its tagged batches end, once it has gone idle.
    pub idle_end: Option<u64>,
}

impl Open {
    pub(super) fn new(log: Log, from: u64) -> Open {
        Open { log, from, has_row: false, used_at: None, users: Arc::default(), idle_end: None }
    }
}

/// A producer's last write, while the table may lack it.
#[derive(Clone)]
pub(super) struct Unsaved {
    pub sequence: u64,
    /// Set unless the replicas have confirmed the write.
    pub doubt: Option<Doubt>,
}

#[derive(Clone)]
pub(super) struct Doubt {
    pub route: Route,
    pub since: Instant,
}

#[derive(Default)]
pub(super) struct State {
    pub term: Term,
    pub phase: Phase,
    /// The epoch that it leads in this term.
    pub epoch: Option<u64>,
    /// By the keys of their rows.
    pub open: BTreeMap<Vec<u8>, Open>,
    /// These two outlast a term, as their attempts can.
    pub running: HashSet<Producer>,
    pub unsaved: HashMap<Producer, Unsaved>,
    pub unsaved_bytes: usize,
}

pub(in crate::member) struct Group {
    pub(super) store: Strandline,
    /// This member's copy of the table. It shows only the rows that the replicas have.
    pub rows: Table,
    /// The table's partition, whose writes wait for the replicas.
    pub(super) table: Log,
    pub(super) state: Mutex<State>,
    /// Held to read while a batch is submitted, and to write while the term changes. It is taken before the state.
    changing: RwLock<()>,
    /// Held while the table's rows of open partitions are changed.
    pub(super) saving: Arc<tokio::sync::Mutex<()>>,
    urgent: Arc<Notify>,
}

impl Group {
    pub(super) fn new(store: Strandline, table: &Table, urgent: Arc<Notify>) -> Group {
        Group {
            store,
            rows: table.local(),
            table: table.log(),
            state: Mutex::default(),
            changing: RwLock::new(()),
            saving: Arc::default(),
            urgent,
        }
    }

    pub(in crate::member) fn has_table(&self, log: &Log) -> bool {
        self.table.engine().is_same(log.engine())
    }

    /// Call it before the member is promoted, with the group's partitions.
    pub(in crate::member) fn prepare_to_lead(&self, epoch: u64, logs: Vec<Log>) -> Result<(), Error> {
        self.change_term(&logs, Some(epoch), Phase::Recovering(logs.clone()))
    }

    pub(in crate::member) fn is_following(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Following)
    }

    /// Call it once the member has stopped leading.
    pub(in crate::member) fn follow(&self, logs: &[Log]) -> Result<(), Error> {
        self.change_term(logs, None, Phase::Following)
    }

    fn change_term(&self, logs: &[Log], epoch: Option<u64>, phase: Phase) -> Result<(), Error> {
        let _changing = self.changing.write();
        let mut state = self.state.lock();
        state.term += 1;
        state.phase = phase;
        state.epoch = epoch;
        state.open.clear();
        let kept_from = epoch.is_some().then_some(0);
        logs.iter().try_for_each(|log| self.keep_from(log, kept_from))
    }

    /// Call it after a promotion.
    pub(in crate::member) fn note_promotion(&self) {
        self.urgent.notify_one();
    }

    pub(super) fn keep_from(&self, log: &Log, from: Option<u64>) -> Result<(), Error> {
        self.store.node()?.keep_from(log.engine(), from.map(Offset));
        Ok(())
    }

    /// Fails unless it is still that term.
    pub(super) fn state_in(&self, term: Term) -> Result<MutexGuard<'_, State>, Error> {
        Some(self.state.lock()).filter(|state| state.term == term).ok_or_else(|| unavailable("its role has changed"))
    }

    /// The epoch that a write of that term has to expect of the table.
    pub(super) fn epoch_of(&self, term: Term) -> Result<u64, Error> {
        self.state_in(term)?.epoch.ok_or_else(|| unavailable("its role has changed"))
    }

    /// Starts an append that precedes every later term in its log.
    pub(super) fn submit(&self, term: Term, log: &Log, batch: Batch) -> Result<Appending, Error> {
        let _changing = self.changing.read();
        drop(self.state_in(term)?);
        log.submit_batch(batch)
    }

    pub(super) fn note_tagged(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.unsaved_bytes += bytes;
        if state.unsaved_bytes >= UNSAVED_BYTES_MAX {
            self.urgent.notify_one();
        }
    }

    pub(super) fn is_due(&self, is_periodic: bool) -> bool {
        let state = self.state.lock();
        match state.phase {
            Phase::Starting | Phase::Following => false,
            Phase::Recovering(_) => true,
            Phase::Leading => !state.open.is_empty() && (is_periodic || state.unsaved_bytes >= UNSAVED_BYTES_MAX),
        }
    }

    pub(super) fn forget_old_doubts(&self) {
        let is_recent = |doubt: &Doubt| doubt.since.elapsed() < LIFETIME;
        self.state.lock().unsaved.retain(|_, write| write.doubt.as_ref().is_none_or(is_recent));
    }
}
