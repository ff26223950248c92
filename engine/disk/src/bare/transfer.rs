//! The requests and completions common to both baseline backends.

use crate::error::OperationKind;
use crate::host::flush::DURABLE_WRITE;
use rustix::io::ReadWriteFlags;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Read,
    Write { durable: bool },
}

impl Kind {
    pub(super) fn kind(self) -> OperationKind {
        match self {
            Kind::Read => OperationKind::Read,
            Kind::Write { durable } => OperationKind::of_write(durable),
        }
    }

    pub(super) fn flags(self) -> ReadWriteFlags {
        match self {
            Kind::Write { durable: true } => *DURABLE_WRITE,
            _ => ReadWriteFlags::empty(),
        }
    }
}

/// One read or write of a slot's part of the buffer.
pub(super) struct Transfer {
    pub kind: Kind,
    pub slot: usize,
    /// An index into the baseline's files.
    pub file: u32,
    pub position: u64,
    pub memory: *mut u8,
    pub length: usize,
}

// SAFETY: invariant 2 of the parent module: the transfer's owner is the only user of its memory.
unsafe impl Send for Transfer {}

pub(super) struct Completion {
    pub slot: usize,
    /// The bytes transferred, or a negated errno.
    pub result: i32,
}
