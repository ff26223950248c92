//! Reads, writes and trims the log that the groups share. An entry's key is its group number and log ID. The key of a
//! note (a metadata record, such as a vote) is only the group number.

use crate::group_index::{GroupIndex, TrimThresholds};
use crate::note::{Note, RecordContents};
use crate::outbox::{Callback, Outbox, REOPENING_MAX, REOPENING_POLL, Write};
use crate::purges::UnconfirmedPurges;
use crate::retention::{LogPin, TrimMarker, check_not_restored, check_start, records_lost};
use crate::state::{GroupState, Run};
use antidote::{Mutex, MutexGuard};
use openraft::async_runtime::AsyncOneshotSendExt;
use openraft::storage::LogFlushed;
use openraft::{AsyncRuntime, LogId, NodeId, RaftTypeConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline::batch::BatchError;
use strandline::{Batch, Level, Log, Offset, OperationError, ReadError, ReadResponse, Record};

/// The pause before retrying a request to an overloaded store.
const OVERLOAD_BACKOFF: Duration = Duration::from_millis(1);

/// The size of one read from the store.
pub(crate) const READ_BYTES: usize = 1 << 20;

/// A group's entries are read together if they are at most this many offsets apart.
const DENSE_GAP_MAX: u64 = 16;

/// An upper bound in bytes on a record's key plus the size that the log ID adds to its entry.
const KEY_BYTES_MAX: usize = 256;

/// A serialized entry.
pub(crate) type Encoded = Arc<[u8]>;

/// The shared log and its in-memory index.
#[derive(Debug)]
pub(crate) struct SharedLog<C: RaftTypeConfig> {
    pub(crate) log: Log,
    /// A handle to the same log that ignores the batch limits, for rewriting entries stored under a higher limit.
    stored: Log,
    pin: Option<Arc<LogPin>>,
    /// Never locked across a wait.
    inner: Mutex<Inner<C::NodeId>>,
    outbox: Arc<Outbox<C::NodeId>>,
}

#[derive(Debug)]
pub(crate) struct Inner<N: NodeId> {
    pub(crate) group_index: GroupIndex<N>,
    /// The purges that are not stored yet, by group.
    pub(crate) deferred_purges: BTreeMap<u64, LogId<N>>,
    /// The log's end after the last trim attempt.
    end_at_last_trim: Offset,
    is_trimming: bool,
    /// Where the log starts unless something else has trimmed it.
    expected_start: Offset,
    /// Whether the index was rebuilt from the log after a failed append.
    is_reloaded: bool,
}

/// A batch that is ready to append, and its decoded records.
pub(crate) struct PreparedBatch<N: NodeId> {
    batch: Batch,
    contents: Vec<RecordContents<N>>,
    /// The serialized entries. A batch holds either entries or one note.
    entries: Vec<Encoded>,
}

pub(crate) fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::other(error)
}

pub(crate) fn encoded(value: &impl Serialize) -> io::Result<Vec<u8>> {
    rmp_serde::to_vec_named(value).map_err(other)
}

pub(crate) fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(bytes).map_err(other)
}

/// Decodes a record's group number and contents.
pub(crate) fn decode_record<N: NodeId>(key: &[u8], value: &[u8]) -> io::Result<(u64, RecordContents<N>)> {
    let (group, id) = key.split_first_chunk().ok_or_else(|| other("the key has no group number"))?;
    let contents = match id {
        [] => RecordContents::Note(decoded(value)?),
        id => RecordContents::Entry(decoded(id)?),
    };
    if let RecordContents::Entry(id) | RecordContents::Note(Note::Summary { purged: Some(id), .. }) = &contents
        && id.index == u64::MAX
    {
        return Err(other("its index has no successor"));
    }
    Ok((u64::from_be_bytes(*group), contents))
}

/// Reads a log from `start` to its durable end. Also returns its last trim marker.
async fn replay<C: RaftTypeConfig>(
    log: &Log,
    start: Offset,
    thresholds: TrimThresholds,
) -> io::Result<(GroupIndex<C::NodeId>, Option<TrimMarker>, UnconfirmedPurges)> {
    let mut purges = UnconfirmedPurges::default();
    let (mut group_index, mut marker) = (GroupIndex::new(start, thresholds), None);
    while group_index.next < log.latest() {
        let read = read_with_retry::<C>(log, group_index.next, READ_BYTES).await.map_err(other)?;
        for record in read.batches.iter().flat_map(|batch| batch.records()) {
            let record = record.map_err(other)?;
            if record.offset >= group_index.next {
                let value = record.value.unwrap_or_default();
                let (group, contents) = decode_record(record.key.unwrap_or_default(), value).map_err(|error| {
                    other(format!("{} has an invalid Raft record at offset {}: {error}", log.id(), record.offset))
                })?;
                if contents == RecordContents::Note(Note::Witness) {
                    marker = Some(TrimMarker(group));
                }
                group_index.sizes.add(group_index.next, value.len());
                purges.observe(&group_index, group, &contents);
                group_index.apply(group, contents);
            }
        }
        if group_index.next != read.next {
            return Err(records_lost(log.id(), read.next));
        }
    }
    Ok((group_index, marker, purges))
}

impl<C: RaftTypeConfig> SharedLog<C> {
    /// Replays the log to rebuild the state of its groups.
    pub(crate) async fn open(
        log: Log,
        thresholds: TrimThresholds,
        begins_at: Offset,
        pin: Option<Arc<LogPin>>,
    ) -> io::Result<SharedLog<C>> {
        // After this call, writes that an earlier open in this process did not wait for are durable.
        let info = log.stats().await.map_err(other)?;
        check_not_restored(&info)?;
        let start = info.bounds.start;
        let (group_index, marker, purges) = replay::<C>(&log, start, thresholds).await?;
        check_start(&info, marker, begins_at)?;
        let inner = Mutex::new(Inner {
            end_at_last_trim: group_index.start(),
            group_index,
            deferred_purges: BTreeMap::new(),
            is_trimming: false,
            expected_start: start,
            is_reloaded: false,
        });
        let stored = log.for_stored_records();
        let shared = SharedLog { outbox: Outbox::new(stored.clone()), stored, log, pin, inner };
        shared.undo_purges(purges).await?;
        // Lets the next open check the start exactly.
        if marker.map_or(start > Offset(0), |marker| marker == TrimMarker::LEGACY)
            && let Err(error) = shared.note(TrimMarker::at(start).0, Note::Witness).await
        {
            tracing::warn!(log = %info.id, %error, "cannot record the start of the Raft log");
        }
        Ok(shared)
    }

    pub(crate) fn inner(&self) -> MutexGuard<'_, Inner<C::NodeId>> {
        self.inner.lock()
    }

    /// After a failed append, drops records that were submitted but not stored. Call it before reporting any state.
    pub(crate) async fn reload_after_failure(&self) -> io::Result<()> {
        if !self.outbox.has_failed() || self.inner().is_reloaded {
            return Ok(());
        }
        // Nothing new is submitted, so the log's end is final once the appends in flight have completed.
        let _failed = self.log.flush().await;
        let thresholds = self.inner().group_index.thresholds;
        let (group_index, ..) = replay::<C>(&self.log, self.log.earliest(), thresholds).await?;
        let mut inner = self.inner();
        inner.group_index = group_index;
        inner.is_reloaded = true;
        Ok(())
    }

    /// Builds a batch with one note.
    pub(crate) fn prepare_note(&self, group: u64, note: Note<C::NodeId>) -> io::Result<PreparedBatch<C::NodeId>> {
        let mut batch = self.log.batch();
        let record = Record { key: Some(&group.to_be_bytes()), value: Some(&encoded(&note)?), ..Record::default() };
        batch.push(&record).map_err(other)?;
        Ok(PreparedBatch {
            batch: batch.build().map_err(other)?,
            contents: vec![RecordContents::Note(note)],
            entries: Vec::new(),
        })
    }

    /// Checks that an entry fits in a batch with the longest possible key.
    pub(crate) fn check(&self, entry: &C::Entry) -> io::Result<()> {
        let record = Record { key: Some(&[0; KEY_BYTES_MAX]), value: Some(&encoded(entry)?), ..Record::default() };
        self.log.batch().push(&record).map(drop).map_err(other)
    }

    /// Packs entries into as few batches as possible.
    pub(crate) fn prepare_entries(
        &self,
        group: u64,
        entries: impl Iterator<Item = io::Result<(LogId<C::NodeId>, Encoded)>>,
    ) -> io::Result<Vec<PreparedBatch<C::NodeId>>> {
        Self::prepare_for(&self.log, group, entries)
    }

    /// Packs already stored entries into new batches, for a rewrite. If one exceeds the current limit, each gets a
    /// batch of its own.
    pub(crate) async fn prepare_stored(
        &self,
        group: u64,
        entries: &[(LogId<C::NodeId>, Encoded)],
    ) -> io::Result<Vec<PreparedBatch<C::NodeId>>> {
        let too_large = match self.prepare_entries(group, entries.iter().cloned().map(Ok)) {
            Ok(prepared) => return Ok(prepared),
            Err(error) => error,
        };
        // A batch that the store rejects would stop the node.
        let segment_bytes = self.log.segment_bytes().await.map_err(other)?;
        if entries.iter().any(|(_, value)| value.len() as u64 > segment_bytes / 2) {
            return Err(too_large);
        }
        let mut prepared = Vec::new();
        for entry in entries {
            prepared.extend(Self::prepare_for(&self.stored, group, std::iter::once(Ok(entry.clone())))?);
        }
        Ok(prepared)
    }

    fn prepare_for(
        log: &Log,
        group: u64,
        entries: impl Iterator<Item = io::Result<(LogId<C::NodeId>, Encoded)>>,
    ) -> io::Result<Vec<PreparedBatch<C::NodeId>>> {
        let (mut prepared, mut batch) = (Vec::new(), log.batch());
        let (mut contents, mut values) = (Vec::new(), Vec::new());
        for entry in entries {
            let (id, value) = entry?;
            let key = [&group.to_be_bytes()[..], &encoded(&id)?].concat();
            let record = Record { key: Some(&key), value: Some(&value), ..Record::default() };
            match batch.push(&record) {
                Err(BatchError::TooLarge { .. } | BatchError::TooManyRecords { .. }) if !contents.is_empty() => {
                    let full = std::mem::replace(&mut batch, log.batch());
                    let (contents, entries) = (std::mem::take(&mut contents), std::mem::take(&mut values));
                    prepared.push(PreparedBatch { batch: full.build().map_err(other)?, contents, entries });
                    batch.push(&record).map_err(other)?;
                }
                pushed => pushed.map_err(other)?,
            }
            contents.push(RecordContents::Entry(id));
            values.push(value);
        }
        if !contents.is_empty() {
            prepared.push(PreparedBatch { batch: batch.build().map_err(other)?, contents, entries: values });
        }
        Ok(prepared)
    }

    /// Submits a batch at the index's end once the store has capacity, unless `is_wanted` is false by then. It fails
    /// if there is another writer or an earlier batch has failed.
    async fn write(
        &self,
        group: u64,
        PreparedBatch { mut batch, mut contents, mut entries }: PreparedBatch<C::NodeId>,
        level: Level,
        is_wanted: impl Fn(&GroupIndex<C::NodeId>) -> bool,
        mut callback: Option<Callback>,
    ) -> io::Result<()> {
        loop {
            {
                let mut inner = self.inner();
                // Later records may depend on the lost ones, as a commit index depends on its entries.
                if self.outbox.has_failed() {
                    let log = self.log.id();
                    return Err(other(format!(
                        "an earlier append to Raft log {log} failed: fix its cause and open the log again"
                    )));
                }
                let group_index = &mut inner.group_index;
                if !is_wanted(group_index) {
                    return Ok(());
                }
                let first = group_index.next;
                let write = || {
                    for (at, contents) in contents.iter().enumerate() {
                        group_index.sizes.add(group_index.next, entries.get(at).map_or(0, |entry| entry.len()));
                        group_index.apply(group, contents.clone());
                    }
                    let (contents, entries) = (std::mem::take(&mut contents), std::mem::take(&mut entries));
                    Write { first, group, contents, entries, level, callback: callback.take() }
                };
                match self.outbox.submit((first, level), batch, write) {
                    Ok(needs_poll) => {
                        drop(inner);
                        needs_poll.then(|| self.outbox.poll());
                        return Ok(());
                    }
                    Err(returned) => batch = returned,
                }
            }
            C::AsyncRuntime::sleep(OVERLOAD_BACKOFF).await;
        }
    }

    /// Submits a batch of entries. The callback, if any, runs when they are durable.
    pub(crate) async fn write_entries(
        &self,
        group: u64,
        prepared: PreparedBatch<C::NodeId>,
        is_wanted: impl Fn(&GroupIndex<C::NodeId>) -> bool,
        flushed: Option<LogFlushed<C>>,
    ) -> io::Result<()> {
        let callback = flushed.map(|flushed| Box::new(|result| flushed.log_io_completed(result)) as Callback);
        self.write(group, prepared, Level::Durable, is_wanted, callback).await
    }

    /// Writes a note and waits until it is durable, along with everything before it.
    pub(crate) async fn note(&self, group: u64, note: Note<C::NodeId>) -> io::Result<()> {
        let prepared = self.prepare_note(group, note)?;
        let (sender, receiver) = C::AsyncRuntime::oneshot();
        self.write(group, prepared, Level::Durable, |_| true, Some(Box::new(|result| drop(sender.send(result)))))
            .await?;
        receiver.await.map_err(|error| other(error.to_string()))?
    }

    /// Writes a note without waiting for it.
    pub(crate) async fn submit_note(
        &self,
        group: u64,
        note: Note<C::NodeId>,
        level: Level,
        is_wanted: impl Fn(&GroupIndex<C::NodeId>) -> bool,
    ) -> io::Result<()> {
        self.write(group, self.prepare_note(group, note)?, level, is_wanted, None).await
    }

    /// Reads a group's entries with indexes in `from..to`. Stops after about `max_bytes`, but not before one entry.
    pub(crate) async fn read(
        &self,
        group: u64,
        (from, to): (u64, u64),
        max_bytes: usize,
    ) -> io::Result<Vec<(LogId<C::NodeId>, Encoded)>> {
        'again: loop {
            self.reload_after_failure().await?;
            let (runs, pending) = {
                let inner = self.inner();
                let runs =
                    inner.group_index.with_state(group, |state| state.runs_between(from, to)).unwrap_or_default();
                let pending = self.outbox.entries(&runs);
                (runs, pending)
            };
            let mut wanted = runs.into_iter().flat_map(Run::entries).peekable();
            let (mut entries, mut bytes, mut last) = (Vec::new(), 0, None);
            while let Some((next, id)) = wanted.peek().cloned() {
                if bytes >= max_bytes && !entries.is_empty() {
                    break;
                }
                // If other groups' records lie in between, reading more than one batch is wasted.
                let is_dense = last.is_some_and(|last: Offset| next.since(last) <= DENSE_GAP_MAX);
                last = Some(next);
                if let Some(entry) = pending.get(&next) {
                    wanted.next();
                    bytes += entry.len();
                    entries.push((id, entry.clone()));
                    continue;
                }
                let read = match read_with_retry::<C>(&self.log, next, if is_dense { READ_BYTES } else { 1 }).await {
                    Ok(read) => read,
                    Err(ReadError::OutOfRange { .. }) if self.has_moved(group, id.index, next) => continue 'again,
                    Err(ReadError::OutOfRange { .. }) => return Err(records_lost(self.log.id(), next.plus(1))),
                    Err(error) => return Err(other(error)),
                };
                let before = entries.len();
                // Skip the records of other groups.
                for record in read.batches.iter().flat_map(|batch| batch.records()) {
                    let record = record.map_err(other)?;
                    if let Some((offset, id)) = wanted.next_if(|(offset, _)| *offset == record.offset) {
                        last = Some(offset);
                        let value = record.value.unwrap_or_default();
                        bytes += value.len();
                        entries.push((id, value.into()));
                    }
                }
                if entries.len() == before {
                    return Err(other(format!("{} is missing the Raft entry at offset {next}", self.log.id())));
                }
            }
            return Ok(entries);
        }
    }

    /// Whether the entry that was at `offset` has since been purged, truncated or rewritten.
    fn has_moved(&self, group: u64, index: u64, offset: Offset) -> bool {
        let runs = self.inner().group_index.with_state(group, |state| state.runs_between(index, index + 1));
        !runs.iter().flatten().any(|run| run.offset == offset)
    }

    /// Starts a background trim if one is due and none is running.
    pub(crate) fn schedule_trim(self: &Arc<Self>) {
        {
            let mut inner = self.inner();
            let is_due = inner.group_index.next.since(inner.end_at_last_trim) >= inner.group_index.thresholds.every
                || inner.group_index.has_released_enough();
            if inner.is_trimming || !(is_due || self.log.earliest() > inner.expected_start) {
                return;
            }
            (inner.is_trimming, inner.group_index.released) = (true, (0, 0));
        }
        let shared = self.clone();
        // The task runs detached.
        drop(C::AsyncRuntime::spawn(async move {
            if let Err(error) = shared.trim().await {
                tracing::warn!(log = %shared.log.id(), %error, "cannot trim the Raft log; will retry after a later purge");
            }
            let mut inner = shared.inner();
            (inner.is_trimming, inner.end_at_last_trim) = (false, inner.group_index.next);
            // A purge during this trim may be the last one.
            if inner.group_index.has_released_enough() {
                drop(inner);
                shared.schedule_trim();
            }
        }));
    }

    /// Trims the records that no group needs, after rewriting idle groups that hold back too many of them.
    async fn trim(self: &Arc<Self>) -> io::Result<()> {
        // A rewrite moves a group to the end of the log, so each needs at most one.
        let group_count = self.inner().group_index.groups().len();
        let needed_bytes = self.inner().group_index.needed_bytes();
        for _ in 0..group_count {
            // Votes that were trimmed outside openraft are still in memory, and rewriting the group restores them.
            let trimmed = self.inner().group_index.group_before(self.log.earliest());
            let by_count = trimmed.or_else(|| self.inner().group_index.group_to_rewrite_by_count());
            let Some(group) = by_count.or_else(|| self.inner().group_index.group_to_rewrite_by_bytes(needed_bytes))
            else {
                break;
            };
            if let Err(error) = self.rewrite_group(group).await {
                tracing::warn!(log = %self.log.id(), group, %error, "cannot rewrite a Raft group");
                break;
            }
        }
        let start = self.inner().group_index.start();
        // The index includes pending writes. They must be durable before the records that they replace are trimmed.
        self.note(TrimMarker::at(start).0, Note::Witness).await?;
        self.inner().expected_start = start;
        self.inner().group_index.sizes.trim(start);
        loop {
            match self.log.trim(start).await {
                Err(OperationError::Overloaded { .. }) => C::AsyncRuntime::sleep(OVERLOAD_BACKOFF).await,
                Err(error) => return Err(other(error)),
                Ok(_) => return self.pin.as_ref().map_or(Ok(()), LogPin::advance),
            }
        }
    }

    /// Rewrites a group's entries and metadata at the end of the log, skipping whatever changes meanwhile.
    async fn rewrite_group(self: &Arc<Self>, group: u64) -> io::Result<()> {
        let (mut from, end) = (0, self.inner().group_index.state_of(group).last().map_or(0, |last| last.index + 1));
        while from < end {
            let was = self.inner().group_index.state_of(group);
            let entries = self.read(group, (from, end), READ_BYTES).await?;
            let Some((last, _)) = entries.last() else { break };
            from = last.index + 1;
            for prepared in self.prepare_stored(group, &entries).await? {
                let Some((first, end)) = prepared.indexes() else { continue };
                let runs = was.runs_between(first, end);
                let is_there = |group_index: &GroupIndex<C::NodeId>| {
                    group_index.with_state(group, |now| now.runs_between(first, end) == runs).unwrap_or(false)
                };
                self.write_entries(group, prepared, is_there, None).await?;
            }
        }
        let state = self.inner().group_index.state_of(group);
        let is_same = |group_index: &GroupIndex<C::NodeId>| {
            let noted = |now: &GroupState<C::NodeId>| {
                (&now.vote, &now.committed, &now.purged) == (&state.vote, &state.committed, &state.purged)
            };
            group_index.with_state(group, noted).unwrap_or(false)
        };
        self.submit_note(group, state.summary(state.purged.clone()), Level::Durable, is_same).await
    }
}

/// Reads from the log, waiting while the store is overloaded or being reopened.
pub(crate) async fn read_with_retry<C: RaftTypeConfig>(log: &Log, from: Offset, bytes: usize) -> ReadResponse {
    let mut waited = Duration::ZERO;
    loop {
        match log.read(from, bytes).await {
            Err(ReadError::Overloaded { .. }) => C::AsyncRuntime::sleep(OVERLOAD_BACKOFF).await,
            Err(ReadError::ShardGone) if log.is_supervised() && waited < REOPENING_MAX => {
                waited += REOPENING_POLL;
                C::AsyncRuntime::sleep(REOPENING_POLL).await
            }
            read => return read,
        }
    }
}

impl<N: NodeId> PreparedBatch<N> {
    /// The half-open range of its entries' indexes.
    fn indexes(&self) -> Option<(u64, u64)> {
        let index = |contents: &RecordContents<N>| match contents {
            RecordContents::Entry(id) => Some(id.index),
            RecordContents::Note(_) => None,
        };
        Some((self.contents.first().and_then(index)?, self.contents.last().and_then(index)? + 1))
    }
}
