//! Enforces `RLIMIT_FSIZE` without changing limits or signal handlers.
//!
//! Exceeding the limit raises SIGXFSZ, which kills the process unless the application ignores it. Such operations
//! therefore fail here with `EFBIG`, before they reach the kernel.

use super::setup_error::SetupError;
use crate::disk::Operation;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use std::cell::Cell;

/// Checks that `RLIMIT_FSIZE` allows files of `needed_bytes`. `what` names the setting responsible, for the error.
///
/// # Errors
/// [`SetupError::FileSizeLimit`].
pub fn check_file_size(what: &'static str, needed_bytes: u64) -> Result<(), SetupError> {
    let limit_bytes = limit();
    if needed_bytes <= limit_bytes {
        return Ok(());
    }
    Err(SetupError::FileSizeLimit { what, needed_bytes, limit_bytes })
}

/// The soft `RLIMIT_FSIZE` in bytes, or `None` if unlimited.
#[must_use]
pub fn file_size_limit() -> Option<u64> {
    getrlimit(Resource::Fsize).current
}

fn limit() -> u64 {
    file_size_limit().unwrap_or(u64::MAX)
}

/// The cached limit.
#[derive(Debug)]
pub(crate) struct FileSize(Cell<u64>);

impl FileSize {
    pub(crate) fn read() -> FileSize {
        FileSize(Cell::new(limit()))
    }

    /// Returns `EFBIG` if the operation would exceed the limit. Rereads the limit for preallocations, and before it
    /// rejects a write, since the limit may have been raised. A write below the cached limit costs no system call, so
    /// only the kernel notices if the limit was lowered.
    pub(crate) fn refusal(&self, operation: &Operation) -> Option<Errno> {
        let (end, preallocates) = match operation {
            Operation::Write { span, position, .. } => (position.0.saturating_add(span.len() as u64), false),
            Operation::Allocate { length, .. } => (*length, true),
            Operation::WriteZeroes { from, length, .. } => (from.0.saturating_add(*length), true),
            _ => return None,
        };
        if preallocates || end > self.0.get() {
            self.0.set(limit());
        }
        (end > self.0.get()).then_some(Errno::FBIG)
    }

    /// Rereads the limit. A write that ends within a block may have been cut short by a lowered limit.
    pub(crate) fn refresh(&self) {
        self.0.set(limit());
    }

    /// Maps `EINVAL` to `EFBIG` where a lowered limit is the cause: an unaligned limit makes direct writes unaligned.
    pub(crate) fn translate_errno(&self, operation: &Operation, errno: Errno) -> Errno {
        if errno != Errno::INVAL {
            return errno;
        }
        self.refresh();
        self.refusal(operation).unwrap_or(errno)
    }
}
