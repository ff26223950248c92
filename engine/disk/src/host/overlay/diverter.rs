//! Executes one disk's operations on the overlay, with blocking reads of the original files.

use super::contents::Contents;
use super::tree::{NodeId, Overlay, ROOT, Tree};
use crate::BLOCK;
use crate::disk::{Entry, EntryKind, OpenFile, Operation, Stat, Success};
use crate::handle::{Directory, File, Handles};
use crate::host::beneath::open_beneath;
use crate::host::{RootLock, file_rules};
use crate::name::Name;
use rustix::fs::{AtFlags, Mode};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::CString;
use std::sync::Arc;

/// Its handles are numbered from here, above those of the backends.
const FIRST_NUMBER: u32 = 1 << 31;

struct Opened {
    node: NodeId,
    original: Option<std::fs::File>,
}

pub(crate) struct Diverter {
    overlay: Arc<Overlay>,
    lock: Arc<RootLock>,
    handles: Handles,
    opened: RefCell<HashMap<u32, Opened>>,
    next_number: Cell<u32>,
}

impl Diverter {
    pub(crate) fn new(overlay: Arc<Overlay>, lock: Arc<RootLock>, handles: Handles) -> Diverter {
        Diverter { overlay, lock, handles, opened: RefCell::default(), next_number: Cell::new(FIRST_NUMBER) }
    }

    /// Whether this path below the root is changed on disk.
    pub(crate) fn is_exempt(&self, path: &str) -> bool {
        path.split('/').next() == Some(self.overlay.exempt)
    }

    /// Closes a dropped handle. False if it belongs to the backend.
    pub(crate) fn close(&self, number: u32) -> bool {
        self.opened.borrow_mut().remove(&number).is_some()
    }

    pub(crate) fn list(&self, directory: &Directory) -> Result<Vec<Entry>, Errno> {
        self.overlay.tree().list(self.lock.directory(), self.node_of(directory)?)
    }

    pub(crate) fn stat(&self, directory: &Directory, name: &Name) -> Result<Stat, Errno> {
        let mut tree = self.overlay.tree();
        let node = self.find(&mut tree, directory, name)?;
        tree.stat(self.lock.directory(), node)
    }

    /// Returns `None` for an operation that the backend executes.
    pub(crate) fn execute(&self, operation: &mut Operation) -> Option<Result<Success, Errno>> {
        let is_diverted = !matches!(operation, Operation::Sleep { .. }) && !self.is_exempt(&operation.path());
        is_diverted.then(|| self.apply(&mut self.overlay.tree(), operation))
    }

    fn apply(&self, tree: &mut Tree, operation: &mut Operation) -> Result<Success, Errno> {
        let root = self.lock.directory();
        let path = operation.path();
        match operation {
            Operation::Read { file, buffer, span, position } => {
                let into = file_rules::part(buffer, span, *position)?;
                let read =
                    self.with_contents(tree, file, |contents, original| contents.read(original, position.0, into));
                return read.map(Success::Moved);
            }
            Operation::Write { file, buffer, span, position, .. } => {
                self.write(tree, file, position.0, file_rules::source(buffer, span, *position)?)?;
                return Ok(Success::Moved(span.len()));
            }
            Operation::WriteZeroes { file, from, length } => {
                for done in (0..*length).step_by(BLOCK) {
                    self.write(tree, file, from.0 + done, &[0; BLOCK][..BLOCK.min((*length - done) as usize)])?;
                }
            }
            Operation::Allocate { file, length } => self.resize(tree, file, |old| old.max(*length))?,
            Operation::Truncate { file, length } => self.resize(tree, file, |_| *length)?,
            Operation::Open { directory, name, how, .. } => {
                let node = match how {
                    OpenFile::New => tree.create(root, self.node_of(directory)?, name.as_str(), EntryKind::File)?,
                    OpenFile::Existing | OpenFile::ToRead => self.find(tree, directory, name)?,
                };
                let opened = self.open(tree, node)?;
                let length = tree.stat(root, node)?.bytes;
                let file = File::new(self.register(opened), path, length, false, &self.handles);
                return Ok(Success::File(if *how == OpenFile::ToRead { file.only_to_read() } else { file }));
            }
            Operation::OpenDirectory { directory, name } => {
                let node = self.find(tree, directory, name)?;
                tree.entries(root, node)?;
                let number = self.register(Opened { node, original: None });
                return Ok(Success::Directory(Directory::new(number, path, &self.handles)));
            }
            Operation::CreateDirectory { directory, name } => {
                tree.create(root, self.node_of(directory)?, name.as_str(), EntryKind::Directory)?;
            }
            Operation::Rename { from, from_name, to, to_name } => {
                let node = self.find(tree, from, from_name)?;
                tree.entries(root, self.node_of(to)?)?;
                tree.entries(root, self.node_of(from)?)?.remove(std::ffi::OsStr::new(from_name.as_str()));
                tree.entries(root, self.node_of(to)?)?.insert(to_name.as_str().into(), node);
            }
            Operation::Link { from, from_name, to, to_name } => {
                let node = self.find(tree, from, from_name)?;
                if self.is_exempt(to.path()) {
                    self.export(tree, node, &to.path_of(to_name.as_str()))?;
                } else {
                    tree.link(root, self.node_of(to)?, to_name.as_str(), node)?;
                }
            }
            Operation::Unlink { directory, name } | Operation::RemoveDirectory { directory, name } => {
                tree.remove(root, self.node_of(directory)?, name.as_str())?;
            }
            Operation::Sync { .. }
            | Operation::Barrier { .. }
            | Operation::SyncDirectory { .. }
            | Operation::Sleep { .. } => {}
        }
        Ok(Success::Done)
    }

    fn node_of(&self, directory: &Directory) -> Result<NodeId, Errno> {
        match &**directory.path() {
            "." => Ok(ROOT),
            _ => self.opened.borrow().get(&directory.number()).map(|opened| opened.node).ok_or(Errno::XDEV),
        }
    }

    fn find(&self, tree: &mut Tree, directory: &Directory, name: &Name) -> Result<NodeId, Errno> {
        tree.find(self.lock.directory(), self.node_of(directory)?, name.as_str())
    }

    fn register(&self, opened: Opened) -> u32 {
        let number = self.next_number.replace(self.next_number.get() + 1);
        self.opened.borrow_mut().insert(number, opened);
        number
    }

    fn open(&self, tree: &mut Tree, node: NodeId) -> Result<Opened, Errno> {
        let file = &mut tree.nodes[node];
        if file.kind != EntryKind::File {
            return Err(Errno::PERM);
        }
        let mut length = 0;
        let mut original = None;
        if let Some(origin) = &file.origin {
            let opened = open_beneath(self.lock.directory(), origin, file_rules::file_to_read(false), Mode::empty())?;
            length = file_rules::check_file(&opened, OpenFile::ToRead)?.st_size as u64;
            original = Some(opened.into());
        }
        file.contents.get_or_insert_with(|| Contents::new(length));
        Ok(Opened { node, original })
    }

    fn with_contents<R>(
        &self,
        tree: &mut Tree,
        file: &File,
        action: impl FnOnce(&mut Contents, Option<&std::fs::File>) -> std::io::Result<R>,
    ) -> Result<R, Errno> {
        let opened = self.opened.borrow();
        let Opened { node, original } = opened.get(&file.number()).ok_or(Errno::BADF)?;
        action(tree.nodes[*node].contents.as_mut().ok_or(Errno::BADF)?, original.as_ref()).map_err(errno_of)
    }

    fn write(&self, tree: &mut Tree, file: &File, position: u64, bytes: &[u8]) -> Result<(), Errno> {
        if self.overlay.has_overflowed() {
            return Err(Errno::ROFS);
        }
        self.overlay
            .count(self.with_contents(tree, file, |contents, original| contents.write(original, position, bytes))?);
        Ok(())
    }

    fn resize(&self, tree: &mut Tree, file: &File, length: impl FnOnce(u64) -> u64) -> Result<(), Errno> {
        self.with_contents(tree, file, |contents, _| {
            contents.set_length(length(contents.length()));
            Ok(())
        })
    }

    /// Gives a file a name in the exempt directory: a hard link if the file is unchanged, and otherwise a copy.
    fn export(&self, tree: &mut Tree, node: NodeId, path: &str) -> Result<(), Errno> {
        let root = self.lock.directory();
        let path = CString::new(path).map_err(|_| Errno::INVAL)?;
        let Opened { original, .. } = self.open(tree, node)?;
        let file = &tree.nodes[node];
        let contents = file.contents.as_ref().ok_or(Errno::BADF)?;
        if let Some(origin) = file.origin.as_ref().filter(|_| !contents.is_changed()) {
            return rustix::fs::linkat(root, origin, root, &path, AtFlags::empty());
        }
        let mode = Mode::from_raw_mode(file_rules::FILE_MODE);
        let copy = std::fs::File::from(open_beneath(root, &path, file_rules::file(OpenFile::New, false), mode)?);
        // Durable before the snapshot's marker, as the contents of a linked file are.
        contents.copy_to(original.as_ref(), &copy).and_then(|()| copy.sync_data()).map_err(errno_of)
    }
}

fn errno_of(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
