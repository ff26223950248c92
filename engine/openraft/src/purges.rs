//! Keeps the log from being purged past the state machine's snapshot.
//!
//! When a follower receives a snapshot, openraft starts to install it in another task, and purges the log at once. A
//! crash in between would leave neither the entries nor the snapshot. But openraft writes nothing else to the log until
//! the snapshot is installed, so such a purge is *deferred*: it applies to reads at once, and is stored ahead of the
//! group's next write. If a crash loses it, openraft starts from the old entries, or repeats the purge.

use crate::group_index::GroupIndex;
use crate::note::{Note, RecordContents};
use crate::shared::{Encoded, READ_BYTES, SharedLog, decode_record, other, read_with_retry};
use crate::state::GroupState;
use openraft::{LogId, NodeId, RaftTypeConfig};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// The groups whose last write is a purge for a received snapshot, each with the last index that was purged before it.
///
/// No later write shows that the snapshot was saved, so opening the log undoes such a purge. That leaves what a crash
/// leaves of a deferred one. A trim ends the doubt, since it may have removed the entries.
#[derive(Default)]
pub(crate) struct UnconfirmedPurges(BTreeMap<u64, Option<u64>>);

impl UnconfirmedPurges {
    /// Call it with each record of a replay, before the index applies it.
    pub(crate) fn observe<N: NodeId>(&mut self, index: &GroupIndex<N>, group: u64, contents: &RecordContents<N>) {
        let purged = || index.with_state(group, |state| state.purged.as_ref().map(|id| id.index)).flatten();
        match contents {
            RecordContents::Note(Note::Witness) => self.0.clear(),
            RecordContents::Note(Note::Summary { purged: Some(through), .. })
                if Some(through.index) > purged()
                    && index.with_state(group, |state| is_for_received_snapshot(state, through)).unwrap_or(true) =>
            {
                self.0.insert(group, purged());
            }
            // An interrupted open has restored this entry.
            RecordContents::Entry(id) if self.0.contains_key(&group) && Some(id.index) <= purged() => {}
            _ => _ = self.0.remove(&group),
        }
    }
}

/// Any other purge follows a snapshot of applied entries, which the log has and which are committed.
fn is_for_received_snapshot<N: NodeId>(state: &GroupState<N>, through: &LogId<N>) -> bool {
    let is_past_commit = state.committed.as_ref().is_some_and(|committed| committed.index < through.index);
    is_past_commit || state.last().is_none_or(|last| last.index < through.index)
}

/// A group as it would be without its last purge.
struct Unpurged<C: RaftTypeConfig> {
    purged: Option<LogId<C::NodeId>>,
    entries: BTreeMap<u64, (LogId<C::NodeId>, Encoded)>,
}

impl<C: RaftTypeConfig> SharedLog<C> {
    pub(crate) async fn purge(self: &Arc<Self>, group: u64, through: LogId<C::NodeId>) -> io::Result<()> {
        self.store_deferred_purge(group).await?;
        let state = self.inner().group_index.state_of(group);
        if is_for_received_snapshot(&state, &through) {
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

    /// All the entries come back, since the node may have acknowledged them.
    pub(crate) async fn undo_purges(&self, purges: UnconfirmedPurges) -> io::Result<()> {
        for (group, before) in purges.0 {
            tracing::warn!(
                group,
                "restoring Raft entries that were purged for a snapshot that may not have been saved"
            );
            let Unpurged { purged, entries } = self.replay_unpurged(group, before).await?;
            for prepared in self.prepare_stored(group, &Vec::from_iter(entries.into_values())).await? {
                self.write_entries(group, prepared, |_| true, None).await?;
            }
            // The summary comes last, so that the next open repeats an interrupted call.
            let summary = self.inner().group_index.state_of(group).summary(purged);
            self.note(group, summary).await?;
        }
        Ok(())
    }

    /// Ignores the purges past the index `before`.
    async fn replay_unpurged(&self, group: u64, before: Option<u64>) -> io::Result<Unpurged<C>> {
        let mut found = Unpurged { purged: None, entries: BTreeMap::new() };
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
                    _ if number != group => {}
                    RecordContents::Entry(id) => {
                        found.entries.insert(id.index, (id, value.into()));
                    }
                    RecordContents::Note(Note::Truncated(from)) => found.entries.retain(|index, _| *index < from),
                    RecordContents::Note(Note::Summary { purged, .. }) => {
                        let through = purged.as_ref().map(|id| id.index);
                        if through <= before {
                            found.entries.retain(|index, _| Some(*index) > through);
                            found.purged = purged;
                        }
                    }
                    RecordContents::Note(Note::Deleted) => {
                        found = Unpurged { purged: None, entries: BTreeMap::new() };
                    }
                    RecordContents::Note(Note::Vote(_) | Note::Committed(_) | Note::Witness) => {}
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
