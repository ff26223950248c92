//! Maps handle numbers to descriptors and to slots of the ring's registered file table.
//!
//! Numbers below the table's size are slots, and slot 0 holds the lock. Directories, and files that do not fit, get
//! higher numbers and use plain descriptors.

use super::ring::Ring;
use crate::host::numbers::HandleTable;
use rustix::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// How a submission entry refers to its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A slot of the ring's file table.
    Slot(u32),
    /// A descriptor of the process.
    Plain(i32),
}

/// The open descriptors of one disk.
#[derive(Debug)]
pub(super) struct Descriptors {
    slots: HandleTable<Arc<OwnedFd>>,
    plain: HandleTable<Arc<OwnedFd>>,
}

impl Descriptors {
    /// A table beside a ring's file table of `slots` slots (0 for none).
    pub(super) fn new(slots: u32) -> Descriptors {
        Descriptors { slots: HandleTable::new(1, slots), plain: HandleTable::new(slots.max(1), u32::MAX) }
    }

    /// Adds an open file, registering it if a slot is free. Returns its handle number.
    pub(super) fn insert_file(&mut self, descriptor: OwnedFd, ring: &Ring) -> u32 {
        let Some(number) = self.slots.free() else { return self.insert_plain(descriptor) };
        if ring.update_file(number, Some(descriptor.as_fd())).is_err() {
            return self.insert_plain(descriptor);
        }
        self.slots.put(number, Arc::new(descriptor));
        number
    }

    /// Adds a descriptor without registering it. Returns its handle number.
    pub(super) fn insert_plain(&mut self, descriptor: OwnedFd) -> u32 {
        self.plain.insert(Arc::new(descriptor))
    }

    /// The slot or descriptor of `number`, for operations that accept registered files.
    pub(super) fn target(&self, number: u32) -> Option<Target> {
        if self.slots.get(number).is_some() {
            return Some(Target::Slot(number));
        }
        self.plain.get(number).map(|descriptor| Target::Plain(descriptor.as_raw_fd()))
    }

    /// The descriptor of `number`, for calls that do not accept registered files.
    pub(super) fn descriptor(&self, number: u32) -> Option<BorrowedFd<'_>> {
        self.shared(number).map(AsFd::as_fd)
    }

    /// The same descriptor, for other threads.
    pub(super) fn shared(&self, number: u32) -> Option<&Arc<OwnedFd>> {
        self.slots.get(number).or_else(|| self.plain.get(number))
    }

    /// Closes `number`. Its last handle is gone, so no operation in flight uses it: each would hold a handle.
    pub(super) fn close(&mut self, number: u32, ring: &Ring) {
        if let Some(descriptor) = self.slots.take(number) {
            // On failure the file stays open until the slot is reused. The number is free either way.
            let _ = ring.update_file(number, None);
            drop(descriptor);
        } else {
            drop(self.plain.take(number));
        }
    }
}
