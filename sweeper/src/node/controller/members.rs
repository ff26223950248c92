//! Attaches, supervises, starts and closes the drives.

use super::audit::Mirror;
use super::sync::Progress;
use super::topics::Wanted;
use super::{Controller, Session, Sweeping, files};
use crate::internal::has_internal_name;
use crate::node::background::{Background, Worker};
use crate::node::catalog::{Catalog, TopicEntry, TopicId, TopicSettings, TopicState};
use crate::node::clock;
use crate::node::drive::{Drive, DriveState, Supervisor};
use crate::node::error::{NodeError, Reason, Result};
use crate::node::layout::{DriveRecord, Name};
use crate::node::topic::ACTOR;
use crate::passes::inputs::node_link::NodeLink;
use crate::passes::schedule::Schedule;
use crate::passes::tiering::{below, find_rollback};
use antidote::Mutex;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::any::Any;
use std::io;
use std::ops::Deref;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use strandline::id::StoreId;
use strandline::outlined;
use strandline::pending::{block_until, try_unblock};
use strandline::policy::DefaultRetention;
use strandline::{Audited, Config, LogError, LogId, LogOptions, OpenError, Snapshot, SnapshotError, Store};

const SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// The drives record each other's layout versions once per this many intervals.
const HEARTBEAT_TICKS: u64 = 4;
/// How long closing waits for a drive that works, and for one that is offline.
const CLOSE_WAIT: Duration = Duration::from_secs(60);
const OFFLINE_CLOSE_WAIT: Duration = Duration::from_secs(2);

/// Keeps a node's drives open.
#[derive(Debug)]
pub(in crate::node) struct Owner {
    thread: Mutex<Option<Background>>,
    controller: Arc<Controller>,
}

/// The node's state that is kept in a store.
#[derive(Default)]
struct Attachment {
    state: Arc<DriveState>,
    attached: Arc<OnceLock<Arc<dyn Any + Send + Sync>>>,
    owner: Mutex<Weak<Owner>>,
}

/// Returns the node of a store, or a new one if no handle of it exists. Does not block.
pub(in crate::node) fn attach(store: Arc<Store>) -> (Arc<Owner>, Drive) {
    let attachment: Arc<Attachment> = store.node_state();
    store.protect_atomic_writes(snapshot_between_rounds);
    let drive = Drive::new(0, store, attachment.state.clone());
    let mut known = attachment.owner.lock();
    let owner = known.upgrade().unwrap_or_else(|| {
        let drives = Arc::<[Drive]>::from([drive.clone()]).into();
        Owner::new(Controller {
            drives,
            first: Some(drive.clone()),
            attached: attachment.attached.clone(),
            ..Controller::default()
        })
    });
    *known = Arc::downgrade(&owner);
    NodeLink::of(&drive.store).attach(owner.own.clone());
    let listed = owner.drives().iter().find(|listed| Arc::ptr_eq(&listed.store, &drive.store)).cloned();
    (owner, listed.unwrap_or(drive))
}

/// Takes the snapshot that a caller has requested from a store directly. `None` if its node is closed.
fn snapshot_between_rounds(
    store: &Store,
    name: &str,
    actor: &str,
) -> Option<std::result::Result<Audited<Snapshot>, SnapshotError>> {
    let owner = store.node_state::<Attachment>().owner.lock().upgrade()?;
    let drive = owner.drives().iter().find(|drive| std::ptr::eq(&*drive.store, store))?.clone();
    Some(owner.snapshot_directly(&drive, name, actor))
}

impl Owner {
    pub(super) fn new(mut controller: Controller) -> Arc<Owner> {
        Arc::new_cyclic(|owner| {
            controller.owner = owner.clone();
            let controller = Arc::new_cyclic(move |own| {
                controller.own = own.clone();
                controller.replication.attach(own.clone());
                controller
            });
            Owner { thread: Mutex::default(), controller }
        })
    }
}

impl Deref for Owner {
    type Target = Controller;

    fn deref(&self) -> &Controller {
        &self.controller
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.replication.close();
        self.atomic.close();
        let thread = self.thread.lock().take();
        if thread.map(drop).is_some() && !self.drives().iter().any(|drive| drive.store.is_forked()) {
            // The second heartbeat records that the drives have stored the first.
            (0..2).for_each(|_| self.session().heartbeat());
        }
        let drives = std::mem::take(&mut *self.drives.lock()).to_vec();
        close_each(drives, Drive::stop_threads);
    }
}

/// Applies the layout to the drives, and copies their audit records to each other.
struct LayoutSync {
    controller: Arc<Controller>,
    mirrors: [Mirror; 2],
    ticks: u64,
}

impl LayoutSync {
    fn copy_audit_records(&mut self) {
        if self.controller.is_dry_run() {
            return;
        }
        for mirror in &mut self.mirrors {
            mirror.sync(&self.controller.online());
        }
    }
}

impl Worker for LayoutSync {
    const NAME: &'static str = "strandline-layout";
    const FIRST_PAUSE: Duration = SYNC_INTERVAL;

    fn step(&mut self, _now: Instant) -> Option<Duration> {
        self.ticks += 1;
        let mut session = self.controller.session();
        session.sync();
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS) {
            session.heartbeat();
        }
        drop(session);
        self.copy_audit_records();
        Some(SYNC_INTERVAL)
    }

    fn finish(&mut self) {
        self.copy_audit_records();
    }
}

/// Runs `close` on the drives concurrently, and stops waiting for one that hangs.
fn close_each(drives: Vec<Drive>, close: fn(Drive)) {
    let started = clock::now();
    let mut closing = Vec::new();
    for drive in drives {
        let wait = if drive.store.is_available() { CLOSE_WAIT } else { OFFLINE_CLOSE_WAIT };
        let sweeper = drive.sweeper().as_ref().map(Arc::downgrade);
        if !drive.can_go_offline() {
            close(drive);
            continue;
        }
        match try_unblock(move || close(drive)) {
            Ok(closed) => closing.push((started + wait, sweeper, closed)),
            Err(close) => close(),
        }
    }
    for (deadline, sweeper, closed) in closing {
        if block_until(closed, Some(deadline)).is_none() {
            tracing::warn!("a drive does not respond, and was not closed");
            // Leak the sweeper, or dropping its last handle would wait for the hung drive.
            std::mem::forget(sweeper.and_then(|sweeper| sweeper.upgrade()));
        }
    }
}

impl Supervisor for Weak<Controller> {
    fn check(&self, drive: &Drive, is_opening: bool) -> io::Result<()> {
        let root = &drive.store.config().root;
        if !files::exists(root)? {
            return Err(io::Error::other("it was restored, and waits for `strandline drive add`"));
        }
        let Some(controller) = self.upgrade().filter(|_| is_opening) else { return Ok(()) };
        // If both files are corrupt, the next commit replaces them.
        let Ok(copy) = files::read(root) else { return Ok(()) };
        let Some(why) = controller.layout().objection_to(drive.number, copy.as_ref()) else { return Ok(()) };
        Err(io::Error::other(format!("{why}: mount the drive itself, or accept the loss with `strandline drive add`")))
    }

    /// The handles of a deleted topic must accept no append.
    fn resume(&self, drive: &Drive) -> io::Result<()> {
        let Some(controller) = self.upgrade() else { return Ok(()) };
        controller.share_clock_jump();
        controller.load_atomic_writes(drive)?;
        if let Err(error) = drive.begin_epochs() {
            tracing::warn!(%error, "cannot begin leader epochs, so consumers may not notice lost records");
        }
        drive.delete_marked_logs().map_err(io::Error::other)?;
        let mut deleted = std::collections::BTreeSet::<Name>::new();
        loop {
            let layout = controller.layout.lock();
            let pending = layout.drives.get(drive.number).filter(|_| controller.is_confirmed());
            let due = pending.map(|record| &record.pending.deleted_topics - &deleted).unwrap_or_default();
            if due.is_empty() {
                // Under the lock, so that a later deletion finds the drive online.
                drive.store.resume();
                return Ok(());
            }
            drop(layout);
            due.iter()
                .try_for_each(|Name(topic)| drive.exclusive().delete_logs(topic, ACTOR))
                .map_err(io::Error::other)?;
            deleted.extend(due);
        }
    }
}

impl Controller {
    /// Starts the workers of each drive, now or when it is first online.
    pub(crate) fn start(&self, sweeping: Sweeping) -> Result<()> {
        // With several drives, the layout shows which of them was rolled back.
        if let Some(lacking) = self.only().filter(|_| sweeping.is_some()).and_then(|drive| find_rollback(&drive.store))
        {
            return Err(Reason::BadDrive.because(format!(
                "this is an older copy of the store, and would assign offsets again: its bucket has {lacking}. Run `strandline restore URL --take-over`. To give those records up, take a snapshot of this copy, and restore that with --take-over --discard-newer"
            )));
        }
        self.atomic.start(self.own.clone())?;
        let mut session = self.session();
        let sweeping = self.workers.lock().take().flatten().or(sweeping);
        *self.workers.lock() = Some(sweeping.clone());
        session.sync();
        self.only().map_or(Ok(()), |drive| drive.start(sweeping))
    }

    pub(crate) fn stop(&self) {
        *self.workers.lock() = None;
        let stop = |drive: Drive| if drive.can_go_offline() { drive.stop_workers() } else { drive.stop_threads() };
        close_each(self.drives().to_vec(), stop);
        self.upload_layout();
    }

    pub(crate) fn reconfigure(&self, retention: DefaultRetention, schedule: Schedule) {
        self.options.lock().iter_mut().for_each(|options| *options = options.clone().default_retention(retention));
        self.workers.lock().iter_mut().flatten().for_each(|(current, _)| *current = schedule);
        for drive in self.drives().iter() {
            drive.store.policies().set_default_retention(retention);
            drive.sweeper().inspect(|sweeper| sweeper.reschedule(schedule));
        }
    }

    pub(super) fn options_for(&self, record: &DriveRecord, drives: usize) -> Result<Config> {
        let options = self.options.lock().clone().expect("set before there is a layout");
        let options = options.one_of(drives).configure(|config| config.root.clone_from(&record.path));
        let remote = options.clone().check().map_err(OpenError::from)?.bucket().cloned();
        Ok(remote.into_iter().fold(options, |options, remote| options.remote(below(remote, &record.prefix))))
    }

    /// Switches to multi-drive mode, and starts the thread that applies the drive layout to the drives.
    pub(super) fn activate(&self) -> Result<()> {
        self.has_layout.store(true, SeqCst);
        let thread = Background::spawn(LayoutSync { controller: self.shared(), mirrors: Mirror::all(), ticks: 0 })?;
        *self.owner.upgrade().expect("the caller holds it").thread.lock() = Some(thread);
        Ok(())
    }

    /// A drive that was missing or not yet added when the wall clock jumped has no record of that. It learns of the jump
    /// from the others before its sweeper starts. Drives open in any order, so each open checks all of them.
    fn share_clock_jump(&self) {
        let drives = self.drives();
        for drive in drives.iter().filter(|drive| !drive.is_started()) {
            for other in drives.iter() {
                drive.store.clock().share_jump_of(other.store.clock(), drive.store.now());
            }
        }
    }

    /// Makes a log that is opened through one drive's store a partition on that drive, unless it is one elsewhere.
    fn claim(
        &self,
        number: usize,
        id: &LogId,
        options: LogOptions,
    ) -> Option<BoxFuture<'static, std::result::Result<(), LogError>>> {
        let store = self.drive(number).ok()?.store;
        if has_internal_name(&id.topic) || self.view().catalog.log(id).is_some_and(|log| store.owns(log)) {
            return None;
        }
        let created = self.create_soon(Wanted { id: id.clone(), options, drive: Some(number) });
        let (controller, id) = (self.own.clone(), id.clone());
        let verdict = move |result| match (controller.upgrade().and_then(|own| own.layout().drive_of(&id)), result) {
            (Some(placed), _) if placed != number => Err(LogError::OtherDrive { log: id, drive: placed }),
            (_, Ok(log)) if strandline::Log::is_available(&log) => Ok(()),
            (_, Err(NodeError::Log(error))) => Err(error),
            _ => Err(LogError::ShardGone),
        };
        Some(created.map(verdict).boxed())
    }
}

impl Session<'_> {
    /// Adds a drive of the layout, with handles for the logs that it should have. Its thread opens it.
    pub(super) fn expect_drive(&mut self, number: usize, record: &DriveRecord) -> Result<Drive> {
        let layout = self.layout();
        let options = self.options_for(record, layout.active().count() + usize::from(number >= layout.drives.len()))?;
        let ids = Vec::from_iter(layout.logs_on(number).filter(|id| !layout.is_pending(id)));
        let (store, logs) = Store::unopened(options, StoreId(record.store), &ids)?;
        let attachment: Arc<Attachment> = store.node_state();
        store.protect_atomic_writes(snapshot_between_rounds);
        *attachment.owner.lock() = self.owner.clone();
        let drive = Drive::new(number, Arc::new(store), attachment.state.clone());
        let mut expected = Catalog::default();
        for logs in logs.chunk_by(|one, other| one.id().topic == other.id().topic) {
            let topic = &logs[0].id().topic;
            let partitions = logs.iter().map(|log| (log.id().partition, log.clone())).collect();
            let settings = TopicSettings::resolve(&layout.policies, topic, drive.defaults());
            let id = TopicId(layout.topics[topic].id);
            expected.set(topic.clone(), Some(TopicEntry { id, state: TopicState::Ready, partitions, settings }));
        }
        self.supervise(&drive, Arc::new(expected)).map(|()| drive)
    }

    pub(super) fn supervise(&mut self, drive: &Drive, logs: Arc<Catalog>) -> Result<()> {
        let (controller, number) = (self.own.clone(), drive.number);
        drive.store.set_claim(Box::new(move |id, options| controller.upgrade()?.claim(number, id, options)));
        NodeLink::of(&drive.store).attach(self.own.clone());
        self.replace_drive(number, Some(drive));
        self.state.drives.insert(number, Progress { logs, ..Progress::default() });
        Ok(drive.supervise(Arc::new(self.own.clone()))?)
    }

    /// Closes a drive permanently. It may be hung, so this waits only briefly.
    pub(super) fn remove_drive(&mut self, number: usize) {
        let Ok(drive) = self.drive(number) else { return };
        self.replace_drive(number, None);
        self.state.drives.remove(&number);
        self.health.lock().drives.remove(&number);
        drive.store.suspend();
        close_each(vec![drive], Drive::remove);
    }

    fn replace_drive(&mut self, number: usize, new: Option<&Drive>) {
        let mut drives = Vec::from_iter(self.drives().iter().filter(|old| old.number != number).chain(new).cloned());
        outlined::sort_by_key(&mut drives, Drive::number);
        *self.drives.lock() = drives.into();
        self.state.dirty = None;
    }
}
