//! Durable consumer offsets: one JSON row per group and partition in a compacted topic.
//!
//! A row counts only while the log that it was committed for is open, so deleting a topic voids its rows without a
//! write. They get their tombstones before anything is committed for a new topic of that name.

use super::BACKUP_TOPIC;
use super::lifecycle::Exclusive;
use super::table::{Materialized, Row, append_rows, batch_of};
use super::topics::no_such_topic;
use super::{Node, OFFSETS_TOPIC, Reason, Result, intent, lock};
use crate::topic_text;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use strandline::pending::{block_on, unblock};
use strandline::{Log, LogId, Offset, RangeNumber, Rows, StoredRecord, Topic};

const GROUPS_MAX: usize = 10_000;
const GROUP_BYTES_MAX: usize = 1 << 10;

/// A group's position in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The next offset that the group will read.
    pub offset: i64,
    /// Kafka's leader epoch, or -1.
    #[serde(default = "no_epoch")]
    pub leader_epoch: i32,
    /// The consumer's own note.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    at_ms: u64,
    /// The log had reached the offset. If it no longer does, it was restored or truncated.
    #[serde(default)]
    reached: bool,
}

fn no_epoch() -> i32 {
    -1
}

impl Committed {
    /// A position without epoch or note.
    #[must_use]
    pub fn new(offset: i64) -> Committed {
        Committed { offset, leader_epoch: no_epoch(), metadata: String::new(), at_ms: 0, reached: false }
    }
}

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
struct Groups(BTreeMap<String, BTreeMap<LogId, Committed>>);

fn encode(group: &str, log: &LogId, committed: Option<&Committed>) -> Row {
    let key = serde_json::to_vec(&(group, topic_text::show(&log.topic), log.range.get())).expect("plain data");
    (key, committed.map(|committed| serde_json::to_vec(committed).expect("plain data")))
}

fn decode_key(key: &[u8]) -> Option<(String, LogId)> {
    let (group, topic, partition): (String, String, u32) = serde_json::from_slice(key).ok()?;
    Some((group, LogId { topic: topic_text::read(&topic).ok()?, range: RangeNumber::new(partition)? }))
}

impl Rows for Groups {
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>) {
        if let Some((group, log)) = decode_key(key)
            && let Ok(committed) = serde_json::from_slice(record.value.unwrap_or_default())
        {
            self.0.entry(group).or_default().insert(log, committed);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((group, log)) = decode_key(key)
            && let Some(rows) = self.0.get_mut(&group)
        {
            rows.remove(&log);
            if rows.is_empty() {
                self.0.remove(&group);
            }
        }
    }
}

impl Groups {
    fn iter(&self) -> impl Iterator<Item = (&String, &LogId, &Committed)> {
        self.0.iter().flat_map(|(group, rows)| rows.iter().map(move |(log, committed)| (group, log, committed)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Offsets {
    state: Mutex<State>,
    /// The ends of the logs when loading first failed. Later records were never consumed.
    ends: Mutex<HashMap<LogId, Offset>>,
    reported: Mutex<BTreeMap<(String, LogId), GroupOffset>>,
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
}

impl State {
    fn log(&self, id: &LogId) -> Option<&Log> {
        self.logs.get(id)?.as_ref().filter(|log| log.is_open())
    }

    fn with_groups<T: Default>(&self, read: impl FnOnce(&Groups) -> T) -> T {
        self.table.as_ref().map(|table| read(&lock(&table.view).rows)).unwrap_or_default()
    }
}

impl Node {
    /// Whether the committed offsets are known. If not, the calls that list them return nothing. Does not block.
    #[must_use]
    pub fn has_offsets(&self) -> bool {
        lock(&self.shared.offsets.state).is_loaded
    }

    /// Loads the committed offsets unless they are known.
    pub fn require_offsets(&self) -> Result<()> {
        if self.has_offsets() { Ok(()) } else { self.exclusive().load_offsets() }
    }

    /// Creates the topic of the offsets, as the first commit does, and writes what has to precede a commit.
    pub fn prepare_offsets(&self) -> Result<()> {
        let node = self.exclusive();
        node.load_offsets()?;
        if self.offsets_table().is_none()
            && node.find_internal(OFFSETS_TOPIC)?.is_some_and(|log| log.latest() > Offset(0))
        {
            return Err(Reason::TopicExists
                .because(format!("committed offsets need the topic {OFFSETS_TOPIC}, which holds other records")));
        }
        let log = node.internal_log(OFFSETS_TOPIC)?;
        if self.offsets_table().is_none() {
            let table = block_on(Materialized::load(log))?;
            lock(&self.shared.offsets.state).table = Some(Arc::new(table));
        }
        node.purge()
    }

    fn offsets_table(&self) -> Option<Arc<Materialized<Groups>>> {
        lock(&self.shared.offsets.state).table.clone()
    }

    /// The changes for [`Node::commit`] that move a group to these offsets, by partition.
    #[doc(hidden)]
    pub fn offset_changes(&self, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<Vec<(Log, Option<Committed>)>> {
        let logs = self.find_all(topic, offsets.keys().copied().filter_map(RangeNumber::new))?;
        let change = |log: &Log| (log.clone(), Some(Committed::new(offsets[&log.id().range.get()] as i64)));
        Ok(logs.iter().map(change).collect())
    }

    /// Durably commits all of a group's positions or none. `None` deletes one.
    pub async fn commit(&self, group: &str, changes: &[(Log, Option<Committed>)]) -> Result<()> {
        if group.len() > GROUP_BYTES_MAX {
            return Err(Reason::BadGroup.because(format!("a group name has at most {GROUP_BYTES_MAX} bytes")));
        }
        if changes.is_empty() {
            return Ok(());
        }
        let at_ms = self.store.now().wall_ms;
        let rows = Vec::from_iter(changes.iter().map(|(log, committed)| {
            let end = log.bounds().written_end.0 as i64;
            encode(
                group,
                log.id(),
                committed.clone().map(|new| Committed { at_ms, reached: new.offset <= end, ..new }).as_ref(),
            )
        }));
        loop {
            // Submitted under the lock, so that the tombstones of a deletion come after it.
            let submitted = {
                let mut state = lock(&self.shared.offsets.state);
                match self.admit(&mut state, group, changes)? {
                    Some(table) => {
                        Some((table.log.capacity_released(), table.log.append(batch_of(&table.log, &rows)?), table))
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
                    unblock(move || node.prepare_offsets()).await?;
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
        if state.with_groups(|groups| groups.0.len() >= GROUPS_MAX && !groups.0.contains_key(group)) {
            return Err(
                Reason::Limit.because(format!("the limit of {GROUPS_MAX} consumer groups is reached: delete one"))
            );
        }
        let is_protected =
            |table: &Arc<Materialized<Groups>>| table.log.is_open() && policies.is_internal(&table.log.id().topic);
        Ok(state.table.clone().filter(|table| is_protected(table) && state.unwritten.is_empty()))
    }

    /// Durably deletes all committed offsets of a group.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        if !self.has_offsets() {
            let node = self.clone();
            unblock(move || node.require_offsets()).await?;
        }
        let changes = Vec::from_iter(self.committed_by(group).into_iter().map(|(log, _)| (log, None)));
        for chunk in changes.chunks(256) {
            self.commit(group, chunk).await?;
        }
        Ok(())
    }

    /// A group's position in a partition. Does not block.
    #[must_use]
    pub fn committed(&self, group: &str, log: &LogId) -> Option<Committed> {
        let state = lock(&self.shared.offsets.state);
        state.log(log).and_then(|_| state.with_groups(|groups| groups.0.get(group)?.get(log).cloned()))
    }

    /// All positions of a group. Does not block.
    #[must_use]
    pub fn committed_by(&self, group: &str) -> Vec<(Log, Committed)> {
        let state = lock(&self.shared.offsets.state);
        state.with_groups(|groups| {
            groups
                .0
                .get(group)
                .into_iter()
                .flatten()
                .filter_map(|(id, committed)| Some((state.log(id)?.clone(), committed.clone())))
                .collect()
        })
    }

    /// The groups that have committed offsets. Does not block.
    #[must_use]
    pub fn groups(&self) -> Vec<String> {
        let state = lock(&self.shared.offsets.state);
        state.with_groups(|groups| {
            groups
                .0
                .iter()
                .filter(|(_, rows)| rows.keys().any(|id| state.log(id).is_some()))
                .map(|(group, _)| group.clone())
                .collect()
        })
    }

    /// Reports an offset that the application stores itself, for [`Node::group_offsets`]. Does not block.
    pub fn report_offset(&self, group: &str, log: &Log, offset: u64) {
        let reported = GroupOffset { group: group.to_owned(), log: log.clone(), offset };
        lock(&self.shared.offsets.reported).insert((group.to_owned(), log.id().clone()), reported);
    }

    /// Forgets the offsets that were reported for a group. Does not block.
    pub fn forget_reported(&self, group: &str) {
        lock(&self.shared.offsets.reported).retain(|(other, _), _| other != group);
    }

    /// All committed and reported offsets, ordered by group and log. Does not block.
    #[must_use]
    pub fn group_offsets(&self) -> Vec<GroupOffset> {
        let mut all = lock(&self.shared.offsets.reported).clone();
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
        let node = self.exclusive();
        node.load_offsets()?;
        rewind(&mut lock(&self.shared.offsets.state), &HashMap::new(), |_| true);
        node.purge()
    }

    /// Applies cancelled commits, and returns a number that rises with every commit.
    pub(super) fn offsets_position(&self) -> Result<Offset> {
        let Some(table) = self.offsets_table() else { return Ok(Offset(0)) };
        block_on(table.catch_up()).map(|()| lock(&table.view).position)
    }

    /// Whether a deleted log still has rows.
    pub(super) fn has_void_offsets(&self) -> bool {
        let state = lock(&self.shared.offsets.state);
        state.logs.keys().any(|id| state.log(id).is_none())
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

fn rewind(state: &mut State, ends: &HashMap<LogId, Offset>, applies: impl Fn(&Committed) -> bool) {
    let Some(table) = state.table.clone() else { return };
    for (group, rows) in &mut lock(&table.view).rows.0 {
        for (id, committed) in rows.iter_mut().filter(|(_, committed)| applies(committed)) {
            let end = |log: &Log| ends.get(id).unwrap_or(&log.latest()).0 as i64;
            // The end of a log that failed to recover is unknown.
            if let Some(log) = state.log(id).filter(|log| committed.offset > end(log))
                && log.stats().wait().is_ok_and(|info| info.failed.is_none())
            {
                committed.offset = committed.offset.min(end(log));
                state.unwritten.push(encode(group, id, Some(committed)));
            }
        }
    }
}

impl Exclusive<'_> {
    pub fn load_offsets(&self) -> Result<()> {
        if self.has_offsets() && self.offsets_table().is_some_and(|table| table.log.is_open()) {
            return Ok(());
        }
        let result = self.read_offsets();
        if result.is_err() && lock(&self.shared.offsets.ends).is_empty() {
            let logs = self.store.inventory()?.into_values().flatten().filter(|log| log.failed.is_none());
            *lock(&self.shared.offsets.ends) = logs.map(|log| (log.id, log.bounds.end)).collect();
        }
        result
    }

    fn read_offsets(&self) -> Result<()> {
        let mut state = State { is_loaded: true, ..State::default() };
        let log = match self.find_internal(OFFSETS_TOPIC)? {
            None if self.find_internal(BACKUP_TOPIC)?.is_some() => Some(self.internal_log(OFFSETS_TOPIC)?),
            // An application may have a topic of that name.
            log => log.filter(|log| self.store.policies().stored().is_internal(&log.id().topic)),
        };
        if let Some(log) = log {
            self.import_backup(&log)?;
            state.table = Some(Arc::new(block_on(Materialized::load(log))?));
        }
        let policies = self.store.policies().stored();
        for id in state.with_groups(|groups| BTreeSet::from_iter(groups.iter().map(|(_, id, _)| id.clone()))) {
            let log = self.store.find(&id.topic, id.range)?.filter(|_| !intent::was_deleted(&policies, &id.topic));
            state.logs.insert(id, log);
        }
        rewind(&mut state, &std::mem::take(&mut *lock(&self.shared.offsets.ends)), |committed| committed.reached);
        *lock(&self.shared.offsets.state) = state;
        Ok(())
    }

    /// Writes the corrections, and tombstones for the rows of deleted logs.
    pub fn purge_offsets(&self) -> Result<()> {
        lock(&self.shared.offsets.reported).retain(|_, offset| offset.log.is_open());
        let (gone, mut rows) = {
            let state = lock(&self.shared.offsets.state);
            (
                BTreeSet::from_iter(state.logs.keys().filter(|id| state.log(id).is_none()).cloned()),
                state.unwritten.clone(),
            )
        };
        if let Some(table) = self.offsets_table().filter(|_| !gone.is_empty() || !rows.is_empty()) {
            // The logs of a shard that died are closed too, but not deleted.
            gone.iter().try_for_each(|id| self.store.find(&id.topic, id.range).map(drop))?;
            // Commits that were submitted before the deletion need tombstones too.
            block_on(table.log.flush())?;
            block_on(table.catch_up())?;
            rows.extend(
                lock(&table.view)
                    .rows
                    .iter()
                    .filter(|(_, id, _)| gone.contains(id))
                    .map(|(group, id, _)| encode(group, id, None)),
            );
            append_rows(&table.log, &rows)?;
            block_on(table.catch_up())?;
        }
        let mut state = lock(&self.shared.offsets.state);
        state.unwritten.clear();
        state.logs.retain(|id, _| !gone.contains(id));
        Ok(())
    }
}
