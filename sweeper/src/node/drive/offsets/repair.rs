//! Loads the offsets, and keeps them correct after truncations, restores, deletions and changes of the leader.

use super::rows::{Committed, Groups, encode, holds_offsets};
use super::{Purge, State};
use crate::internal::OFFSETS_TOPIC;
use crate::node::drive::lifecycle::Exclusive;
use crate::node::drive::{Drive, intent, migrate};
use crate::node::error::Result;
use crate::node::materialized::Materialized;
use crate::node::members::{NO_OFFSET, OWN_NO_OFFSET};
use crate::node::rows::append_rows;
use antidote::MutexGuard;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use strandline::pending::block_on;
use strandline::{Log, LogId, Offset, RangeNumber, Stamp, Topic};

pub(super) fn rewind(state: &mut State, ends: &HashMap<LogId, Offset>, applies: impl Fn(&Committed) -> bool) {
    let Some(table) = state.table.clone() else { return };
    for (group, rows) in &mut table.view.write().rows.rows {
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
    for (group, rows) in &mut table.view.write().rows.rows {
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
            let is_later = row.stamp.is_none()
                && end < current.offset
                && migrate::was_committed_after_restore(log, Offset(end as u64), row.at_ms);
            let end = if is_later { i64::MAX } else { end };
            *row = Committed { offset: current.offset.min(end), ..current }.stamped(log, row.at_ms);
            unwritten.push(encode(group, id, Some(row)));
        }
    }
    state.unwritten.extend(unwritten);
    state.unwritten.retain(|_| can_write);
    Ok(())
}

impl Drive {
    /// Writes the offsets that truncations have moved back. A replica cannot derive that from the rows' stamps.
    pub(in crate::node) fn store_truncations(&self) -> Result<()> {
        let state = || self.state.offsets.state.lock();
        let cuts = state().logs.values().flatten().filter(|log| !log.is_replica()).map(Log::cuts).sum();
        let is_due = Some(state()).is_some_and(|state| state.cuts != cuts && !state.may_follow());
        let Some(table) = self.offsets_table().filter(|_| is_due) else { return Ok(()) };
        let drive = self.exclusive();
        let mut state = drive.without_commits(&table)?;
        let rows = Vec::from_iter(table.view.read().rows.iter().filter_map(|(group, id, row)| {
            let log = state.log(id)?;
            let current = row.in_log(log).filter(|current| current.offset < row.offset)?;
            Some(encode(group, id, Some(&current.stamped(log, row.at_ms))))
        }));
        state.unwritten.extend(rows);
        state.cuts = cuts;
        drop(state);
        drive.purge_offsets(Purge::All)
    }

    /// Durably gives groups a row without an offset in each of these partitions, whatever its role, unless they have one.
    pub(in crate::node) fn add_rows(&self, groups: &[String], logs: &[Log]) -> Result<()> {
        let partitions = Vec::from_iter(logs.iter().map(|log| (log.clone(), None)));
        while self.offsets_log(&partitions)?.is_none() {
            self.prepare_offsets()?;
        }
        let drive = self.exclusive();
        let table = self.offsets_table().ok_or_else(|| self.offline())?;
        let mut state = drive.without_commits(&table)?;
        for log in logs.iter().filter(|log| log.is_open()) {
            let is_replica = log.stored_role().is_some_and(|role| role.is_replica);
            let row = Committed::new(if is_replica { OWN_NO_OFFSET } else { NO_OFFSET });
            let row = row.stamped(log, self.store.now().wall_ms);
            for group in groups {
                if state.with_groups(|all| all.rows.get(group)?.get(log.id())?.in_log(log)).is_none() {
                    state.unwritten.push(encode(group, log.id(), Some(&row)));
                }
            }
        }
        drop(state);
        drive.purge_offsets(Purge::Marked)?;
        for log in logs {
            log.note_commit();
        }
        Ok(())
    }
}

impl Exclusive<'_> {
    /// Locks the state once no commit is in flight. Later ones wait for the rows that the caller adds to `unwritten`.
    fn without_commits(&self, table: &Arc<Materialized<Groups>>) -> Result<MutexGuard<'_, State>> {
        self.state.offsets.state.lock().is_correcting = true;
        let applied = table.apply_submitted().and_then(|()| super::check_final(&table.log));
        let mut state = self.state.offsets.state.lock();
        state.is_correcting = false;
        applied.map(|()| state)
    }

    /// Whether a replica still has rows from before it deleted their topic. They must stay void until its leader deletes
    /// them, or it becomes the leader.
    pub(crate) fn awaits_tombstones(&self, topic: &Topic) -> Result<bool> {
        let may_follow = self.state.offsets.state.lock().may_follow();
        let Some(table) = self.offsets_table().filter(|_| may_follow) else { return Ok(false) };
        block_on(table.catch_up())?;
        let at_ms = intent::deleted_at_ms(&self.store.policies().stored(), topic).unwrap_or(u64::MAX);
        Ok(table.view.read().rows.iter().any(|(_, id, row)| id.topic == *topic && row.at_ms <= at_ms))
    }
    /// Before a former replica commits: makes the leader's rows its own, as far as it has their records.
    pub(super) fn adopt_copies(&self) -> Result<()> {
        let Some(table) = self.offsets_table() else { return Ok(()) };
        self.refresh_offsets(&table)?;
        let mut state = self.state.offsets.state.lock();
        let view = table.view.read();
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

    pub(crate) fn load_offsets(&self) -> Result<()> {
        if self.has_offsets() && self.offsets_table().is_some_and(|table| table.log.is_open()) {
            return Ok(());
        }
        let result = self.read_offsets();
        if result.is_err() && self.state.offsets.ends.lock().is_empty() {
            let logs = self.store.inventory()?.into_values().flatten().filter(|log| log.failed.is_none());
            *self.state.offsets.ends.lock() = logs.map(|log| (log.id, log.bounds.end)).collect();
        }
        result
    }

    pub(super) fn read_offsets(&self) -> Result<()> {
        let mut state = State { is_loaded: true, ..State::default() };
        let log = match self.find_internal(OFFSETS_TOPIC)? {
            None if migrate::has_offset_copies(self)? => Some(self.internal_log(OFFSETS_TOPIC)?),
            // An application may have a topic of that name. A replica's copy has no policy.
            log => log.filter(|log| self.store.policies().stored().is_internal(&log.id().topic) || holds_offsets(log)),
        };
        if let Some(log) = log {
            // Wait for any unfinished atomic write, or a correction of the current rows would overwrite its rows.
            super::check_final(&log)?;
            migrate::import_offset_copies(self, &log)?;
            let table = block_on(Materialized::<Groups>::load(log))?;
            // A replicated copy needs the compacting policy too, or retention would expire the rows of idle groups.
            if table.view.read().rows.ends_with_copy(&table.log)
                && let Err(error) = self.internal_log(OFFSETS_TOPIC)
            {
                tracing::warn!(%error, "cannot give the copy of {OFFSETS_TOPIC} its policy");
            }
            state.table = Some(table);
        }
        let policies = self.store.policies().stored();
        let is_replica = !policies.is_internal(&crate::internal::topic(OFFSETS_TOPIC));
        let is_own =
            |row: &Committed| !is_replica && state.table.as_ref().is_some_and(|table| !row.is_copy(&table.log));
        for (id, is_own) in state.with_groups(|groups| {
            HashMap::<_, _>::from_iter(groups.iter().map(|(_, id, row)| (id.clone(), is_own(row))))
        }) {
            let log = self.store.find(&id.topic, id.partition)?.filter(|_| !intent::was_deleted(&policies, &id.topic));
            // A replica may not have the log yet.
            if log.is_some() || is_own {
                state.logs.insert(id, log);
            }
        }
        rewind(&mut state, &self.state.offsets.ends.lock(), |committed| committed.reached && !is_replica);
        if !is_replica {
            correct_by_stamps(&mut state)?;
        }
        self.state.offsets.ends.lock().clear();
        *self.state.offsets.state.lock() = state;
        Ok(())
    }

    /// Writes the corrections, and tombstones for the rows of deleted logs.
    pub(crate) fn purge_offsets(&self, scope: Purge) -> Result<()> {
        let policies = self.store.policies().stored();
        let (gone, mut rows) = {
            let mut state = self.state.offsets.state.lock();
            if state.may_follow() {
                // From here on, the intent of a deletion voids its rows.
                state.logs.retain(|_, log| log.as_ref().is_some_and(Log::is_open));
                state.resolved = None;
                return Ok(());
            }
            let mut gone = BTreeSet::new();
            if scope == Purge::All {
                gone.extend(state.gone().cloned());
            }
            for (topic, _) in intent::all(&policies).filter(|(_, intent)| *intent == intent::Intent::Delete) {
                let first = LogId { topic, partition: RangeNumber::default() };
                let known = state.logs.range(&first..).map(|(id, _)| id).take_while(|id| id.topic == first.topic);
                gone.extend(known.filter(|id| state.log(id).is_none()).cloned());
                state.with_groups(|groups| {
                    let own = groups.logs.range(&first..).map(|(id, _)| id).take_while(|id| id.topic == first.topic);
                    gone.extend(own.filter(|id| state.log(id).is_none()).cloned());
                });
            }
            (gone, state.unwritten.clone())
        };
        // Only its leader writes to a replica's copy.
        let is_own =
            |table: &Arc<Materialized<Groups>>| self.store.policies().stored().is_internal(&table.log.id().topic);
        if let Some(table) =
            self.offsets_table().filter(|table| (!gone.is_empty() || !rows.is_empty()) && is_own(table))
        {
            // The logs of a shard that died are closed too, but not deleted.
            gone.iter().try_for_each(|id| self.store.find(&id.topic, id.partition).map(drop))?;
            // Commits that were submitted before the deletion need tombstones too.
            table.apply_submitted()?;
            for id in &gone {
                rows.extend(
                    table.view.read().rows.logs.get(id).into_iter().flatten().map(|group| encode(group, id, None)),
                );
            }
            append_rows(&table.log, &rows)?;
            block_on(table.catch_up())?;
        }
        let mut state = self.state.offsets.state.lock();
        state.unwritten.clear();
        for id in &gone {
            state.logs.remove(id);
            state.resolved = None;
            if let Some(table) = &state.table {
                table.view.write().rows.forget(id);
            }
        }
        Ok(())
    }
}
