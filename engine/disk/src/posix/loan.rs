//! Lends part of a buffer to a worker thread for the duration of one read or write.

use crate::buffer::Buffer;
use crate::host::file_rules;
use crate::position::Position;
use rustix::io::Errno;
use std::ops::Range;
use std::ptr::NonNull;

/// The bytes of an in-flight operation. Each operation has one loan, which is dropped before its completion is queued.
#[derive(Debug)]
pub(super) struct Loan {
    start: NonNull<u8>,
    length: usize,
    is_writable: bool,
}

// SAFETY: the bytes belong to an operation's buffer, which its slot keeps until `finish` (invariant 1). The loan is
// dropped before the completion is queued, and `finish` runs only after that. Until then nothing else accesses the
// bytes (invariant 3), so they have one user at a time. The mutexes of the call and completion queues order the
// accesses.
unsafe impl Send for Loan {}

impl Loan {
    /// Validates a read and lends its bytes. The caller keeps `buffer` in its slot, untouched, while the loan lives.
    pub(super) fn of(buffer: &mut Buffer, span: &Range<usize>, position: Position) -> Result<Loan, Errno> {
        let bytes = file_rules::part(buffer, span, position)?;
        Ok(Loan { start: NonNull::from(&mut *bytes).cast(), length: bytes.len(), is_writable: true })
    }

    /// As [`Loan::of`], for bytes that are only read. Others may read them meanwhile.
    pub(super) fn of_source(buffer: &Buffer, span: &Range<usize>, position: Position) -> Result<Loan, Errno> {
        let bytes = file_rules::source(buffer, span, position)?;
        Ok(Loan { start: NonNull::from(bytes).cast(), length: bytes.len(), is_writable: false })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: as for `Send`: the bytes are mapped and initialised, and nothing else changes them during the loan.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.length) }
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        assert!(self.is_writable, "the source of a write is not changed");
        // SAFETY: as in `bytes`; and the loan itself is borrowed for writing.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.length) }
    }
}
