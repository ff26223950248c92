//! Stores the [versions](super::rules::history) of a partition's consumer offsets among them, under reserved group names.

use super::links::row;
use super::messages::OffsetChanges;
use super::partition::Partition;
use super::rules::history::{History, Version};
use super::{Replication, Term, changing_role};
use crate::node::clock;
use crate::node::drive::{Author, Drive};
use crate::node::error::Result;
use crate::node::rows::Row;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use strandline::{Log, outlined};

/// Holds the history. A leader writes it with each change, and a replica after the changes.
pub(super) const HISTORY: &str = "\0strandline:history";
/// Holds the latest version that this copy knows to be acknowledged. It is not replicated.
pub(super) const CONFIRMED: &str = "\0strandline:confirmed";

const SAVES_AT_ONCE: usize = 256;
/// What is not saved within this time waits for the next call.
const SAVE_TIME: Duration = Duration::from_secs(1);

fn stored<T: DeserializeOwned>(drive: &Drive, log: &Log, group: &str) -> Option<T> {
    serde_json::from_str(&drive.committed(group, log.id())?.metadata).ok()
}

pub(super) fn history(drive: &Drive, log: &Log) -> History {
    stored(drive, log, HISTORY).unwrap_or_default()
}

pub(super) fn history_in(changes: &OffsetChanges) -> Option<History> {
    serde_json::from_str(&changes.changed.iter().find(|row| row.group == HISTORY)?.metadata).ok()
}

/// The rows that give these leaders' offsets their next versions. Call it as they are submitted, which keeps their order.
pub(in crate::node) fn next_version_rows(drive: &Drive, terms: &[Arc<Term>]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for term in terms {
        // Its successor has a history of its own.
        if term.has_ended() {
            return Err(changing_role(&term.log));
        }
        if drive.store.owns(&term.log) {
            let history = serde_json::to_string(&term.advance_history()).expect("plain data");
            rows.push(drive.offset_row(HISTORY, &(term.log.clone(), row(history)), Author::Copy));
        }
    }
    Ok(rows)
}

impl Replication {
    /// Whether a leader with all these offsets has those that the copy knows to be acknowledged.
    pub(super) async fn has_confirmed(&self, partition: &Partition, leaders: &OffsetChanges) -> Result<bool> {
        let drive = self.drive_of(partition.log.id())?;
        drive.catch_up_offsets().await?;
        let saved = stored(&drive, &partition.log, CONFIRMED);
        let confirmed = partition.state().confirmed.max(saved);
        Ok(confirmed.is_none_or(|version| history_in(leaders).is_some_and(|history| history.includes(version))))
    }

    /// Saves the confirmed versions that have risen. Call it about once a second. Losing one only protects less.
    pub(in crate::node) fn save_confirmed(&self) {
        let mut due = Vec::new();
        for partition in self.open_partitions() {
            let term = partition.state().term.clone();
            if let Some(term) = term {
                self.note_confirmed(&partition, &term);
            }
            let state = partition.state();
            if let Some(version) = state.confirmed.filter(|version| Some(*version) > state.saved) {
                due.push((state.saved, version, partition.clone()));
            }
        }
        outlined::sort_by(&mut due, |one, other| (one.0, one.2.log.id()).cmp(&(other.0, other.2.log.id())));
        let saves = stream::iter(&due).for_each_concurrent(SAVES_AT_ONCE, async |(_, version, partition)| {
            if let Err(error) = Box::pin(self.save(partition, *version)).await {
                tracing::debug!(%error, log = %partition.log.id(), "cannot save which commits are acknowledged");
            }
        });
        clock::block_for(saves, SAVE_TIME);
    }

    /// Takes over what a term has acknowledged. Call it before its in-sync set changes too. Does not block.
    pub(super) fn note_confirmed(&self, partition: &Partition, term: &Term) {
        let mut confirmed = term.confirmed();
        if term.copies() == 1
            && term.log.is_open()
            && let Ok(drive) = self.drive_of(term.log.id())
        {
            // A leader without replicas has acknowledged what it had stored while it was still alone.
            confirmed = confirmed.max(history(&drive, &term.log).latest().filter(|_| term.copies() == 1));
        }
        let mut state = partition.state();
        state.confirmed = state.confirmed.max(confirmed);
    }

    async fn save(&self, partition: &Partition, version: Version) -> Result<()> {
        let log = &partition.log;
        let drive = self.drive_of(log.id())?;
        if !drive.store.is_forked() && stored(&drive, log, CONFIRMED) < Some(version) {
            let change = (CONFIRMED.to_owned(), row(serde_json::to_string(&version).expect("plain data")));
            // The copy may have been emptied since.
            let check =
                || if partition.state().confirmed < Some(version) { Err(changing_role(log)) } else { Ok(Vec::new()) };
            drive.change_groups_with(log, vec![change], &check).await?;
        }
        let mut state = partition.state();
        state.saved = state.confirmed.min(Some(version));
        Ok(())
    }
}
