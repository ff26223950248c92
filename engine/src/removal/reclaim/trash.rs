//! Keeps orphan directories intact in `trash/UID` until their quarantine period (the *hold*) ends. Until then they can
//! be restored.
//!
//! The edit that releases a directory is durable before the move. After a crash between the two, the next open inspects
//! the directory again and moves it. After a crash between a restore and its edit, it returns the directory to the
//! trash. Neither loses data.

use super::evidence::{self, Contents, Evidence};
use super::release::{Inspection, Removable};
use crate::format::manifest::ReleaseReason;
use crate::id::Uid;
use crate::layout;
use crate::manifest::state::{ListedFiles, ReleasedRecord, State};
use crate::outlined::boxed;
use futures_channel::oneshot;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_disk::files;
use strandline_disk::{Access, Directory, Disk, DiskError, Name, transfer};

/// Files with fewer allocated bytes are unlinked without being shrunk, whatever the removal step size.
const LARGE_BYTES: u64 = 1 << 20;

/// Whether a record describes a quarantined orphan directory. The output of an abandoned rewrite is an orphan too, but
/// it has no hold and stays where it was created.
#[must_use]
pub(crate) fn is_held(record: &ReleasedRecord) -> bool {
    record.reason == ReleaseReason::Orphan && record.hold_until_ms > 0
}

/// Opens the trash directory, creating it if it is missing.
pub(crate) async fn open<D: Disk>(disk: &D) -> Result<Directory, DiskError> {
    let name = Name::new(layout::TRASH_DIRECTORY).expect("a plain name");
    transfer::open_or_create_directory(disk, &disk.root(), &name).await
}

/// The outcome of deleting a directory whose hold has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removed {
    /// It was durably removed.
    Gone,
    /// It was left alone, for this reason.
    Kept(String),
}

/// What the trash held when the store was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrashContents {
    /// The quarantined directories.
    pub held: BTreeSet<Uid>,
    /// Released directories that are missing or have changed. The manifest may drop them.
    pub gone: Vec<Uid>,
    /// The paths of unrecognized entries.
    pub foreign: Vec<String>,
    /// A message for each orphan that was left in place.
    pub warnings: Vec<String>,
}

/// Lists the trash, and completes moves that a crash interrupted. With a `degraded` manifest, nothing is moved.
pub(crate) async fn find<D: Disk>(disk: &D, state: &State, degraded: bool) -> Result<TrashContents, DiskError> {
    let trash = open(disk).await?;
    // Make any rename that a crash interrupted durable, since the decisions below depend on where each directory is.
    sync_both(disk, &trash).await?;
    let mut found = TrashContents::default();
    let mut present = BTreeSet::new();
    for entry in disk.list(&trash)? {
        let text = entry.name.to_string_lossy().into_owned();
        match layout::uid_of_directory(&text).filter(|uid| state.released.contains_key(uid)) {
            Some(uid) => drop(present.insert(uid)),
            None => found.foreign.push(format!("{}/{text}", layout::TRASH_DIRECTORY)),
        }
    }
    let listed = ListedFiles::of(state);
    for (uid, record) in state.released.iter().filter(|(_, record)| is_held(record)) {
        if present.contains(uid) {
            found.held.insert(*uid);
            continue;
        }
        if degraded {
            found.warnings.push(format!("orphan {} is left in place while the manifest is damaged", record.segment));
            continue;
        }
        let name = layout::directory_name(&record.segment);
        match recheck(disk, state, &listed, (*uid, &name)).await? {
            Recheck::Unchanged => {
                move_in(disk, &trash, (&name, *uid)).await?;
                found.held.insert(*uid);
            }
            Recheck::Gone => found.gone.push(*uid),
            Recheck::Changed(why) => {
                found.warnings.push(format!("orphan {name} was kept: it has changed ({why})"));
                found.gone.push(*uid);
            }
            Recheck::Unread => found.warnings.push(format!("orphan {name} was kept: it cannot be read")),
        }
    }
    Ok(found)
}

enum Recheck {
    Unchanged,
    Gone,
    Unread,
    Changed(&'static str),
}

/// Checks that a directory is still the one that was released. It may have changed while the store was closed.
async fn recheck<D: Disk>(
    disk: &D,
    state: &State,
    listed: &ListedFiles,
    (uid, name): (Uid, &Name),
) -> Result<Recheck, DiskError> {
    let directory = match transfer::open_directory(disk, &disk.root(), name).await {
        Ok(directory) => directory,
        Err(error) if error.is_absent() => return Ok(Recheck::Gone),
        Err(error) if error.is_foreign() => {
            return Ok(Recheck::Changed("not a store directory"));
        }
        Err(error) => return Err(error),
    };
    if layout::candidate_ids(name.as_str()).iter().any(|id| state.lists(id)) {
        return Ok(Recheck::Changed("a segment that the manifest lists"));
    }
    let Contents { evidence, uids, .. } = evidence::read(disk, &directory, Access::Auto).await?;
    Ok(match evidence {
        Evidence::Unread => Recheck::Unread,
        _ if uids.iter().any(|uid| listed.contains(uid)) => Recheck::Changed("a file that is in use"),
        Evidence::NoHeader => Recheck::Changed("data without a valid header"),
        Evidence::Empty | Evidence::AllZero => Recheck::Unchanged,
        _ if uids.contains(&uid) => Recheck::Unchanged,
        _ => Recheck::Changed("another file"),
    })
}

/// Durably moves a directory into the trash. Returns false if it is missing.
///
/// # Errors
/// Any I/O error; ENOTEMPTY or EEXIST if the target exists. The next open finds the directory in either location.
pub(crate) async fn move_in<D: Disk>(
    disk: &D,
    trash: &Directory,
    (name, uid): (&Name, Uid),
) -> Result<bool, DiskError> {
    let target = layout::uid_directory_name(uid);
    let moved = match transfer::rename_to(disk, (&disk.root(), name), (trash, &target)).await {
        Ok(()) => true,
        Err(error) if error.is_absent() => false,
        Err(error) => return Err(error),
    };
    sync_both(disk, trash).await?;
    Ok(moved)
}

/// Like [`move_in`] for several directories, with one sync of the root and one of the trash. Each rename, and the
/// syncs, wait for `admit` and keep its permit while they run.
///
/// Returns each directory's new ctime in input order: 0 if its old ctime differed from the given one, and `None` if it
/// is missing.
pub(crate) async fn move_all_in<D: Disk, P>(
    disk: &D,
    directories: &[(Name, Uid, u64)],
    admit: &impl AsyncFn() -> P,
) -> Vec<Result<Option<u64>, DiskError>> {
    if directories.is_empty() {
        return Vec::new();
    }
    let to_all = |error: DiskError| vec![Err(error); directories.len()];
    let trash = match open(disk).await {
        Ok(trash) => trash,
        Err(error) => return to_all(error),
    };
    let (root, into) = (&disk.root(), &trash);
    let moves = directories.iter().map(|(name, uid, seen_ms)| async move {
        let target = layout::uid_directory_name(*uid);
        let _permit = admit().await;
        let is_same = disk.stat(root, name).is_ok_and(|stat| stat.ctime_ms == *seen_ms);
        match transfer::rename_to(disk, (root, name), (into, &target)).await {
            // It may have changed, so it is inspected again before it is deleted.
            Ok(()) if !is_same => Ok(Some(0)),
            Ok(()) => Ok(Some(disk.stat(into, &target).map_or(0, |stat| stat.ctime_ms))),
            Err(error) if error.is_absent() => Ok(None),
            Err(error) => Err(error),
        }
    });
    let moved = join_all(moves.map(boxed)).await;
    let _permit = admit().await;
    match sync_both(disk, &trash).await {
        Ok(()) => moved,
        Err(error) => to_all(error),
    }
}

/// Durably moves a directory out of the trash. Returns false if it is not there.
///
/// # Errors
/// Any I/O error; ENOTEMPTY, EEXIST or ENOTDIR if its name is taken.
pub(crate) async fn move_out<D: Disk>(disk: &D, uid: Uid, name: &Name) -> Result<bool, DiskError> {
    let trash = open(disk).await?;
    match transfer::rename_to(disk, (&trash, &layout::uid_directory_name(uid)), (&disk.root(), name)).await {
        Ok(()) => {}
        Err(error) if error.is_absent() => return Ok(false),
        Err(error) => return Err(error),
    }
    sync_both(disk, &trash).await?;
    Ok(true)
}

/// Whether a directory is in the trash.
pub(crate) async fn holds<D: Disk>(disk: &D, uid: Uid) -> Result<bool, DiskError> {
    match disk.stat(&open(disk).await?, &layout::uid_directory_name(uid)) {
        Ok(_) => Ok(true),
        Err(error) if error.is_absent() => Ok(false),
        Err(error) => Err(error),
    }
}

/// A directory in the trash that is to be deleted permanently.
#[derive(Debug)]
pub struct Orphan {
    listed: Arc<ListedFiles>,
    cached: Option<CachedInspection>,
    sender: oneshot::Sender<Removed>,
}

/// The result of inspecting a directory just before it was moved to the trash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedInspection {
    pub contents: Contents,
    /// Its ctime after the move, in Unix milliseconds.
    pub ctime_ms: u64,
}

impl Orphan {
    /// `listed` has the uids in the manifest. The receiver gets the outcome, or is cancelled if removal stops.
    pub fn new(listed: Arc<ListedFiles>, cached: Option<CachedInspection>) -> (Orphan, oneshot::Receiver<Removed>) {
        let (sender, receiver) = oneshot::channel();
        (Orphan { listed, cached, sender }, receiver)
    }

    pub(crate) fn end(self, removed: Removed) {
        // The receiver may have been dropped.
        let _ = self.sender.send(removed);
    }

    /// The cached contents, if the directory's ctime has not changed since the move.
    fn known<D: Disk>(&self, disk: &D, trash: &Directory, name: &Name) -> Option<Contents> {
        let cached = self.cached.as_ref().filter(|cached| cached.ctime_ms > 0)?;
        let is_same = disk.stat(trash, name).is_ok_and(|stat| stat.ctime_ms == cached.ctime_ms);
        is_same.then(|| cached.contents.clone())
    }
}

/// Checks whether a directory in the trash may be deleted. It must hold only segment files, and none that is in use.
pub(crate) async fn examine<D: Disk>(
    disk: &D,
    trash: Option<&Directory>,
    uid: Uid,
    orphan: &Orphan,
) -> Result<Inspection, DiskError> {
    let trash = match trash {
        Some(trash) => trash.clone(),
        None => open(disk).await?,
    };
    let name = layout::uid_directory_name(uid);
    let directory = match transfer::open_directory(disk, &trash, &name).await {
        // It may have been removed just before a crash, without a sync.
        Err(error) if error.is_absent() => return Ok(Inspection::Gone),
        opened => opened?,
    };
    let Contents { evidence, uids, data, torn, foreign } = match orphan.known(disk, &trash, &name) {
        Some(known) => known,
        None => evidence::read(disk, &directory, Access::Auto).await?,
    };
    if let Some(foreign) = foreign {
        return Ok(Inspection::Kept(format!("it contains unexpected entry {foreign:?}")));
    }
    if uids.iter().any(|uid| orphan.listed.contains(uid)) {
        return Ok(Inspection::Kept("it contains a file that is in use".to_owned()));
    }
    if !data.is_empty() && matches!(evidence, Evidence::NoHeader | Evidence::Unread) {
        return Ok(Inspection::Kept(format!("it contains a file of unknown ownership ({evidence:?})")));
    }
    let (mut large, mut bytes) = (Vec::new(), 0);
    // Torn tails are unlinked first, since they cannot be identified without the data file.
    let files: Vec<Name> = torn.into_iter().chain(data).collect();
    for file in &files {
        let allocated = match disk.stat(&directory, file) {
            Err(error) if error.is_absent() => continue,
            stat => stat?.allocated_bytes,
        };
        bytes += allocated;
        if allocated > LARGE_BYTES {
            large.extend(files::open_unshared(disk, &directory, file).await?);
        }
    }
    Ok(Inspection::Removable(Removable::orphan((trash, directory, name), files, (large, bytes))))
}

/// A rename is durable only once both directories are synced.
async fn sync_both<D: Disk>(disk: &D, trash: &Directory) -> Result<(), DiskError> {
    transfer::sync_directory(disk, trash).await?;
    transfer::sync_directory(disk, &disk.root()).await
}
