//! Consumer offsets and partition state. Each drive keeps those of its partitions.

use super::Node;
use crate::node::claims::Move;
use crate::node::drive::{Author, Committed, Drive};
use crate::node::error::{Reason, Result};
use crate::node::members;
use crate::node::replication::{is_reserved_group, next_version_rows};
use crate::node::rows::{RawRows, Row};
use crate::node::topic::{check_leader, check_undeleted};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use strandline::outlined;
use strandline::{Log, LogId, RangeNumber, Topic};

const GROUPS_MAX: usize = 10_000;
const GROUP_BYTES_MAX: usize = 1 << 10;

/// A group's new position in a partition. `None` deletes it.
pub(crate) type Change = (Log, Option<Committed>);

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

/// Refuses a name that no group can have.
pub fn check_group_name(group: &str) -> Result<()> {
    if group.len() > GROUP_BYTES_MAX {
        return Err(Reason::BadGroup.because(format!("a group name has at most {GROUP_BYTES_MAX} bytes")));
    }
    if is_reserved_group(group) {
        return Err(Reason::BadGroup.because(format!("the group name {group:?} is reserved")));
    }
    Ok(())
}

impl Node {
    /// Whether the committed offsets are known. If not, the calls that list them return nothing. Does not block.
    #[must_use]
    pub fn has_offsets(&self) -> bool {
        self.controller.drives().iter().any(Drive::has_offsets)
    }

    /// Whether the committed offsets of one partition are loaded, which depends on its drive. Does not block.
    #[must_use]
    pub fn has_offsets_of(&self, log: &LogId) -> bool {
        self.controller.drive_of(log).map_or(true, |drive| drive.has_offsets())
    }

    /// Loads the committed offsets unless they are known, and applies those that were replicated since.
    pub fn require_offsets(&self) -> Result<()> {
        self.try_each(Drive::require_offsets)
    }

    /// Like [`Node::require_offsets`], but fails unless every drive has them.
    pub fn require_all_offsets(&self) -> Result<()> {
        self.on_each_drive(Drive::require_offsets).into_iter().collect()
    }

    /// Like [`Node::require_offsets`], for the drive of one partition.
    pub fn require_offsets_of(&self, log: &LogId) -> Result<()> {
        if let Some(result) = self.try_require_offsets_of(log) {
            return result;
        }
        let Ok(drive) = self.controller.drive_of(log) else { return Ok(()) };
        drive.call(Drive::require_offsets)?;
        drive.check_offsets_final()
    }

    /// Like [`Node::require_offsets_of`], but returns `None` instead of blocking.
    #[must_use]
    pub fn try_require_offsets_of(&self, log: &LogId) -> Option<Result<()>> {
        match self.controller.drive_of(log) {
            Ok(drive) if !drive.has_offsets() || drive.may_lack_offsets() => None,
            Ok(drive) => Some(drive.check_offsets_final()),
            Err(_) => Some(Ok(())),
        }
    }

    /// Creates the topic of the offsets, as the first commit does, and writes what has to precede a commit.
    pub fn prepare_offsets(&self) -> Result<()> {
        self.try_each(Drive::prepare_offsets).map(|()| self.controller.session().sync())
    }

    /// Gives existing topics with internal names their policy, if they lack it.
    pub fn protect_internal_topics(&self) -> Result<()> {
        self.try_each(Drive::protect_internal_topics)
    }

    /// The most groups that it takes. Does not block.
    #[must_use]
    pub fn groups_max(&self) -> usize {
        self.common.limits.lock().groups.unwrap_or(GROUPS_MAX)
    }

    /// The changes for [`Node::commit`] that move a group to these offsets, by partition.
    pub fn offset_changes(&self, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<Vec<(Log, Option<Committed>)>> {
        let logs = self.find_all(topic, offsets.keys().copied().filter_map(RangeNumber::new))?;
        let change = |log: &Log| (log.clone(), Some(Committed::new(offsets[&log.id().partition.get()] as i64)));
        Ok(logs.iter().map(change).collect())
    }

    /// Durably commits all of a group's positions or none. `None` deletes one. With several drives, that holds for
    /// the positions on each. Those on an offline or full drive succeed if they are unchanged.
    ///
    /// Leaders wait for their replicas.
    pub async fn commit(&self, group: &str, changes: &[(Log, Option<Committed>)]) -> Result<()> {
        self.commit_as(group, changes, Move::Commit).await
    }

    /// Like [`Node::commit`]. The group's running consumer continues at these positions, wherever it is.
    pub async fn reset(&self, group: &str, changes: &[(Log, Option<Committed>)]) -> Result<()> {
        self.commit_as(group, changes, Move::Reset).await
    }

    async fn commit_as(&self, group: &str, changes: &[Change], kind: Move) -> Result<()> {
        let mut confirmation = self.replication().confirmation();
        for (log, _) in changes {
            confirmation.add(log)?;
        }
        self.store_as(group, changes, kind).await?;
        confirmation.of_commits().wait().await
    }

    /// Like [`Node::commit`], without waiting for replicas.
    pub async fn store_commit(&self, group: &str, changes: &[Change]) -> Result<()> {
        self.store_as(group, changes, Move::Commit).await
    }

    async fn store_as(&self, group: &str, changes: &[Change], kind: Move) -> Result<()> {
        let by_drive = self.check_commit(group, changes)?;
        for (log, _) in changes.iter().filter(|(_, new)| new.is_none()) {
            self.controller.claims.note_deletion(group, &log.id().topic, Some(log.id().partition.get()));
        }
        let mut turns = Vec::new();
        let mut effects = Vec::new();
        for (log, new) in changes {
            effects.push(self.queue_effect(group, log, new.as_ref().map(|new| new.offset)));
            turns.extend(self.replication().order_commit(log, group, new.as_ref().map_or(-1, |new| new.offset)).await?);
        }
        let terms = &Vec::from_iter(turns.iter().map(|turn| turn.term.clone()));
        let commits = Vec::from_iter(by_drive.values().map(|(drive, changes)| async move {
            drive.commit(group, changes, Author::Consumer, &|| next_version_rows(drive, terms)).await
        }));
        let results = join_all(commits).await;
        drop(turns);
        let mut stored = Ok(());
        for ((_, changes), result) in by_drive.values().zip(results) {
            if result.is_err() {
                effects.retain(|effect| changes.iter().all(|(log, _)| !effect.is_in(log)));
            } else {
                for (log, _) in changes {
                    self.controller.claims.note_move(Some(group), log, kind);
                }
            }
            stored = stored.and(result);
        }
        let joined = self.apply_queue_effects(effects).await;
        stored.and(joined)?;
        self.leave_by_deletion(group, changes).await
    }

    /// Refuses groups that could not all commit. Does not block.
    pub fn check_groups(&self, groups: &[String]) -> Result<()> {
        groups.iter().try_for_each(|group| check_group_name(group))?;
        let new = groups.iter().filter(|group| !self.has_group(group)).count();
        let limit = self.groups_max();
        if new > 0 && self.groups().len() + new > limit {
            return Err(
                Reason::Limit.because(format!("the limit of {limit} consumer groups would be exceeded: delete one"))
            );
        }
        Ok(())
    }

    /// Returns the changes by drive.
    fn check_commit(&self, group: &str, changes: &[Change]) -> Result<BTreeMap<usize, (Drive, Vec<Change>)>> {
        check_group_name(group)?;
        if !changes.is_empty() {
            self.check_group_limit(group)?;
        }
        let mut by_drive = BTreeMap::new();
        for change @ (log, committed) in changes {
            let drive = self.check_change(group, log, committed.is_some())?;
            by_drive.entry(drive.number).or_insert((drive, Vec::new())).1.push(change.clone());
        }
        Ok(by_drive)
    }

    /// Refuses a new group at the limit.
    pub(super) fn check_group_limit(&self, group: &str) -> Result<()> {
        let limit = self.groups_max();
        let others: Option<usize> = self.controller.drives().iter().map(|drive| drive.groups_without(group)).sum();
        let may_be_full = others.is_some_and(|others| others >= limit || members::exist(&self.stored_policies()));
        if may_be_full && !self.has_group(group) && self.groups().len() >= limit {
            return Err(Reason::Limit.because(format!("the limit of {limit} consumer groups is reached: delete one")));
        }
        Ok(())
    }

    /// Checks that a group's position in a partition can be used here, or set if `is_commit`. Returns the partition's drive.
    pub(super) fn check_change(&self, group: &str, log: &Log, is_commit: bool) -> Result<Drive> {
        check_undeleted(log)?;
        let drive = self.controller.drive_of(log.id())?;
        check_leader(log)?;
        if is_commit && log.stored_role().is_some() {
            self.check_cluster_group(group, &log.id().topic)?;
        }
        if is_commit
            && log.earliest().0 > 0
            && let Some(unread) = self.first_unread(group, log)
        {
            self.count_expired(group, log, unread as i64);
        }
        Ok(drive)
    }

    /// A group's position in a partition, without the commits of undecided atomic writes. Does not block.
    #[must_use]
    pub fn committed(&self, group: &str, log: &LogId) -> Option<Committed> {
        self.controller.drive_of(log).ok()?.committed(group, log)
    }

    /// Whether committing this position would change nothing. Does not block.
    #[must_use]
    pub fn is_committed(&self, group: &str, log: &Log, position: &Committed) -> bool {
        self.controller.drive_of(log.id()).is_ok_and(|drive| drive.is_committed(group, log, Some(position)))
    }

    /// All positions of a group. Does not block.
    #[must_use]
    pub fn committed_by(&self, group: &str) -> Vec<(Log, Committed)> {
        let mut all = Vec::from_iter(self.controller.drives().iter().flat_map(|drive| drive.committed_by(group)));
        all.retain(|(log, _)| self.controller.serves(log));
        outlined::sort_by(&mut all, |(one, _), (other, _)| one.id().cmp(other.id()));
        all
    }

    /// Whether it is known that no record follows any of a group's offsets. Does not block.
    #[must_use]
    pub fn has_read_all(&self, group: &str) -> bool {
        let is_at_end =
            |(log, row): &(Log, Committed)| row.offset.max(log.earliest().0 as i64) >= log.latest().0 as i64;
        self.controller.drives().iter().all(|drive| drive.store.is_available() && drive.has_offsets())
            && self.committed_by(group).iter().all(is_at_end)
    }

    /// Gives a group's next commit of `offset` its [clean end](Committed::clean_end). Does not block.
    pub fn announce_clean_end(&self, group: &str, log: &Log, offset: u64, clean_end: u64) {
        if let Ok(drive) = self.controller.drive_of(log.id()) {
            drive.announce_clean_end(group, log, offset, clean_end);
        }
    }

    /// The groups that have committed offsets, or are members of a topic. Does not block.
    #[must_use]
    pub fn groups(&self) -> Vec<String> {
        let drives = self.controller.drives();
        Vec::from_iter(outlined::collect::<BTreeSet<_>, _>(
            drives
                .iter()
                .flat_map(|drive| drive.groups(|log| self.controller.serves(log)))
                .filter(|group| !is_reserved_group(group))
                .chain(members::all(&self.stored_policies()).map(|(group, _)| group)),
        ))
    }

    /// Reports an offset that the application stores itself, for [`Node::group_offsets`]. Does not block.
    pub fn report_offset(&self, group: &str, log: &Log, offset: u64) {
        if log.is_deleted() {
            return;
        }
        let reported = GroupOffset { group: group.to_owned(), log: log.clone(), offset };
        let mut all = self.common.reported.lock();
        if all.insert((group.to_owned(), log.id().clone()), reported).is_none() && all.len().is_power_of_two() {
            all.retain(|_, offset| !offset.log.is_deleted());
        }
    }

    /// Forgets the offsets that were reported for a group. Does not block.
    pub fn forget_reported(&self, group: &str) {
        self.common.reported.lock().retain(|(other, _), _| other != group);
    }

    /// All committed and reported offsets, ordered by group and log. Does not block.
    #[must_use]
    pub fn group_offsets(&self) -> Vec<GroupOffset> {
        self.common.reported.lock().retain(|_, offset| offset.log.is_open());
        let mut all = self.common.reported.lock().clone();
        for group in self.groups() {
            for (log, committed) in self.committed_by(&group) {
                let Ok(offset) = committed.offset.try_into() else { continue };
                all.insert((group.clone(), log.id().clone()), GroupOffset { group: group.clone(), log, offset });
            }
        }
        all.into_values().collect()
    }

    /// Moves back every offset that is past the end of its log. After a restore this also covers the offsets that earlier
    /// releases committed; opening the node covers the others.
    pub fn rewind_offsets(&self) -> Result<()> {
        self.on_each_drive(Drive::rewind_offsets).into_iter().collect()
    }

    /// Loads the saved partition states, and returns a lookup. They must be derivable from the records: if they are
    /// corrupt or their key is lost, they are discarded.
    pub fn partition_states(&self) -> Result<impl FnMut(&LogId) -> Option<Vec<u8>> + use<>> {
        let states = self.on_each_drive(|drive| Ok((drive.number, drive.partition_states()?)));
        let mut states = states.into_iter().collect::<Result<HashMap<_, _>>>()?;
        let controller = std::sync::Arc::downgrade(&self.controller);
        Ok(move |log: &LogId| {
            let placed = controller.upgrade().and_then(|controller| controller.drive_of(log).ok());
            states.get_mut(&placed.map_or(0, |drive| drive.number))?(log)
        })
    }

    /// Durably saves the states of some partitions. They are deleted with their topic.
    pub fn save_partition_states(&self, states: Vec<(Log, Vec<u8>)>) -> Result<()> {
        let save = |drive: &Drive| {
            let own = Vec::from_iter(states.iter().filter(|(log, _)| drive.store.owns(log)).cloned());
            if own.is_empty() { Ok(()) } else { drive.call(|drive| drive.save_partition_states(own)) }
        };
        Vec::from_iter(self.controller.drives().iter().map(save)).into_iter().collect()
    }

    /// The rows of [`Node::save_state_rows`] whose keys start with `prefix`. Those from before a restore are empty.
    pub fn state_rows_under(&self, prefix: &[u8]) -> Result<RawRows> {
        let prefix = prefix.to_vec();
        self.controller.drives()[0].call(move |drive| drive.state_rows_under(&prefix))
    }

    /// Durably sets or deletes state that belongs to no topic, and whose loss does no harm. Keys must start with a NUL.
    pub fn save_state_rows(&self, rows: &[Row]) -> Result<()> {
        let rows = rows.to_vec();
        self.controller.drives()[0].call(move |drive| drive.save_state_rows(&rows))
    }
}
