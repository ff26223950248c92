//! Adds, cordons and retires drives.

use super::discovery::{Directory, read_all};
use super::open::wait_for_open;
use super::view::{Anomaly, View};
use super::{Controller, Session, files, saved};
use crate::count::count;
use crate::internal::has_internal_name;
use crate::node::drive::{Drive, record_lost_offsets};
use crate::node::error::{NodeError, Reason, Result};
use crate::node::layout::{Change, DriveRecord, Layout, Name, Partition, policies};
use crate::node::problem::{listed, name};
use crate::node::root::create_directories;
use crate::passes::tiering::regain_prefix;
use std::path::Path;
use std::sync::Arc;
use strandline::audit::{self, AuditRecord};
use strandline::format::manifest::PolicyEdit;
use strandline::id::StoreId;
use strandline::manifest::state::State;
use strandline::policy::{Levels, RETENTION_HOLD};
use strandline::{Audited, Config, OpenError, Policies, Store};

impl Controller {
    /// `home` or, if it has failed, a drive that works.
    pub(crate) fn lead(&self, home: &Drive) -> Drive {
        let working = || self.drives().iter().find(|drive| drive.failure().is_none()).cloned();
        home.failure().and_then(|_| working()).unwrap_or_else(|| home.clone())
    }

    /// With `discards`, an older copy of a drive is accepted even if records in the bucket or on it are then lost.
    pub(crate) fn add_drive(&self, home: &Drive, path: &Path, discards: bool, actor: &str) -> Result<Audited<usize>> {
        if self.is_dry_run() {
            return Err(refusal(path, "a dry run changes no drives"));
        }
        self.audit_change(home, "drive_added", &path.display().to_string(), actor, |session| {
            let found = read_all(&[path.to_owned()]).pop().expect("one for each path");
            if let Some(error) = &found.error {
                return Err(refusal(path, &error.to_string()));
            }
            super::open::check_complete(path)?;
            if let Some(number) = found.store.and_then(|store| self.layout().find(store)) {
                return session.readmit(number, &found, discards).map(|()| number);
            }
            let Some(only) = self.only() else {
                let record = session.begin().and_then(|_| self.prepare(&self.layout(), found))?;
                return session.join(record);
            };
            if let Some(lacking) = self.lacking() {
                return Err(refusal(path, &lacking));
            }
            self.options.lock().get_or_insert_with(|| only.store.config().clone().into());
            let record = self.prepare(&sole_layout(only)?, found)?;
            session.convert(only).and_then(|()| session.join(record))
        })
    }

    /// Makes and audits a change to one drive.
    pub(crate) fn change_drive<T>(
        &self,
        home: &Drive,
        event: &'static str,
        number: usize,
        actor: &str,
        change: impl FnOnce(&mut Session<'_>, Drive) -> Result<T>,
    ) -> Result<Audited<T>> {
        self.audit_change(home, event, &format!("drive {number}"), actor, |session| {
            if self.only().is_some() {
                return Err(Reason::BadDrive.because("the node has only one drive: run `strandline drive add` first"));
            }
            change(session, self.drive(number)?)
        })
    }

    fn audit_change<T>(
        &self,
        home: &Drive,
        event: &'static str,
        subject: &str,
        actor: &str,
        change: impl FnOnce(&mut Session<'_>) -> Result<T>,
    ) -> Result<Audited<T>> {
        let mut session = self.session();
        session.sync();
        let result = change(&mut session);
        session.sync();
        drop(session);
        // Afterwards, since the change may close any drive.
        let record =
            |base: AuditRecord| AuditRecord { event, reason: base.reason.or(Some(audit::text(subject))), ..base };
        self.lead(home).store.audited(actor, || result, |_, base| record(base))
    }

    /// Checks a directory, and creates a store in it if it has none.
    fn prepare(&self, layout: &Layout, Directory { path, store, copy, .. }: Directory) -> Result<DriveRecord> {
        let overlaps = |drive: &DriveRecord| path.starts_with(&drive.path) || drive.path.starts_with(&path);
        if let Some((number, _)) = layout.active().find(|(_, drive)| overlaps(drive) || Some(drive.store) == store) {
            let why = format!(
                "it is, contains or lies in the directory of drive {number}. If that is lost, restore or retire it"
            );
            return Err(refusal(&path, &why));
        }
        if copy.is_some_and(|copy| !copy.shares_history(layout)) {
            return Err(refusal(&path, "it is a drive of another node"));
        }
        path.to_str().ok_or_else(|| refusal(&path, "its name is not UTF-8"))?;
        create_directories(&path)?;
        let record = DriveRecord { path: path.clone(), ..DriveRecord::default() };
        let admit = |store: u128, state: &State| {
            let record = record_of(store, &path, state, false);
            conflict(layout, &record, state).map_or(Ok(record), |why| Err(refusal(&path, &why)))
        };
        // Opening migrates a store, which a refusal must not do.
        if let Some(store) = store {
            admit(store, &read_state(&path)?)?;
        }
        let (id, state) = self.with_store(&record, |store| Ok(store.tiers().state().wait()?))?;
        admit(id.0, &state)
    }

    /// Opens a directory's store for one call.
    fn with_store<T>(&self, record: &DriveRecord, call: impl FnOnce(&Store) -> Result<T>) -> Result<T> {
        let mut options = self.options_for(record, self.drives().len() + 1)?;
        // The drive has no prefix of its own yet, and the node's belongs to another drive.
        if Store::id_at(&record.path)?.is_none() {
            options.remote = None;
        }
        let store = Store::open(options.configure(|config| config.lock_wait = Default::default()))?;
        store.policies().note_enforced();
        let result = call(&store)?;
        Ok(store.close().map(|()| result)?)
    }
}

/// Creates an empty store with this ID.
pub fn create_empty(options: Config, store: u128) -> Result<()> {
    let config = options.check().map_err(OpenError::from)?;
    create_directories(&config.root)?;
    let state =
        State { policies: Arc::new(Policies { levels: Levels::CURRENT, ..Policies::default() }), ..State::default() };
    Ok(strandline::create_from_state(&config, || Ok::<_, OpenError>((StoreId(store), state)))?)
}

/// The layout of a node that has just this drive.
fn sole_layout(drive: &Drive) -> Result<Layout> {
    let store = &drive.store;
    if store.config().host.is_some() || !store.supervise() {
        return Err(Reason::BadDrive.because("a store with a `host` or with driven shards cannot have several drives"));
    }
    let state = store.tiers().state().wait()?.1;
    let mut first = record_of(store.id().0, &store.config().root.canonicalize()?, &state, true);
    // A restored drive may have become a node of its own.
    if store.config().bucket().is_some_and(|bucket| bucket.url().trim_end_matches('/').ends_with(&first.prefix)) {
        first.prefix.clear();
    }
    let mut layout = Layout::default();
    let policies = policies::difference(&Policies::default(), &state.policies);
    layout.apply(&Change { term: 1, drives: vec![first], policies, ..Change::default() });
    let mut change = layout.propose();
    for (_, entry) in drive.catalog()?.topics().filter(|(topic, _)| !has_internal_name(topic)) {
        for log in entry.partitions.values() {
            layout.adopt(&mut change, 0, log.id(), log.identity().1, entry.id.as_u128(), &state.policies);
        }
    }
    layout.apply(&change);
    Ok(layout)
}

fn refusal(path: &Path, why: &str) -> NodeError {
    Reason::BadDrive.because(format!("cannot add {}: {why}", path.display()))
}

pub(super) fn read_state(path: &Path) -> Result<State> {
    let listing = strandline::view::View::open(path).and_then(|view| view.read());
    Ok(listing.map_err(|error| refusal(path, &error.to_string()))?.state)
}

fn record_of(store: u128, path: &Path, state: &State, is_first: bool) -> DriveRecord {
    let own = format!("drives/{:016x}", store >> 64);
    // A restored drive keeps the prefix that it had.
    let has_own =
        state.remote.claim.as_ref().map_or(!is_first, |claim| claim.url.trim_end_matches('/').ends_with(&own));
    let prefix = if has_own { own } else { String::new() };
    DriveRecord { store, path: path.to_owned(), prefix, ..DriveRecord::default() }
}

/// Why a store with data cannot join. The restored drives of one node can.
fn conflict(layout: &Layout, record: &DriveRecord, state: &State) -> Option<String> {
    let mut logs = state.logs.keys().filter(|log| !has_internal_name(&log.topic)).peekable();
    let has_data = logs.peek().is_some();
    if let Some(log) = logs.find(|log| layout.drive_of(log).is_some()) {
        return Some(format!("its store has partition {log}, and so has this node"));
    }
    let differs = |edit: &PolicyEdit| match edit {
        PolicyEdit::Defined { name, .. } => state.policies.definitions.contains_key(name) && !name.is_group_marker(),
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

impl Session<'_> {
    /// Makes a node's only store its drive 0.
    fn convert(&mut self, drive: &Drive) -> Result<()> {
        let layout = sole_layout(drive)?;
        let logs = drive.catalog()?;
        // If the second write fails, the next start must not find a layout that has fallen behind.
        files::encode_layout(&Layout::default())?.write(&drive.store.config().root, None, Default::default())?;
        *self.layout.lock() = Arc::new(layout);
        if let Some(sweeper) = drive.sweeper() {
            *self.workers.lock() = Some(Some((sweeper.schedule(), sweeper.pins().clone())));
        }
        *self.view.lock() = Arc::new(View::starting_at(drive.version().iter().sum::<u64>() + 1));
        self.supervise(drive, logs)?;
        self.publish();
        self.activate()
    }

    fn join(&mut self, record: DriveRecord) -> Result<usize> {
        let mut change = self.begin()?;
        let number = change.drives.len();
        files::encode_layout(&Layout::default())?.write(&record.path, None, Default::default())?;
        change.drives.push(record.clone());
        let [announcement, change] = self.layout().change_members(number, change);
        self.commit(announcement)?;
        let result = self.open_drive(number, &record).and_then(|()| self.commit(change));
        result.map(|()| number).inspect_err(|_| self.remove_drive(number))
    }

    fn open_drive(&mut self, number: usize, record: &DriveRecord) -> Result<()> {
        let drive = self.expect_drive(number, record)?;
        wait_for_open(std::slice::from_ref(&drive));
        drive.call(|_| Ok(()))
    }

    /// Readmits a drive that was restored, rolled back or moved.
    fn readmit(&mut self, number: usize, found: &Directory, discards: bool) -> Result<()> {
        let path = &found.path;
        let mut change = self.layout().propose();
        if change.drives[number].is_retired {
            return Err(refusal(path, &format!("it holds the retired drive {number}: empty it first")));
        }
        if self.drive(number)?.store.is_available() {
            return Err(refusal(path, &format!("it holds drive {number}, which is online")));
        }
        let state = read_state(path)?;
        if state.remote.claim.as_ref().is_some_and(|claim| claim.is_read_only) {
            return Err(refusal(path, "it only reads the bucket: restore it with --take-over"));
        }
        change.drives[number].path.clone_from(path);
        let record = change.drives[number].clone();
        if found.copy.as_ref().is_some_and(|copy| self.layout().objection_to(number, Some(copy)).is_none()) {
            // Its own copy may be the latest. Confirming records its path too.
            self.remove_drive(number);
            self.open_drive(number, &record)?;
            return if self.has_majority() { self.commit(change) } else { Ok(()) };
        }
        let own = found.copy.as_ref().filter(|own| !own.shares_history(&self.layout()));
        let lost = own.map(|own| self.layout().merge(&mut change, number, own)).unwrap_or_default();
        if let Some(logs) = listed(lost.iter().map(name)).filter(|_| !discards) {
            let why = format!(
                "it belongs to another restore of this node, and these logs would be lost, since their partitions were recreated or moved there: {logs}. Save what you need with `strandline --root {} dump TOPIC`, and add --discard-newer",
                path.display()
            );
            return Err(refusal(path, &why));
        }
        self.with_store(&record, |store| {
            regain_prefix(store, record.bucket_term, discards).map_err(|error| refusal(path, &error.to_string()))?;
            record_lost_offsets(store)?;
            Ok(store.mark_rewound(|id| !has_internal_name(&id.topic))?)
        })?;
        // A restore may have put retention on hold. The layout needs that first, or applying it would end the hold.
        if !self.stored_policies().definitions.contains_key(RETENTION_HOLD) {
            change.policies.extend(policies::definition(&state.policies, RETENTION_HOLD));
        }
        self.commit(if self.has_majority() { change } else { self.layout().force(change, self.is_confirmed()) })?;
        self.remove_drive(number);
        let enrolled = saved::enrol(&self.layout(), path);
        let opened = self.open_drive(number, &record);
        enrolled.and(opened)
    }

    pub(crate) fn cordon(&mut self, drive: &Drive, is_cordoned: bool) -> Result<()> {
        let mut change = self.begin()?;
        change.drives[drive.number].is_cordoned = is_cordoned;
        self.commit(change)
    }

    pub(crate) fn retire(&mut self, drive: Drive, discards: bool) -> Result<()> {
        let is_offline = drive.failure().is_some();
        if !is_offline {
            drive.check_atomic_writes()?;
        }
        let is_forced = discards && is_offline && !self.has_majority();
        let mut change =
            if is_forced { self.layout().force(self.layout().propose(), self.is_confirmed()) } else { self.begin()? };
        let logs = Vec::from_iter(self.layout().logs_on(drive.number));
        if self.layout().active().count() == 1 {
            return Err(Reason::BadDrive.because(format!("{} is the last one", drive.name())));
        }
        if !(logs.is_empty() || (discards && (is_offline || self.movable(&drive)?.is_empty()))) {
            let (name, partitions) = (drive.name(), count(logs.len() as u64, "partition"));
            let advice = if discards {
                "Only an offline drive can be discarded"
            } else {
                "If it is permanently offline, restore it, or add --discard"
            };
            return Err(Reason::BadDrive.because(format!("{name} has {partitions}: drain it first. {advice}")));
        }
        let number = drive.number;
        drop(drive);
        change.drives[number].is_retired = true;
        change.drives[number].pending = Default::default();
        self.place_empty(&mut change, logs)?;
        let changes = if is_forced { vec![change] } else { self.layout().change_members(number, change).into() };
        changes.into_iter().try_for_each(|change| self.commit(change))?;
        self.remove_drive(number);
        Ok(())
    }

    /// Creates the partitions that a restored drive lacks, and deletes its logs of deleted ones.
    pub(crate) fn recreate(&mut self, drive: &Drive) -> Result<usize> {
        let mut change = self.begin()?;
        // The operator gives up the records that the drive took without a majority.
        drive.call(|drive| Ok(super::minority::Ends::remove(&drive.store.config().root)?))?;
        let (view, number) = (self.view(), drive.number);
        for log in view.anomalies(Anomaly::Deleted, number) {
            let pending = &mut change.drives[number].pending;
            match self.layout().topics.contains_key(&log.topic) {
                true => pending.stale.insert(Partition(log.clone())),
                false => pending.deleted_topics.insert(Name(log.topic.clone())),
            };
        }
        for log in view.anomalies(Anomaly::Missing, number) {
            // Another log may have its name.
            change.drives[number].pending.stale.insert(Partition(log.clone()));
            self.layout().place_empty(&mut change, log.clone(), number, 0);
        }
        self.commit(change).map(|()| view.anomalies(Anomaly::Missing, number).count())
    }
}
