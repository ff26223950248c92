//! Why a disk could not be set up. Each message says what to change.

use super::limits;
use super::probe::kernel_release;
use crate::error::{DiskError, OperationKind};
use rustix::io::Errno;
use rustix::thread::CapabilitySet;
use std::path::PathBuf;
use std::time::Duration;

/// An error opening a disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetupError {
    /// A seccomp filter or security module blocks io_uring.
    #[error(
        "io_uring is blocked by policy: {call} failed with {errno}, and neither the kernel version nor \
         kernel.io_uring_disabled is the cause; allow the system calls 425, 426 and 427 (io_uring_setup, _enter, \
         _register) in the seccomp profile of the container or service, or in the security module"
    )]
    BlockedByPolicy {
        /// The system call that was refused.
        call: &'static str,
        /// The error it returned.
        errno: Errno,
    },
    /// A sysctl disables io_uring.
    #[error(
        "io_uring is disabled on this host: kernel.io_uring_disabled is {value}; set it to 0 or, if it is 1, add \
         this process to the group in kernel.io_uring_group"
    )]
    BlockedBySysctl {
        /// The value of kernel.io_uring_disabled.
        value: u32,
    },
    /// The kernel lacks io_uring or a required feature of it.
    #[error("the kernel ({release}) lacks {missing}: 5.15 or newer is needed, built with CONFIG_IO_URING")]
    KernelTooOld {
        /// The kernel release.
        release: String,
        /// The missing feature.
        missing: String,
    },
    /// The kernel could not allocate the ring.
    #[error(
        "cannot allocate the io_uring queues (ENOMEM): they need about {needed_bytes} bytes, and locked memory is \
         {}, shared by all processes of this user; raise that limit (`ulimit -l`, LimitMEMLOCK=) or the memory \
         limit of the control group",
        limits::describe(*limit_bytes)
    )]
    NoMemory {
        /// The ring's size, excluding the arena.
        needed_bytes: u64,
        /// The locked memory limit, if any.
        limit_bytes: Option<u64>,
    },
    /// The environment names a backend that does not exist.
    #[error("STRANDLINE_BACKEND = {value:?} is not a backend: set it to auto, uring or posix, or unset it")]
    UnknownBackend {
        /// The variable's value.
        value: String,
    },
    /// Another process holds the lock, or a dead one still has writes in flight.
    #[error(
        "{} is locked by another process, waited {waited:?}: stop the other process; if it has exited, its writes \
         are still in flight: wait for them or raise lock_wait",
        path.display()
    )]
    LockHeld {
        /// The lock file.
        path: PathBuf,
        /// The time spent waiting.
        waited: Duration,
    },
    /// The root is a symlink or not a directory.
    #[error("{} is not a directory (symbolic links are not followed): use a directory, or a path that does not exist yet", path.display())]
    NotADirectory {
        /// The root.
        path: PathBuf,
    },
    /// Another user owns the root or lock file.
    #[error("{} belongs to user {owner}, this process runs as {us}: run as its owner, or `chown` it; for a new store on a shared volume, use a subdirectory", path.display())]
    NotOurs {
        /// The root, or the lock file in it.
        path: PathBuf,
        /// Its owner.
        owner: u32,
        /// The process's effective uid.
        us: u32,
    },
    /// The root is world-writable.
    #[error("{} is world-writable (mode {mode:o}), so any user could replace the store's files: `chmod o-w` it", path.display())]
    WorldWritable {
        /// The root.
        path: PathBuf,
        /// Its mode bits.
        mode: u32,
    },
    /// The lock file is not a regular file with a single hard link.
    #[error("{} must be a regular file with one hard link. It holds the store's identity, so replace it with a copy of itself (`cp -p FILE FILE.copy && mv FILE.copy FILE`), not an empty file", path.display())]
    OddLockFile {
        /// The lock file.
        path: PathBuf,
    },
    /// `RLIMIT_FSIZE` is below a required file size.
    #[error(
        "the file size limit is {limit_bytes} bytes (RLIMIT_FSIZE), but {what} needs {needed_bytes}: raise the \
         limit (`ulimit -f`, LimitFSIZE=) or make {what} smaller; nothing was changed"
    )]
    FileSizeLimit {
        /// The setting or file that needs the size.
        what: &'static str,
        /// The required size.
        needed_bytes: u64,
        /// The soft limit.
        limit_bytes: u64,
    },
    /// The file system of the root is mounted read-only.
    #[error(
        "{} is on a read-only file system: check the kernel log, run fsck if an error caused this, then mount it \
         writable (`mount -o remount,rw`); nothing was changed",
        path.display()
    )]
    ReadOnly {
        /// The root.
        path: PathBuf,
    },
    /// The file system reports data as durable that a power cut would lose.
    #[error(
        "{cause}, so a power cut would lose acknowledged records. {remedy}. If the data may be lost, set \
         `accept_volatile = true`"
    )]
    NotDurable {
        /// The mount option and its effect.
        cause: &'static str,
        /// What to change.
        remedy: &'static str,
    },
    /// Any other I/O error.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Disk(#[from] DiskError),
}

/// The sysctl that disables io_uring (since Linux 6.6).
const SYSCTL: &str = "/proc/sys/kernel/io_uring_disabled";

/// Reports whether this thread has a seccomp filter.
const STATUS: &str = "/proc/thread-self/status";

/// The oldest kernel with all required io_uring features.
const KERNEL_MIN: (u32, u32) = (5, 15);

/// The facts needed to diagnose why an io_uring call was denied.
#[derive(Clone, Debug, Default)]
struct Evidence {
    /// kernel.io_uring_disabled; absent before Linux 6.6, and where the kernel was built without io_uring.
    disabled: Option<u32>,
    /// The process has CAP_SYS_ADMIN, so only a sysctl value of 2 applies to it.
    privileged: bool,
    /// This thread has a seccomp filter.
    filtered: bool,
    /// What `uname -r` prints.
    release: String,
}

impl Evidence {
    fn gather() -> Evidence {
        let status = std::fs::read_to_string(STATUS).unwrap_or_default();
        Evidence {
            disabled: std::fs::read_to_string(SYSCTL).ok().and_then(|text| text.trim().parse().ok()),
            privileged: limits::is_capable(CapabilitySet::SYS_ADMIN),
            filtered: is_filtered(&status),
            release: kernel_release(),
        }
    }

    /// Whether `ENOSYS` means that the kernel lacks io_uring, rather than that a filter denies it.
    fn kernel_lacks_io_uring(&self) -> bool {
        let has_it = self.disabled.is_some() || self.filtered && version(&self.release) >= Some(KERNEL_MIN);
        !has_it
    }
}

fn is_filtered(status: &str) -> bool {
    status.lines().any(|line| line.strip_prefix("Seccomp:").is_some_and(|mode| mode.trim() == "2"))
}

/// The first two numbers of a kernel's release.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

impl SetupError {
    /// Diagnoses a failed io_uring system call for a ring of `needed_bytes`.
    pub(crate) fn from_ring_call(call: &'static str, errno: Errno, needed_bytes: u64) -> SetupError {
        match errno {
            Errno::NOMEM => SetupError::NoMemory { needed_bytes, limit_bytes: limits::memlock_bytes() },
            errno => SetupError::classify(call, errno, Evidence::gather()),
        }
    }

    fn classify(call: &'static str, errno: Errno, evidence: Evidence) -> SetupError {
        let applies = |value: &u32| *value >= 2 || *value == 1 && !evidence.privileged;
        match (errno, evidence.disabled.filter(applies)) {
            (Errno::PERM, Some(value)) => SetupError::BlockedBySysctl { value },
            (Errno::NOSYS, _) if evidence.kernel_lacks_io_uring() => {
                SetupError::KernelTooOld { release: evidence.release, missing: call.into() }
            }
            (Errno::PERM | Errno::ACCESS | Errno::NOSYS, _) => SetupError::BlockedByPolicy { call, errno },
            _ => SetupError::Disk(DiskError::new(OperationKind::Setup, call, errno)),
        }
    }

    /// Whether the error affects only io_uring, so that the POSIX backend could be used.
    #[must_use]
    pub fn is_of_the_ring(&self) -> bool {
        matches!(
            self,
            SetupError::BlockedByPolicy { .. }
                | SetupError::BlockedBySysctl { .. }
                | SetupError::KernelTooOld { .. }
                | SetupError::NoMemory { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(errno: Errno, evidence: &Evidence) -> SetupError {
        SetupError::classify("io_uring_setup", errno, evidence.clone())
    }

    fn of_release(release: &str) -> Evidence {
        Evidence { release: release.into(), ..Evidence::default() }
    }

    #[test]
    fn ur_02_ur_04_a_refusal_names_its_cause() {
        let modern = Evidence { disabled: Some(0), ..of_release("6.18.5") };
        let policy = |error: SetupError| matches!(error, SetupError::BlockedByPolicy { call: "io_uring_setup", .. });
        for errno in [Errno::PERM, Errno::ACCESS, Errno::NOSYS] {
            assert!(policy(classify(errno, &modern)), "{errno}: nothing else forbids it, and the kernel has it");
        }
        for value in [1, 2, 3] {
            let disabled = Evidence { disabled: Some(value), ..modern.clone() };
            assert_eq!(classify(Errno::PERM, &disabled), SetupError::BlockedBySysctl { value });
            let privileged = Evidence { privileged: true, ..disabled };
            assert_eq!(
                policy(classify(Errno::PERM, &privileged)),
                value == 1,
                "1 does not apply to a privileged process"
            );
        }
        let too_old = |error: SetupError| matches!(error, SetupError::KernelTooOld { .. });
        assert!(too_old(classify(Errno::NOSYS, &of_release("4.19.0"))));
        assert!(too_old(classify(Errno::NOSYS, &Evidence { filtered: true, ..of_release("5.10.0-8-amd64") })));
        assert!(
            too_old(classify(Errno::NOSYS, &of_release("6.1.0"))),
            "built without io_uring, since there is no filter"
        );
        assert!(policy(classify(Errno::NOSYS, &Evidence { filtered: true, ..of_release("5.15.0") })));
        assert!(matches!(classify(Errno::MFILE, &modern), SetupError::Disk(_)));
    }

    #[test]
    fn ur_02_each_message_says_what_to_change() {
        let cases = [
            (classify(Errno::PERM, &of_release("6.1.0")), "425, 426 and 427"),
            (SetupError::BlockedBySysctl { value: 2 }, "kernel.io_uring_disabled is 2; set it to 0"),
            (classify(Errno::NOSYS, &of_release("4.19.0")), "4.19.0) lacks io_uring_setup: 5.15 or newer"),
            (SetupError::NoMemory { needed_bytes: 9_000, limit_bytes: Some(4_096) }, "9000 bytes"),
            (SetupError::NoMemory { needed_bytes: 9_000, limit_bytes: Some(4_096) }, "limited to 4096 bytes"),
            (SetupError::NoMemory { needed_bytes: 9_000, limit_bytes: None }, "not limited"),
        ];
        for (error, expected) in cases {
            assert!(error.is_of_the_ring() && error.to_string().contains(expected), "{expected}: {error}");
        }
        assert!(!SetupError::UnknownBackend { value: "x".into() }.is_of_the_ring());
    }

    #[test]
    fn releases_and_filters_are_read() {
        assert_eq!(version("6.18.5-fc-v21"), Some((6, 18)));
        assert_eq!(version("5.15"), Some((5, 15)));
        assert_eq!(version("odd"), None);
        assert!(is_filtered("Name:\tx\nSeccomp:\t2\nSeccomp_filters:\t1\n"));
        assert!(!is_filtered("Seccomp:\t0\nSeccomp_filters:\t2\n"));
    }
}
