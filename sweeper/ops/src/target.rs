//! What `--root` names. It is resolved once for each command, and nothing else is used in its place.

use crate::backups::NodeBackup;
use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::store_handle::check_store;
use std::path::{Path, PathBuf};
use strandline::layout::SNAPSHOT_FILE;
use strandline_sweeper::node::{Discovery, NodeError};

pub(crate) enum Target {
    /// A node with one drive.
    Store(PathBuf),
    /// One drive of several.
    Drive {
        number: usize,
        node: FoundNode,
    },
    /// A node that is named by its settings, or by the path of a drive that is away or retired.
    Node(FoundNode),
    /// A drive whose node cannot be determined, such as a copy. Its own files can be read.
    Detached(OpsError),
    /// A backup or snapshot of one drive.
    Backup(PathBuf),
    NodeBackup(Box<NodeBackup>),
    /// Any other path. A command that needs a store fails on it.
    Other(PathBuf),
}

/// The drives of a node.
pub(crate) struct FoundNode {
    pub drives: Vec<DriveRoot>,
    /// Where its partitions are. A node with one drive has no layout.
    layout: Option<Box<Discovery>>,
}

impl FoundNode {
    fn new(layout: Discovery) -> FoundNode {
        FoundNode { drives: DriveRoot::all(&layout), layout: Some(Box::new(layout)) }
    }
}

#[derive(Clone)]
enum State {
    /// A server answers on its admin socket.
    Running,
    /// Commands use its files.
    Stopped,
    Absent(OpsError),
}

impl State {
    fn at(path: &Path) -> State {
        if Client::find(path).is_some() { State::Running } else { State::Stopped }
    }
}

/// The directory of a drive, or of its backup.
#[derive(Clone)]
pub(crate) struct DriveRoot {
    pub number: usize,
    pub path: PathBuf,
    state: State,
}

impl DriveRoot {
    fn only(path: &Path) -> Vec<DriveRoot> {
        vec![DriveRoot { number: 0, path: path.to_owned(), state: State::at(path) }]
    }

    fn all(node: &Discovery) -> Vec<DriveRoot> {
        let mut drives = Vec::new();
        for (number, path, is_present) in node.drives() {
            let offline = || OpsError::new(Exit::Failed, "drive_offline", format!("drive {number} is offline"));
            let state = if is_present { State::at(path) } else { State::Absent(offline()) };
            drives.push(DriveRoot { number, path: path.to_owned(), state });
        }
        drives
    }

    fn parts(backup: &NodeBackup) -> Vec<DriveRoot> {
        let mut drives = Vec::new();
        for (number, path) in backup.parts() {
            let missing = || OpsError::new(Exit::Found, "no_snapshot", format!("the backup lacks drive {number}"));
            let state = if path.join(SNAPSHOT_FILE).exists() { State::Stopped } else { State::Absent(missing()) };
            drives.push(DriveRoot { number, path, state });
        }
        drives
    }

    pub(crate) fn require(&self) -> Result<&Path, OpsError> {
        match &self.state {
            State::Absent(error) => Err(error.clone()),
            State::Running | State::Stopped => Ok(&self.path),
        }
    }
}

/// The directories of the drives that are there.
pub(crate) fn present(drives: &[DriveRoot]) -> impl Iterator<Item = &Path> {
    drives.iter().filter_map(|drive| drive.require().ok())
}

impl Target {
    pub(crate) fn resolve(globals: &Globals) -> Result<Target, OpsError> {
        if let Some(root) = &globals.root {
            if check_store(root).is_ok() {
                if root.join(strandline::layout::RESTORING_FILE).exists() {
                    let message = format!(
                        "{} is part of an unfinished restore: empty its directories and repeat it",
                        root.display()
                    );
                    return Err(OpsError::new(Exit::Usage, "no_store", message));
                }
                return Ok(Target::of_store(globals, root.clone()));
            }
            if root.join(SNAPSHOT_FILE).exists() {
                return Ok(Target::Backup(root.clone()));
            }
            let damaged = |error: std::io::Error| OpsError::new(Exit::Found, "unreadable", error.to_string());
            if let Some(backup) = NodeBackup::read(root).map_err(damaged)? {
                return Ok(Target::NodeBackup(Box::new(backup)));
            }
        }
        Ok(match configured_node(globals) {
            Some(node) => Target::Node(node),
            None => Target::Other(globals.root()?.to_owned()),
        })
    }

    /// With `--all-drives`, one drive of a node's backup stands for that whole backup.
    pub(crate) fn covering(globals: &Globals) -> Result<Target, OpsError> {
        let target = Target::resolve(globals)?;
        if globals.all_drives
            && let Some(whole) = target.whole_backup()
        {
            return Ok(whole);
        }
        Ok(target)
    }

    fn of_store(globals: &Globals, root: PathBuf) -> Target {
        let node = match discover(globals, &root) {
            Ok(Some(node)) => node,
            Ok(None) => return Target::Store(root),
            Err(error) => return Target::Detached(error.into()),
        };
        let own = node.own_number();
        let node = FoundNode::new(node);
        match own.filter(|own| node.drives.iter().any(|drive| drive.number == *own)) {
            Some(number) => Target::Drive { number, node },
            None => Target::Node(node),
        }
    }

    /// The backup of a node that this target is one drive of.
    fn whole_backup(&self) -> Option<Target> {
        let Target::Backup(part) = self else { return None };
        let part = part.canonicalize().ok()?;
        let backup = NodeBackup::read(part.parent()?).ok()??;
        let is_part = backup.parts().any(|(_, path)| path == part);
        is_part.then(|| Target::NodeBackup(Box::new(backup)))
    }

    /// All drives of the node or backup.
    pub(crate) fn drives(&self) -> Result<Vec<DriveRoot>, OpsError> {
        match self {
            Target::Drive { node, .. } | Target::Node(node) => Ok(node.drives.clone()),
            Target::NodeBackup(backup) => Ok(DriveRoot::parts(backup)),
            Target::Store(root) | Target::Backup(root) | Target::Other(root) => Ok(DriveRoot::only(root)),
            Target::Detached(error) => Err(error.clone()),
        }
    }

    /// The drive of a partition, if the node has a layout that lists it.
    pub(crate) fn drive_of(&self, topic: &strandline::Topic, partition: u32) -> Option<&DriveRoot> {
        let (Target::Drive { node, .. } | Target::Node(node)) = self else { return None };
        let path = *node.layout.as_ref()?.paths_of(topic).get(&partition)?;
        node.drives.iter().find(|drive| drive.path == path)
    }

    /// Fails for a node's backup, whose directory has no files of a store.
    pub(crate) fn refuse_node_backup(&self, globals: &Globals) -> Result<(), OpsError> {
        let Target::NodeBackup(_) = self else { return Ok(()) };
        let message = format!(
            "{} is a backup of a node: pass one of its directories drive-N with --root",
            globals.root()?.display()
        );
        Err(OpsError::new(Exit::Usage, "no_store", message))
    }

    /// Points `--root` at a drive that serves requests about the whole node: one with a server if the node is running,
    /// and otherwise one that can be opened.
    pub(crate) fn for_node(&self, globals: &Globals) -> Globals {
        let (named, node) = match self {
            Target::Drive { number, node, .. } => (Some(*number), node),
            Target::Node(node) => (None, node),
            _ => return globals.clone(),
        };
        let usable = node.drives.iter().filter(|drive| drive.require().is_ok());
        match usable.min_by_key(|drive| (matches!(drive.state, State::Stopped), named != Some(drive.number))) {
            Some(drive) if named != Some(drive.number) => at(globals, &drive.path),
            _ => globals.clone(),
        }
    }
}

/// [`Target::for_node`]. If `--root` has a server, it reads no other drive, since one may hang.
pub(crate) fn for_node(globals: &Globals) -> Result<Globals, OpsError> {
    if globals.root.as_deref().is_some_and(|root| Discovery::is_drive(root) && Client::find(root).is_some()) {
        return Ok(globals.clone());
    }
    Ok(Target::resolve(globals)?.for_node(globals))
}

/// The node that `root` is a drive of. The drives of one that was moved are those that the settings list with `root`.
pub(crate) fn discover(globals: &Globals, root: &Path) -> Result<Option<Discovery>, NodeError> {
    Discovery::of(root).or_else(|error| {
        let listed = globals.settings().map(|settings| settings.drives().to_vec()).unwrap_or_default();
        let is_listed = listed.iter().any(|drive| Discovery::resolve(drive) == Discovery::resolve(root));
        if is_listed { Discovery::among(root, &listed) } else { Err(error) }
    })
}

pub(crate) fn at(globals: &Globals, root: &Path) -> Globals {
    Globals { root: Some(root.to_owned()), ..globals.clone() }
}

/// Fails if the settings list the drives, and opening the node would make a further one of a mistyped `--root`.
pub(crate) fn refuse_unlisted_root(globals: &Globals, drives: &[PathBuf]) -> Result<(), OpsError> {
    let root = globals.root()?;
    let is_listed = drives.iter().any(|drive| Discovery::resolve(drive) == Discovery::resolve(root));
    let is_meant = if drives.iter().any(|drive| check_store(drive).is_ok()) {
        Discovery::is_drive(root) || configured_node(globals).is_some()
    } else {
        // The listed drives are new. They join this store, or a directory that was prepared for one.
        let is_empty =
            |mut entries: std::fs::ReadDir| entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"));
        check_store(root).is_ok() || root.read_dir().is_ok_and(is_empty)
    };
    if drives.is_empty() || is_listed || is_meant {
        return Ok(());
    }
    let message = format!(
        "{} is no drive of this node, and the setting `drives` does not list it: pass one of those drives with --root. To add a \
         drive, list it there too",
        root.display()
    );
    Err(OpsError::new(Exit::Usage, "no_store", message))
}

/// The drives of the node in the settings, unless `--root` is a path that none of them has or had.
fn configured_node(globals: &Globals) -> Option<FoundNode> {
    let settings = globals.settings().ok()?;
    let store = settings.drives().iter().find(|path| check_store(path).is_ok())?;
    let node = discover(globals, store).ok().flatten();
    let recorded = node.iter().flat_map(|node| &node.layout.drives).map(|drive| &drive.path);
    if let Some(named) = globals.root.as_deref().map(Discovery::resolve)
        && !settings.drives().iter().chain(recorded).any(|path| Discovery::resolve(path) == named)
    {
        return None;
    }
    Some(node.map_or_else(|| FoundNode { drives: DriveRoot::only(store), layout: None }, FoundNode::new))
}
