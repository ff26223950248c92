//! Translates operations into submission entries, and decodes their completions.

use super::arena::Arena;
use super::descriptors::{Descriptors, Target};
use crate::disk::{Access, OpenFile, Operation, Success};
use crate::handle::{Directory, File};
use crate::host::beneath::BENEATH;
use crate::host::direct::WRITE_ZEROES;
use crate::host::file_rules::{self, DIRECTORY_MODE, FILE_MODE};
use crate::host::flush::durable_flags;
use crate::name::Name;
use crate::position::Position;
use crate::slot::Token;
use io_uring::opcode;
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags, OpenHow, TimeoutFlags, Timespec};
use rustix::fd::{AsRawFd, FromRawFd, OwnedFd};
use rustix::fs::{AtFlags, OFlags};
use rustix::io::Errno;
use std::collections::HashMap;
use std::ptr::NonNull;

/// The `user_data` of internal entries. It cannot collide with a token, since no token has generation 0.
pub(super) const DOORBELL: u64 = 1;
pub(super) const CANCEL: u64 = 2;

/// The kernel's size limit for one read or write.
const TRANSFER_MAX: usize = 0x7fff_f000;

/// The timeouts of in-flight sleeps, boxed so that their addresses stay valid until completion.
pub(super) type Sleeps = HashMap<Token, Box<Timespec>>;

/// The disk state needed to build a submission entry.
pub(super) struct EntryContext<'disk> {
    pub descriptors: &'disk Descriptors,
    pub arena: &'disk Arena,
    pub truncates: bool,
    pub direct: bool,
    /// Whether offloaded buffers go to a worker at once.
    pub offloads: bool,
    pub sleeps: &'disk mut Sleeps,
}

/// An operation that is ready to submit or already complete.
pub(super) enum Prepared {
    /// An entry to submit. The memory it points to is static, or owned by the operation or [`Sleeps`] (invariant 1).
    Submit(Entry),
    /// The result of an operation that completed without the ring.
    Complete(Result<Success, Errno>),
}

/// Builds an operation's submission entry, or completes the operation at once.
pub(super) fn prepare(operation: &mut Operation, token: Token, context: EntryContext<'_>) -> Prepared {
    if let Operation::Truncate { file, length } = operation
        && !context.truncates
    {
        return Prepared::Complete(truncate(context.descriptors, file, *length));
    }
    match entry(operation, token, context) {
        Ok(entry) => Prepared::Submit(entry.user_data(token.to_bits())),
        Err(errno) => Prepared::Complete(Err(errno)),
    }
}

fn truncate(descriptors: &Descriptors, file: &File, length: u64) -> Result<Success, Errno> {
    let descriptor = descriptors.descriptor(file.number()).ok_or(Errno::BADF)?;
    rustix::fs::ftruncate(descriptor, length).map(|()| Success::Done)
}

fn submission_flags(buffer: &crate::Buffer, offloads: bool) -> Flags {
    if offloads && buffer.is_offloaded() { Flags::ASYNC } else { Flags::empty() }
}

fn entry(operation: &mut Operation, token: Token, context: EntryContext<'_>) -> Result<Entry, Errno> {
    let at = context.descriptors;
    Ok(match operation {
        Operation::Write { file, buffer, span, position, durable } => {
            let part = transfer(file_rules::source(buffer, span, *position)?.into(), *position, context.arena);
            let flags = if *durable { durable_flags(file).bits() as i32 } else { 0 };
            on_file(at, file, |fd| part.write(fd, flags))?.flags(submission_flags(buffer, context.offloads))
        }
        Operation::Read { file, buffer, span, position } => {
            let part = transfer(file_rules::part(buffer, span, *position)?.into(), *position, context.arena);
            on_file(at, file, |fd| part.read(fd))?.flags(submission_flags(buffer, context.offloads))
        }
        // A barrier is an fdatasync. The capability report says whether the file system makes it cover other files.
        Operation::Sync { file } | Operation::Barrier { file } => {
            let flags = if file.syncs_fully() { FsyncFlags::empty() } else { FsyncFlags::DATASYNC };
            on_file(at, file, |fd| opcode::Fsync::new(fd).flags(flags).build())?
        }
        Operation::Allocate { file, length } => {
            let from = file.allocation_start(*length);
            on_file(at, file, |fd| opcode::Fallocate::new(fd, *length - from).offset(from).build())?
        }
        Operation::WriteZeroes { file, from, length } => on_file(at, file, |fd| {
            opcode::Fallocate::new(fd, *length).offset(from.0).mode(WRITE_ZEROES as i32).build()
        })?,
        Operation::Truncate { file, length } => on_file(at, file, |fd| opcode::Ftruncate::new(fd, *length).build())?,
        Operation::Open { directory, name, how, access } => {
            let how = open_how(*how, *access == Access::Auto && context.direct);
            opcode::OpenAt2::new(in_directory(at, directory)?, pointer(name), how).build()
        }
        Operation::OpenDirectory { directory, name } => {
            opcode::OpenAt2::new(in_directory(at, directory)?, pointer(name), &OPEN_DIRECTORY).build()
        }
        Operation::CreateDirectory { directory, name } => {
            opcode::MkDirAt::new(in_directory(at, directory)?, pointer(name)).mode(DIRECTORY_MODE).build()
        }
        // A full fsync, since fdatasync may skip some of a directory's entries.
        Operation::SyncDirectory { directory } => opcode::Fsync::new(in_directory(at, directory)?).build(),
        Operation::Rename { from, from_name, to, to_name } => {
            let (from, to) = (in_directory(at, from)?, in_directory(at, to)?);
            opcode::RenameAt::new(from, pointer(from_name), to, pointer(to_name)).build()
        }
        Operation::Link { from, from_name, to, to_name } => {
            let (from, to) = (in_directory(at, from)?, in_directory(at, to)?);
            opcode::LinkAt::new(from, pointer(from_name), to, pointer(to_name)).build()
        }
        Operation::Unlink { directory, name } => {
            opcode::UnlinkAt::new(in_directory(at, directory)?, pointer(name)).build()
        }
        Operation::RemoveDirectory { directory, name } => {
            let flags = AtFlags::REMOVEDIR.bits() as i32;
            opcode::UnlinkAt::new(in_directory(at, directory)?, pointer(name)).flags(flags).build()
        }
        Operation::Sleep { duration } => {
            let time = context.sleeps.entry(token).insert_entry(Box::new(Timespec::from(*duration))).into_mut();
            opcode::Timeout::new(&raw const **time).flags(TimeoutFlags::BOOTTIME).build()
        }
    })
}

/// Builds an entry on a file, by its slot in the ring's file table where it has one.
fn on_file(descriptors: &Descriptors, file: &File, build: impl FnOnce(Fd) -> Entry) -> Result<Entry, Errno> {
    match descriptors.target(file.number()) {
        Some(Target::Slot(slot)) => Ok(build(Fd(slot as i32)).flags(Flags::FIXED_FILE)),
        Some(Target::Plain(descriptor)) => Ok(build(Fd(descriptor))),
        None => Err(Errno::BADF),
    }
}

fn in_directory(descriptors: &Descriptors, directory: &Directory) -> Result<Fd, Errno> {
    let descriptor = descriptors.descriptor(directory.number()).ok_or(Errno::BADF)?;
    Ok(Fd(descriptor.as_raw_fd()))
}

/// The name as a C string, which stays valid while the operation lives (invariant 1).
fn pointer(name: &Name) -> *const libc::c_char {
    name.as_c_str().as_ptr()
}

/// The bytes to transfer, and the index of their registered buffer.
struct Part {
    pointer: *mut u8,
    length: u32,
    registered: Option<u16>,
    position: u64,
}

/// Caps the length at what the kernel accepts in one request. The caller handles short transfers.
fn transfer(bytes: NonNull<[u8]>, position: Position, arena: &Arena) -> Part {
    let piece = arena.piece_of(bytes.addr().get());
    let length = bytes.len().min(TRANSFER_MAX).min(piece.map_or(usize::MAX, |(_, left)| left));
    let registered = piece.map(|(index, _)| index);
    Part { pointer: bytes.as_ptr().cast(), length: length as u32, registered, position: position.0 }
}

impl Part {
    fn write(&self, fd: Fd, flags: i32) -> Entry {
        let Part { pointer, length, registered, position } = *self;
        match registered {
            Some(index) => {
                let entry = opcode::WriteFixed::new(fd, pointer, length, index);
                entry.offset(position).rw_flags(flags).build()
            }
            None => opcode::Write::new(fd, pointer, length).offset(position).rw_flags(flags).build(),
        }
    }

    fn read(&self, fd: Fd) -> Entry {
        let Part { pointer, length, registered, position } = *self;
        match registered {
            Some(index) => opcode::ReadFixed::new(fd, pointer, length, index).offset(position).build(),
            None => opcode::Read::new(fd, pointer, length).offset(position).build(),
        }
    }
}

static OPEN_EXISTING: OpenHow = how(file_rules::file(OpenFile::Existing, false), 0);
static OPEN_EXISTING_DIRECT: OpenHow = how(file_rules::file(OpenFile::Existing, true), 0);
static OPEN_TO_READ: OpenHow = how(file_rules::file(OpenFile::ToRead, false), 0);
static OPEN_TO_READ_DIRECT: OpenHow = how(file_rules::file(OpenFile::ToRead, true), 0);
static OPEN_NEW: OpenHow = how(file_rules::file(OpenFile::New, false), FILE_MODE);
static OPEN_NEW_DIRECT: OpenHow = how(file_rules::file(OpenFile::New, true), FILE_MODE);
static OPEN_DIRECTORY: OpenHow = how(file_rules::DIRECTORY, 0);

const fn how(flags: OFlags, mode: u32) -> OpenHow {
    OpenHow::new().flags(flags.bits() as u64).mode(mode as u64).resolve(BENEATH.bits())
}

/// The `OpenHow` values are static, so that their addresses stay valid.
fn open_how(how: OpenFile, direct: bool) -> &'static OpenHow {
    match (how, direct) {
        (OpenFile::Existing, false) => &OPEN_EXISTING,
        (OpenFile::Existing, true) => &OPEN_EXISTING_DIRECT,
        (OpenFile::ToRead, false) => &OPEN_TO_READ,
        (OpenFile::ToRead, true) => &OPEN_TO_READ_DIRECT,
        (OpenFile::New, false) => &OPEN_NEW,
        (OpenFile::New, true) => &OPEN_NEW_DIRECT,
    }
}

/// The result of a successful completion.
#[derive(Debug)]
pub(super) enum Reply {
    Done,
    /// The number of bytes transferred.
    Moved(usize),
    /// An opened file that is not validated yet.
    File(OwnedFd, Access, OpenFile),
    Directory(OwnedFd),
}

/// Decodes the result of `operation`. Call it once per completion, since it takes ownership of an opened descriptor.
pub(super) fn decode(operation: &Operation, result: i32) -> Result<Reply, Errno> {
    let timed_out = -Errno::TIME.raw_os_error();
    if matches!(operation, Operation::Sleep { .. }) && result == timed_out {
        return Ok(Reply::Done);
    }
    if result < 0 {
        return Err(Errno::from_raw_os_error(-result));
    }
    Ok(match operation {
        Operation::Write { .. } | Operation::Read { .. } => Reply::Moved(result as usize),
        Operation::Open { access, how, .. } => Reply::File(opened(result), *access, *how),
        Operation::OpenDirectory { .. } => Reply::Directory(opened(result)),
        _ => Reply::Done,
    })
}

fn opened(result: i32) -> OwnedFd {
    // SAFETY: the kernel created this descriptor for this completion, which is decoded only once (invariant 2).
    unsafe { OwnedFd::from_raw_fd(result) }
}
