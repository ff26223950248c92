//! Reference-counted handles to open files and directories.
//!
//! In-flight operations hold a clone, so a descriptor is never closed before its last completion is reaped.

use crate::placement::Placement;
use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// Counts a disk's open handles, one per file descriptor, and queues dropped ones for closing.
///
/// The disk closes them on its next turn, before opening anything else.
#[derive(Clone, Debug, Default)]
pub struct Handles(Rc<HandleCounts>);

#[derive(Debug, Default)]
struct HandleCounts {
    released: RefCell<Vec<u32>>,
    open: Cell<usize>,
    ignores_moves: Cell<bool>,
    shortages: Cell<u64>,
}

impl Handles {
    /// Takes the number of a dropped handle to close.
    #[must_use]
    pub fn take(&self) -> Option<u32> {
        self.0.released.borrow_mut().pop()
    }

    /// How many files and directories are open, the root included.
    #[must_use]
    pub fn open(&self) -> usize {
        self.0.open.get()
    }

    /// The number of opens that failed for lack of a descriptor.
    #[must_use]
    pub fn shortages(&self) -> u64 {
        self.0.shortages.get()
    }

    /// Injects a defect for negative controls: writes no longer notice that their blocks have moved.
    pub fn ignore_moves(&self) {
        self.0.ignores_moves.set(true);
    }

    /// Counts an open that failed for lack of a descriptor.
    pub fn note_shortage(&self) {
        self.0.shortages.set(self.0.shortages.get() + 1);
    }
}

#[derive(Debug)]
struct OpenHandle {
    number: u32,
    path: Arc<str>,
    handles: Handles,
    placement: Placement,
    attachment: OnceCell<Rc<dyn Any>>,
}

impl OpenHandle {
    fn new(number: u32, path: Arc<str>, handles: &Handles) -> Rc<OpenHandle> {
        handles.0.open.set(handles.0.open.get() + 1);
        let handles = handles.clone();
        Rc::new(OpenHandle { number, path, handles, placement: Placement::default(), attachment: OnceCell::new() })
    }
}

impl Drop for OpenHandle {
    fn drop(&mut self) {
        let Handles(counts) = &self.handles;
        counts.open.set(counts.open.get() - 1);
        counts.released.borrow_mut().push(self.number);
    }
}

/// An open regular file.
#[derive(Clone)]
pub struct File {
    inner: Rc<OpenHandle>,
    length: u64,
    direct: bool,
    read_only: bool,
    syncs_fully: bool,
    allocated: u64,
}

impl File {
    /// Creates a handle. The backend assigns `number` and gets it back through `handles` after the last drop.
    #[must_use]
    pub fn new(number: u32, path: Arc<str>, length: u64, direct: bool, handles: &Handles) -> File {
        File {
            inner: OpenHandle::new(number, path, handles),
            length,
            direct,
            read_only: false,
            syncs_fully: false,
            allocated: 0,
        }
    }

    /// Marks the handle read-only.
    #[must_use]
    pub fn only_to_read(self) -> File {
        File { read_only: true, ..self }
    }

    /// A handle through which [`Operation::Allocate`](crate::Operation::Allocate) skips the first `bytes`, which are
    /// allocated already. XFS needs free space for the whole range of a request.
    #[must_use]
    pub fn allocated_up_to(&self, bytes: u64) -> File {
        File { allocated: bytes, ..self.clone() }
    }

    /// Where an allocation up to `length` starts. The range is never empty.
    pub(crate) fn allocation_start(&self, length: u64) -> u64 {
        self.allocated.min(length.saturating_sub(1))
    }

    /// The handle number assigned by the backend.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.inner.number
    }

    /// Its path, relative to the root.
    #[must_use]
    pub fn path(&self) -> &Arc<str> {
        &self.inner.path
    }

    /// Its length in bytes when it was opened.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The number of clones, including those held by in-flight operations.
    #[must_use]
    pub fn holders(&self) -> usize {
        Rc::strong_count(&self.inner)
    }

    /// Whether the file was opened read-only, by request or because its file system was read-only.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.read_only
    }

    /// Whether a [barrier](crate::Operation::Barrier) on another file is likely to cover the next writes through this
    /// handle. See [`files::use_barriers`](crate::files::use_barriers).
    #[must_use]
    pub fn uses_barriers(&self) -> bool {
        self.placement().uses_barriers.get()
    }

    /// Whether a barrier on another file makes the completed writes through this handle durable.
    #[must_use]
    pub fn is_covered_by_barriers(&self) -> bool {
        self.uses_barriers() && self.placement().is_durable()
    }

    /// The caller's own state, which all clones share and which is dropped with the last of them.
    ///
    /// # Panics
    /// If the file has an attachment of another type.
    #[must_use]
    pub fn attachment<T: Default + 'static>(&self) -> Rc<T> {
        let attachment = self.inner.attachment.get_or_init(|| Rc::new(T::default()));
        attachment.clone().downcast().expect("a file has one type of attachment")
    }

    pub(crate) fn placement(&self) -> &Placement {
        &self.inner.placement
    }

    pub(crate) fn ignores_moves(&self) -> bool {
        self.inner.handles.0.ignores_moves.get()
    }

    /// A handle whose syncs and durable writes commit all of the file's metadata, as `fsync` does, or only what
    /// `fdatasync` does.
    pub(crate) fn syncing_fully(&self, syncs_fully: bool) -> File {
        File { syncs_fully, ..self.clone() }
    }

    pub(crate) fn syncs_fully(&self) -> bool {
        self.syncs_fully
    }

    /// True when it was opened for direct I/O.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.direct
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({} #{})", self.path(), self.number())
    }
}

/// An open directory.
#[derive(Clone)]
pub struct Directory {
    inner: Rc<OpenHandle>,
}

impl Directory {
    /// Creates a handle. The backend assigns `number` and gets it back through `handles` after the last drop.
    #[must_use]
    pub fn new(number: u32, path: Arc<str>, handles: &Handles) -> Directory {
        Directory { inner: OpenHandle::new(number, path, handles) }
    }

    /// The handle number assigned by the backend.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.inner.number
    }

    /// Its path, relative to the root (`.` for the root itself).
    #[must_use]
    pub fn path(&self) -> &Arc<str> {
        &self.inner.path
    }

    /// The path of an entry in this directory, for messages.
    #[must_use]
    pub fn path_of(&self, name: &str) -> Arc<str> {
        if &**self.path() == "." { name.into() } else { format!("{}/{name}", self.path()).into() }
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Directory({} #{})", self.path(), self.number())
    }
}
