//! What a case needs of the host, and whether the host has it.

use crate::limits::RAISE_OPEN_FILES;
use anyhow::Result;
use std::path::Path;
use strandline_disk::host::{memory_limit, open_files};
use strandline_measure::host::proc_number;
use strandline_measure::table::thousands;
use strandline_measure::workdir;

/// A case's measured peak usage, plus a margin. It excludes data whose size depends on the drive's speed, which
/// `Plan::round_bytes_max` limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    pub disk_mib: u64,
    pub memory_mib: u64,
    pub open_files: u64,
    pub io_uring: bool,
}

impl Needs {
    /// The needs of opening a store without logs.
    pub(crate) const PROBE: Needs = Needs { disk_mib: 96, memory_mib: 32, open_files: 64, io_uring: false };

    pub(crate) const fn mib(disk_mib: u64, memory_mib: u64) -> Needs {
        Needs { disk_mib, memory_mib, open_files: 256, io_uring: false }
    }
}

/// What the host has before the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resources {
    disk_mib: u64,
    memory_mib: u64,
    open_files: u64,
    /// On tmpfs, files count against memory too.
    is_tmpfs: bool,
    pub has_io_uring: bool,
}

impl Resources {
    pub(crate) fn of(directory: &Path) -> Result<Resources> {
        let available = proc_number("/proc/meminfo", "MemAvailable").map_or(u64::MAX, |kib| kib << 10);
        Ok(Resources {
            disk_mib: workdir::free_bytes(directory)? >> 20,
            memory_mib: memory_limit().map_or(available, |limit| limit.min(available)) >> 20,
            open_files: open_files().unwrap_or(u64::MAX),
            is_tmpfs: workdir::is_in_memory(directory)?,
            has_io_uring: true,
        })
    }

    /// Why a case cannot run here, and what to change.
    pub(crate) fn shortage(&self, needs: Needs) -> Option<String> {
        let count = |count: u64| thousands(count as f64);
        let memory_mib = needs.memory_mib + if self.is_tmpfs { needs.disk_mib } else { 0 };
        if needs.disk_mib > self.disk_mib {
            let (needed, free) = (count(needs.disk_mib), count(self.disk_mib));
            Some(format!("needs {needed} MiB of disk space, but the free space is {free} MiB; free some, or use --dir"))
        } else if memory_mib > self.memory_mib {
            let (needed, free) = (count(memory_mib), count(self.memory_mib));
            let remedy = "stop other programs, or raise the limit of the container or control group";
            Some(format!("needs {needed} MiB of memory, but {free} MiB are available; {remedy}"))
        } else if needs.open_files > self.open_files {
            let (needed, limit) = (count(needs.open_files), count(self.open_files));
            Some(format!("needs {needed} open files, but the hard limit is {limit}; raise {RAISE_OPEN_FILES}"))
        } else if needs.io_uring && !self.has_io_uring {
            Some("needs io_uring, but this run uses the POSIX backend".to_owned())
        } else {
            None
        }
    }

    /// The free space that remains after subtracting `needs`.
    pub(crate) fn spare_bytes(&self, needs: Needs) -> u64 {
        let memory_mib = if self.is_tmpfs { self.memory_mib.saturating_sub(needs.memory_mib) } else { u64::MAX };
        self.disk_mib.min(memory_mib).saturating_sub(needs.disk_mib) << 20
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: Resources =
        Resources { disk_mib: 1_000, memory_mib: 500, open_files: 1_024, is_tmpfs: false, has_io_uring: false };

    #[test]
    fn each_shortage_is_named() {
        let fitting = Needs::mib(1_000, 500);
        assert_eq!(HOST.shortage(fitting), None);
        for (needs, expected) in [
            (Needs::mib(1_001, 0), "needs 1,001 MiB of disk space, but the free space is 1,000 MiB"),
            (Needs::mib(0, 501), "needs 501 MiB of memory, but 500 MiB"),
            (Needs { open_files: 2_048, ..fitting }, "needs 2,048 open files"),
            (Needs { io_uring: true, ..fitting }, "needs io_uring"),
        ] {
            assert!(HOST.shortage(needs).is_some_and(|reason| reason.starts_with(expected)), "{expected}");
        }
    }

    #[test]
    fn files_on_tmpfs_count_as_memory() {
        let tmpfs = Resources { is_tmpfs: true, ..HOST };
        assert!(tmpfs.shortage(Needs::mib(401, 100)).is_some_and(|reason| reason.contains("501 MiB of memory")));
        assert_eq!([HOST, tmpfs].map(|host| host.spare_bytes(Needs::mib(300, 100)) >> 20), [700, 100]);
    }
}
