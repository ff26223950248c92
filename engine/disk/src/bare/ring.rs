//! The baseline on io_uring, with a registered buffer and files where the limits allow them.

use super::transfer::{Completion, Kind, Transfer};
use crate::host::locked_memory;
use io_uring::{IoUring, opcode, squeue, types};
use rustix::fd::{AsRawFd, OwnedFd, RawFd};
use rustix::io::Errno;

pub(super) struct Ring {
    io: IoUring,
    files: Vec<RawFd>,
    has_registered_files: bool,
    has_registered_buffer: bool,
}

impl Ring {
    /// Sets up the best ring that this kernel has.
    ///
    /// # Safety
    /// `files` and `buffer` must outlive the ring.
    pub(super) unsafe fn new(depth: usize, files: &[OwnedFd], buffer: &mut [u8]) -> std::io::Result<Ring> {
        let entries = depth.next_power_of_two() as u32;
        let io = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(entries);
        let io = io.or_else(|_| IoUring::builder().setup_coop_taskrun().build(entries));
        let io = io.or_else(|_| IoUring::new(entries))?;
        // A policy may allow the setup and deny this.
        io.submit()?;
        let whole = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        // SAFETY: the caller keeps the memory mapped while the ring lives.
        let has_registered_buffer = unsafe { locked_memory::register_buffers(&io, &[whole]) }.is_ok();
        let files = Vec::from_iter(files.iter().map(AsRawFd::as_raw_fd));
        let has_registered_files = io.submitter().register_files(&files).is_ok();
        Ok(Ring { io, files, has_registered_files, has_registered_buffer })
    }

    pub(super) fn has_registered_buffer(&self) -> bool {
        self.has_registered_buffer
    }

    /// # Safety
    /// The transfer's memory must lie in the ring's buffer, and stay unused until its completion is taken.
    pub(super) unsafe fn start(&mut self, transfer: &Transfer) {
        let entry = self.entry(transfer).user_data(transfer.slot as u64);
        // SAFETY: guaranteed by the caller.
        unsafe { self.io.submission().push(&entry) }.expect("the ring holds an entry per slot");
    }

    fn entry(&self, &Transfer { kind, file, position, memory, length, .. }: &Transfer) -> squeue::Entry {
        let (descriptor, file_flags) = match self.has_registered_files {
            true => (types::Fd(file as RawFd), squeue::Flags::FIXED_FILE),
            false => (types::Fd(self.files[file as usize]), squeue::Flags::empty()),
        };
        let length = length as u32;
        let flags = kind.flags().bits() as i32;
        let entry = match (kind, self.has_registered_buffer) {
            (Kind::Read, true) => opcode::ReadFixed::new(descriptor, memory, length, 0).offset(position).build(),
            (Kind::Read, false) => opcode::Read::new(descriptor, memory, length).offset(position).build(),
            (_, true) => {
                opcode::WriteFixed::new(descriptor, memory, length, 0).offset(position).rw_flags(flags).build()
            }
            (_, false) => opcode::Write::new(descriptor, memory, length).offset(position).rw_flags(flags).build(),
        };
        entry.flags(file_flags)
    }

    /// Submits what was started, and waits for `count` completions or a signal.
    pub(super) fn wait(&mut self, count: usize) -> Result<(), Errno> {
        match self.io.submit_and_wait(count).map_err(|error| errno_of(&error)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    pub(super) fn completed(&mut self) -> Option<Completion> {
        let entry = self.io.completion().next()?;
        Some(Completion { slot: entry.user_data() as usize, result: entry.result() })
    }
}

pub(super) fn errno_of(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}
