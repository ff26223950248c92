//! Lets a write of one batch cost no more than an append. The batch is *tagged* with its `WriteId`, and the leader saves
//! the receipts of many such batches together, a little later.
//!
//! A partition takes tagged batches only while it is *open*. The table of receipts then has a row with the offset from
//! which its receipts are not saved. Three rules follow from that:
//!
//! 1. The row is replicated before the first such batch is submitted, and it moves only with or after their receipts.
//! 2. A leader keeps the records from that offset on, and its replicas do not compact. A new leader keeps all records,
//!    until it has read the rows.
//! 3. A new leader saves the receipts of all open partitions before it takes a write.
//!
//! An `attempt` is one call of a producer. A `group` has a leader's state, and `saving` moves that into the table.

mod attempt;
mod group;
mod saving;

pub(super) use attempt::Attempt;
pub(super) use group::{Group, Route};

use antidote::Mutex;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{Strandline, Table};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// Retention and trims lag behind by this much. Each save costs as much as one write.
const SAVE_INTERVAL: Duration = Duration::from_millis(250);

/// The producers of all placement groups on one member.
#[derive(Default)]
pub(super) struct Producers {
    groups: Mutex<BTreeMap<String, Arc<Group>>>,
    /// Notified when a group cannot wait for the interval.
    urgent: Arc<Notify>,
}

impl Producers {
    pub(super) fn get(&self, placement: &str) -> Option<Arc<Group>> {
        self.groups.lock().get(placement).cloned()
    }

    /// A placement group that was deleted and created again has another table, and starts anew.
    pub(super) fn get_or_add(&self, placement: &str, store: &Strandline, table: &Table) -> Arc<Group> {
        if let Some(group) = self.get(placement).filter(|group| group.has_table(&table.log())) {
            return group;
        }
        let group = Arc::new(Group::new(store.clone(), table, self.urgent.clone()));
        self.groups.lock().insert(placement.to_owned(), group.clone());
        group
    }

    pub(super) fn remove(&self, placement: &str) {
        self.groups.lock().remove(placement);
    }

    pub(super) fn forget_old_doubts(&self) {
        for group in self.groups.lock().values() {
            group.forget_old_doubts();
        }
    }

    /// Saves the receipts. A group whose replicas are slow holds up no other.
    pub(super) async fn run(&self) -> Infallible {
        let mut saves = FuturesUnordered::new();
        let mut due_at = Instant::now() + SAVE_INTERVAL;
        loop {
            let is_periodic = tokio::select! {
                biased;
                () = sleep_until(due_at) => true,
                Some(()) = saves.next() => continue,
                () = self.urgent.notified() => false,
            };
            if is_periodic {
                due_at = Instant::now() + SAVE_INTERVAL;
            }
            for group in self.groups.lock().values().filter(|group| group.is_due(is_periodic)) {
                let Ok(turn) = group.saving.clone().try_lock_owned() else { continue };
                let group = group.clone();
                saves.push(async move {
                    if let Err(error) = group.catch_up(&turn).await {
                        tracing::debug!(%error, "cannot save the receipts of producers yet");
                    }
                });
            }
        }
    }
}
