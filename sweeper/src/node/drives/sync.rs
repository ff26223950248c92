//! Commits the layout, and has the drives follow it. The caller holds `changing`.

use super::layout::{self, Layout, Pending};
use super::member::{Applied, Member};
use super::{Drives, apply, no_majority, policies};
use crate::node::topics::has_internal_name;
use crate::node::{Reason, Result, TopicId, lock};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use strandline::format::manifest::PolicyEdit;
use strandline::{Log, Policies};

impl Drives {
    fn online_numbers(&self) -> Vec<usize> {
        self.online().iter().map(|member| member.number).collect()
    }

    pub(super) fn has_majority(&self) -> bool {
        self.is_confirmed.load(SeqCst) && self.layout().is_majority(&self.online_numbers())
    }

    /// The layout to make a change to.
    pub(super) fn begin(&self) -> Result<Layout> {
        self.sync();
        self.has_majority().then(|| (*self.layout()).clone()).ok_or_else(no_majority)
    }

    /// Makes `next` the layout, once a majority of the drives before and after it has it.
    pub(super) fn commit(&self, next: Layout) -> Result<()> {
        let before = self.layout();
        self.commit_if(next, |next, stored| before.is_majority(stored) && next.is_majority(stored))
    }

    pub(super) fn commit_if(&self, mut next: Layout, is_enough: impl Fn(&Layout, &[usize]) -> bool) -> Result<()> {
        next.version = self.layout().version + 1;
        let bytes = next.encode()?;
        let mut stored = Vec::new();
        let mut failure = no_majority();
        for member in self.online() {
            match member.store_copy(next.number(), bytes.clone()) {
                Ok(()) => stored.push(member.number),
                Err(error) => {
                    failure = Reason::DriveOffline.because(format!("cannot write to {}: {error}", member.name()))
                }
            }
        }
        let mut current = lock(&self.layout);
        if is_enough(&next, &stored) {
            *current = Arc::new(next);
            return Ok(());
        }
        // The next sync overwrites the copies that were made.
        Arc::make_mut(&mut current).version += 2;
        Err(failure)
    }

    /// Does what is outstanding on every drive that is online. What fails stays a problem of its drive.
    pub fn sync(&self) {
        if !self.is_confirmed.load(SeqCst)
            && let Err(error) = self.confirm()
        {
            tracing::debug!(%error, "cannot confirm the layout");
        }
        if let Err(error) = self.collect_policy_edits() {
            tracing::warn!(%error, "a change to one drive's policies is taken back");
        }
        // The second round has the other drives follow what the first has found.
        for _ in 0..2 {
            let layout = self.layout();
            let mut due = self.online();
            due.retain(|member| self.is_due(member, &layout));
            if due.is_empty() {
                break;
            }
            let mut next = (*layout).clone();
            for member in due {
                let error = self.follow(&member, &layout, &mut next).err();
                lock(&member.progress).error = error.map(|error| error.to_string());
            }
            if next != *layout && self.has_majority() {
                _ = self.commit(next).inspect_err(|error| tracing::warn!(%error, "cannot record the drives' progress"));
            }
        }
        self.publish();
    }

    /// Takes the latest copy of a majority, and starts a term, so that no copy of a failed commit can win later.
    fn confirm(&self) -> Result<()> {
        let mut read = Vec::new();
        let mut reserved = 0;
        for member in self.online() {
            let Ok(copy) = member.change(|node| Ok(layout::read(&node.store().config().root)?)) else { continue };
            read.push(member.number);
            reserved = copy.iter().map(|copy| copy.reserved_term).fold(reserved, u64::max);
            let own = self.layout();
            if let Some(copy) =
                copy.filter(|copy| copy.number() > own.number() && copy.first_store() == own.first_store())
            {
                self.install(copy)?;
            }
        }
        let mut next = (*self.layout()).clone();
        if !next.is_majority(&read) {
            return Err(no_majority());
        }
        next.reserved_term = reserved.max(next.term) + 1;
        self.commit(next.clone())?;
        next.term = next.reserved_term;
        self.online().iter().for_each(|member| next.drives[member.number].path = member.path().to_owned());
        self.commit(next).map(|()| self.is_confirmed.store(true, SeqCst))
    }

    /// Takes a layout that was read, with a member for each of its drives.
    pub(super) fn install(&self, layout: Layout) -> Result<()> {
        let is_gone = |member: &Arc<Member>| {
            !layout.active().any(|(number, drive)| number == member.number && drive.store == member.drive.store.id().0)
        };
        let gone = Vec::from_iter(self.members().into_iter().filter(is_gone).map(|member| member.number));
        gone.into_iter().for_each(|number| self.remove_member(number));
        *lock(&self.layout) = Arc::new(layout.clone());
        let mut missing = layout.active().filter(|(number, _)| self.member(*number).is_err());
        missing.try_for_each(|(number, _)| self.expect_member(&layout, number).map(drop))
    }

    /// Commits the edits that were made to one store's policies since it applied the layout.
    pub(super) fn collect_policy_edits(&self) -> Result<()> {
        let layout = self.layout();
        let mut policies = layout.policies.clone();
        for member in self.online() {
            let stored = member.drive.store.policies().stored();
            let Some(old) = member.applied().filter(|old| !Arc::ptr_eq(&old.policies, &stored)) else { continue };
            let logs = member.logs();
            // A binding also ends with the drive's last log of its topic.
            let is_meant = |edit: &PolicyEdit| match edit {
                PolicyEdit::Unbound { topic } => logs.values().any(|log| log.id().topic == *topic && log.is_open()),
                _ => true,
            };
            policies::apply(&mut policies, policies::difference(&old.policies, &stored).into_iter().filter(is_meant));
            lock(&member.progress).applied = Some(Applied { policies: stored, ..old });
        }
        match Arc::ptr_eq(&policies, &layout.policies) {
            true => Ok(()),
            false if self.has_majority() => self.commit(Layout { policies, ..(*layout).clone() }),
            false => Err(no_majority()),
        }
    }

    fn is_due(&self, member: &Member, layout: &Layout) -> bool {
        let node = member.node();
        let is_current = |old: Applied| old.layout == layout.number() && old.version == node.version();
        !member.applied().is_some_and(is_current)
            || (node.sweeper().is_none() && lock(&self.workers).is_some())
            || (self.has_majority()
                && (lock(&member.progress).copy != layout.number()
                    || node.store().holds_passes()
                    || layout.drives[member.number].pending != Pending::default()))
    }

    /// Has a drive apply `layout`, and notes in `next` what it has done and found.
    fn follow(&self, member: &Member, layout: &Arc<Layout>, next: &mut Layout) -> Result<()> {
        let is_confirmed = self.is_confirmed.load(SeqCst);
        let was_opened = member.applied().is_none();
        let opens = member.drive.state.watched.opens.load(SeqCst);
        lock(&member.progress).applied = None;
        member.drive.store.hold_passes(true);
        let number = member.number;
        let wanted = layout.clone();
        let (result, applied, logs) = member.change(move |node| {
            if was_opened {
                node.recover();
            }
            if is_confirmed {
                apply::apply_policies(&node.exclusive(), &wanted)?;
            }
            let result = if is_confirmed { apply::apply(node, &wanted, number) } else { Ok(()) };
            let version = node.version();
            let applied =
                Applied { layout: wanted.number(), opens, version, policies: node.store().policies().stored() };
            Ok((result, applied, apply::list_logs(node)?))
        })?;
        lock(&member.progress).logs = Arc::new(logs);
        self.start_workers(member)?;
        // Even after an error, since a creation may be waiting for the space that passes free.
        member.drive.store.hold_passes(!is_confirmed);
        result?;
        adopt(next, number, member.logs().values(), &applied.policies);
        next.drives[number].pending = Pending::default();
        lock(&member.progress).applied = Some(applied);
        if is_confirmed && lock(&member.progress).copy != layout.number() {
            member.store_copy(layout.number(), layout.encode()?)?;
        }
        Ok(())
    }

    fn start_workers(&self, member: &Member) -> Result<()> {
        let workers = lock(&self.workers).clone().filter(|_| member.node().sweeper().is_none());
        if let Some((schedule, pins)) = workers {
            let started = member.change(move |node| node.clone().start(schedule, pins))?;
            *lock(&member.node) = started;
        }
        Ok(())
    }
}

/// Lists the logs that a drive has and the layout lacks, as after a restore. A new topic brings its policy along.
pub(super) fn adopt<'a>(layout: &mut Layout, drive: usize, logs: impl Iterator<Item = &'a Log>, stored: &Policies) {
    for log in logs {
        let topic = &log.id().topic;
        if has_internal_name(topic) || layout.drive_of(log.id()).is_some_and(|placed| placed != drive) {
            continue;
        }
        if let Some(name) = stored.bindings.get(topic).filter(|_| !layout.topics.contains_key(topic)) {
            let policies = Arc::make_mut(&mut layout.policies);
            policies.bindings.insert(topic.clone(), name.clone());
            if let Some(policy) = stored.definitions.get(name) {
                policies.definitions.entry(name.clone()).or_insert(policy.clone());
            }
        }
        layout.place(log.id(), drive, TopicId::of(log).as_u128());
        let incarnations = &mut layout.topics.get_mut(topic).expect("it was placed").incarnations;
        let number = log.id().range.get();
        if !incarnations.contains_key(&number)
            || layout.drives[drive].pending.new.contains(&layout::Partition(log.id().clone()))
        {
            incarnations.insert(number, log.identity().1);
        }
    }
}
