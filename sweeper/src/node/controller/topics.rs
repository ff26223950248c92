//! Changes to topics and policies, on the only drive or through the drive layout.

use super::sync::Creations;
use super::{Session, no_majority};
use crate::internal::has_internal_name;
use crate::node::catalog::TopicId;
use crate::node::drive::Drive;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::layout::{Candidate, Change, Layout, Placement, policies};
use crate::node::members;
use crate::node::topic::{NewPolicy, NewTopic, OldTopic, own_policy};
use std::collections::BTreeSet;
use strandline::format::manifest::{Edit, PolicyEdit};
use strandline::outlined;
use strandline::pending::block_on;
use strandline::policy::FieldError;
use strandline::{
    Changed, Fields, LogError, LogId, LogOptions, Policy, PolicyChange, PolicyError, PolicyName, Stage, Topic,
};

/// A partition that a caller waits for.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub id: LogId,
    pub options: LogOptions,
    /// The drive, if the caller has chosen one.
    pub drive: Option<usize>,
}

impl Session<'_> {
    pub(crate) fn create(&mut self, new: NewTopic<'_>) -> Result<()> {
        self.create_all(&[new])?.remove(0)
    }

    /// Creates all of each topic's new partitions, or none of them. A drive that fails meanwhile creates its own when it
    /// returns.
    pub(crate) fn create_all(&mut self, topics: &[NewTopic<'_>]) -> Result<Vec<Result<()>>> {
        if let Some(drive) = &self.local {
            self.check_not_elsewhere(topics.iter().flat_map(NewTopic::logs))?;
            let results = drive.create(topics);
            for new in topics {
                self.claims.note_topic(new.topic);
            }
            return Ok(results);
        }
        let mut change = self.begin()?;
        let layout = self.layout();
        let mut placement = self.placement(&layout, &change);
        let mut count = 0;
        for new in topics {
            let logs = Vec::from_iter(new.logs().filter(|id| layout.drive_of(id).is_none()));
            count += logs.len();
            self.check_new(new.topic, count)?;
            let TopicId(id) = TopicId::from_seed(&crate::passes::tiering::random().to_le_bytes());
            for log in logs {
                let drive = placement.next(new.topic, 0).ok_or_else(|| self.no_drive())?;
                layout.place_empty(&mut change, log, drive, id);
            }
            if !layout.policies.bindings.contains_key(new.topic) {
                change.policies.extend(self.policy_edits(new)?);
            }
            if !layout.topics.contains_key(new.topic) {
                change.policies.extend(members::for_new_topic(
                    &layout.policies,
                    new.topic,
                    new.groups,
                    new.declared,
                    new.mark,
                ));
            }
        }
        drop(layout);
        self.commit(change)?;
        self.sync();
        Ok(topics.iter().map(|_| Ok(())).collect())
    }

    fn policy_edits(&self, new: &NewTopic<'_>) -> Result<Vec<PolicyEdit>> {
        let mut edits = Vec::new();
        let Some(name) = new.policy.name(new.topic) else { return Ok(edits) };
        let name = PolicyName::new(&name).map_err(PolicyError::from)?;
        if let NewPolicy::Own(fields) = new.policy {
            edits.push(PolicyEdit::Defined {
                name: name.clone(),
                policy: self.parse(fields).map_err(PolicyError::from)?,
            });
        }
        edits.push(PolicyEdit::Bound { topic: new.topic.clone(), name });
        if !new.existing.is_empty()
            && let Some((_, refusal)) = self.find_too_full(&edits)?
        {
            return Err(PolicyError::from(refusal).into());
        }
        Ok(edits)
    }

    /// The limit is that of all drives together, so that any one can take the partitions of the others.
    fn check_new(&self, topic: &Topic, partitions: usize) -> Result<()> {
        let limit = self.drives().first().ok_or(LogError::Closed)?.store.config().logs_max;
        if has_internal_name(topic) {
            return Err(Reason::InternalTopic.because(format!("topic {topic} is internal to each drive")));
        }
        if partitions > 0 && self.log_count() + partitions > limit {
            Err(LogError::TooManyLogs { limit }.into())
        } else {
            Ok(())
        }
    }

    /// Creates a caller's `own` partition if it is missing, and `all` others with it. Their callers retry what fails.
    pub(super) fn create_wanted(&mut self, mut all: Vec<Wanted>, own: Wanted) -> Result<()> {
        if let Some(drive) = &self.local {
            self.check_not_elsewhere([own.id.clone()].into_iter())?;
            let opened = drive.open_all([(own.id.clone(), own.options)]);
            self.claims.note_topic(&own.id.topic);
            return opened.map(drop);
        }
        all.retain(|wanted| !self.is_reserved(&wanted.id.topic));
        if all.len() > 1 {
            _ = self.create_logs(all);
        }
        self.create_logs(vec![own])
    }

    /// The logs are independent, so the drives create them first, and one commit adopts them.
    fn create_logs(&mut self, mut all: Vec<Wanted>) -> Result<()> {
        let mut ids = BTreeSet::new();
        all.retain(|wanted| self.layout().drive_of(&wanted.id).is_none() && ids.insert(wanted.id.clone()));
        if all.is_empty() {
            return Ok(());
        }
        let change = self.begin()?;
        let layout = self.layout();
        let mut placement = self.placement(&layout, &change);
        let mut creations = Creations::new();
        for (count, Wanted { id, options, drive }) in
            (1..).zip(all.into_iter().filter(|new| layout.drive_of(&new.id).is_none()))
        {
            self.check_new(&id.topic, count)?;
            let drive = drive.or_else(|| placement.next(&id.topic, 0)).ok_or_else(|| self.no_drive())?;
            creations.entry(drive).or_default().push((id, options));
        }
        drop(layout);
        self.sync_with(creations)?;
        ids.iter().all(|id| self.layout().drive_of(id).is_some()).then_some(()).ok_or_else(no_majority)
    }

    /// A drive that is filling up is used only if all are.
    pub(super) fn placement<'a>(&self, layout: &'a Layout, change: &Change) -> Placement<'a> {
        let mut drives = self.online();
        drives.retain(|drive| {
            drive.failure().is_none()
                && !change.drives[drive.number].is_cordoned
                && !change.drives[drive.number].is_retired
        });
        let best = drives.iter().map(|drive| drive.store.pressure().stage).min().unwrap_or(Stage::Calm);
        let candidates = drives.iter().filter_map(|drive| {
            let pressure = Some(drive.store.pressure()).filter(|pressure| pressure.stage <= best)?;
            let free_bytes = if pressure.total > 0 { pressure.free } else { 1 << 56 };
            Some(Candidate {
                drive: drive.number,
                free_bytes,
                usable_bytes: free_bytes.saturating_sub(pressure.marks.hard),
            })
        });
        Placement::new(layout, change, candidates.collect())
    }

    pub(super) fn no_drive(&self) -> NodeError {
        let failed = self.drives().iter().find(|drive| drive.failure().is_some()).map(Drive::offline);
        failed.unwrap_or(Reason::BadDrive.because("no drive can take the partition: all are cordoned or too full"))
    }

    /// Places partitions of existing topics anew. They start empty.
    pub(super) fn place_empty(&self, change: &mut Change, logs: Vec<LogId>) -> Result<()> {
        let layout = self.layout();
        let mut placement = self.placement(&layout, change);
        for log in logs {
            let drive = placement.next(&log.topic, 0).ok_or_else(|| self.no_drive())?;
            layout.place_empty(change, log, drive, 0);
        }
        Ok(())
    }

    /// Ends the session once the topics are durably gone, so that others can change while their logs are removed.
    pub(crate) fn delete(mut self, topics: &[OldTopic], logs: &[strandline::Log]) -> Result<()> {
        let deletions = Vec::from_iter(self.drives().iter().map(|drive| drive.reserve_for_deletion(topics)));
        let is_local = self.local.is_some();
        match &self.local {
            Some(drive) => drive.delete(topics)?,
            None => self.commit_deletion(topics)?,
        }
        // Before a successor can have pins.
        for sweeper in self.drives().iter().filter_map(Drive::sweeper) {
            for log in logs {
                sweeper.pins().forget(log.id());
            }
        }
        drop(self);
        let results = Vec::from_iter(deletions.into_iter().map(|deletion| deletion.finish()));
        // One of several drives reports its failure as a problem.
        results.into_iter().filter(|_| is_local).collect()
    }

    fn commit_deletion(&mut self, topics: &[OldTopic]) -> Result<()> {
        let mut change = self.begin()?;
        for OldTopic { topic, .. } in topics {
            // Any drive may have keys of the topic. An internal one is deleted only where it cannot be read.
            let drives = self.drives();
            let drives = drives.iter().filter(|drive| !has_internal_name(topic) || drive.is_unreadable(topic));
            self.layout().delete_topic(
                &mut change,
                topic,
                &own_policy(topic),
                &Vec::from_iter(drives.map(Drive::number)),
            );
        }
        self.commit(change).map(|()| self.sync())
    }

    /// Destroys the keys that an earlier attempt to delete a topic may have left. A drive layout retries by itself.
    pub(crate) fn delete_remains(&self, topic: &Topic) -> Result<()> {
        Ok(self.local.as_ref().map_or(Ok(()), |drive| drive.store.delete_topic(topic))?)
    }

    /// Replaces the own policy of an existing topic, and binds the topic to it.
    pub(crate) fn bind_own(&mut self, topic: &Topic, fields: Fields, actor: &str) -> Result<()> {
        if let Some(drive) = &self.local {
            return drive.bind_own(topic, fields, actor);
        }
        let name = own_policy(topic);
        self.change_policy(PolicyChange::Define { name: name.clone(), fields }, actor)?;
        if self.stored_policies().bindings.get(topic).is_none_or(|bound| bound.as_str() != name) {
            self.change_policy(PolicyChange::Bind { topic: topic.clone(), name }, actor)?;
        }
        // The drives' own threads retry this.
        self.drives().iter().for_each(|drive| _ = drive.call(|drive| drive.follow_policies(&mut Default::default())));
        Ok(())
    }

    /// Has one drive check, audit and make the change, and then commits it for all.
    pub(crate) fn change_policy(&mut self, change: PolicyChange, actor: &str) -> Result<Changed> {
        let actor = actor.to_owned();
        if let Some(drive) = self.only() {
            return Ok(drive.store.policies().change(change, &actor).wait()?);
        }
        self.begin()?;
        let drives = self.drives_for(&change)?;
        let make = move |drive: &Drive| Ok(drive.store.policies().change(change, &actor).wait()?);
        let ready = drives.iter().find(|drive| drive.failure().is_none() && self.followed(drive).is_some());
        let drive = ready.ok_or_else(|| drives.first().map_or_else(no_majority, Drive::offline))?;
        // Suspend passes, so that nothing expires under a change that may yet be rolled back.
        drive.store.set_passes_suspended(true);
        let result = block_on(drive.call_in_order(make)).and_then(|changed| {
            self.collect_policy_edits()?;
            (drive.store.is_available() && self.followed(drive).is_some())
                .then_some(changed)
                .ok_or_else(|| drive.offline())
        });
        self.sync();
        result
    }

    /// The drives that can validate a change: those of its topic, or one that has to refuse it.
    fn drives_for(&self, change: &PolicyChange) -> Result<Vec<Drive>> {
        let layout = self.layout();
        let named = |name: &str| PolicyName::new(name).ok();
        let (topic, edit) = match change {
            PolicyChange::Bind { topic, name } => {
                (Some(topic), named(name).map(|name| PolicyEdit::Bound { topic: topic.clone(), name }))
            }
            PolicyChange::Unbind { topic } => (Some(topic), Some(PolicyEdit::Unbound { topic: topic.clone() })),
            PolicyChange::Delete { name, forced: false } => (
                layout.policies.bindings.iter().find(|(_, bound)| bound.as_str() == name).map(|(topic, _)| topic),
                None,
            ),
            PolicyChange::Define { name, fields } => (
                None,
                named(name).zip(self.parse(fields).ok()).map(|(name, policy)| PolicyEdit::Defined { name, policy }),
            ),
            PolicyChange::SetGlobal { fields } => {
                (None, self.parse(fields).ok().map(|policy| PolicyEdit::Global { policy }))
            }
            _ => (None, None),
        };
        if let Some((refusing, _)) = self.find_too_full(edit.as_slice())? {
            return Ok(vec![refusing]);
        }
        let record = topic.and_then(|topic| layout.topics.get(topic));
        let holds =
            |drive: &&Drive| record.is_none_or(|record| record.partitions.values().any(|on| *on == drive.number));
        Ok(self.drives().iter().filter(holds).cloned().collect())
    }

    fn parse(&self, fields: &Fields) -> std::result::Result<Policy, FieldError> {
        let host_fields = &self.drives()[0].store.config().host_fields.clone();
        fields.policy(host_fields)
    }

    /// Finds a drive that lacks the space to compact its evicted data after `edits`. All that hold some must be online.
    fn find_too_full(&self, edits: &[PolicyEdit]) -> Result<Option<(Drive, FieldError)>> {
        let drives = self.drives();
        let Some((last, earlier)) = edits.split_last().filter(|_| drives[0].store.config().bucket().is_some()) else {
            return Ok(None);
        };
        let layout = self.layout();
        let mut after = layout.policies.clone();
        policies::apply(&mut after, edits.iter().cloned());
        let starts = |topic: &Topic| after.cleanup(topic).compacts() && !layout.policies.cleanup(topic).compacts();
        let holders =
            layout.topics.iter().filter(|(topic, _)| starts(topic)).flat_map(|(_, record)| record.partitions.values());
        for number in outlined::collect::<BTreeSet<usize>, _>(holders) {
            let drive = self.drive(number)?;
            let (_, mut state) = drive.call(|drive| Ok(drive.store.tiers().state().wait()?))?;
            earlier.iter().for_each(|edit| _ = state.apply(&Edit::Policy(edit.clone())));
            let pressure = drive.store.pressure();
            if let Err(refusal) = state.check_download_space(last, pressure.free.saturating_sub(pressure.marks.soft)) {
                return Ok(Some((drive, refusal)));
            }
        }
        Ok(None)
    }
}
