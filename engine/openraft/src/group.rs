//! openraft's log storage for one Raft group. Entries and votes are appended to one log in order, so a crash leaves a
//! prefix that includes everything acknowledged.

use crate::group_index::TrimThresholds;
use crate::note::Note;
use crate::retention::{self, LogPin};
use crate::shared::{Encoded, READ_BYTES, SharedLog, decoded, encoded, other};
use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{AnyError, LogId, NodeId, RaftLogId, RaftLogReader, RaftTypeConfig, StorageError, StorageIOError, Vote};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound as End, RangeBounds};
use std::sync::Arc;
use strandline::{Level, Log, LogOptions, Offset, RangeNumber, Store, Topic};

type StorageResult<C, T> = Result<T, StorageError<<C as RaftTypeConfig>::NodeId>>;

/// Raft groups that share one log, so that one write and one flush serve them all.
///
/// ```
/// use strandline::{Config, LogOptions, Store, Topic};
/// use strandline_openraft::Groups;
/// # use std::io::Cursor;
///
/// openraft::declare_raft_types!(pub Types: D = String, R = String);
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
/// let store = Store::open(config)?;
/// let groups = Groups::<Types>::open(&store, &Topic::new("raft")?, LogOptions::default()).await?;
/// let (orders, users) = (groups.group(1), groups.group(2));
/// // Raft::new(id, config, network, orders, state_machine).await?;
/// # drop((orders, users));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Groups<C: RaftTypeConfig>(Arc<SharedLog<C>>);

/// The log storage of one Raft group. openraft writes through one clone; the others may only read.
#[derive(Debug)]
pub struct Group<C: RaftTypeConfig> {
    number: u64,
    shared: Arc<SharedLog<C>>,
}

impl<C: RaftTypeConfig> Clone for Groups<C> {
    fn clone(&self) -> Groups<C> {
        Groups(self.0.clone())
    }
}

impl<C: RaftTypeConfig> Clone for Group<C> {
    fn clone(&self) -> Group<C> {
        Group { number: self.number, shared: self.shared.clone() }
    }
}

impl<C: RaftTypeConfig> Groups<C> {
    /// Opens or creates the shared log and replays it, in time proportional to its size. Open it once per process, and
    /// do not write to, trim or delete the topic by other means.
    ///
    /// While open, the log is pinned against retention and compaction, up to `pin_bytes_max`. The topic is also bound
    /// to the policy `openraft`, unless its policy already turns off both retention limits and sets `cleanup` to
    /// `delete`.
    ///
    /// # Errors
    /// The store fails, the topic holds other data, or records were deleted outside openraft. In the last case votes
    /// may be lost, and the node must rejoin under a new ID.
    pub async fn open(store: &Store, topic: &Topic, options: LogOptions) -> io::Result<Groups<C>> {
        let log = store.log_with_async(topic, RangeNumber::default(), options).await.map_err(other)?;
        let pin = LogPin::new(log.clone()).await;
        let shared = SharedLog::open(log, TrimThresholds::default(), options.begins_at, Some(pin)).await?;
        // After the replay, so that a topic opened by mistake keeps its policy.
        retention::ensure_policy(store, topic).await?;
        retention::mark_as_raft(store, topic).await;
        Ok(Groups(Arc::new(shared)))
    }

    /// Like [`Groups::open`] on an open log, without the pin and the policy.
    pub async fn of(log: Log, thresholds: TrimThresholds) -> io::Result<Groups<C>> {
        Ok(Groups(Arc::new(SharedLog::open(log, thresholds, Offset(0), None).await?)))
    }

    /// Returns a group's log storage, which is empty for a new group.
    #[must_use]
    pub fn group(&self, number: u64) -> Group<C> {
        Group { number, shared: self.0.clone() }
    }

    /// Checks that an entry fits in a batch at any log index. Call this before `client_write`: openraft shuts down if
    /// its log rejects an entry.
    ///
    /// # Errors
    /// The entry is too large. The message gives its size and the limit.
    pub fn check(&self, entry: &C::Entry) -> io::Result<()> {
        self.0.check(entry)
    }

    /// The numbers of all groups that have stored state.
    #[must_use]
    pub fn numbers(&self) -> Vec<u64> {
        self.0.inner().group_index.groups()
    }

    /// Deletes the entries and vote of a group that this node has left. Its number can then be reused.
    ///
    /// # Errors
    /// The write fails.
    pub async fn delete(&self, number: u64) -> io::Result<()> {
        self.0.note(number, Note::Deleted).await?;
        self.0.inner().deferred_purges.remove(&number);
        self.0.schedule_trim();
        Ok(())
    }
}

/// Converts an I/O error for openraft, which shuts down after a storage error.
fn read_error<N: NodeId>(error: io::Error) -> StorageError<N> {
    StorageIOError::read_logs(AnyError::new(&error)).into()
}

fn write_error<N: NodeId>(error: io::Error) -> StorageError<N> {
    StorageIOError::write_logs(AnyError::new(&error)).into()
}

impl<C: RaftTypeConfig> Group<C> {
    /// Does nothing, since [`Groups::open`] restores the entries that were purged for a snapshot which was never saved.
    ///
    /// # Errors
    /// None.
    #[deprecated(note = "remove the call: `Groups::open` does this")]
    pub async fn recover(&self, _applied: Option<LogId<C::NodeId>>) -> io::Result<()> {
        Ok(())
    }

    async fn read(&self, (from, to): (u64, u64), max_bytes: usize) -> StorageResult<C, Vec<C::Entry>> {
        let first = self.shared.deferred_purge(self.number).map_or(0, |purged| purged.index.saturating_add(1));
        let entries = self.shared.read(self.number, (from.max(first), to), max_bytes).await.map_err(read_error)?;
        entries.iter().map(|(_, entry)| decoded(entry)).collect::<io::Result<_>>().map_err(read_error)
    }

    async fn note(&self, note: Note<C::NodeId>) -> StorageResult<C, ()> {
        self.begin_write().await?;
        self.shared.note(self.number, note).await.map_err(write_error)
    }

    async fn begin_write(&self) -> StorageResult<C, ()> {
        self.shared.store_deferred_purge(self.number).await.map_err(write_error)
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for Group<C> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> StorageResult<C, Vec<C::Entry>> {
        let from = match range.start_bound() {
            End::Included(from) => *from,
            End::Excluded(before) => before.saturating_add(1),
            End::Unbounded => 0,
        };
        let to = match range.end_bound() {
            End::Included(last) => last.saturating_add(1),
            End::Excluded(to) => *to,
            End::Unbounded => u64::MAX,
        };
        self.read((from, to), usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> StorageResult<C, Vec<C::Entry>> {
        self.read((start, end), READ_BYTES).await
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for Group<C> {
    type LogReader = Group<C>;

    async fn get_log_state(&mut self) -> StorageResult<C, LogState<C>> {
        self.shared.reload_after_failure().await.map_err(read_error)?;
        let known =
            self.shared.inner().group_index.with_state(self.number, |state| (state.purged.clone(), state.last()));
        let (last_purged_log_id, last_log_id) = known.unwrap_or_default();
        if let Some(purged) = self.shared.deferred_purge(self.number) {
            let last = last_log_id.filter(|last| last.index > purged.index).unwrap_or_else(|| purged.clone());
            return Ok(LogState { last_purged_log_id: Some(purged), last_log_id: Some(last) });
        }
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Group<C> {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> StorageResult<C, ()> {
        self.note(Note::Vote(vote.clone())).await
    }

    async fn read_vote(&mut self) -> StorageResult<C, Option<Vote<C::NodeId>>> {
        self.shared.reload_after_failure().await.map_err(read_error)?;
        Ok(self.shared.inner().group_index.with_state(self.number, |state| state.vote.clone()).flatten())
    }

    /// Does not wait for a flush: the value becomes durable with the next write or after `flush_interval`.
    async fn save_committed(&mut self, committed: Option<LogId<C::NodeId>>) -> StorageResult<C, ()> {
        self.begin_write().await?;
        self.shared
            .submit_note(self.number, Note::Committed(committed), Level::Accepted, |_| true)
            .await
            .map_err(write_error)
    }

    async fn read_committed(&mut self) -> StorageResult<C, Option<LogId<C::NodeId>>> {
        self.shared.reload_after_failure().await.map_err(read_error)?;
        Ok(self.shared.inner().group_index.with_state(self.number, |state| state.committed.clone()).flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> StorageResult<C, ()>
    where
        I: IntoIterator<Item = C::Entry> + Send,
        I::IntoIter: Send,
    {
        self.begin_write().await?;
        let written = |entry: C::Entry| {
            let value: Encoded = encoded(&entry)?.into();
            Ok((entry.get_log_id().clone(), value))
        };
        let prepared =
            self.shared.prepare_entries(self.number, entries.into_iter().map(written)).map_err(write_error)?;
        let (mut prepared, mut callback) = (prepared.into_iter().peekable(), Some(callback));
        while let Some(next) = prepared.next() {
            // Once the last batch is durable, all are.
            let callback = if prepared.peek().is_none() { callback.take() } else { None };
            self.shared.write_entries(self.number, next, |_| true, callback).await.map_err(write_error)?;
        }
        if let Some(callback) = callback {
            callback.log_io_completed(Ok(()));
        }
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<C::NodeId>) -> StorageResult<C, ()> {
        self.note(Note::Truncated(from.index)).await
    }

    async fn purge(&mut self, through: LogId<C::NodeId>) -> StorageResult<C, ()> {
        self.shared.purge(self.number, through).await.map_err(write_error)
    }
}
