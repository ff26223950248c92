//! Resource usage of the current process, including its io_uring workers.

use crate::host::proc_number;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// CPU time of all threads.
pub(crate) fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Resident memory, or 0 if unknown.
pub fn resident_bytes() -> u64 {
    proc_number("/proc/self/status", "VmRSS").unwrap_or(0) * 1024
}

/// Bytes read from block devices, or NaN if the kernel has no I/O accounting.
pub fn disk_read_bytes() -> f64 {
    proc_number("/proc/self/io", "read_bytes").map_or(f64::NAN, |bytes| bytes as f64)
}

/// Bytes written with direct I/O or dirtied in the page cache, or NaN if the kernel has no I/O accounting.
pub fn disk_written_bytes() -> f64 {
    proc_number("/proc/self/io", "write_bytes").map_or(f64::NAN, |bytes| bytes as f64)
}

/// Open file descriptors, not counting the one that lists them, or 0 if unknown.
pub fn descriptors() -> u64 {
    std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count().saturating_sub(1) as u64)
}

/// Raises the soft limit on open files to the hard limit. A failure shows up later, as `EMFILE`.
pub fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// CPU time of the threads with this name, or 0 if unknown.
pub fn thread_seconds(name: &str) -> f64 {
    let nanoseconds = |task: std::fs::DirEntry| {
        let read = |file| std::fs::read_to_string(task.path().join(file)).ok();
        read("comm").filter(|comm| comm.trim() == name).and(read("schedstat"))?.split(' ').next()?.parse::<f64>().ok()
    };
    std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(nanoseconds).sum::<f64>() / 1e9
}
