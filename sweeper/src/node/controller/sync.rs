//! Commits changes to the drive layout, and applies them on each drive.

use super::follow::{Outcome, StoreVersions, Task};
use super::{Controller, discovery, files, no_majority};
use crate::node::catalog::{Catalog, TopicId};
use crate::node::drive::{Drive, Exclusive};
use crate::node::error::{Reason, Result};
use crate::node::layout::policies::{self, Key};
use crate::node::layout::{self, Change, Layout, Name};
use antidote::MutexGuard;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use strandline::format::manifest::PolicyEdit;
use strandline::pending::block_on;
use strandline::policy::RETENTION_HOLD;
use strandline::{LogId, LogOptions, Store, Topic};

#[derive(Debug, Default)]
pub(super) struct State {
    pub drives: BTreeMap<usize, Progress>,
    /// The topics that have changed since the view was published. `None` stands for all.
    pub dirty: Option<BTreeSet<Topic>>,
    /// The records that all drives had appended at the last two heartbeats.
    records: [u64; 2],
}

/// How far a drive has applied the layout.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Its logs when they were last listed.
    pub logs: Arc<Catalog>,
    pub tail: Option<files::Tail>,
    /// Whether its copy was compared with the layout. Until then it may be the later one.
    pub is_read: bool,
    pub followed: Option<StoreVersions>,
    /// The policies that may be outdated on it. `None` stands for all.
    pub behind: Option<BTreeSet<Key>>,
    /// The topics in which it may have logs to adopt.
    pub unadopted: BTreeSet<Topic>,
}

/// The logs to create on each drive, before the layout has them.
pub(super) type Creations = BTreeMap<usize, Vec<(LogId, LogOptions)>>;

/// Where a drive's next change is appended. A dry run writes none, and so has no position.
type Stored = Result<Option<files::Tail>>;

/// Exclusive access to a node, for one change.
pub(in crate::node) struct Session<'a> {
    /// The only drive, during a change to its topics.
    pub(super) local: Option<Exclusive<'a>>,
    pub(super) state: MutexGuard<'a, State>,
    controller: &'a Controller,
}

impl Deref for Session<'_> {
    type Target = Controller;

    fn deref(&self) -> &Controller {
        self.controller
    }
}

impl Controller {
    pub(crate) fn session(&self) -> Session<'_> {
        super::locks::assert_may_lock(0);
        Session { local: None, state: self.state.lock(), controller: self }
    }

    pub(crate) fn is_reserved(&self, topic: &Topic) -> bool {
        self.drives().iter().any(|drive| drive.is_reserved(topic))
    }

    /// Starts a change to a topic, after any deletion of it.
    pub(crate) fn change(&self, topic: &Topic) -> Result<Session<'_>> {
        let mut session = loop {
            self.drives().iter().for_each(|drive| drive.await_deletion(topic));
            let session = self.session();
            if !self.is_reserved(topic) {
                break session;
            }
        };
        session.include(topic).map(|()| session)
    }

    /// Completes or undoes interrupted changes, and loads the consumer offsets.
    pub(crate) fn recover(&self) {
        self.recover_atomic_writes();
        self.session().sync();
        self.only().inspect(|drive| drive.recover());
        self.check_saved_layout();
    }
}

impl Session<'_> {
    /// Extends the change to a topic that is not being deleted.
    pub(crate) fn include(&mut self, topic: &Topic) -> Result<()> {
        let Some(drive) = self.controller.only() else { return Ok(()) };
        self.local.get_or_insert_with(|| drive.exclusive()).begin_change(topic)
    }

    fn progress(&mut self, drive: &Drive) -> &mut Progress {
        self.state.drives.get_mut(&drive.number).expect("every listed drive has one")
    }

    /// Syncs the drives and returns an empty change to fill in. Fails without a majority.
    pub(super) fn begin(&mut self) -> Result<Change> {
        self.sync();
        let change = self.layout().propose();
        (self.has_majority() && change.transition.is_none()).then_some(change).ok_or_else(no_majority)
    }

    /// Stores a change on all drives at once, and applies it if enough have it.
    pub(super) fn commit(&mut self, mut change: Change) -> Result<()> {
        self.layout().number_next(&mut change);
        let is_bookkeeping = self.layout().is_bookkeeping(&change);
        let mut stored = Vec::new();
        let mut failure = no_majority();
        for (drive, result) in self.store(&change)? {
            match result {
                Ok(tail) => {
                    self.progress(&drive).tail = tail;
                    stored.push(drive.number);
                }
                Err(error) => {
                    failure = Reason::DriveOffline.because(format!("cannot write to {}: {error}", drive.name()))
                }
            }
        }
        self.note_change(&change);
        let is_committed = Arc::make_mut(&mut self.layout.lock()).conclude(&change, &stored);
        self.uploads.revision.fetch_add(u64::from(!is_bookkeeping), SeqCst);
        is_committed.then_some(()).ok_or(failure)
    }

    fn store(&mut self, change: &Change) -> Result<Vec<(Drive, Stored)>> {
        let layout = self.layout();
        let json: Arc<str> = serde_json::to_string(change).map_err(std::io::Error::from)?.into();
        let number = (change.term, change.version);
        let mut checkpoint = None;
        let mut writes = Vec::new();
        for drive in self.online() {
            if !self.is_confirmed() && !self.progress(&drive).is_read {
                continue;
            }
            let tail = self.progress(&drive).tail.take().filter(|tail| tail.number == layout.number());
            let appends = tail.as_ref().is_some_and(|tail| tail.has_space(&json));
            if !appends && checkpoint.is_none() {
                let mut next = Layout::clone(&layout);
                next.apply(change);
                checkpoint = Some(Arc::new(files::encode_layout(&next)?));
            }
            let (json, checkpoint) = (json.clone(), checkpoint.clone().filter(|_| !appends));
            let seen = change.drives.get(drive.number).map(|record| record.seen).unwrap_or_default();
            let write = move |drive: &Drive| {
                if drive.store.config().is_dry_run() {
                    return Ok(None);
                }
                let root = &drive.store.config().root;
                let tail = match (checkpoint, tail) {
                    (None, Some(tail)) => tail.append(root, &json, number),
                    // It may have been unmounted a moment ago.
                    (Some(all), tail) if Store::id_at(root)? == Some(drive.store.id()) && files::exists(root)? => {
                        all.write(root, tail, seen)
                    }
                    _ => Err(std::io::Error::other("its directory is gone")),
                }?;
                Ok(Some(tail))
            };
            writes.push(async move { (drive.clone(), drive.call_in_order(write).await) });
        }
        Ok(block_on(join_all(writes)))
    }

    /// Notes what the drives and the view will have to catch up with.
    fn note_change(&mut self, change: &Change) {
        let layout = self.layout();
        let keys = || change.policies.iter().map(Key::of);
        self.state.drives.values_mut().flat_map(|drive| &mut drive.behind).for_each(|behind| behind.extend(keys()));
        let Some(dirty) = &mut self.state.dirty else { return };
        dirty.extend(change.topics.keys().map(|Name(topic)| topic.clone()));
        for (old, new) in layout.drives.iter().zip(&change.drives).filter(|(old, new)| old.pending != new.pending) {
            dirty.extend(old.pending.topics().chain(new.pending.topics()).cloned());
        }
        for key in keys() {
            match key {
                Key::Binding(topic) => _ = dirty.insert(topic),
                Key::Definition(name) if name.as_str() != RETENTION_HOLD => {
                    dirty.extend(layout.bound_to(&name).cloned())
                }
                _ => return self.state.dirty = None,
            }
        }
    }

    /// Commits an empty change if a drive's copy is behind, and at the two heartbeats after any append. The other
    /// drives can then detect a drive that was rolled back to before those appends.
    pub(super) fn heartbeat(&mut self) {
        let records = self.drives().iter().map(|drive| drive.store.counters().records).sum();
        let [earlier, last] = self.state.records;
        self.state.records = [last, records];
        let change = self.layout().propose();
        let is_behind = |drive: &Drive| change.drives[drive.number].seen != (change.term, change.version);
        if self.has_majority() && (earlier != records || self.online().iter().any(is_behind)) {
            _ = self.commit(change).inspect_err(|error| tracing::debug!(%error, "cannot commit a heartbeat"));
        }
    }

    /// Does what is outstanding on every drive that is online. What fails stays a problem of its drive.
    pub(crate) fn sync(&mut self) {
        _ = self.sync_with(Creations::new());
    }

    /// Like `sync`, and also creates logs. Returns the error of a drive that had `creations`.
    pub(super) fn sync_with(&mut self, mut creations: Creations) -> Result<()> {
        if self.only().is_some() {
            return Ok(());
        }
        if let Err(error) = self.confirm() {
            tracing::debug!(%error, "cannot confirm the layout");
        }
        if let Err(error) = self.collect_policy_edits() {
            tracing::warn!(%error, "a change to one drive's policies is taken back");
        }
        let result = self.follow(&mut creations);
        // A second round applies on the other drives what the first has committed.
        _ = self.follow(&mut creations);
        self.assert_invariants();
        self.publish();
        result
    }

    fn assert_invariants(&self) {
        let drives = self.drives();
        // A closed node has none.
        if !drives.is_empty() {
            assert!(
                drives.iter().map(|drive| &drive.number).eq(self.state.drives.keys()),
                "the drives are sorted, and each has a progress"
            );
            assert!(self.options.lock().is_some(), "a node with a layout can open drives");
        }
    }

    /// Adopts the latest layout that a majority of drives holds, and starts a new term (epoch) of it.
    fn confirm(&mut self) -> Result<()> {
        if !self.is_confirmed() {
            let online = self.online();
            let read = |drive: &Drive| {
                Ok((files::read(&drive.store.config().root).ok(), discovery::resolve(&drive.store.config().root)))
            };
            let results = block_on(join_all(online.iter().map(|drive| drive.call_in_order(read))));
            let reads =
                Vec::from_iter(online.iter().zip(results).filter_map(|(drive, read)| Some((drive, read.ok()?))));
            let copies =
                reads.iter().filter_map(|(drive, (copy, _))| Some((drive.store.id().0, copy.as_ref()?.as_ref()?)));
            let copies = Vec::from_iter(copies.filter(|(_, copy)| copy.shares_history(&self.layout())));
            if let Some(later) = layout::latest(&copies).filter(|copy| copy.number() > self.layout().number()) {
                self.install(later.clone())?;
            }
            let mut votes = Vec::new();
            let mut paths = Vec::new();
            for (drive, (copy, path)) in reads.iter().filter(|(drive, _)| drive.store.is_available()) {
                // A drive whose files are corrupt has no vote.
                let Some(copy) = copy else { continue };
                if self.layout().objection_to(drive.number, copy.as_ref()).is_some() {
                    drive.store.suspend();
                    continue;
                }
                self.progress(drive).is_read = true;
                votes.push(drive.number);
                paths.extend(path.to_str().map(|_| (drive.number, path)));
            }
            let changes = self.layout().confirm(&votes, &copies).ok_or_else(no_majority)?;
            for mut change in changes {
                paths.iter().for_each(|(number, path)| change.drives[*number].path.clone_from(path));
                self.commit(change)?;
            }
            self.is_confirmed.store(true, SeqCst);
            self.state.dirty = None;
        }
        while let Some(change) = { self.layout().repair().filter(|_| self.has_majority()) } {
            self.commit(change)?;
        }
        Ok(())
    }

    /// Switches to a layout that was read from disk, adding and removing drives to match.
    pub(super) fn install(&mut self, layout: Layout) -> Result<()> {
        for drive in self.drives().iter() {
            if !layout.active().any(|(number, record)| (number, record.store) == (drive.number, drive.store.id().0)) {
                self.remove_drive(drive.number);
            }
        }
        self.state.drives.values_mut().for_each(|progress| progress.followed = None);
        self.state.dirty = None;
        let layout = Arc::new(layout);
        *self.layout.lock() = layout.clone();
        let missing = Vec::from_iter(layout.active().filter(|(number, _)| self.drive(*number).is_err()));
        missing.into_iter().try_for_each(|(number, record)| self.expect_drive(number, record).map(drop))
    }

    /// A drive's versions when it last applied the layout, unless it was reopened since.
    pub(super) fn followed(&self, drive: &Drive) -> Option<&StoreVersions> {
        self.state.drives.get(&drive.number)?.followed.as_ref().filter(|followed| followed.opens == drive.opens().0)
    }

    /// Commits the edits that were made to one store's policies since it last applied the layout.
    pub(super) fn collect_policy_edits(&mut self) -> Result<()> {
        let mut edits = Vec::new();
        for drive in self.online() {
            let stored = drive.store.policies().stored();
            let Some(old) = self.followed(&drive).filter(|old| !Arc::ptr_eq(&old.policies, &stored)) else { continue };
            let mut own = match drive.store.policy_edits_since(&old.policies) {
                Some((names, topics)) => {
                    let mut keys = BTreeSet::from([Key::Global]);
                    keys.extend(names.into_iter().map(Key::Definition));
                    keys.extend(topics.into_iter().map(Key::Binding));
                    policies::difference_in(keys, &old.policies, &stored)
                }
                None => policies::difference(&old.policies, &stored),
            };
            let progress = self.progress(&drive);
            // A binding also ends with the drive's last log of its topic.
            let is_open = |topic: &Topic| {
                progress.logs.get(topic).is_some_and(|entry| entry.partitions.values().any(|log| log.is_open()))
            };
            own.retain(|edit| !matches!(edit, PolicyEdit::Unbound { topic } if !is_open(topic)));
            progress.behind.iter_mut().for_each(|behind| behind.extend(own.iter().map(Key::of)));
            progress.followed.iter_mut().for_each(|followed| followed.policies = stored.clone());
            edits.extend(own);
        }
        if edits.is_empty() {
            return Ok(());
        }
        let change = Change { policies: edits, ..self.layout().propose() };
        if self.has_majority() { self.commit(change) } else { Err(no_majority()) }
    }

    fn is_due(&self, drive: &Drive) -> bool {
        let has_work = || {
            self.state.drives[&drive.number].behind.as_ref().is_none_or(|keys| !keys.is_empty())
                || drive.store.passes_suspended()
                || (self.layout().drives[drive.number].pending != Default::default() && self.has_majority())
        };
        self.followed(drive).is_none_or(|old| old.log_changes != drive.store.log_changes())
            || self
                .workers
                .lock()
                .as_ref()
                .is_some_and(|sweeping| !drive.is_started() || (sweeping.is_some() && drive.sweeper().is_none()))
            || (self.is_confirmed() && has_work())
    }

    /// Has the drives that are due apply the layout concurrently, and commits what they have done and found.
    fn follow(&mut self, creations: &mut Creations) -> Result<()> {
        let mut tasks = Vec::new();
        for drive in self.online() {
            let wanted = creations.remove(&drive.number).unwrap_or_default();
            if wanted.is_empty() && !self.is_due(&drive) {
                continue;
            }
            let is_reopened = self.followed(&drive).is_none();
            let is_waited_for = !wanted.is_empty();
            let task = Task {
                layout: self.layout(),
                is_confirmed: self.is_confirmed(),
                is_reopened,
                workers: self.controller.workers.lock().clone(),
                behind: self.progress(&drive).behind.take().filter(|_| !is_reopened),
                logs: self.progress(&drive).logs.clone(),
                wanted,
            };
            tasks.push(
                async move { (drive.clone(), is_waited_for, drive.call_in_order(|drive| task.run(drive)).await) },
            );
        }
        let mut change = self.layout().propose();
        let mut result = Ok(());
        for (drive, is_waited_for, outcome) in block_on(join_all(tasks)) {
            let error = outcome.and_then(|outcome| self.note_outcome(&drive, outcome, &mut change)).err();
            self.health.lock().drives.entry(drive.number).or_default().error = error.as_ref().map(ToString::to_string);
            result = error.filter(|_| is_waited_for).map_or(result, Err);
        }
        if self.has_majority() {
            self.adopt(&mut change);
            if change != self.layout().propose() {
                self.commit(change)
                    .inspect_err(|error| tracing::warn!(%error, "cannot record the drives' progress"))?;
            }
            let layout = self.layout();
            let adopted =
                self.state.drives.iter_mut().filter(|(number, _)| !layout.drives[**number].pending.has_deletions());
            adopted.for_each(|(_, progress)| progress.unadopted.clear());
        }
        result
    }

    fn note_outcome(&mut self, drive: &Drive, outcome: Outcome, change: &mut Change) -> Result<()> {
        let Outcome { logs, changed, followed, opened, has_deleted, has_created, has_policies, result } = outcome;
        let record = &mut change.drives[drive.number];
        self.state.dirty.iter_mut().for_each(|dirty| dirty.extend(changed.iter().cloned()));
        if let Some((bucket_term, device)) = opened {
            record.bucket_term = bucket_term;
            self.health.lock().drives.entry(drive.number).or_default().device = device;
            self.progress(drive).tail = None;
        }
        let progress = self.progress(drive);
        progress.logs = logs;
        progress.followed = Some(followed);
        progress.behind = has_policies.then(BTreeSet::new);
        progress.unadopted.extend(changed);
        if has_deleted {
            progress.unadopted.extend(record.pending.topics().cloned());
            record.pending.clear_deletions();
        }
        if !has_created {
            record.pending.new.iter().for_each(|layout::Partition(log)| _ = progress.unadopted.remove(&log.topic));
        }
        result
    }

    fn adopt(&self, change: &mut Change) {
        let layout = self.layout();
        for (number, progress) in &self.state.drives {
            let Some(followed) = progress.followed.as_ref() else { continue };
            if change.drives[*number].pending.has_deletions() {
                continue;
            }
            let entries = progress.unadopted.iter().filter(|topic| !crate::internal::has_internal_name(topic));
            for log in entries.filter_map(|topic| progress.logs.get(topic)).flat_map(|entry| entry.partitions.values())
            {
                layout.adopt(change, *number, log.id(), log.identity().1, TopicId::of(log).0, &followed.policies);
            }
        }
    }
}
