//! Sends a node's calls to the drives that they are about. With one drive, that is the node itself.

use super::{DriveSet, Drives};
use crate::node::{Committed, Node, Result};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::{Audited, Inventory, Log, LogId, LogInfo, Rotated, Topic};

#[doc(hidden)]
impl Node {
    pub(in crate::node) fn several(&self) -> Option<&Drives> {
        self.set.as_ref().map(|set| &*set.drives).filter(|drives| drives.is_active())
    }

    pub fn has_several_drives(&self) -> bool {
        self.several().is_some()
    }

    /// Keeps the other drives open for a holder of just the store.
    pub fn drive_set(&self) -> Option<Arc<DriveSet>> {
        self.set.clone()
    }

    /// A handle that sees only its own store.
    pub fn local(&self) -> Node {
        Node { maintenance: None, set: None, shared: self.shared.clone(), drive: self.drive.clone() }
    }

    /// The [local](Node::local) handle of every drive, online or not.
    pub fn parts(&self) -> Vec<Node> {
        match self.several() {
            Some(drives) => drives.members().iter().map(|member| member.node()).collect(),
            None => vec![self.local()],
        }
    }

    /// That of a partition's drive.
    pub fn part_of(&self, log: &LogId) -> Result<Node> {
        self.several().map_or(Ok(self.local()), |drives| Ok(drives.member_of(log)?.node()))
    }

    /// That of this drive or, if it has failed, of one that works.
    pub fn lead(&self) -> Node {
        let has_failed = self.has_several_drives() && self.drive.failure().is_some();
        let other = has_failed.then(|| self.parts().into_iter().find(|part| part.drive.failure().is_none()));
        other.flatten().unwrap_or_else(|| self.local())
    }

    /// Runs a blocking call on a partition's drive. It fails if that is or goes offline.
    pub fn on_drive_of<T: Send + 'static>(
        &self,
        log: &LogId,
        call: impl FnOnce(&Node) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        match self.several() {
            Some(drives) => drives.member_of(log)?.call(call),
            None => call(self),
        }
    }

    /// The same on each drive, in the order of [`Node::drives`].
    pub fn on_each_drive<T: Send + 'static>(
        &self,
        call: impl Fn(&Node) -> Result<T> + Clone + Send + 'static,
    ) -> Vec<Result<T>> {
        match self.several() {
            Some(drives) => drives.members().iter().map(|member| member.call(call.clone())).collect(),
            None => vec![call(self)],
        }
    }
}

impl Node {
    /// [Rotates the keys](strandline::Store::rotate_keys) of every drive. If one is offline this fails after the others,
    /// and that drive rotates when it returns.
    pub fn rotate_keys(&self, actor: &str) -> Result<Audited<Rotated>> {
        let actor = actor.to_owned();
        let results = self.on_each_drive(move |part| Ok(part.store().rotate_keys(&actor)?));
        let mut all = results.into_iter().collect::<Result<Vec<_>>>()?;
        all[0].done.keys = all.iter().map(|rotated| rotated.done.keys).sum();
        Ok(all.swap_remove(0))
    }
}

impl Drives {
    /// Runs a call on every drive, and fails only if it fails on all. The others report their own problems.
    pub fn try_each(&self, call: fn(&Node) -> Result<()>) -> Result<()> {
        let results = Vec::from_iter(self.members().iter().map(|member| member.call(call)));
        results.into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }

    /// Commits on all drives at once. Those that work keep their part if another fails.
    pub async fn commit_offsets(&self, group: &str, changes: &[(Log, Option<Committed>)]) -> Result<()> {
        let mut by_drive = BTreeMap::new();
        for change in changes {
            let member = self.member_of(change.0.id())?;
            by_drive.entry(member.number).or_insert((member, Vec::new())).1.push(change.clone());
        }
        let commits = by_drive.into_values().map(|(member, changes)| async move {
            if !changes.iter().all(|(log, _)| log.is_available()) {
                return Err(member.offline());
            }
            let node = member.node();
            let result = node.store().unless_offline(node.commit_here(group, &changes)).await;
            result.unwrap_or_else(|| Err(member.offline()))
        });
        join_all(Vec::from_iter(commits)).await.into_iter().collect()
    }

    /// The segments of all partitions or of one topic's. Those that cannot be listed show as failed.
    pub fn inventory(&self, only: Option<&Topic>) -> Inventory {
        let mut listed = BTreeMap::new();
        for member in self.online() {
            let only = only.cloned();
            let own =
                member.call(move |node| only.map_or_else(|| Ok(node.inventory()?), |topic| node.inventory_of(&topic)));
            let is_own = |log: &LogInfo| self.member_of(&log.id).is_ok_and(|owner| owner.number == member.number);
            listed.extend(
                own.unwrap_or_default().into_values().flatten().filter(is_own).map(|log| (log.id.clone(), log)),
            );
        }
        let catalog = self.snapshot().catalog.clone();
        let topics = catalog.topics().filter(|(topic, _)| only.is_none_or(|only| only == *topic));
        let mut info = |log: &Log| listed.remove(log.id()).unwrap_or_else(|| log.offline_info());
        topics.map(|(topic, entry)| (topic.clone(), entry.partitions.values().map(&mut info).collect())).collect()
    }
}
