//! Opens and starts a node with several drives.

use super::discovery::{Directory, Discovery, read_all};
use super::member::Member;
use super::{DriveSet, Drives, layout};
use crate::inputs::pins::PinBoard;
use crate::node::ticker::Ticker;
use crate::node::{ACTOR, Node, Reason, Result, lock};
use crate::schedule::Schedule;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use strandline::policy::DefaultRetention;
use strandline::view::View;
use strandline::{OpenError, Options};

const SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// A drive whose recovery takes this much longer than `lock_wait` joins later.
const OPEN_WAIT: Duration = Duration::from_secs(10);

impl Node {
    /// Like [`Node::open`], with further data directories, one for each drive.
    ///
    /// The node opens as long as one drive does, and the others join when they can. A directory without a store becomes
    /// a new drive only if every known drive is present, so that an empty mount point is never formatted.
    pub fn open_drives(options: Options, others: &[PathBuf]) -> Result<Node> {
        let root = options.clone().check().map_err(OpenError::from)?.root.clone();
        if others.is_empty() && !layout::exists(&root).unwrap_or(false) {
            return Node::open_one(options);
        }
        match Discovery::from_directories(read_all(&[&[root], others].concat()))? {
            Ok(found) => open_members(options, &found)?.with_added(&new_directories(found)),
            Err(all) => form(options, all),
        }
    }

    fn with_added(self, new: &[Directory]) -> Result<Node> {
        new.iter().try_for_each(|directory| self.add_drive(&directory.path, ACTOR).map(drop)).map(|()| self)
    }

    /// Replaces the default retention and the sweeper's schedule, on every drive.
    #[doc(hidden)]
    pub fn reconfigure(&self, retention: DefaultRetention, schedule: Schedule) {
        if let Some(DriveSet { drives, .. }) = self.set.as_deref() {
            lock(&drives.options)
                .iter_mut()
                .for_each(|options| *options = options.clone().default_retention(retention));
            lock(&drives.workers).iter_mut().for_each(|(current, _)| *current = schedule);
        }
        for node in self.parts() {
            node.store().policies().set_default_retention(retention);
            node.sweeper().inspect(|sweeper| sweeper.reschedule(schedule));
        }
    }
}

/// Makes a node of directories that are new, restored, or one store and new ones.
fn form(options: Options, mut all: Vec<Directory>) -> Result<Node> {
    if let Some(Directory { path, error: Some(error), .. }) = all.iter().find(|found| found.error.is_some()) {
        return Err(Reason::BadDrive.because(format!("cannot read {}: {error}", path.display())));
    }
    let has_logs = |found: &&Directory| {
        View::open(&found.path).and_then(|view| view.read()).is_ok_and(|picture| !picture.logs.is_empty())
    };
    if let Some(empty) =
        all.iter().find(|found| found.store.is_none()).filter(|_| all.iter().filter(has_logs).count() > 1)
    {
        let path = empty.path.display();
        return Err(Reason::BadDrive
            .because(format!("{path} is empty beside restored drives: mount it, restore it or leave it out")));
    }
    let first = all.remove(all.iter().position(|found| found.store.is_some()).unwrap_or(0));
    if first.store.is_none() && !all.is_empty() {
        tracing::warn!(
            "no data directory has a store, so a new node is created; if the drives are not mounted, stop it"
        );
    }
    let options = options.one_of(1 + all.len()).configure(|config| config.root = first.path);
    let node = Node::open_one(options.clone())?.with_added(&all)?;
    // A restored first drive may have a prefix of its own, which it was opened without.
    if node.several().is_some_and(|drives| !drives.layout().drives[0].prefix.is_empty()) {
        node.parts().iter().for_each(|part| part.store().policies().note_enforced());
        return node.close().and_then(|()| Node::open(options));
    }
    Ok(node)
}

fn open_members(options: Options, found: &Discovery) -> Result<Node> {
    let set = DriveSet::new(Arc::default());
    let drives = &set.drives;
    *lock(&drives.options) = Some(options);
    drives.install(found.layout.clone())?;
    let members = drives.members();
    // The first attempt at each drive decides.
    while wait_for_open(&members) && drives.online().is_empty() {}
    let errors =
        Vec::from_iter(members.iter().filter_map(|member| lock(&member.drive.state.watched.open_error).take()));
    // These are no faults of a drive.
    let is_fatal = |error: &OpenError| error.is_lock_held() || drives.online().is_empty();
    if let Some(error) = errors.into_iter().find(is_fatal) {
        return Err(error.into());
    }
    drives.sync();
    drives.activate()?;
    let home = drives.online().into_iter().next().ok_or_else(|| members[0].offline())?;
    Ok(Node::attach(home.drive.store.clone(), None))
}

/// Waits until each has opened or failed. Returns whether the time was up first.
pub(super) fn wait_for_open(members: &[Arc<Member>]) -> bool {
    let started = Instant::now();
    members.iter().any(|member| {
        let store = &member.drive.store;
        while !store.is_available() && lock(&member.drive.state.watched.cause).is_none() {
            if started.elapsed().saturating_sub(OPEN_WAIT) > store.config().lock_wait {
                return true;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        false
    })
}

/// The given directories that are to become drives.
fn new_directories(found: Discovery) -> Vec<Directory> {
    let is_complete = found.drives().all(|(.., is_present)| is_present);
    let is_known = |directory: &Directory| {
        found.layout.drives.iter().any(|drive| drive.path == directory.path || Some(drive.store) == directory.store)
    };
    for retired in
        found.directories.iter().filter(|directory| directory.store.is_some_and(|id| found.layout.has_retired(id)))
    {
        tracing::warn!(path = ?retired.path, "not used: this drive is retired");
    }
    let is_new = |directory: &Directory| {
        let is_usable = is_complete && directory.error.is_none();
        if !is_usable {
            tracing::warn!(path = ?directory.path, "not used: it is unreadable, or may be the mount point of a missing drive; see `strandline drive add`");
        }
        is_usable
    };
    found.directories.into_iter().filter(|directory| !is_known(directory) && is_new(directory)).collect()
}

impl Drives {
    /// Routes the node's calls to its members from now on.
    pub(super) fn activate(self: &Arc<Self>) -> Result<()> {
        self.is_active.store(true, SeqCst);
        let drives = self.clone();
        let thread =
            Ticker::start("strandline-drives", SYNC_INTERVAL, move |ticks| ticks.for_each(|_| drives.refresh()))?;
        *lock(&self.set.upgrade().expect("the caller holds it").thread) = Some(thread);
        Ok(())
    }

    pub fn refresh(&self) {
        let _changing = lock(&self.changing);
        self.sync();
    }

    /// Starts the workers of each drive, now or when it is first online.
    pub fn start(&self, schedule: Schedule, pins: PinBoard) -> Result<Node> {
        *lock(&self.workers) = Some((schedule, pins));
        self.refresh();
        let members = self.members();
        let home = members.iter().map(|member| member.node()).find(|node| node.sweeper().is_some());
        Ok(Node { set: self.set.upgrade(), ..home.ok_or_else(|| members[0].offline())? })
    }
}
