//! Adds and removes the [members](crate::node::members) of topics. Nothing else changes those of an existing topic.

use super::{Controller, Session};
use crate::node::drive::Drive;
use crate::node::error::{Reason, Result};
use crate::node::members::{self, Member, Roster};
use crate::node::topic::no_such_topic;
use crate::passes::inputs::node_link::NodeLink;
use std::collections::{BTreeMap, BTreeSet};
use strandline::format::manifest::PolicyEdit;
use strandline::pending::block_on;
use strandline::policy::LOST_OFFSETS;
use strandline::{Log, Policies, Topic};

/// Other changes to topics wait for no more than these.
const TOPICS_PER_COMMIT: usize = 128;

/// A request to make groups members of a topic.
#[derive(Clone, Debug)]
pub(in crate::node) struct Joining {
    /// Any partition of the topic, which tells it from a successor of its name.
    pub log: Log,
    pub groups: Vec<String>,
    pub is_declared: bool,
}

impl Joining {
    fn topic(&self) -> &Topic {
        &self.log.id().topic
    }

    fn lacks(&self, policies: &Policies, group: &str) -> bool {
        if !self.is_declared {
            return !members::contains(policies, self.topic(), group);
        }
        members::get(policies, self.topic(), group).is_none_or(|member| !member.is_declared)
    }

    pub(crate) fn is_done(&self, policies: &Policies) -> bool {
        !self.groups.iter().any(|group| self.lacks(policies, group))
    }
}

impl Controller {
    /// Durably adds members. Once polled, it finishes even if the future is dropped. Concurrent calls share their commits.
    pub(crate) async fn add_members(&self, own: Joining) -> Result<()> {
        if own.is_done(&self.stored_policies()) {
            return Ok(());
        }
        self.joining.lock().push(own.clone());
        self.change_members(move |controller| {
            let mut by_topic = BTreeMap::<Topic, Vec<Joining>>::new();
            for request in std::mem::take(&mut *controller.joining.lock()) {
                by_topic.entry(request.topic().clone()).or_default().push(request);
            }
            // Each caller repeats what has failed for it, and gets its own error.
            for some in Vec::from_iter(by_topic).chunks(TOPICS_PER_COMMIT) {
                _ = controller.update_members(some);
            }
            if !own.is_done(&controller.stored_policies()) {
                controller.update_members(&[(own.topic().clone(), vec![own.clone()])])?;
            }
            if own.is_done(&controller.stored_policies()) { Ok(()) } else { Err(no_such_topic(own.topic())) }
        })
        .await
    }

    /// Durably removes a group from the topic of `log`. Once polled, it finishes even if the future is dropped.
    pub(crate) async fn remove_member(&self, log: &Log, group: &str) -> Result<()> {
        self.claims.note_deletion(group, &log.id().topic, None);
        let log = log.clone();
        let group = group.to_owned();
        self.change_members(move |controller| {
            let topic = &log.id().topic;
            let mut session = controller.change(topic)?;
            let removal = members::removal(&session.stored_policies(), topic, &group);
            let Some(removal) = removal.filter(|_| !log.is_deleted()) else { return Ok(()) };
            session.edit_members(vec![removal])?;
            drop(session);
            controller.resend_groups(&controller.logs_of(topic)?);
            for sweeper in controller.drives().iter().filter_map(Drive::sweeper) {
                sweeper.retention().nudge();
            }
            Ok(())
        })
        .await
    }

    /// Makes members of the groups that have offsets or an assignment in these topics, and forgets the members of those
    /// that are gone.
    pub(crate) fn adopt_groups(&self, topics: impl IntoIterator<Item = Topic>) -> Result<()> {
        let requests = Vec::from_iter(topics.into_iter().map(|topic| (topic, Vec::new())));
        for some in requests.chunks(TOPICS_PER_COMMIT) {
            self.update_members(some)?;
        }
        Ok(())
    }

    /// Adopts what no call has: the groups of cancelled commits, of a drive that has returned, and of topics that have
    /// become queues through the global values.
    pub(crate) fn adopt_all_groups(&self) -> Result<()> {
        let policies = self.stored_policies();
        if !policies.has_queues() && !members::exist(&policies) {
            return Ok(());
        }
        let mut topics = BTreeSet::from_iter(members::topics(&policies));
        let catalog = self.catalog()?;
        for (topic, _) in catalog.topics().filter(|(topic, _)| policies.is_queue(topic)) {
            topics.insert(topic.clone());
        }
        // Most are up to date, which takes no session to see.
        topics.retain(|topic| {
            let logs = Vec::from_iter(catalog.get(topic).iter().flat_map(|entry| entry.partitions.values().cloned()));
            !self.plan_members(&policies, topic, &logs, &[]).is_empty()
        });
        drop(policies);
        self.adopt_groups(topics)
    }

    /// Waits for the passes that may not have seen a new member or a commit that has moved back.
    pub(crate) async fn await_passes(&self) {
        for drive in self.drives().iter() {
            drive.store.unless_offline(NodeLink::of(&drive.store).await_passes()).await;
        }
    }

    /// Whether a drive may release a queue's records by its members alone, while another drive is offline.
    pub(crate) fn relies_on_roster(&self, topic: &Topic) -> bool {
        self.drives().len() > 1 && Roster::of(&self.stored_policies(), topic) == Roster::Complete
    }

    pub(crate) fn logs_of(&self, topic: &Topic) -> Result<Vec<Log>> {
        Ok(self.topic(topic)?.iter().flat_map(|entry| entry.partitions.values().cloned()).collect())
    }

    async fn change_members(&self, change: impl FnOnce(&Controller) -> Result<()> + Send + 'static) -> Result<()> {
        let controller = self.shared();
        match self.member_changes.try_run(move || change(&controller)) {
            Some(running) => running.await,
            None => Err(Reason::DriveOffline.because("the process is at its limit on threads: try again")),
        }
    }

    fn update_members(&self, topics: &[(Topic, Vec<Joining>)]) -> Result<()> {
        let mut session = self.session();
        // The edits must follow from the latest layout.
        session.sync();
        let mut edits = Vec::new();
        let mut changed = Vec::new();
        for (topic, requests) in topics {
            // Its deletion removes its members.
            if session.is_reserved(topic) {
                continue;
            }
            session.include(topic)?;
            let logs = session.logs_of(topic)?;
            let own = session.plan_members(&session.stored_policies(), topic, &logs, requests);
            if !own.is_empty() {
                changed.extend(logs);
            }
            edits.extend(own);
        }
        session.edit_members(edits)?;
        drop(session);
        self.resend_groups(&changed);
        block_on(self.await_passes());
        Ok(())
    }

    /// The edits that bring a topic's members up to date. The roster comes last, since a crash may keep any prefix.
    fn plan_members(&self, policies: &Policies, topic: &Topic, logs: &[Log], requests: &[Joining]) -> Vec<PolicyEdit> {
        if logs.is_empty() {
            return members::removal_of_all(policies, topic);
        }
        // Each group, with whether it is declared.
        let mut wanted = BTreeMap::new();
        let mut roster = Roster::Absent;
        if members::follow_commits(policies, topic) {
            let (groups, are_all) = self.groups_with_offsets(topic, logs, &mut Default::default());
            wanted.extend(groups.into_iter().map(|group| (group, false)));
            roster = if are_all { Roster::Complete } else { Roster::Partial };
        }
        if policies.is_queue(topic) {
            for (group, _) in self.assigned.lock().iter().filter(|(_, topics)| topics.contains(topic)) {
                wanted.insert(group.clone(), true);
            }
        }
        wanted.remove(LOST_OFFSETS);
        for request in requests.iter().filter(|request| !request.log.is_deleted()) {
            for group in &request.groups {
                *wanted.entry(group.clone()).or_default() |= request.is_declared;
            }
        }
        let mut edits = Vec::new();
        for (group, is_declared) in wanted {
            let mut member = match members::get(policies, topic, &group) {
                Some(known) if known.is_declared || !is_declared => continue,
                Some(known) => known,
                None => Member::joining(logs, is_declared),
            };
            member.is_declared = is_declared;
            edits.push(member.define(topic, &group));
        }
        if roster > Roster::of(policies, topic) {
            edits.push(roster.define(topic));
        }
        edits
    }

    /// Durably gives groups a row without an offset in those of the partitions that are online and have none.
    pub(crate) fn add_rows(&self, groups: &[String], logs: &[Log]) -> Result<()> {
        for drive in self.online() {
            let own = Vec::from_iter(logs.iter().filter(|log| log.is_open() && drive.store.owns(log)).cloned());
            let groups = groups.to_vec();
            if !own.is_empty() {
                drive.call(move |drive| drive.add_rows(&groups, &own))?;
            }
        }
        Ok(())
    }

    /// Has the replicas of these partitions get all groups again.
    fn resend_groups(&self, logs: &[Log]) {
        for log in logs.iter().filter(|log| log.stored_role().is_some() && log.check_leader().is_ok()) {
            if let Ok(drive) = self.drive_of(log.id()) {
                drive.resend_groups(log);
            }
        }
    }
}

impl Session<'_> {
    pub(crate) fn edit_members(&mut self, edits: Vec<PolicyEdit>) -> Result<()> {
        if edits.is_empty() {
            return Ok(());
        }
        if let Some(drive) = &self.local {
            return block_on(drive.edit_members(edits));
        }
        let mut change = self.begin()?;
        change.policies = edits;
        self.commit(change)?;
        self.sync();
        Ok(())
    }
}
