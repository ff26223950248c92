//! Durable consumer offsets: one JSON row per group and partition in a compacted topic.
//!
//! A row counts only while the log that it was committed for is open, so deleting a topic voids its rows without a
//! write. They get their tombstones before anything is committed for a new topic of that name. A row also has the log's
//! stamp, so that a truncation, a restore or a new leader moves it back to what the group has really read.

use super::BACKUP_TOPIC;
use super::lifecycle::Exclusive;
use super::materialized::Materialized;
use super::offset_rows::{Committed, Groups, encode, holds_offsets};
use super::table::{Row, append_rows, batch_of};
use super::topics::no_such_topic;
use super::{Node, NodeError, OFFSETS_TOPIC, Reason, Result, intent, lock};
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use strandline::pending::block_on;
use strandline::{Log, LogId, Offset, RangeNumber, Stamp, Topic};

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
    /// The store's count of log changes and the count of logs with rows, when all of those were last looked up.
    resolved: Option<(u64, usize)>,
    /// The rows before this that another store had committed were made this store's own.
    adopted: Offset,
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

    /// Loads the committed offsets unless they are known, and takes in those that were replicated since.
    pub fn require_offsets(&self) -> Result<()> {
        if !self.has_offsets() {
            return self.exclusive().load_offsets();
        }
        let Some(table) = self.offsets_table().filter(|table| table.log.is_open()) else {
            let is_empty = |log: Log| log.latest() == Offset(0);
            return if self.find_internal(OFFSETS_TOPIC)?.is_none_or(is_empty) {
                Ok(())
            } else {
                self.exclusive().load_offsets()
            };
        };
        self.refresh_offsets(&table)
    }

    fn refresh_offsets(&self, table: &Arc<Materialized<Groups>>) -> Result<()> {
        let changes = self.store.log_changes();
        if !table.is_current() {
            block_on(table.catch_up())?;
        }
        let (version, unknown) = {
            let state = lock(&self.shared.offsets.state);
            let logs = &lock(&table.view).rows.logs;
            let version = Some((changes, logs.len()));
            if state.resolved == version {
                return Ok(());
            }
            (version, Vec::from_iter(logs.iter().filter(|id| !state.logs.contains_key(id)).cloned()))
        };
        for id in unknown {
            if let Some(log) = self.store.find(&id.topic, id.range)? {
                lock(&self.shared.offsets.state).logs.entry(id).or_insert(Some(log));
            }
        }
        lock(&self.shared.offsets.state).resolved = version;
        Ok(())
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
            lock(&self.shared.offsets.state).table = Some(table);
        }
        node.adopt_copies()?;
        node.purge()
    }

    pub(super) fn groups_max(&self) -> usize {
        lock(&self.shared.limits).groups.unwrap_or(GROUPS_MAX)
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
        let row = |(log, committed): &(Log, Option<Committed>)| {
            encode(group, log.id(), committed.clone().map(|new| new.stamped(log, at_ms)).as_ref())
        };
        let rows = Vec::from_iter(changes.iter().map(row));
        loop {
            // Submitted under the lock, so that the tombstones of a deletion come after it.
            let submitted = {
                let mut state = lock(&self.shared.offsets.state);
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
                    self.unblock(move || node.prepare_offsets()).await?;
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
        let limit = self.groups_max();
        if state.with_groups(|groups| groups.rows.len() >= limit && !groups.rows.contains_key(group)) {
            return Err(Reason::Limit.because(format!("the limit of {limit} consumer groups is reached: delete one")));
        }
        let has_copies =
            |table: &Arc<Materialized<Groups>>| lock(&table.view).rows.has_copies(&table.log, state.adopted);
        let is_protected =
            |table: &Arc<Materialized<Groups>>| table.log.is_open() && policies.is_internal(&table.log.id().topic);
        Ok(state.table.clone().filter(|table| is_protected(table) && state.unwritten.is_empty() && !has_copies(table)))
    }

    /// Durably deletes all committed offsets of a group.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        if !self.has_offsets() {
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
        let state = lock(&self.shared.offsets.state);
        let open = state.log(log)?;
        state.with_groups(|groups| groups.rows.get(group)?.get(log)?.in_log(open))
    }

    /// All positions of a group. Does not block.
    #[must_use]
    pub fn committed_by(&self, group: &str) -> Vec<(Log, Committed)> {
        let state = lock(&self.shared.offsets.state);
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
        let state = lock(&self.shared.offsets.state);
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
    for (group, rows) in &mut lock(&table.view).rows.rows {
        for (id, committed) in rows.iter_mut().filter(|(_, row)| applies(row) && !row.is_copy(&table.log)) {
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

/// Moves back the offsets whose records were replaced before this open, and drops those of earlier logs of a name. Rows
/// that it had to check, or that had no stamp, get a new one.
fn correct_by_stamps(state: &mut State) -> Result<()> {
    let Some(table) = state.table.clone() else { return Ok(()) };
    // A read-only restore is fenced.
    let can_write = table.log.stats().wait()?.fence.is_none();
    let mut ends = HashMap::new();
    let mut unwritten = Vec::new();
    for (group, rows) in &mut lock(&table.view).rows.rows {
        for (id, row) in rows {
            let Some(log) = state.log(id) else { continue };
            let Some(current) = row.in_log(log) else {
                unwritten.push(encode(group, id, None));
                continue;
            };
            let is_changed = |stamp: &Stamp| row.reached && log.has_changed_since(stamp, row.volatile);
            let stamp = row.stamp.or(log.stamp().before_restore()).filter(is_changed);
            if (stamp.is_none() && row.stamp.is_some()) || log.stats().wait()?.failed.is_some() {
                continue;
            }
            let end = match stamp.map(|stamp| ends.entry((id, stamp))) {
                Some(Entry::Occupied(known)) => *known.get(),
                Some(Entry::Vacant(new)) => {
                    let end = block_on(log.common_end(&new.key().1))?;
                    *new.insert(end.0 as i64)
                }
                None => i64::MAX,
            };
            *row = Committed { offset: current.offset.min(end), ..current }.stamped(log, row.at_ms);
            unwritten.push(encode(group, id, Some(row)));
        }
    }
    state.unwritten.extend(unwritten);
    state.unwritten.retain(|_| can_write);
    Ok(())
}

impl Exclusive<'_> {
    /// Before a former replica commits: makes the leader's rows its own, as far as it has their records.
    fn adopt_copies(&self) -> Result<()> {
        let Some(table) = self.offsets_table() else { return Ok(()) };
        self.refresh_offsets(&table)?;
        let mut state = lock(&self.shared.offsets.state);
        let view = lock(&table.view);
        let copies = view.rows.iter().filter(|(_, _, row)| row.is_copy(&table.log));
        let rows = Vec::from_iter(copies.map(|(group, id, row)| {
            let own = state.log(id).and_then(|log| {
                let current = row.in_log(log)?;
                Some(Committed { offset: current.offset.min(log.latest().0 as i64), ..current }.stamped(log, row.at_ms))
            });
            encode(group, id, own.as_ref())
        }));
        state.unwritten.extend(rows);
        state.adopted = view.position;
        Ok(())
    }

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
            // An application may have a topic of that name. A replica's copy has no policy.
            log => log.filter(|log| self.store.policies().stored().is_internal(&log.id().topic) || holds_offsets(log)),
        };
        if let Some(log) = log {
            self.import_backup(&log)?;
            state.table = Some(block_on(Materialized::load(log))?);
        }
        let policies = self.store.policies().stored();
        let is_replica = !policies.is_internal(&crate::internal::topic(OFFSETS_TOPIC));
        let is_own =
            |row: &Committed| !is_replica && state.table.as_ref().is_some_and(|table| !row.is_copy(&table.log));
        for (id, is_own) in
            state.with_groups(|groups| BTreeMap::from_iter(groups.iter().map(|(_, id, row)| (id.clone(), is_own(row)))))
        {
            let log = self.store.find(&id.topic, id.range)?.filter(|_| !intent::was_deleted(&policies, &id.topic));
            // A replica may not have the log yet.
            if log.is_some() || is_own {
                state.logs.insert(id, log);
            }
        }
        rewind(&mut state, &lock(&self.shared.offsets.ends), |committed| committed.reached && !is_replica);
        if !is_replica {
            correct_by_stamps(&mut state)?;
        }
        lock(&self.shared.offsets.ends).clear();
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
        // Only its leader writes to a replica's copy.
        let is_own =
            |table: &Arc<Materialized<Groups>>| self.store.policies().stored().is_internal(&table.log.id().topic);
        if let Some(table) =
            self.offsets_table().filter(|table| (!gone.is_empty() || !rows.is_empty()) && is_own(table))
        {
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
