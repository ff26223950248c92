//! Durable consumer offsets: one JSON row per group and partition in a compacted topic.
//!
//! A row counts only while the log that it was committed for is open, so deleting a topic voids its rows without a
//! write. They get their tombstones before anything is committed for a new topic of that name. A row also has the log's
//! stamp, so that a truncation, a restore or a new leader moves it back to what the group has really read.

mod repair;

use super::materialized::Materialized;
use super::offset_rows::{Committed, Groups, encode};
use super::table::{Row, batch_of};
use super::topics::no_such_topic;
use super::{Node, NodeError, OFFSETS_TOPIC, Reason, Result, intent, lock};
use repair::rewind;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use strandline::pending::block_on;
use strandline::{Log, LogId, Offset, RangeNumber, Topic};

const GROUPS_MAX: usize = 10_000;
const GROUP_BYTES_MAX: usize = 1 << 10;

/// A committed or reported offset.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupOffset {
    /// The consumer group.
    pub group: String,
    /// The partition.
    pub log: Log,
    /// The next offset that the group will read.
    pub offset: u64,
}

impl GroupOffset {
    /// The readable offsets from there to the end of the log.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.log.high_watermark().unwrap_or(self.log.latest()).0.saturating_sub(self.offset.max(self.log.earliest().0))
    }
}

#[derive(Debug, Default)]
pub(super) struct Offsets {
    state: Mutex<State>,
    /// Not the node's pool, which a hung drive would use up.
    preparing: strandline::pending::Pool<1>,
    /// The ends of the logs when loading first failed. Later records were never consumed.
    ends: Mutex<HashMap<LogId, Offset>>,
}

#[derive(Debug, Default)]
struct State {
    is_loaded: bool,
    /// `None` before the first commit.
    table: Option<Arc<Materialized<Groups>>>,
    /// For each partition with rows, the log that they are about. `None` if that was gone when they were loaded.
    logs: HashMap<LogId, Option<Log>>,
    /// Corrections that are applied in memory and have to be written before any commit.
    unwritten: Vec<Row>,
    /// The store's count of log changes and the count of logs with rows, when all of those were last looked up.
    resolved: Option<(u64, usize)>,
    /// The rows before this that another store had committed were made this store's own.
    adopted: Offset,
    /// Whether this process has prepared a commit, and so leads unless it has copied rows since.
    has_led: bool,
    /// The sum of the logs' truncations when the rows were last corrected for them.
    cuts: u64,
    /// Commits wait while corrections are computed, which must not overwrite them.
    is_correcting: bool,
}

impl State {
    fn log(&self, id: &LogId) -> Option<&Log> {
        self.logs.get(id)?.as_ref().filter(|log| log.is_open())
    }

    /// Whether the offsets' log may be a replica, to which only its leader writes. Corrections then stay in memory until
    /// the first commit.
    fn may_follow(&self) -> bool {
        self.table.as_ref().is_some_and(|table| {
            let is_replicated = || table.log.leader_epoch() > 0 || lock(&table.view).rows.ends_with_copy(&table.log);
            table.log.is_replica() || (!self.has_led && is_replicated())
        })
    }

    /// The partitions that are deleted and may still have rows.
    fn gone(&self) -> impl Iterator<Item = &LogId> {
        self.logs.iter().filter(|(_, log)| !log.as_ref().is_some_and(Log::is_open)).map(|(id, _)| id)
    }

    fn with_groups<T: Default>(&self, read: impl FnOnce(&Groups) -> T) -> T {
        self.table.as_ref().map(|table| read(&lock(&table.view).rows)).unwrap_or_default()
    }
}

impl Node {
    /// Whether the committed offsets are known. If not, the calls that list them return nothing. Does not block.
    #[must_use]
    pub fn has_offsets(&self) -> bool {
        self.parts().iter().any(|part| lock(&part.drive.state.offsets.state).is_loaded)
    }

    /// Whether those of one partition are known, which depends on its drive. Does not block.
    #[must_use]
    pub fn has_offsets_of(&self, log: &LogId) -> bool {
        self.part_of(log).map_or(true, |part| part.has_offsets())
    }

    /// Like [`Node::require_offsets`], for the drive of one partition.
    pub fn require_offsets_of(&self, log: &LogId) -> Result<()> {
        match self.part_of(log) {
            Ok(part) if !part.has_offsets() || part.store().has_replicas() => {
                self.on_drive_of(log, Node::require_offsets)
            }
            _ => Ok(()),
        }
    }

    /// Loads the committed offsets unless they are known, and takes in those that were replicated since.
    pub fn require_offsets(&self) -> Result<()> {
        if let Some(drives) = self.several() {
            return drives.try_each(Node::require_offsets);
        }
        if !self.has_offsets() {
            return self.exclusive().load_offsets();
        }
        if self.drive.store.has_replicas() { self.follow_offsets() } else { Ok(()) }
    }

    /// Takes in the rows that were appended past the node.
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
        if table.log.is_replica() && intent::all(&self.drive.store.policies().stored()).any(is_deletion) {
            self.exclusive().purge()?;
        }
        self.refresh_offsets(&table)
    }

    fn refresh_offsets(&self, table: &Arc<Materialized<Groups>>) -> Result<()> {
        let changes = self.drive.store.log_changes();
        if !table.is_current() {
            block_on(table.catch_up())?;
        }
        let (version, unknown) = {
            let state = lock(&self.drive.state.offsets.state);
            let logs = &lock(&table.view).rows.logs;
            let version = Some((changes, logs.len()));
            if state.resolved == version {
                return Ok(());
            }
            (version, Vec::from_iter(logs.iter().filter(|id| !state.logs.contains_key(id)).cloned()))
        };
        let policies = self.drive.store.policies().stored();
        for id in unknown.into_iter().filter(|id| !intent::was_deleted(&policies, &id.topic)) {
            if let Some(log) = self.drive.store.find(&id.topic, id.range)? {
                lock(&self.drive.state.offsets.state).logs.entry(id).or_insert(Some(log));
            }
        }
        lock(&self.drive.state.offsets.state).resolved = version;
        Ok(())
    }

    /// Creates the topic of the offsets, as the first commit does, and writes what has to precede a commit.
    pub fn prepare_offsets(&self) -> Result<()> {
        match self.several() {
            Some(drives) => drives.try_each(Node::prepare_own_offsets).map(|()| drives.refresh()),
            None => self.local().prepare_own_offsets(),
        }
    }

    fn prepare_own_offsets(&self) -> Result<()> {
        let node = self.exclusive();
        node.load_offsets()?;
        if self.offsets_table().is_none()
            && node.find_internal(OFFSETS_TOPIC)?.is_some_and(|log| log.latest() > Offset(0))
        {
            return Err(Reason::TopicExists
                .because(format!("committed offsets need the topic {OFFSETS_TOPIC}, which holds other records")));
        }
        let log = node.internal_log(OFFSETS_TOPIC)?;
        // Rows that were copied since may have outdated the corrections that a replica holds back.
        let has_corrections = |state: &State| state.may_follow() && !state.unwritten.is_empty();
        if self.drive.store.has_replicas() && has_corrections(&lock(&self.drive.state.offsets.state)) {
            node.read_offsets()?;
        }
        log.set_replica(false);
        lock(&self.drive.state.offsets.state).has_led = true;
        if self.offsets_table().is_none() {
            let table = block_on(Materialized::load(log))?;
            lock(&self.drive.state.offsets.state).table = Some(table);
        }
        node.adopt_copies()?;
        node.purge()
    }

    pub(super) fn groups_max(&self) -> usize {
        lock(&self.common().limits).groups.unwrap_or(GROUPS_MAX)
    }

    fn offsets_table(&self) -> Option<Arc<Materialized<Groups>>> {
        lock(&self.drive.state.offsets.state).table.clone()
    }

    /// The changes for [`Node::commit`] that move a group to these offsets, by partition.
    #[doc(hidden)]
    pub fn offset_changes(&self, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<Vec<(Log, Option<Committed>)>> {
        let logs = self.find_all(topic, offsets.keys().copied().filter_map(RangeNumber::new))?;
        let change = |log: &Log| (log.clone(), Some(Committed::new(offsets[&log.id().range.get()] as i64)));
        Ok(logs.iter().map(change).collect())
    }

    /// Durably commits all of a group's positions or none. `None` deletes one. With several drives, that holds for
    /// the positions on each.
    pub async fn commit(&self, group: &str, changes: &[(Log, Option<Committed>)]) -> Result<()> {
        match self.several() {
            Some(drives) => drives.commit_offsets(group, changes).await,
            None => self.local().commit_here(group, changes).await,
        }
    }

    pub(super) async fn commit_here(&self, group: &str, changes: &[(Log, Option<Committed>)]) -> Result<()> {
        if group.len() > GROUP_BYTES_MAX {
            return Err(Reason::BadGroup.because(format!("a group name has at most {GROUP_BYTES_MAX} bytes")));
        }
        if changes.is_empty() {
            return Ok(());
        }
        let at_ms = self.drive.store.now().wall_ms;
        let row = |(log, committed): &(Log, Option<Committed>)| {
            let previous = committed.as_ref().and_then(|_| self.committed(group, log.id()));
            previous.iter().for_each(|previous| self.count_expired(group, log, previous.offset));
            let new = committed.clone().map(|new| new.below_truncations(log, previous.as_ref()).stamped(log, at_ms));
            encode(group, log.id(), new.as_ref())
        };
        let rows = Vec::from_iter(changes.iter().map(row));
        loop {
            // Submitted under the lock, so that the tombstones of a deletion come after it.
            let submitted = {
                let mut state = lock(&self.drive.state.offsets.state);
                match self.admit(&mut state, group, changes)? {
                    Some(table) => {
                        // A commit is one batch, whatever the limits for producers are.
                        let log = table.log.for_stored_records();
                        Some((log.capacity_released(), log.append(batch_of(&log, &rows)?), table))
                    }
                    None => None,
                }
            };
            match submitted {
                Some((_, Ok(appending), table)) => {
                    appending.await?;
                    return table.catch_up().await;
                }
                Some((released, Err(_), _)) => released.await,
                None => {
                    let node = self.clone();
                    self.drive.state.offsets.preparing.run(move || node.prepare_own_offsets()).await?;
                }
            }
        }
    }

    /// Registers the logs of a commit. Returns the table, unless something has to be written first.
    fn admit(
        &self,
        state: &mut State,
        group: &str,
        changes: &[(Log, Option<Committed>)],
    ) -> Result<Option<Arc<Materialized<Groups>>>> {
        let policies = self.drive.store.policies().stored();
        for (log, _) in changes {
            let topic = &log.id().topic;
            if !self.drive.store.owns(log) || !log.is_open() {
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
        let limit = self.groups_max();
        if state.with_groups(|groups| groups.rows.len() >= limit && !groups.rows.contains_key(group)) {
            return Err(Reason::Limit.because(format!("the limit of {limit} consumer groups is reached: delete one")));
        }
        let has_copies =
            |table: &Arc<Materialized<Groups>>| lock(&table.view).rows.has_copies(&table.log, state.adopted);
        let is_protected =
            |table: &Arc<Materialized<Groups>>| table.log.is_open() && policies.is_internal(&table.log.id().topic);
        let is_ready = state.unwritten.is_empty() && !state.is_correcting && !state.may_follow();
        Ok(state.table.clone().filter(|table| is_protected(table) && is_ready && !has_copies(table)))
    }

    /// Durably deletes all committed offsets of a group.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        let mut members = self.several().into_iter().flat_map(|drives| drives.members());
        if let Some(member) = members.find(|member| !member.node().has_offsets() || !member.drive.store.is_available())
        {
            return Err(member.offline());
        }
        drop(members);
        if !self.has_offsets() || self.drive.store.has_replicas() {
            let node = self.clone();
            self.unblock(move || node.require_offsets()).await?;
        }
        let changes = Vec::from_iter(self.committed_by(group).into_iter().map(|(log, _)| (log, None)));
        let (mut rest, mut count) = (&changes[..], 256);
        while !rest.is_empty() {
            let (chunk, later) = rest.split_at(count.min(rest.len()));
            match self.commit(group, chunk).await {
                Err(NodeError::Record(_)) if chunk.len() > 1 => count = chunk.len() / 2,
                result => rest = result.map(|()| later)?,
            }
        }
        Ok(())
    }

    /// A group's position in a partition. Does not block.
    #[must_use]
    pub fn committed(&self, group: &str, log: &LogId) -> Option<Committed> {
        if self.has_several_drives() {
            return self.part_of(log).ok()?.committed(group, log);
        }
        let state = lock(&self.drive.state.offsets.state);
        let open = state.log(log)?;
        state.with_groups(|groups| groups.rows.get(group)?.get(log)?.in_log(open))
    }

    /// All positions of a group. Does not block.
    #[must_use]
    pub fn committed_by(&self, group: &str) -> Vec<(Log, Committed)> {
        if let Some(snapshot) = self.several().map(|drives| drives.snapshot()) {
            let mut all = Vec::from_iter(self.parts().iter().flat_map(|part| part.committed_by(group)));
            all.retain(|(log, _)| {
                snapshot.log(&log.id().topic, log.id().range).is_some_and(|listed| listed.is_same(log))
            });
            all.sort_by(|(one, _), (other, _)| one.id().cmp(other.id()));
            return all;
        }
        let state = lock(&self.drive.state.offsets.state);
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

    /// The groups that have committed offsets. Does not block.
    #[must_use]
    pub fn groups(&self) -> Vec<String> {
        if self.has_several_drives() {
            return Vec::from_iter(std::collections::BTreeSet::from_iter(self.parts().iter().flat_map(Node::groups)));
        }
        let state = lock(&self.drive.state.offsets.state);
        state.with_groups(|groups| {
            groups
                .rows
                .iter()
                .filter(|(_, rows)| {
                    rows.iter().any(|(id, row)| state.log(id).and_then(|log| row.in_log(log)).is_some())
                })
                .map(|(group, _)| group.clone())
                .collect()
        })
    }

    /// Reports an offset that the application stores itself, for [`Node::group_offsets`]. Does not block.
    pub fn report_offset(&self, group: &str, log: &Log, offset: u64) {
        let reported = GroupOffset { group: group.to_owned(), log: log.clone(), offset };
        lock(&self.common().reported).insert((group.to_owned(), log.id().clone()), reported);
    }

    /// Forgets the offsets that were reported for a group. Does not block.
    pub fn forget_reported(&self, group: &str) {
        lock(&self.common().reported).retain(|(other, _), _| other != group);
    }

    /// All committed and reported offsets, ordered by group and log. Does not block.
    #[must_use]
    pub fn group_offsets(&self) -> Vec<GroupOffset> {
        let mut all = lock(&self.common().reported).clone();
        for group in self.groups() {
            for (log, committed) in self.committed_by(&group) {
                let Ok(offset) = committed.offset.try_into() else { continue };
                all.insert((group.clone(), log.id().clone()), GroupOffset { group: group.clone(), log, offset });
            }
        }
        all.into_values().filter(|offset| offset.log.is_open()).collect()
    }

    /// Moves back every offset that is past the end of its log. After a restore this also covers the offsets that earlier
    /// releases committed; opening the node covers the others.
    pub fn rewind_offsets(&self) -> Result<()> {
        if self.has_several_drives() {
            return self.on_each_drive(Node::rewind_offsets).into_iter().collect();
        }
        let node = self.exclusive();
        node.load_offsets()?;
        rewind(&mut lock(&self.drive.state.offsets.state), &HashMap::new(), |_| true);
        node.purge()
    }

    /// Applies cancelled commits, and returns a number that rises with every commit.
    pub(super) fn offsets_position(&self) -> Result<Offset> {
        let Some(table) = self.offsets_table() else { return Ok(Offset(0)) };
        block_on(table.catch_up()).map(|()| lock(&table.view).position)
    }

    /// Whether a deleted log still has rows.
    pub(super) fn has_void_offsets(&self) -> bool {
        lock(&self.drive.state.offsets.state).gone().next().is_some()
    }

    /// The rows that count, for a backup.
    pub(super) fn offset_rows(&self) -> Vec<Row> {
        let rows = |group: String| {
            self.committed_by(&group)
                .into_iter()
                .map(move |(log, old)| encode(&group, log.id(), Some(&Committed { reached: true, ..old })))
        };
        self.groups().into_iter().flat_map(rows).collect()
    }
}
