//! Creates a disabled ring with the best supported flags, registers its resources and restricts it. The capability
//! report records the result and the reason for each fallback.

use super::ring::errno;
use crate::capabilities;
use crate::host::{SetupError, limits, locked_memory, probe};
use io_uring::register::Restriction;
use io_uring::{IoUring, Probe, opcode, squeue};
use rustix::fd::{AsRawFd, BorrowedFd};
use rustix::io::Errno;

/// The required opcodes. Linux 5.15 has all of them.
const OPCODES_NEEDED: [(u8, &str); 14] = [
    (opcode::WriteFixed::CODE, "WRITE_FIXED"),
    (opcode::ReadFixed::CODE, "READ_FIXED"),
    (opcode::Write::CODE, "WRITE"),
    (opcode::Read::CODE, "READ"),
    (opcode::Fsync::CODE, "FSYNC"),
    (opcode::Fallocate::CODE, "FALLOCATE"),
    (opcode::OpenAt2::CODE, "OPENAT2"),
    (opcode::MkDirAt::CODE, "MKDIRAT"),
    (opcode::RenameAt::CODE, "RENAMEAT"),
    (opcode::LinkAt::CODE, "LINKAT"),
    (opcode::UnlinkAt::CODE, "UNLINKAT"),
    (opcode::Timeout::CODE, "TIMEOUT"),
    (opcode::PollAdd::CODE, "POLL_ADD"),
    (opcode::AsyncCancel::CODE, "ASYNC_CANCEL"),
];

/// The register opcodes used after the ring is enabled (linux/io_uring.h; the crate does not export them).
const UNREGISTER_BUFFERS: u8 = 1;
const UNREGISTER_FILES: u8 = 3;
const REGISTER_EVENTFD: u8 = 4;
const REGISTER_FILES_UPDATE: u8 = 6;
const REGISTER_IOWQ_MAX_WORKERS: u8 = 19;

/// The sets of setup flags, best first: for Linux 6.1, for 5.19, and for any kernel.
const FLAG_SETS: [&[&str]; 3] = [
    &["SINGLE_ISSUER", "DEFER_TASKRUN", "TASKRUN_FLAG", "SUBMIT_ALL"],
    &["COOP_TASKRUN", "TASKRUN_FLAG", "SUBMIT_ALL"],
    &[],
];

/// Creates a disabled ring with the best set of flags that the kernel supports, starting at index `first`.
pub(super) fn build(first: usize, entries: u32, report: &mut capabilities::Ring) -> Result<IoUring, SetupError> {
    for (index, flags) in FLAG_SETS.into_iter().enumerate().skip(first) {
        let mut builder = IoUring::builder();
        builder.dontfork().setup_clamp().setup_r_disabled().setup_cqsize(entries.saturating_mul(4).max(2));
        match index {
            0 => builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().setup_submit_all(),
            1 => builder.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all(),
            _ => &mut builder,
        };
        let built = locked_memory::create_ring(ring_bytes(entries), || builder.build(entries.max(1)));
        match built.map_err(|error| errno(&error)) {
            Ok(io) if io.params().is_feature_nodrop() && io.params().is_feature_ext_arg() => {
                report.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
                report.flags.push("R_DISABLED".into());
                report.entries = io.params().sq_entries();
                return Ok(io);
            }
            Ok(_) => return Err(too_old("the io_uring features NODROP and EXT_ARG")),
            Err(Errno::INVAL) => report.reasons.push(format!("The kernel does not support {}.", flags.join(" | "))),
            Err(errno) => return Err(SetupError::from_ring_call("io_uring_setup", errno, ring_bytes(entries))),
        }
    }
    Err(too_old("IORING_SETUP_R_DISABLED"))
}

/// Estimates the memory of a ring's entries and queues, in bytes.
pub(super) fn ring_bytes(entries: u32) -> u64 {
    let entries = u64::from(entries.max(1).next_power_of_two());
    let whole_pages = |bytes: u64| bytes.next_multiple_of(4096);
    whole_pages(entries * 64) + whole_pages(entries * (4 * 16 + 4) + 512)
}

fn too_old(missing: &str) -> SetupError {
    SetupError::KernelTooOld { release: probe::kernel_release(), missing: missing.into() }
}

/// The supported opcodes among those that the store uses. Fails if a required one is missing.
pub(super) fn supported_opcodes(io: &IoUring, entries: u32) -> Result<Vec<u8>, SetupError> {
    let mut probe = Probe::new();
    let result = io.submitter().register_probe(&mut probe);
    let refused = |error| SetupError::from_ring_call("io_uring_register", errno(&error), ring_bytes(entries));
    result.map_err(refused)?;
    if let Some((_, name)) = OPCODES_NEEDED.iter().find(|(code, _)| !probe.is_supported(*code)) {
        return Err(too_old(&format!("the io_uring operation {name}")));
    }
    let optional = [opcode::Ftruncate::CODE].into_iter().filter(|&code| probe.is_supported(code));
    Ok(OPCODES_NEEDED.iter().map(|&(code, _)| code).chain(optional).collect())
}

/// Registers a file table with the lock in slot 0. Returns its size, or 0 on failure.
pub(super) fn register_files(io: &IoUring, wanted: u32, lock: BorrowedFd<'_>, report: &mut capabilities::Ring) -> u32 {
    let slots = limits::table_size(wanted.max(1));
    if slots < wanted {
        report.reasons.push(format!("The file table has {slots} of {wanted} slots, capped by the open file limit."));
    }
    let submitter = io.submitter();
    let sparse = submitter.register_files_sparse(slots);
    // Before Linux 5.19, a sparse table is registered as a list of -1.
    let registered = sparse.or_else(|_| submitter.register_files(&vec![-1; slots as usize]));
    let locked = registered.and_then(|()| submitter.register_files_update(0, &[lock.as_raw_fd()]));
    match locked {
        Ok(_) => {
            report.files_registered = true;
            slots
        }
        Err(error) => {
            report.reasons.push(format!(
                "Files are not registered ({error}): after a kill, the lock may be released with writes still in flight."
            ));
            0
        }
    }
}

/// The limits of the kernel's two pools of workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WorkerLimits {
    /// For operations that the kernel has found to block.
    pub(super) bounded: u32,
    /// For offloaded reads and writes, if the kernel assigns them before it has seen that their file is a regular one.
    pub(super) unbounded: u32,
}

pub(super) fn limit_workers(io: &IoUring, workers: WorkerLimits, only_raises: bool, report: &mut capabilities::Ring) {
    // A limit of 0 would leave the kernel's own in place.
    let mut limits = [workers.bounded.max(1), workers.unbounded.max(1)];
    let mut current = [0; 2];
    if only_raises && io.submitter().register_iowq_max_workers(&mut current).is_ok() {
        limits = [limits[0].max(current[0]), limits[1].max(current[1])];
    }
    if let Err(error) = io.submitter().register_iowq_max_workers(&mut limits) {
        report.reasons.push(format!("The number of kernel workers could not be limited: {error}."));
    }
}

/// Restricts the ring to the opcodes in use, in case other code obtains its descriptor.
pub(super) fn restrict(io: &IoUring, supported: &[u8], report: &mut capabilities::Ring) {
    let mut allowed: Vec<Restriction> = supported.iter().map(|&code| Restriction::sqe_op(code)).collect();
    allowed.extend(
        [UNREGISTER_BUFFERS, UNREGISTER_FILES, REGISTER_EVENTFD, REGISTER_FILES_UPDATE, REGISTER_IOWQ_MAX_WORKERS]
            .map(Restriction::register_op),
    );
    allowed.push(Restriction::sqe_flags_allowed((squeue::Flags::FIXED_FILE | squeue::Flags::ASYNC).bits()));
    match io.submitter().register_restrictions(&mut allowed) {
        Ok(()) => report.restricted = true,
        Err(error) => report.reasons.push(format!("The ring could not be restricted: {error}.")),
    }
}
