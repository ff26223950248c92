//! Adds, cordons and retires drives.

use super::discovery::{Directory, read_all};
use super::layout::{self, DriveRecord, Layout, Partition};
use super::open::wait_for_open;
use super::{Drives, apply, policies, sync};
use crate::count::count;
use crate::node::topics::has_internal_name;
use crate::node::{Node, NodeError, Reason, Result, create_directories, lock};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use strandline::audit::{self, AuditRecord};
use strandline::format::manifest::PolicyEdit;
use strandline::manifest::state::State;
use strandline::policy::{Levels, RETENTION_HOLD};
use strandline::view::View;
use strandline::{Audited, Store};

impl Node {
    /// Adds a drive, and returns its number. The node's store so far becomes drive 0, and nothing is copied.
    ///
    /// The directory is new or empty, or holds an offline drive of this node that was restored or moved there. Handles
    /// of such a drive's partitions have to be opened again.
    pub fn add_drive(&self, path: &Path, actor: &str) -> Result<Audited<usize>> {
        self.change_drives("drive_added", &path.display().to_string(), actor, |drives| {
            let found = read_all(&[path.to_owned()]).pop().expect("one for each path");
            if let Some(error) = &found.error {
                return Err(refusal(path, &error.to_string()));
            }
            if let Some(number) = found.store.and_then(|store| drives.layout().find(store)) {
                return drives.readmit(number, &found.path).map(|()| number);
            }
            lock(&drives.options).get_or_insert_with(|| self.store().config().clone().into());
            let before = if drives.is_active() { drives.begin()? } else { self.local().sole_layout()? };
            let record = drives.prepare(&before, found)?;
            if !drives.is_active() {
                drives.convert(&self.local())?;
            }
            drives.join(record)
        })
    }

    /// Sets whether a drive is kept from getting new partitions.
    pub fn cordon_drive(&self, number: usize, is_cordoned: bool, actor: &str) -> Result<Audited<()>> {
        let event = if is_cordoned { "drive_cordoned" } else { "drive_uncordoned" };
        self.change_drive(event, number, actor, |drives| {
            let mut next = drives.begin()?;
            next.drives[number].is_cordoned = is_cordoned;
            drives.commit(next)
        })
    }

    /// Removes a drive that has no partitions. With `discards`, an offline one may have some: they lose their records
    /// and offsets, and start empty on other drives. That needs no majority.
    pub fn retire_drive(&self, number: usize, discards: bool, actor: &str) -> Result<Audited<()>> {
        self.change_drive("drive_retired", number, actor, |drives| {
            let name = drives.member(number)?.name();
            let is_forced = discards && drives.member(number)?.drive.failure().is_some();
            let mut next = if is_forced { (*drives.layout()).clone() } else { drives.begin()? };
            let logs = Vec::from_iter(next.logs_on(number));
            if next.active().count() == 1 {
                return Err(Reason::BadDrive.because(format!("{name} is the last one")));
            }
            if !logs.is_empty() && !is_forced {
                let partitions = count(logs.len() as u64, "partition");
                return Err(Reason::BadDrive.because(format!(
                    "{name} has {partitions}: drain it first. If it is permanently offline, restore it, or add --discard"
                )));
            }
            next.drives[number].is_retired = true;
            next.drives[number].pending = Default::default();
            // An outdated layout may name logs for deletion that are in use by now.
            for drive in next.drives.iter_mut().filter(|_| !drives.is_confirmed.load(SeqCst)) {
                drive.pending.deleted_topics.clear();
                drive.pending.stale.clear();
            }
            drives.place_new(&mut next, logs, 0)?;
            if is_forced { drives.commit_if(next, |_, stored| !stored.is_empty()) } else { drives.commit(next) }?;
            drives.remove_member(number);
            Ok(())
        })
    }

    /// Accepts the loss of the partitions that a restored drive lacks, and creates them empty. Returns their count.
    pub fn recreate_partitions(&self, number: usize, actor: &str) -> Result<Audited<usize>> {
        self.change_drive("partitions_recreated", number, actor, |drives| {
            let mut next = drives.begin()?;
            drives.member(number)?.call(|_| Ok(()))?;
            let missing = drives.snapshot().missing.clone().into_iter().filter(|(drive, _)| *drive == number);
            let missing = Vec::from_iter(missing.map(|(_, log)| Partition(log)));
            // A deleted topic may have had the same name.
            next.drives[number].pending.stale.extend(missing.iter().cloned());
            next.drives[number].pending.new.extend(missing.iter().cloned());
            drives.commit(next).map(|()| missing.len())
        })
    }

    pub(super) fn change_drive<T>(
        &self,
        event: &'static str,
        number: usize,
        actor: &str,
        change: impl FnOnce(&Arc<Drives>) -> Result<T>,
    ) -> Result<Audited<T>> {
        self.change_drives(event, &format!("drive {number}"), actor, |drives| {
            if !drives.is_active() {
                return Err(Reason::BadDrive.because("the node has only one drive: run `strandline drive add` first"));
            }
            drives.sync();
            drives.member(number)?;
            change(drives)
        })
    }

    fn change_drives<T>(
        &self,
        event: &'static str,
        subject: &str,
        actor: &str,
        change: impl FnOnce(&Arc<Drives>) -> Result<T>,
    ) -> Result<Audited<T>> {
        let drives = &self.set.as_ref().ok_or(Reason::BadDrive.because("this is one drive of a node"))?.drives;
        let changing = lock(&drives.changing);
        let result = change(drives);
        self.several().inspect(|drives| drives.sync());
        drop(changing);
        // Afterwards, since the change may close any drive.
        self.lead().store().audited_as(
            actor,
            || result,
            |_, base| AuditRecord { event, reason: base.reason.or(Some(audit::text(subject))), ..base },
        )
    }

    /// The layout of a node that has just this store.
    fn sole_layout(&self) -> Result<Layout> {
        let store = self.store();
        if store.config().host.is_some() || !store.supervise() {
            return Err(
                Reason::BadDrive.because("a store with a `host` or with driven shards cannot have several drives")
            );
        }
        let state = store.tiers().state().wait()?.1;
        let mut first = record_of(store.id().0, &store.config().root.canonicalize()?, &state, true)?;
        // A restored drive may have become a node of its own.
        if store.config().bucket().is_some_and(|bucket| bucket.url().trim_end_matches('/').ends_with(&first.prefix)) {
            first.prefix.clear();
        }
        let mut layout = Layout { drives: vec![first], policies: policies::empty().into(), ..Layout::default() };
        policies::apply(&mut layout.policies, policies::difference(&policies::empty(), &state.policies));
        sync::adopt(&mut layout, 0, apply::list_logs(self)?.values(), &state.policies);
        Ok(layout)
    }
}

fn refusal(path: &Path, why: &str) -> NodeError {
    Reason::BadDrive.because(format!("cannot add {}: {why}", path.display()))
}

fn read_state(path: &Path) -> Result<State> {
    Ok(View::open(path).and_then(|view| view.read()).map_err(|error| refusal(path, &error.to_string()))?.state)
}

fn record_of(store: u128, path: &Path, state: &State, is_first: bool) -> Result<DriveRecord> {
    if state.policies.levels != Levels::CURRENT {
        let root = path.display();
        return Err(Reason::NotFinalized
            .because(format!("several drives need format 4: run `strandline --root {root} upgrade --finalize`")));
    }
    let own = format!("drives/{:016x}", store >> 64);
    // A restored drive keeps the prefix that it had.
    let has_own =
        state.remote.claim.as_ref().map_or(!is_first, |claim| claim.url.trim_end_matches('/').ends_with(&own));
    let prefix = if has_own { own } else { String::new() };
    Ok(DriveRecord { store, path: path.to_owned(), prefix, ..DriveRecord::default() })
}

/// Why a store with data cannot join. The restored drives of one node can.
fn conflict(layout: &Layout, record: &DriveRecord, state: &State) -> Option<String> {
    let mut logs = state.logs.keys().filter(|log| !has_internal_name(&log.topic)).peekable();
    let has_data = logs.peek().is_some();
    if let Some(log) = logs.find(|log| layout.drive_of(log).is_some()) {
        return Some(format!("its store has partition {log}, and so has this node"));
    }
    let differs = |edit: &PolicyEdit| match edit {
        PolicyEdit::Defined { name, .. } => state.policies.definitions.contains_key(name),
        PolicyEdit::Bound { topic, .. } => state.has_topic(topic),
        PolicyEdit::Unbound { topic } => layout.topics.contains_key(topic),
        PolicyEdit::Deleted { name } => name.as_str() == RETENTION_HOLD,
        _ => true,
    };
    if has_data && policies::difference(&state.policies, &layout.policies).iter().any(differs) {
        return Some("its store has other policies than this node: make them equal first".to_owned());
    }
    let is_taken = layout.drives.iter().any(|drive| drive.prefix == record.prefix);
    is_taken.then(|| "its store uses a bucket of its own".to_owned())
}

impl Drives {
    /// Checks a directory, and creates a store in it if it has none.
    fn prepare(&self, layout: &Layout, Directory { path, store, copy, .. }: Directory) -> Result<DriveRecord> {
        let overlaps = |drive: &DriveRecord| path.starts_with(&drive.path) || drive.path.starts_with(&path);
        if let Some((number, _)) = layout.active().find(|(_, drive)| overlaps(drive) || Some(drive.store) == store) {
            let why = format!(
                "it is, contains or lies in the directory of drive {number}. If that is lost, restore or retire it"
            );
            return Err(refusal(&path, &why));
        }
        if copy.is_some_and(|copy| copy.first_store() != layout.first_store()) {
            return Err(refusal(&path, "it is a drive of another node"));
        }
        path.to_str().ok_or_else(|| refusal(&path, "its name is not UTF-8"))?;
        create_directories(&path)?;
        let options =
            self.options_for(&DriveRecord { path: path.clone(), ..DriveRecord::default() }, layout.drives.len() + 1)?;
        let store = Store::open_with(options.configure(|config| config.lock_wait = Default::default()))?;
        store.policies().note_enforced();
        let (id, state) = store.tiers().state().wait()?;
        store.close()?;
        let record = record_of(id.0, &path, &state, false)?;
        conflict(layout, &record, &state).map_or(Ok(record), |why| Err(refusal(&path, &why)))
    }

    /// Makes a node's only store its drive 0.
    fn convert(self: &Arc<Self>, node: &Node) -> Result<()> {
        let layout = Layout { term: 1, ..node.sole_layout()? };
        let logs = apply::list_logs(node)?.into_values().collect();
        // If the second write fails, the next start must not find a layout that has fallen behind.
        let root = &node.store().config().root;
        layout::write(root, &Layout::default().encode()?)?;
        *lock(&self.layout) = Arc::new(layout);
        *lock(&self.workers) = node.sweeper().map(|sweeper| (sweeper.schedule(), sweeper.pins().clone()));
        self.version.store(node.version(), SeqCst);
        self.add_member(0, node.clone(), logs)?;
        self.publish();
        self.activate()
    }

    fn join(&self, record: DriveRecord) -> Result<usize> {
        let mut next = self.begin()?;
        let number = next.drives.len();
        layout::write(&record.path, &Layout::default().encode()?)?;
        next.drives.push(record);
        let member = self.expect_member(&next, number)?;
        wait_for_open(std::slice::from_ref(&member));
        let result = member.call(|_| Ok(())).and_then(|()| self.commit(next));
        drop(member);
        result.map(|()| number).inspect_err(|_| self.remove_member(number))
    }

    /// Takes a drive back that was restored or has another directory.
    fn readmit(&self, number: usize, path: &Path) -> Result<()> {
        let mut next = (*self.layout()).clone();
        if next.drives[number].is_retired {
            return Err(refusal(path, &format!("it holds the retired drive {number}: empty it first")));
        }
        if self.member(number)?.drive.store.is_available() {
            return Err(refusal(path, &format!("it holds drive {number}, which is online")));
        }
        let state = read_state(path)?;
        if state.remote.claim.as_ref().is_some_and(|claim| claim.is_read_only) {
            return Err(refusal(path, "it only reads the bucket: restore it with --take-over"));
        }
        next.drives[number].path = path.to_owned();
        // A restore may have put retention on hold. The layout needs that first, or applying it would end the hold.
        let hold = state.policies.definitions.get_key_value(RETENTION_HOLD);
        let hold = hold.map(|(name, policy)| PolicyEdit::Defined { name: name.clone(), policy: policy.clone() });
        policies::apply(&mut next.policies, hold);
        // Without a majority, this drive's own copy may be the latest.
        let is_restored = !matches!(layout::read(path), Ok(Some(_)));
        if is_restored || self.is_confirmed.load(SeqCst) {
            self.commit_if(next.clone(), |_, stored| !stored.is_empty())?;
        }
        self.remove_member(number);
        let marked =
            if is_restored { self.layout().encode().and_then(|bytes| layout::write(path, &bytes)) } else { Ok(()) };
        let member = self.expect_member(&next, number)?;
        marked?;
        wait_for_open(std::slice::from_ref(&member));
        member.call(|_| Ok(()))
    }
}
