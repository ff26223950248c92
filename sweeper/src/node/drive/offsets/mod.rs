//! Durable consumer offsets: one JSON row per group and partition in a compacted topic.
//!
//! A row counts only while the log that it was committed for is open, so deleting a topic voids its rows without a
//! write. They get their tombstones before anything is committed for a new topic of that name. A row also has the log's
//! stamp, so that a truncation, a restore or a new leader moves it back to what the group has really read.

mod consumed;
mod feed;
mod gaps;
mod lost;
mod release;
mod repair;
mod replicas;
mod rows;

pub(in crate::node) use feed::GroupCursor;
pub(in crate::node) use lost::{may_be_queue, record_lost_offsets};
pub(in crate::node) use replicas::GroupChange;
pub use rows::Committed;

use super::{Drive, intent};
use crate::internal::OFFSETS_TOPIC;
use crate::node::error::NodeError;
use crate::node::error::{Reason, Result};
use crate::node::materialized::Materialized;
use crate::node::rows::{Row, batch_of};
use crate::node::topic::no_such_topic;
use antidote::Mutex;
use futures_util::future::BoxFuture;
use repair::rewind;
use rows::{Groups, encode};
use std::collections::BTreeMap;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use strandline::AppendError;
use strandline::outlined::boxed_send;
use strandline::pending::block_on;
use strandline::{Appending, Log, LogId, Offset, Reservation};

/// Where a commit comes from.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::node) enum Author {
    /// A consumer. A replicated partition accepts its commit only as the leader.
    Consumer,
    /// The partition's leader or its previous drive.
    Copy,
}

/// Which deleted logs lose their rows.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::node) enum Purge {
    /// Also those that were deleted directly in the store. Finding them takes time for each log with rows.
    All,
    /// Those of the topics that the node has marked as deleted.
    Marked,
}

/// Runs as a change is submitted, in the order of the log. It can refuse the change, or add rows to its batch.
pub(in crate::node) type OnSubmit<'a> = &'a (dyn Fn() -> Result<Vec<Row>> + Sync);

#[derive(Debug, Default)]
pub(super) struct Offsets {
    state: Mutex<State>,
    /// Not the node's pool, which a hung drive would use up.
    preparing: strandline::pending::Pool<1>,
    /// The ends of the logs when loading first failed. Later records were never consumed.
    ends: Mutex<HashMap<LogId, Offset>>,
    committing: release::Committing,
    gaps: gaps::Gaps,
}

#[derive(Debug, Default)]
struct State {
    is_loaded: bool,
    /// `None` before the first commit.
    table: Option<Arc<Materialized<Groups>>>,
    /// For each partition with rows, the log that they are about. `None` if that was gone when they were loaded.
    logs: BTreeMap<LogId, Option<Log>>,
    /// Corrections that are applied in memory and have to be written before any commit.
    unwritten: Vec<Row>,
    /// The store's count of log changes and the count of logs with rows, when all of those were last looked up.
    resolved: Option<(u64, usize)>,
    /// Below this offset, the rows that were copied from another store have been rewritten as this store's own.
    adopted: Offset,
    /// Whether this process has prepared a commit, and so leads unless it has copied rows since.
    has_led: bool,
    /// The sum of the logs' truncations when the rows were last corrected for them.
    cuts: u64,
    /// Commits wait while corrections are computed, which must not overwrite them.
    is_correcting: bool,
    /// The groups and partitions with a change that has failed or was cancelled, but may have been stored.
    in_doubt: HashSet<(String, LogId)>,
}

impl State {
    fn log(&self, id: &LogId) -> Option<&Log> {
        self.logs.get(id)?.as_ref().filter(|log| log.is_open())
    }

    /// Whether the offsets' log may be a replica, to which only its leader writes. Corrections then stay in memory until
    /// the first commit.
    fn may_follow(&self) -> bool {
        self.table.as_ref().is_some_and(|table| {
            let is_replicated = || table.log.leader_epoch() > 0 || table.view.read().rows.ends_with_copy(&table.log);
            table.log.is_replica() || (!self.has_led && is_replicated())
        })
    }

    /// The partitions that are deleted and may still have rows.
    fn gone(&self) -> impl Iterator<Item = &LogId> {
        self.logs.iter().filter(|(_, log)| !log.as_ref().is_some_and(Log::is_open)).map(|(id, _)| id)
    }

    fn with_groups<T: Default>(&self, read: impl FnOnce(&Groups) -> T) -> T {
        self.table.as_ref().map(|table| read(&table.view.read().rows)).unwrap_or_default()
    }
}

fn check_final(offsets: &Log) -> Result<()> {
    if offsets.reservation() == Reservation::Blocked {
        return Err(Reason::DriveOffline.because("the offsets wait for an unfinished atomic write: try again"));
    }
    Ok(())
}

/// Notifies the replicated logs and the queues among `changes` once the commit is durable, even if its caller is cancelled.
fn note_commits(drive: &Drive, appending: Appending, changes: &[(Log, Option<Committed>)]) -> Appending {
    let logs = Vec::from_iter(changes.iter().map(|(log, _)| log).filter(|log| log.fence_limit().is_some()).cloned());
    let release = drive.release_later(changes.iter().map(|(log, _)| log));
    if logs.is_empty() && release.is_none() {
        return appending;
    }
    let (reply, noted) = strandline::pending::pair();
    appending.on_ready(move |result| {
        logs.iter().for_each(Log::note_commit);
        if let Some(release) = release {
            release();
        }
        reply.give(result);
    });
    noted
}

/// Whether a commit was stored, if that is known.
fn is_stored(result: &Result<()>) -> Option<bool> {
    match result {
        Ok(()) => Some(true),
        Err(
            NodeError::Append(
                AppendError::DiskFull { .. }
                | AppendError::DiskAlmostFull { .. }
                | AppendError::Prepare { .. }
                | AppendError::Key { .. }
                | AppendError::Fenced { .. },
            )
            | NodeError::Refused(Reason::NoSuchTopic, _)
            | NodeError::Record(_),
        ) => Some(false),
        Err(_) => None,
    }
}

/// Whether the drive is full or cannot be written.
fn is_of_drive(error: &NodeError) -> bool {
    use AppendError::{DiskAlmostFull, DiskFull, Failed, Latched, Prepare};
    matches!(
        error,
        NodeError::Append(DiskFull { .. } | DiskAlmostFull { .. } | Prepare { .. } | Failed { .. } | Latched { .. })
    )
}

/// A commit in flight. Unless it is known to have ended, what it changes is in doubt once this is dropped.
struct Attempt<'a> {
    drive: &'a Drive,
    group: &'a str,
    changes: &'a [(Log, Option<Committed>)],
    is_stored: Option<bool>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let key = |log: &Log| (self.group.to_owned(), log.id().clone());
        let state = || self.drive.state.offsets.state.lock();
        if self.is_stored.is_none() {
            let changed =
                self.changes.iter().filter(|(log, new)| !self.drive.is_committed(self.group, log, new.as_ref()));
            let changed = Vec::from_iter(changed.map(|(log, _)| key(log)));
            state().in_doubt.extend(changed);
        } else if self.is_stored == Some(true)
            && let Some(mut state) = Some(state()).filter(|state| !state.in_doubt.is_empty())
        {
            self.changes.iter().for_each(|(log, _)| _ = state.in_doubt.remove(&key(log)));
        }
    }
}

impl Drive {
    pub(in crate::node) fn has_offsets(&self) -> bool {
        self.state.offsets.state.lock().is_loaded
    }

    pub(in crate::node) fn require_offsets(&self) -> Result<()> {
        if !self.has_offsets() {
            return self.exclusive().load_offsets();
        }
        if self.may_lack_offsets() { self.follow_offsets() } else { Ok(()) }
    }

    /// Whether the offsets' log may have rows that are not applied: those of replication, or those of an atomic write
    /// whose drive failed just after it had stored them.
    pub(in crate::node) fn may_lack_offsets(&self) -> bool {
        self.store.has_replicas()
            || self.offsets_table().is_some_and(|table| table.log.is_open() && !table.is_current())
    }

    /// Applies the rows that were appended directly to the offsets' log, as by replication.
    pub(super) fn follow_offsets(&self) -> Result<()> {
        let Some(table) = self.offsets_table().filter(|table| table.log.is_open()) else {
            let is_empty = |log: Log| log.latest() == Offset(0);
            return if self.find_internal(OFFSETS_TOPIC)?.is_none_or(is_empty) {
                Ok(())
            } else {
                self.exclusive().load_offsets()
            };
        };
        let is_deletion = |(_, intent)| intent == intent::Intent::Delete;
        if table.log.is_replica() && intent::all(&self.store.policies().stored()).any(is_deletion) {
            self.exclusive().purge()?;
        }
        self.refresh_offsets(&table)
    }

    fn refresh_offsets(&self, table: &Arc<Materialized<Groups>>) -> Result<()> {
        let changes = self.store.log_changes();
        if !table.is_current() {
            block_on(table.catch_up())?;
        }
        let (version, unknown) = {
            let state = self.state.offsets.state.lock();
            let logs = &table.view.read().rows.logs;
            let version = Some((changes, logs.len()));
            if state.resolved == version {
                return Ok(());
            }
            (version, Vec::from_iter(logs.keys().filter(|id| !state.logs.contains_key(id)).cloned()))
        };
        let policies = self.store.policies().stored();
        for id in unknown.into_iter().filter(|id| !intent::was_deleted(&policies, &id.topic)) {
            if let Some(log) = self.store.find(&id.topic, id.partition)? {
                self.state.offsets.state.lock().logs.entry(id).or_insert(Some(log));
            }
        }
        self.state.offsets.state.lock().resolved = version;
        Ok(())
    }

    pub(in crate::node) fn prepare_offsets(&self) -> Result<()> {
        let drive = self.exclusive();
        drive.load_offsets()?;
        if self.offsets_table().is_none()
            && drive.find_internal(OFFSETS_TOPIC)?.is_some_and(|log| log.latest() > Offset(0))
        {
            return Err(Reason::TopicExists
                .because(format!("committed offsets need the topic {OFFSETS_TOPIC}, which holds other records")));
        }
        let log = drive.internal_log(OFFSETS_TOPIC)?;
        // Rows that were copied since may have outdated the corrections that a replica holds back.
        let has_corrections = |state: &State| state.may_follow() && !state.unwritten.is_empty();
        if self.store.has_replicas() && has_corrections(&self.state.offsets.state.lock()) {
            drive.read_offsets()?;
        }
        log.set_replica(false);
        self.state.offsets.state.lock().has_led = true;
        if self.offsets_table().is_none() {
            let table = block_on(Materialized::load(log))?;
            self.state.offsets.state.lock().table = Some(table);
        }
        drive.adopt_copies()?;
        drive.purge()
    }

    fn offsets_table(&self) -> Option<Arc<Materialized<Groups>>> {
        self.state.offsets.state.lock().table.clone()
    }

    /// Durably commits all of the positions or none. While the drive is offline or full, it succeeds if none has changed.
    pub(in crate::node) fn commit<'a>(
        &'a self,
        group: &'a str,
        changes: &'a [(Log, Option<Committed>)],
        author: Author,
        on_submit: OnSubmit<'a>,
    ) -> BoxFuture<'a, Result<()>> {
        boxed_send(async move {
            let mut result = None;
            if changes.iter().all(|(log, _)| log.is_available()) {
                let mut attempt = Attempt { drive: self, group, changes, is_stored: None };
                let append = boxed_send(self.append_commit(group, changes, author, on_submit));
                result = self.store.unless_offline(append).await;
                attempt.is_stored = result.as_ref().and_then(is_stored);
            }
            let is_unchanged = || changes.iter().all(|(log, new)| self.is_committed(group, log, new.as_ref()));
            match result {
                None if is_unchanged() => Ok(()),
                None => Err(self.offline()),
                Some(Err(error)) if author == Author::Consumer && is_of_drive(&error) && is_unchanged() => Ok(()),
                Some(result) => result,
            }
        })
    }

    /// Whether a position is known to be the one that is stored.
    pub(in crate::node) fn is_committed(&self, group: &str, log: &Log, new: Option<&Committed>) -> bool {
        let stored = self.committed(group, log.id());
        stored.zip(new).is_some_and(|(old, new)| (old.offset, &old.metadata) == (new.offset, &new.metadata))
            && !self.state.offsets.state.lock().in_doubt.contains(&(group.to_owned(), log.id().clone()))
    }

    /// Waits for the commits that were submitted so far, cancelled ones included.
    pub(in crate::node) async fn await_commits(&self) -> Result<()> {
        let Some(table) = self.offsets_table().filter(|table| table.log.is_open()) else { return Ok(()) };
        table.log.unless_offline(table.log.flush()).await.ok_or_else(|| self.offline())??;
        table.catch_up().await
    }

    /// The row that stores a position as it is. A group's new position needs [`Drive::position_row`].
    pub(in crate::node) fn offset_row(
        &self,
        group: &str,
        (log, committed): &(Log, Option<Committed>),
        author: Author,
    ) -> Row {
        let corrected = |new: Committed| if author == Author::Copy { new } else { self.corrected(group, log, new) };
        let new = committed.clone().map(|new| corrected(new).stamped(log, self.store.now().wall_ms));
        encode(group, log.id(), new.as_ref())
    }

    /// A consumer's new position, moved back if it has read records that were truncated.
    pub(in crate::node) fn corrected(&self, group: &str, log: &Log, new: Committed) -> Committed {
        new.below_truncations(log, self.committed(group, log.id()).as_ref())
    }

    /// The log to append these changes to, unless something has to be written first. Does not block.
    pub(in crate::node) fn offsets_log(&self, changes: &[(Log, Option<Committed>)]) -> Result<Option<Log>> {
        Ok(self.admit(&mut self.state.offsets.state.lock(), changes)?.map(|table| table.log.for_stored_records()))
    }

    pub(in crate::node) async fn prepare_offsets_async(&self) -> Result<()> {
        let drive = self.clone();
        self.state.offsets.preparing.run(move || drive.prepare_offsets()).await
    }

    /// Fails while an interrupted atomic write may still change the offsets.
    pub(in crate::node) fn check_offsets_final(&self) -> Result<()> {
        self.offsets_table().map_or(Ok(()), |table| check_final(&table.log))
    }

    async fn append_commit(
        &self,
        group: &str,
        changes: &[(Log, Option<Committed>)],
        author: Author,
        on_submit: OnSubmit<'_>,
    ) -> Result<()> {
        let mut rows = Vec::new();
        for change in changes {
            if change.1.is_none() {
                self.forget_announced(group, change.0.id());
            }
            rows.push(self.position_row(group, change, author).await);
        }
        let checked = || {
            if author == Author::Consumer {
                changes.iter().try_for_each(|(log, _)| log.check_leader())?;
            }
            on_submit()
        };
        self.append_offset_rows(&rows, changes, &checked).await
    }

    /// Appends the rows of these partitions as one batch.
    async fn append_offset_rows(
        &self,
        rows: &[Row],
        changes: &[(Log, Option<Committed>)],
        on_submit: OnSubmit<'_>,
    ) -> Result<()> {
        loop {
            // Submitted under the lock, so that the tombstones of a deletion and a new leader's offsets come after it.
            let submitted = {
                let mut state = self.state.offsets.state.lock();
                let added = on_submit()?;
                match self.admit(&mut state, changes)? {
                    Some(table) => {
                        // A commit is one batch, whatever the limits for producers are.
                        let log = table.log.for_stored_records();
                        Some((log.capacity_released(), log.append(batch_of(&log, rows.iter().chain(&added))?), table))
                    }
                    None => None,
                }
            };
            match submitted {
                Some((_, Ok(appending), table)) => {
                    note_commits(self, appending, changes).await?;
                    return table.catch_up().await;
                }
                Some((released, Err(_), _)) => released.await,
                None => self.prepare_offsets_async().await?,
            }
        }
    }

    /// Registers the logs of a commit. Returns the table, unless something has to be written first.
    fn admit(
        &self,
        state: &mut State,
        changes: &[(Log, Option<Committed>)],
    ) -> Result<Option<Arc<Materialized<Groups>>>> {
        let policies = self.store.policies().stored();
        for (log, _) in changes {
            let topic = &log.id().topic;
            if !self.store.owns(log) || !log.is_open() {
                return Err(no_such_topic(topic));
            }
            match state.log(log.id()) {
                Some(_) => {}
                None if intent::is_deleting(&policies, topic) => return Err(no_such_topic(topic)),
                None if !state.is_loaded
                    || state.logs.contains_key(log.id())
                    || intent::was_deleted(&policies, topic) =>
                {
                    return Ok(None);
                }
                None => drop(state.logs.insert(log.id().clone(), Some(log.clone()))),
            }
        }
        let has_copies =
            |table: &Arc<Materialized<Groups>>| table.view.read().rows.has_copies(&table.log, state.adopted);
        let is_protected =
            |table: &Arc<Materialized<Groups>>| table.log.is_open() && policies.is_internal(&table.log.id().topic);
        let is_ready = state.unwritten.is_empty() && !state.is_correcting && !state.may_follow();
        Ok(state.table.clone().filter(|table| is_protected(table) && is_ready && !has_copies(table)))
    }

    pub(in crate::node) fn committed(&self, group: &str, log: &LogId) -> Option<Committed> {
        let state = self.state.offsets.state.lock();
        let open = state.log(log)?;
        state.with_groups(|groups| groups.rows.get(group)?.get(log)?.in_log(open))
    }

    pub(in crate::node) fn committed_by(&self, group: &str) -> Vec<(Log, Committed)> {
        let state = self.state.offsets.state.lock();
        state.with_groups(|groups| {
            groups
                .rows
                .get(group)
                .into_iter()
                .flatten()
                .filter_map(|(id, committed)| Some((state.log(id)?.clone(), committed.in_log(state.log(id)?)?)))
                .collect()
        })
    }

    /// The groups that have committed offsets in logs that pass `is_served`.
    pub(in crate::node) fn groups(&self, is_served: impl Fn(&Log) -> bool) -> Vec<String> {
        let state = self.state.offsets.state.lock();
        let counts = |(id, row): (&LogId, &Committed)| {
            state.log(id).is_some_and(|log| is_served(log) && row.in_log(log).is_some())
        };
        state.with_groups(|groups| {
            groups.rows.iter().filter(|(_, rows)| rows.iter().any(counts)).map(|(group, _)| group.clone()).collect()
        })
    }

    /// The number of groups with rows, or `None` if `group` is among them.
    pub(in crate::node) fn groups_without(&self, group: &str) -> Option<usize> {
        let state = self.state.offsets.state.lock();
        let (is_known, count) = state.with_groups(|groups| (groups.rows.contains_key(group), groups.rows.len()));
        (!is_known).then_some(count)
    }

    pub(in crate::node) fn rewind_offsets(&self) -> Result<()> {
        let drive = self.exclusive();
        drive.load_offsets()?;
        rewind(&mut self.state.offsets.state.lock(), &HashMap::new(), |_| true);
        drive.purge()
    }

    /// Applies cancelled commits, and returns a number that rises with every commit.
    pub(in crate::node) fn offsets_position(&self) -> Result<Offset> {
        block_on(self.apply_offsets())
    }

    /// The non-blocking form of [`Drive::offsets_position`].
    pub(in crate::node) async fn apply_offsets(&self) -> Result<Offset> {
        let Some(table) = self.offsets_table() else { return Ok(Offset(0)) };
        if !table.is_current() {
            boxed_send(table.catch_up()).await?;
        }
        Ok(table.view.read().position)
    }

    /// Whether rows may exist for a topic of this name.
    pub(super) fn had_offsets(&self, topic: &strandline::Topic) -> bool {
        let state = self.state.offsets.state.lock();
        let first = LogId { topic: topic.clone(), partition: Default::default() };
        state.logs.range(&first..).next().is_some_and(|(id, _)| id.topic == *topic)
            || state.with_groups(|groups| groups.logs.range(&first..).next().is_some_and(|(id, _)| id.topic == *topic))
    }

    /// Whether a deleted log still has rows.
    pub(super) fn has_void_offsets(&self) -> bool {
        self.state.offsets.state.lock().gone().next().is_some()
    }
}
