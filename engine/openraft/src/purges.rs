//! Keeps the log from being purged past the state machine's snapshot.
//!
//! When a follower receives a snapshot, openraft starts to install it in another task, and purges the log at once. A
//! crash in between would leave neither the entries nor the snapshot. But openraft writes nothing else to the log until
//! the snapshot is installed, so such a purge is *deferred*: it applies to reads at once, and is stored ahead of the
//! group's next write. If a crash loses it, openraft starts from the old entries, or repeats the purge.

use crate::note::{Note, RecordContents};
use crate::shared::{Encoded, READ_BYTES, SharedLog, decode_record, other, read_with_retry};
use openraft::{LogId, RaftTypeConfig};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A group as it would be without the purges that went past its state machine.
struct Unpurged<C: RaftTypeConfig> {
    purged: Option<LogId<C::NodeId>>,
    entries: BTreeMap<u64, (LogId<C::NodeId>, Encoded)>,
    /// Whether the shared log was trimmed after such a purge, so that entries may be missing.
    is_trimmed: bool,
}

impl<C: RaftTypeConfig> SharedLog<C> {
    pub(crate) async fn purge(self: &Arc<Self>, group: u64, through: LogId<C::NodeId>) -> io::Result<()> {
        self.store_deferred_purge(group).await?;
        let state = self.inner().group_index.state_of(group);
        // Any other purge follows a snapshot of applied entries, which the log has and which are committed.
        let is_past_commit = state.committed.as_ref().is_some_and(|committed| committed.index < through.index);
        if is_past_commit || state.last().is_none_or(|last| last.index < through.index) {
            self.inner().deferred_purges.insert(group, through);
            // The trim sees only what is stored.
            self.schedule_trim();
            return Ok(());
        }
        self.store_purge(group, through).await
    }

    pub(crate) fn deferred_purge(&self, group: u64) -> Option<LogId<C::NodeId>> {
        self.inner().deferred_purges.get(&group).cloned()
    }

    /// Call it before each write of a group.
    pub(crate) async fn store_deferred_purge(self: &Arc<Self>, group: u64) -> io::Result<()> {
        if let Some(through) = self.deferred_purge(group) {
            self.store_purge(group, through).await?;
            self.inner().deferred_purges.remove(&group);
        }
        Ok(())
    }

    async fn store_purge(self: &Arc<Self>, group: u64, through: LogId<C::NodeId>) -> io::Result<()> {
        let summary = self.inner().group_index.state_of(group).summary(Some(through));
        self.note(group, summary).await?;
        self.schedule_trim();
        Ok(())
    }

    /// Undoes a purge past `applied`. All the entries must come back, since the node may have acknowledged them.
    pub(crate) async fn undo_purge(&self, group: u64, applied: Option<u64>) -> io::Result<()> {
        let is_ahead = |purged: Option<&LogId<C::NodeId>>| purged.map(|id| id.index) > applied;
        if is_ahead(self.deferred_purge(group).as_ref()) {
            self.inner().deferred_purges.remove(&group);
        }
        let state = self.inner().group_index.state_of(group);
        if !is_ahead(state.purged.as_ref()) {
            return Ok(());
        }
        let Unpurged { purged, entries, is_trimmed } = self.replay_unpurged(group, applied).await?;
        let first = applied.map_or(0, |index| index + 1);
        let end = first + entries.range(first..).count() as u64;
        let has_gap = entries.keys().next_back().is_some_and(|last| *last >= end);
        if is_trimmed || has_gap || state.committed.as_ref().is_some_and(|committed| committed.index >= end) {
            return Err(other(format!(
                "Raft group {group} has purged entries that its snapshot lacks: remove this node from its group, clear its directory and add it under a new node ID"
            )));
        }
        tracing::warn!(group, "restoring Raft entries that were purged for a snapshot that was never saved");
        // The summary comes last, so that the next start repeats an interrupted call.
        for prepared in self.prepare_stored(group, &Vec::from_iter(entries.into_values())).await? {
            self.write_entries(group, prepared, |_| true, None).await?;
        }
        self.note(group, state.summary(purged)).await
    }

    async fn replay_unpurged(&self, group: u64, applied: Option<u64>) -> io::Result<Unpurged<C>> {
        let mut found = Unpurged { purged: None, entries: BTreeMap::new(), is_trimmed: false };
        let mut is_ahead = false;
        let mut next = self.log.earliest();
        while next < self.log.latest() {
            let read = read_with_retry::<C>(&self.log, next, READ_BYTES).await.map_err(other)?;
            for record in read.batches.iter().flat_map(|batch| batch.records()) {
                let record = record.map_err(other)?;
                if record.offset < next {
                    continue;
                }
                let value = record.value.unwrap_or_default();
                let (number, contents) = decode_record::<C::NodeId>(record.key.unwrap_or_default(), value)?;
                match contents {
                    RecordContents::Note(Note::Witness) => found.is_trimmed |= is_ahead,
                    _ if number != group => {}
                    RecordContents::Entry(id) => {
                        found.entries.insert(id.index, (id, value.into()));
                    }
                    RecordContents::Note(Note::Truncated(from)) => found.entries.retain(|index, _| *index < from),
                    RecordContents::Note(Note::Summary { purged, .. }) => {
                        let through = purged.as_ref().map(|id| id.index);
                        is_ahead = through > applied;
                        if !is_ahead {
                            found.entries.retain(|index, _| Some(*index) > through);
                            found.purged = purged;
                            found.is_trimmed = false;
                        }
                    }
                    RecordContents::Note(Note::Deleted) => {
                        found = Unpurged { purged: None, entries: BTreeMap::new(), is_trimmed: false };
                        is_ahead = false;
                    }
                    RecordContents::Note(Note::Vote(_) | Note::Committed(_)) => {}
                }
            }
            if read.next <= next {
                return Err(other(format!("{} cannot be read at offset {next}", self.log.id())));
            }
            next = read.next;
        }
        Ok(found)
    }
}
