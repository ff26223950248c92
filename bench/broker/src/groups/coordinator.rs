//! The group coordinator. It owns all groups and runs their timers.

use super::expiry::{Expiry, OFFSETS_RETENTION};
use super::group::{Group, Phase};
use super::member::{JoinRequest, JoinResult, MemberIdentity, SyncResult};
use super::saved::{self, Saved};
use crate::errors;
use crate::limits::{self, GroupLimits};
use antidote::{Mutex, MutexGuard};
use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use strandline::Log;
use strandline_sweeper::clock;
use strandline_sweeper::node::{Committed, Node, NodeError, Reason};
use tokio::sync::Notify;
use tokio::sync::oneshot::Receiver;

/// The maximum length of a group ID, which stays in memory as long as its group.
const NAME_BYTES_MAX: usize = 1 << 10;

/// The shortest session timeout.
const SESSION_MIN: Duration = Duration::from_millis(100);

/// The minimum interval between checks of the timers.
const TICK_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between scans for unused groups.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The groups of the broker.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    pub limits: GroupLimits,
    /// The memory limit for the members of all groups. A join or an assignment beyond it is refused.
    bytes_max: usize,
    all: Mutex<GroupTable>,
    /// Locked after `all`.
    expiry: Mutex<Expiry>,
    /// Locked while a new group takes the place of an idle one.
    eviction: tokio::sync::Mutex<()>,
    /// Locked while groups are being saved.
    pub saved: Arc<tokio::sync::Mutex<Saved>>,
    /// Notified when a group needs saving.
    pub unsaved: Notify,
    changed: Notify,
    next_member_number: AtomicU64,
}

/// The groups that are in memory.
#[derive(Debug, Default)]
struct GroupTable {
    groups: BTreeMap<String, Group>,
    /// The memory that their members use.
    bytes: usize,
    unsaved: BTreeSet<String>,
    /// The saved states of groups that no longer exist should be deleted.
    needs_cleanup: bool,
}

impl GroupTable {
    fn is_used(&self, name: &str) -> bool {
        self.groups.get(name).is_some_and(|group| !group.is_unused())
    }
}

/// Refuses a group's commits until it is dropped, as when the deletion of the group is cancelled.
struct Expiring<'a> {
    expiry: &'a Mutex<Expiry>,
    name: &'a str,
}

impl Drop for Expiring<'_> {
    fn drop(&mut self) {
        locked(self.expiry).expiring.remove(self.name);
    }
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock()
}

impl Groups {
    pub(crate) fn new(bytes_max: usize) -> Groups {
        Groups { bytes_max, ..Groups::default() }
    }

    /// Loads the saved groups, and when each group was last used. Blocks.
    pub(crate) fn restore(&self, node: &Node) {
        let mut loaded = self.saved.try_lock().expect("not shared yet").load(node).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot load the consumer groups; their members will join again");
            BTreeMap::new()
        });
        let now = clock::SharedClock::of(node.store()).look(clock::read_of(node.store()));
        for name in node.groups().into_iter().filter(|_| now.held.is_none()) {
            let commits = node.committed_by(&name).into_iter().map(|(_, committed)| committed.committed_at_ms());
            let saved = loaded.get(&name).map(|saved| if saved.group.is_some() { now.ms } else { saved.at_ms });
            // The row can be missing, as after a restore, although the group may have had members until now.
            if saved.is_none() {
                locked(&self.all).unsaved.insert(name.clone());
                self.unsaved.notify_one();
            }
            let ago = now.ms.saturating_sub(commits.fold(saved.unwrap_or(now.ms), u64::max));
            locked(&self.expiry).note_use(&name, Instant::now(), Duration::from_millis(ago));
        }
        let all = &mut *locked(&self.all);
        all.groups.extend(loaded.iter_mut().filter_map(|(name, saved)| Some((name.clone(), saved.group.take()?))));
        all.bytes = all.groups.values().map(Group::bytes).sum();
        all.groups.iter().for_each(|(name, group)| node.set_assigned(name, super::assignment::topics(group)));
    }

    /// Calls `visit` with the group, client ID and assignment of each member.
    pub(crate) fn for_each_member(&self, mut visit: impl FnMut((&str, &str), &[u8])) {
        for (name, group) in &locked(&self.all).groups {
            group.members.values().for_each(|member| visit((name, &member.request.client), &member.assignment));
        }
    }

    /// Gives the node a group's new topics at once, since saving the group may take long.
    pub(crate) fn publish_assignment(&self, node: &Node, name: &str) {
        let all = locked(&self.all);
        if all.unsaved.contains(name)
            && let Some(group) = all.groups.get(name).filter(|group| group.phase == Phase::Stable)
        {
            node.set_assigned(name, super::assignment::topics(group));
        }
    }

    pub(crate) fn has_unsaved(&self) -> bool {
        let all = locked(&self.all);
        all.needs_cleanup || !all.unsaved.is_empty()
    }

    /// Saves the groups that have changed, and deletes the saved state of those that are gone. Blocks.
    pub(crate) fn save(&self, node: &Node, saved: &mut Saved) {
        let mut changes = Vec::new();
        if std::mem::take(&mut locked(&self.all).needs_cleanup) && node.has_offsets() {
            changes.extend(saved.names().filter(|name| !self.is_known(node, name)).map(|name| (name.clone(), None)));
        }
        let at_ms = node.store().now().wall_ms;
        let mut all = locked(&self.all);
        for name in std::mem::take(&mut all.unsaved) {
            let group = all.groups.get(&name).filter(|group| !group.members.is_empty());
            if group.is_none_or(|group| group.phase == Phase::Stable) {
                node.set_assigned(&name, group.map(super::assignment::topics).unwrap_or_default());
            }
            changes.retain(|(other, _)| *other != name);
            changes.push((name, Some(saved::encode(group, at_ms))));
        }
        drop(all);
        if !changes.is_empty()
            && let Err(error) = saved.save(node, &changes)
        {
            tracing::warn!(%error, "cannot save the consumer groups; a restart may rebalance them");
            locked(&self.all).unsaved.extend(changes.into_iter().filter_map(|(name, state)| state.and(Some(name))));
        }
    }

    fn note_change(&self, name: &str, group: &mut Group, unsaved: &mut BTreeSet<String>) {
        if std::mem::take(&mut group.needs_saving) {
            locked(&self.expiry).note_use(name, Instant::now(), Duration::ZERO);
            unsaved.insert(name.to_owned());
            self.unsaved.notify_one();
        }
    }

    /// Runs `work` on a group, creating it if needed. Fails if `more` additional bytes would exceed the memory limit.
    fn with<T>(
        &self,
        name: &str,
        more: usize,
        work: impl FnOnce(&mut Group, Instant) -> T,
    ) -> Result<T, ResponseError> {
        if name.len() > NAME_BYTES_MAX {
            return Err(ResponseError::InvalidGroupId);
        }
        let mut all = locked(&self.all);
        let GroupTable { groups, bytes, unsaved, .. } = &mut *all;
        if groups.len() >= self.limits.groups_max {
            groups.retain(|_, group| !group.is_unused());
        }
        if !groups.contains_key(name) && groups.len() >= self.limits.groups_max {
            limits::report("--groups", format_args!("{} groups have members", groups.len()));
            return Err(ResponseError::PolicyViolation);
        }
        // One group may use 3/4 of the memory. That also bounds its waiting joins, whose pool has the same size.
        let is_too_large = |group: &Group| group.bytes() + more > self.bytes_max / 4 * 3;
        if more > 0 && (bytes.saturating_add(more) > self.bytes_max || groups.get(name).is_some_and(is_too_large)) {
            limits::report(
                "--memory",
                format_args!("all groups may take {} bytes, and one 3/4 of that", self.bytes_max),
            );
            return Err(ResponseError::GroupMaxSizeReached);
        }
        let group = groups.entry(name.to_owned()).or_default();
        let (now, before) = (Instant::now(), group.bytes());
        group.members_max = Some(self.limits.members_max);
        group.tick(now);
        let done = work(group, now);
        self.note_change(name, group, unsaved);
        *bytes = *bytes - before + group.bytes();
        // A group that once had members stays listed as empty, until it is deleted or the next expiry scan.
        if group.is_unused() && group.protocol_type.is_empty() {
            groups.remove(name);
        }
        drop(all);
        self.changed.notify_one();
        Ok(done)
    }

    /// Adds a consumer to a group, and returns a receiver for the response.
    pub(crate) fn join(
        &self,
        name: &str,
        request: JoinRequest,
        requires_rejoin: bool,
    ) -> Result<Receiver<Result<JoinResult, ResponseError>>, (ResponseError, String)> {
        if request.session_timeout > self.limits.session_max {
            limits::report("--session-timeout", format_args!("it asks for a session of {:?}", request.session_timeout));
        }
        if !(SESSION_MIN..=self.limits.session_max).contains(&request.session_timeout) {
            return Err((ResponseError::InvalidSessionTimeout, request.id));
        }
        // The timestamp keeps member IDs unique across restarts of the broker.
        let number = self.next_member_number.fetch_add(1, Ordering::Relaxed);
        let id = format!("{}-{:x}-{number:x}", request.client, clock::read().wall_ms);
        let known = request.id.clone();
        let more = request.bytes();
        self.with(name, more, |group, now| group.join(request, (id, requires_rejoin), now))
            .map_err(|error| (error, known))?
    }

    pub(crate) fn sync(
        &self,
        name: &str,
        identity: MemberIdentity<'_>,
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Receiver<Result<SyncResult, ResponseError>>, ResponseError> {
        let more = assignments.iter().map(|(_, part)| part.len()).sum();
        self.with(non_empty(name)?, more, |group, now| group.sync(identity, assignments, now))?
    }

    /// Removes from an assignment the partitions whose committed offsets are on a missing drive. A consumer reads
    /// nothing until it has the offsets of all its partitions.
    pub(crate) fn withhold(&self, node: &Node, name: &str, assignment: &mut Bytes) {
        let _ = self.with(name, 0, |group, _| {
            let withheld = super::assignment::withhold(group, assignment, |log| !node.has_offsets_of(log));
            group.needs_saving |= !withheld.is_empty();
            group.withheld.extend(withheld);
        });
    }

    pub(crate) fn heartbeat(&self, node: &Node, name: &str, identity: MemberIdentity<'_>) -> Result<(), ResponseError> {
        self.with(non_empty(name)?, 0, |group, now| {
            if group.phase == Phase::Stable && group.withheld.iter().any(|log| node.has_offsets_of(log)) {
                group.withheld.clear();
                group.start_rebalance(now);
            }
            group.heartbeat(identity, now)
        })?
    }

    pub(crate) fn leave(&self, name: &str, id: &str, instance: Option<&str>) -> Result<(), ResponseError> {
        self.with(non_empty(name)?, 0, |group, now| group.leave(id, instance, now))?
    }

    /// Calls `visit` with each group that is in memory, and collects the results.
    pub(crate) fn map_groups<T>(&self, mut visit: impl FnMut(&String, &Group) -> T) -> Vec<T> {
        locked(&self.all).groups.iter().map(|(name, group)| visit(name, group)).collect()
    }

    /// Calls `visit` with one group, or with `None` if it is not in memory.
    pub(crate) fn inspect<T>(&self, name: &str, visit: impl FnOnce(Option<&Group>) -> T) -> T {
        visit(locked(&self.all).groups.get(name))
    }

    pub(crate) fn has_members(&self, name: &str) -> bool {
        self.inspect(name, |group| group.is_some_and(|group| !group.members.is_empty()))
    }

    /// Whether a group has members or offsets, or belongs to a queue.
    pub(crate) fn is_known(&self, node: &Node, name: &str) -> bool {
        self.inspect(name, |group| group.is_some()) || node.has_group(name)
    }

    /// Durably commits offsets, or deletes those that are `None`.
    pub(crate) async fn commit(
        &self,
        node: &Node,
        name: &str,
        identity: MemberIdentity<'_>,
        changes: &[(Log, Option<Committed>)],
    ) -> Result<(), ResponseError> {
        self.with(name, 0, |group, now| group.may_commit(identity, now))??;
        {
            let mut expiry = locked(&self.expiry);
            if expiry.expiring.contains(name) {
                return Err(ResponseError::CoordinatorLoadInProgress);
            }
            expiry.note_use(name, Instant::now(), Duration::ZERO);
        }
        self.with_eviction(node, name, || node.commit(name, changes)).await.map_err(errors::of_commit)
    }

    /// Runs a call that may add a group to the node. At the limit on groups, it first deletes the longest idle one that
    /// holds no queue.
    pub(crate) async fn with_eviction<F: Future<Output = Result<(), NodeError>>>(
        &self,
        node: &Node,
        name: &str,
        call: impl Fn() -> F,
    ) -> Result<(), NodeError> {
        let result = call().await;
        if !is_at_limit(&result) {
            return result;
        }
        let _turn = self.eviction.lock().await;
        loop {
            let result = call().await;
            if !is_at_limit(&result) || !is_at_limit(&node.check_groups(&[name.to_owned()])) {
                return result;
            }
            let now = Instant::now();
            let longest = self.idle_groups(node, now).into_iter().find(|(group, _)| !node.holds_queue(group));
            let Some((group, idle_time)) = longest else { return result };
            if self.delete_if_idle(node, &group, idle_time, now).await? {
                tracing::warn!(
                    limit = "--groups",
                    group,
                    ?idle_time,
                    "deleted the longest idle group to admit a new one"
                );
            }
        }
    }

    /// Deletes a group without members, and its offsets.
    pub(crate) async fn delete(&self, node: &Node, name: &str) -> Result<(), ResponseError> {
        self.remove(node, name).await.map_err(errors::of_commit)
    }

    async fn remove(&self, node: &Node, name: &str) -> Result<(), NodeError> {
        node.delete_group(name).await?;
        locked(&self.all).groups.retain(|other, group| other != name || !group.is_unused());
        Ok(())
    }

    /// The groups that have offsets but no members, each with its idle time, the longest first.
    fn idle_groups(&self, node: &Node, now: Instant) -> Vec<(String, Duration)> {
        let names = node.groups();
        let all = locked(&self.all);
        locked(&self.expiry).rank(names, now, |name| all.is_used(name))
    }

    /// Deletes one of the [idle groups](Groups::idle_groups) and returns true, unless it has been used since.
    async fn delete_if_idle(&self, node: &Node, name: &str, time: Duration, now: Instant) -> Result<bool, NodeError> {
        let _expiring = {
            let all = locked(&self.all);
            let mut expiry = locked(&self.expiry);
            if all.is_used(name) || expiry.idle_time(name, now) < time {
                return Ok(false);
            }
            expiry.expiring.insert(name.to_owned());
            Expiring { expiry: &self.expiry, name }
        };
        self.remove(node, name).await.map(|()| true)
    }

    /// Runs the groups' timers until the future is dropped.
    pub(crate) async fn run_timers(&self, node: &Node) {
        let mut swept = Instant::now();
        loop {
            let now = Instant::now();
            let due = {
                let GroupTable { groups, bytes, unsaved, .. } = &mut *locked(&self.all);
                for (name, group) in groups.iter_mut() {
                    group.tick(now);
                    self.note_change(name, group, unsaved);
                }
                groups.retain(|_, group| !group.is_unused() || !group.protocol_type.is_empty());
                *bytes = groups.values().map(Group::bytes).sum();
                groups.values().filter_map(Group::due).min()
            };
            if now.duration_since(swept) >= EXPIRY_INTERVAL {
                swept = now;
                self.expire(node, now).await;
            }
            let next = due.map_or(EXPIRY_INTERVAL, |due| due.saturating_duration_since(now).min(EXPIRY_INTERVAL));
            tokio::select! {
                () = tokio::time::sleep(next.max(TICK_INTERVAL)) => {}
                // Most changes are heartbeats, so wait and let one scan of all groups cover many of them.
                () = self.changed.notified() => tokio::time::sleep(TICK_INTERVAL).await,
            }
        }
    }

    /// Deletes the offsets of groups that have been unused for the retention period, and have nothing left to read.
    async fn expire(&self, node: &Node, now: Instant) {
        locked(&self.all).groups.retain(|_, group| !group.is_unused());
        for (group, idle_time) in self.idle_groups(node, now) {
            if node.holds_queue(&group) {
                locked(&self.expiry).note_use(&group, now, Duration::ZERO);
            } else if idle_time >= OFFSETS_RETENTION
                && node.has_read_all(&group)
                && let Err(error) = self.delete_if_idle(node, &group, idle_time, now).await
            {
                tracing::warn!(group, %error, "cannot delete expired offsets");
            }
        }
        locked(&self.all).needs_cleanup = true;
        self.unsaved.notify_one();
    }
}

fn is_at_limit(result: &Result<(), NodeError>) -> bool {
    matches!(result, Err(NodeError::Refused(Reason::Limit, _)))
}

/// As in Kafka, offsets may be committed under an empty group ID, but such a group has no members.
fn non_empty(name: &str) -> Result<&str, ResponseError> {
    if name.is_empty() { Err(ResponseError::InvalidGroupId) } else { Ok(name) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::pending::block_on;

    #[test]
    fn an_idle_group_keeps_its_offsets_while_it_has_unread_records() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = strandline_embed::Strandline::builder(directory.path().join("data")).open().expect("opened");
        let log = store.log("events", 0).expect("created");
        log.append("read").expect("stored");
        log.append("unread").expect("stored");
        store.commit("behind", &log, 1).expect("committed");
        store.commit("done", &log, 2).expect("committed");
        let node = store.node().expect("open");
        let groups = Groups::new(1 << 20);
        let start = Instant::now();
        let groups_after = |days: u64| {
            block_on(groups.expire(&node, start + Duration::from_hours(24 * days)));
            node.groups()
        };
        assert_eq!(groups_after(0), ["behind", "done"]);
        assert_eq!(groups_after(6), ["behind", "done"]);
        assert_eq!(groups_after(8), ["behind"]);
        log.trim(2).expect("trimmed");
        assert_eq!(groups_after(9), [""; 0]);
    }

    /// Every variable-length field counts against the limit, and group IDs are limited in length.
    #[test]
    fn every_member_field_counts_against_the_memory_limit() {
        let long = "x".repeat(1 << 20);
        let protocols = vec![("range".to_owned(), Bytes::new())];
        let (session_timeout, protocol_type) = (Duration::from_secs(10), "consumer".to_owned());
        let plain = JoinRequest { session_timeout, protocol_type, protocols, ..JoinRequest::default() };
        let shapes = [
            JoinRequest { client: long.clone(), ..plain.clone() },
            JoinRequest { host: long.clone(), ..plain.clone() },
            JoinRequest { protocol_type: long.clone(), ..plain.clone() },
            JoinRequest { instance: Some(long.clone()), ..plain.clone() },
            JoinRequest { protocols: vec![(long.clone(), Bytes::new())], ..plain.clone() },
        ];
        for request in shapes {
            let groups = Groups::new(64 << 20);
            let try_join = |number: usize| groups.join(&format!("g{number}"), request.clone(), false).err();
            let refused = (0..=64).find_map(try_join).map(|(error, _)| error);
            assert_eq!(refused, Some(ResponseError::GroupMaxSizeReached), "{} bytes a member", request.bytes());
        }
        let refused = Groups::new(64 << 20).join(&long, plain, false).err();
        assert_eq!(refused.map(|(error, _)| error), Some(ResponseError::InvalidGroupId));
    }
}
