//! Coordinator: all groups, and the time that passes for them.

use super::group::Group;
use super::member::{Entering, Joined, Synced};
use crate::errors;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use strandline::Log;
use strandline_sweeper::clock;
use strandline_sweeper::node::{Committed, Node};
use tokio::sync::Notify;
use tokio::sync::oneshot::Receiver;

/// How many groups may have members, or offsets.
const GROUPS_MAX: usize = 10_000;

/// What members of all groups may say of themselves and be told, in bytes. Whoever would be one too many is refused.
const MEMBERS_BYTES_MAX: usize = 64 << 20;

/// The longest name of a group, in bytes: it is kept for as long as the group.
const NAME_BYTES_MAX: usize = 1 << 10;

/// The shortest and the longest time for which a member may be silent.
const SESSIONS: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(1_800);

/// Time is looked at no more often than this.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Offsets of a group are kept for so long after it had members or committed last, as far as this process saw, whatever the clock says.
const OFFSETS_KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Who asks: its name in the group, that of its instance, and the generation that it knows.
pub(crate) type Asker<'a> = (&'a str, Option<&'a str>, i32);

/// The groups of the broker.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    all: Mutex<All>,

    usage: Mutex<Usage>,

    changed: Notify,
    named: AtomicU64,
}

/// Those that have members.
#[derive(Debug, Default)]
struct All {
    groups: BTreeMap<String, Group>,
    /// What their members take.
    bytes: usize,
}

/// When a group that has offsets was used last.
#[derive(Debug, Default)]
struct Usage {
    used: HashMap<String, Instant>,
    /// Those whose offsets are being taken back: what they commit meanwhile would go too.
    going: HashSet<String>,
}

impl Usage {
    /// Notes those that are used now, of `all` that have offsets, and gives those that nobody has used for long. They are going from then on.
    fn look(&mut self, all: &[String], now: Instant, is_used: impl Fn(&String) -> bool) -> Vec<String> {
        self.used = all
            .iter()
            .map(|group| {
                let since = self.used.get(group).copied().filter(|_| !is_used(group)).unwrap_or(now);
                (group.clone(), since)
            })
            .collect();
        let is_old = |since: &Instant| now.duration_since(*since) >= OFFSETS_KEPT;
        let old: Vec<String> =
            self.used.iter().filter(|(_, since)| is_old(since)).map(|(group, _)| group.clone()).collect();
        self.going.extend(old.iter().cloned());
        old
    }
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Groups {
    /// Does something with a group that is there, or may come into being, and that takes so many bytes more.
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
        let All { groups, bytes } = &mut *all;
        if groups.len() >= GROUPS_MAX {
            groups.retain(|_, group| !group.is_forgotten());
        }
        if !groups.contains_key(name) && groups.len() >= GROUPS_MAX {
            return Err(ResponseError::PolicyViolation);
        }
        if bytes.saturating_add(more) > MEMBERS_BYTES_MAX {
            return Err(ResponseError::GroupMaxSizeReached);
        }
        let group = groups.entry(name.to_owned()).or_default();
        let (now, before) = (Instant::now(), group.bytes());
        group.go_on(now);
        let done = work(group, now);
        *bytes = *bytes - before + group.bytes();
        // One that had members stays listed as empty, until it is deleted or the hourly expiry.
        if group.is_forgotten() && group.protocol_type.is_empty() {
            groups.remove(name);
        }
        drop(all);
        self.changed.notify_one();
        Ok(done)
    }

    /// Has a consumer join, and gives the answer to come.
    pub(crate) fn join(
        &self,
        name: &str,
        said: Entering,
        asks_back: bool,
    ) -> Result<Receiver<Result<Joined, ResponseError>>, (ResponseError, String)> {
        if !SESSIONS.contains(&said.session) {
            return Err((ResponseError::InvalidSessionTimeout, said.id));
        }
        // No two members ever have the same name, also not of two lives of the broker.
        let number = self.named.fetch_add(1, Ordering::Relaxed);
        let id = format!("{}-{:x}-{number:x}", said.client, clock::read().wall_ms);
        let known = said.id.clone();
        let more = said.bytes();
        self.with(name, more, |group, now| group.join(said, (id, asks_back), now)).map_err(|error| (error, known))?
    }

    pub(crate) fn sync(
        &self,
        name: &str,
        asker: Asker<'_>,
        shared: Vec<(String, Bytes)>,
    ) -> Result<Receiver<Result<Synced, ResponseError>>, ResponseError> {
        let more = shared.iter().map(|(_, part)| part.len()).sum();
        self.with(non_empty(name)?, more, |group, now| group.sync(asker, shared, now))?
    }

    pub(crate) fn heartbeat(&self, name: &str, asker: Asker<'_>) -> Result<(), ResponseError> {
        self.with(non_empty(name)?, 0, |group, now| group.heartbeat(asker, now))?
    }

    pub(crate) fn leave(&self, name: &str, id: &str, instance: Option<&str>) -> Result<(), ResponseError> {
        self.with(non_empty(name)?, 0, |group, now| group.leave(id, instance, now))?
    }

    /// Shows each group that has members.
    pub(crate) fn look<T>(&self, mut at: impl FnMut(&String, &Group) -> T) -> Vec<T> {
        locked(&self.all).groups.iter().map(|(name, group)| at(name, group)).collect()
    }

    /// Shows one group; `None` where nothing is known of it.
    pub(crate) fn look_at<T>(&self, name: &str, at: impl FnOnce(Option<&Group>) -> T) -> T {
        at(locked(&self.all).groups.get(name))
    }

    /// Whether somebody is in a group.
    pub(crate) fn has_members(&self, name: &str) -> bool {
        self.look_at(name, |group| group.is_some_and(|group| !group.members.is_empty()))
    }

    /// Whether a group has members or offsets.
    pub(crate) fn is_known(&self, node: &Node, name: &str) -> bool {
        self.look_at(name, |group| group.is_some()) || !node.committed_by(name).is_empty()
    }

    /// Commits offsets, or takes them back; durable when this is done.
    pub(crate) async fn commit(
        &self,
        node: &Node,
        name: &str,
        asker: Asker<'_>,
        changes: &[(Log, Option<Committed>)],
    ) -> Result<(), ResponseError> {
        self.with(name, 0, |group, now| group.may_commit(asker, now))??;
        {
            let mut usage = locked(&self.usage);
            if usage.going.contains(name) {
                return Err(ResponseError::CoordinatorLoadInProgress);
            }
            usage.used.insert(name.to_owned(), Instant::now());
        }
        node.commit(name, changes).await.map_err(errors::of_commit)
    }

    /// Deletes a group without members, and its offsets.
    pub(crate) async fn delete(&self, node: &Node, name: &str) -> Result<(), ResponseError> {
        node.delete_group(name).await.map_err(errors::of_commit)?;
        locked(&self.all).groups.retain(|other, group| other != name || !group.is_forgotten());
        Ok(())
    }

    /// Has time pass for the groups, until it is dropped.
    pub(crate) async fn keep_time(&self, node: &Node) {
        let mut swept = Instant::now();
        loop {
            let now = Instant::now();
            let due = {
                let All { groups, bytes } = &mut *locked(&self.all);
                groups.values_mut().for_each(|group| group.go_on(now));
                groups.retain(|_, group| !group.is_forgotten() || !group.protocol_type.is_empty());
                *bytes = groups.values().map(Group::bytes).sum();
                groups.values().filter_map(Group::due).min()
            };
            if now.duration_since(swept) > Duration::from_secs(3_600) {
                swept = now;
                self.expire(node, now).await;
            }
            let next = due.map_or(Duration::from_secs(3_600), |due| due.saturating_duration_since(now));
            tokio::select! {
                () = tokio::time::sleep(next.max(LOOK_EVERY)) => {}
                // Members that say that they are there change little: all groups are looked at for many of them together.
                () = self.changed.notified() => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    /// Takes back the offsets of groups that nobody has used for long.
    async fn expire(&self, node: &Node, now: Instant) {
        locked(&self.all).groups.retain(|_, group| !group.is_forgotten());
        let all = node.groups();
        let old = locked(&self.usage).look(&all, now, |group| self.has_members(group));
        for group in old {
            if let Err(error) = self.delete(node, &group).await {
                tracing::warn!(group, ?error, "cannot delete expired offsets");
            }
            locked(&self.usage).going.remove(&group);
        }
    }
}

/// As in Kafka, offsets may be committed under an empty group ID, but such a group has no members.
fn non_empty(name: &str) -> Result<&str, ResponseError> {
    if name.is_empty() { Err(ResponseError::InvalidGroupId) } else { Ok(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// They went seven days after the last commit, also those of a group that read all the time and found nothing new, and all when the clock jumped.
    #[test]
    fn offsets_go_when_nobody_has_used_their_group_for_long() {
        let (mut usage, start) = (Usage::default(), Instant::now());
        let all = ["reads", "rests"].map(str::to_owned);
        let reads = |group: &String| group == "reads";
        assert!(usage.look(&all, start, reads).is_empty(), "nobody knows for how long it has rested");
        assert!(usage.look(&all, start + OFFSETS_KEPT / 2, reads).is_empty());
        assert_eq!(usage.look(&all, start + OFFSETS_KEPT, reads), ["rests"]);
        assert!(usage.going.contains("rests"), "what it commits now is refused until that is done");
        let stops = start + OFFSETS_KEPT * 2;
        assert!(!usage.look(&all, stops - Duration::from_secs(1), |_| false).contains(&all[0]));
        assert!(usage.look(&all, stops, |_| false).contains(&all[0]));
    }

    /// Only what members say of their work was counted, and the names of groups were as long as a request.
    #[test]
    fn members_take_no_more_memory_than_they_may_whatever_is_long() {
        let long = "x".repeat(1 << 20);
        let protocols = vec![("range".to_owned(), Bytes::new())];
        let (session, protocol_type) = (Duration::from_secs(10), "consumer".to_owned());
        let plain = Entering { session, protocol_type, protocols, ..Entering::default() };
        let shapes = [
            Entering { client: long.clone(), ..plain.clone() },
            Entering { host: long.clone(), ..plain.clone() },
            Entering { protocol_type: long.clone(), ..plain.clone() },
            Entering { instance: Some(long.clone()), ..plain.clone() },
            Entering { protocols: vec![(long.clone(), Bytes::new())], ..plain.clone() },
        ];
        for said in shapes {
            let groups = Groups::default();
            let joins = |number: usize| groups.join(&format!("g{number}"), said.clone(), false).err();
            let refused = (0..=64).find_map(joins).map(|(error, _)| error);
            assert_eq!(refused, Some(ResponseError::GroupMaxSizeReached), "{} bytes a member", said.bytes());
        }
        let refused = Groups::default().join(&long, plain, false).err();
        assert_eq!(refused.map(|(error, _)| error), Some(ResponseError::InvalidGroupId));
    }
}
