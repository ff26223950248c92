//! Opens a node from its directories.

use super::discovery::{Directory, Discovery, read_all};
use super::{Controller, Owner, SavedLayout, attach, files};
use crate::node::clock;
use crate::node::drive::Drive;
use crate::node::error::{Reason, Result};
use crate::node::root::create_directories;
use crate::node::topic::ACTOR;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline::view::View;
use strandline::{Config, OpenError, Store};

/// A drive whose recovery takes this much longer than `lock_wait` joins later.
const OPEN_WAIT: Duration = Duration::from_secs(10);

/// A node, and the first of its drives that opened.
type Opened = (Arc<Owner>, Drive);

pub(in crate::node) fn open(options: Config, others: &[PathBuf]) -> Result<Opened> {
    let root = options.clone().check().map_err(OpenError::from)?.root.clone();
    if others.is_empty() && !files::exists(&root).unwrap_or(false) {
        check_complete(&root)?;
        return open_store(options);
    }
    match Discovery::from_directories(read_all(&[std::slice::from_ref(&root), others].concat()))? {
        Ok(found) => {
            // One unfinished drive stays offline, but a node whose restore was interrupted does not start.
            if found.directories.first().is_some_and(|first| first.copy.is_some()) {
                check_complete(&root)?;
            }
            with_added(open_drives(options, &found)?, &new_directories(found))
        }
        Err(all) => form(options, all),
    }
}

pub(super) fn check_complete(path: &Path) -> Result<()> {
    if !path.join(SavedLayout::INCOMPLETE_FILE).exists() {
        return Ok(());
    }
    let path = path.display();
    Err(Reason::BadDrive
        .because(format!("{path} is part of an unfinished restore: empty its directories and repeat it")))
}

fn open_store(options: Config) -> Result<Opened> {
    let config = options.clone().check().map_err(OpenError::from)?;
    if !config.is_dry_run() {
        create_directories(&config.root)?;
    }
    let (owner, drive) = attach(Arc::new(Store::open(options.clone())?));
    *owner.options.lock() = Some(options);
    // An append could otherwise take the offsets of an unfinished write.
    owner.load_atomic_writes(&drive)?;
    owner.recover();
    drive.check_host();
    if let Ok(logs) = strandline::pending::block_on(drive.store.list_logs()) {
        drive.check_files(&Vec::from_iter(&logs));
    }
    Ok((owner, drive))
}

fn with_added((owner, home): Opened, new: &[Directory]) -> Result<Opened> {
    if !owner.is_dry_run() {
        for directory in new {
            owner.add_drive(&home, &directory.path, false, ACTOR)?;
        }
    }
    Ok((owner, home))
}

/// Makes a node of directories that are new, restored, or one store and new ones.
fn form(options: Config, mut all: Vec<Directory>) -> Result<Opened> {
    if let Some(Directory { path, error: Some(error), .. }) = all.iter().find(|found| found.error.is_some()) {
        return Err(Reason::BadDrive.because(format!("cannot read {}: {error}", path.display())));
    }
    all.iter().try_for_each(|found| check_complete(&found.path))?;
    let has_logs = |found: &&Directory| {
        View::open(&found.path).and_then(|view| view.read()).is_ok_and(|listing| !listing.logs.is_empty())
    };
    if let Some(empty) =
        all.iter().find(|found| found.store.is_none()).filter(|_| all.iter().filter(has_logs).count() > 1)
    {
        let path = empty.path.display();
        return Err(Reason::BadDrive
            .because(format!("{path} is empty beside restored drives: mount it, restore it or leave it out")));
    }
    if options.clone().check().map_err(OpenError::from)?.is_dry_run()
        && all.iter().filter(|found| found.store.is_some()).count() > 1
    {
        return Err(Reason::BadDrive
            .because("these restored drives have not been opened together yet: run `strandline upgrade --finalize`"));
    }
    let saved = all.iter().map(|found| SavedLayout::read(&found.path)).collect::<std::io::Result<Vec<_>>>()?;
    let is_in =
        |saved: &SavedLayout, found: &Directory| saved.0.active().any(|(_, drive)| Some(drive.store) == found.store);
    if let Some(saved) = saved.into_iter().flatten().max_by_key(|saved| saved.0.number())
        && all.iter().filter(|found| is_in(&saved, found)).count() > 1
    {
        let paths = Vec::from_iter(all.into_iter().map(|found| found.path));
        return saved.assemble(&paths).and_then(|()| open(options, &paths));
    }
    let first = all.remove(all.iter().position(|found| found.store.is_some()).unwrap_or(0));
    if first.store.is_none() && !all.is_empty() {
        tracing::warn!(
            "no data directory has a store, so a new node is created; if the drives are not mounted, stop it"
        );
    }
    let options = options.one_of(1 + all.len()).configure(|config| config.root = first.path);
    let (owner, home) = with_added(open_store(options.clone())?, &all)?;
    // A restored first drive may have a prefix of its own, which it was opened without.
    if owner.layout().drives.first().is_some_and(|first| !first.prefix.is_empty()) {
        owner.drives().iter().for_each(|drive| drive.store.policies().note_enforced());
        drop((owner, home));
        return open(options, &[]);
    }
    Ok((owner, home))
}

fn open_drives(options: Config, found: &Discovery) -> Result<Opened> {
    let owner = Owner::new(Controller { options: Some(options).into(), ..Controller::default() });
    let mut session = owner.session();
    session.install(found.layout.clone())?;
    let drives = owner.drives();
    // Wait for the first attempt to open each drive. After a timeout, keep waiting only while none is online.
    while wait_for_open(&drives) && owner.online().is_empty() {}
    // A held lock, or a failure of all drives, is not the fault of a single drive, so the open fails.
    let is_fatal = |error: &OpenError| error.is_lock_held() || owner.online().is_empty();
    if let Some(error) = drives.iter().filter_map(Drive::take_open_error).find(is_fatal) {
        return Err(error.into());
    }
    owner.recover_atomic_writes();
    session.sync();
    drop(session);
    owner.activate()?;
    let home = owner.online().into_iter().next().ok_or_else(|| drives[0].offline())?;
    Ok((owner, home))
}

/// Waits until each drive has opened or failed. Returns true on a timeout.
pub(super) fn wait_for_open(drives: &[Drive]) -> bool {
    let started = clock::now();
    drives.iter().any(|drive| {
        while drive.is_opening() {
            if clock::since(started).saturating_sub(OPEN_WAIT) > drive.store.config().lock_wait {
                return true;
            }
            clock::sleep(Duration::from_millis(2));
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
