//! Reads the process's limits on memory and open files, and sizes resources to fit them.

use super::options::DiskOptions;
use super::{control_group, file_size};
use crate::capabilities::Limits;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::{AsRawFd, RawFd};
use rustix::process::{Resource, getrlimit};
use rustix::thread::CapabilitySet;

/// The limits for the capability report.
pub(super) fn read() -> Limits {
    Limits {
        memlock_bytes: memlock_bytes(),
        open_files: open_files(),
        memory_bytes: control_group::memory_limit(),
        file_bytes: file_size::file_size_limit(),
    }
}

/// The locked-memory limit in bytes; `None` if unlimited or if the process has CAP_IPC_LOCK.
pub(crate) fn memlock_bytes() -> Option<u64> {
    if is_capable(CapabilitySet::IPC_LOCK) { None } else { getrlimit(Resource::Memlock).current }
}

/// Whether the process has a capability in the initial user namespace. Capabilities in other namespaces do not apply
/// to io_uring or locked memory.
pub(crate) fn is_capable(capability: CapabilitySet) -> bool {
    let has_it = rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(capability));
    has_it && std::fs::read_to_string("/proc/self/uid_map").map_or(true, |map| maps_all_users(&map))
}

/// Whether `map` is the identity UID mapping of the initial user namespace.
fn maps_all_users(map: &str) -> bool {
    map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Formats a limit for a message.
pub(crate) fn describe(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "not limited".to_owned(), |bytes| format!("limited to {bytes} bytes"))
}

/// The soft `RLIMIT_NOFILE`, or `None` if unlimited.
#[must_use]
pub fn open_files() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Grows the process's descriptor table to hold `more` further descriptors, within the limit on open files.
///
/// Otherwise the kernel doubles it on demand, and each time that open waits for an RCU grace period. The table never
/// shrinks. Failures are ignored, since they cost only that wait.
pub fn grow_descriptor_table(more: u64) {
    let Ok(lowest_free) = eventfd(0, EventfdFlags::CLOEXEC) else { return };
    let size = more.saturating_add(lowest_free.as_raw_fd() as u64).min(open_files().unwrap_or(u64::MAX));
    let highest = RawFd::try_from(size.saturating_sub(1)).unwrap_or(RawFd::MAX);
    let _ = rustix::io::fcntl_dupfd_cloexec(&lowest_free, highest);
}

/// The size of the ring's file table, which the kernel caps at the limit on open files.
pub(crate) fn table_size(wanted: u32) -> u32 {
    let limit = open_files().unwrap_or(u64::MAX);
    wanted.min(u32::try_from(limit).unwrap_or(u32::MAX))
}

/// The configured arena size, reduced to fit the cgroup's memory limit.
pub(crate) fn arena_bytes(options: &DiskOptions) -> usize {
    let bytes = arena_within(options.arena_bytes, control_group::memory_limit());
    bytes.max(options.arena_bytes_min.min(options.arena_bytes))
}

/// Explains why the arena is smaller than configured, if it is.
pub(crate) fn explain_arena(wanted: usize, allowed: usize) -> Option<String> {
    let reason = || format!("The arena is {allowed} of {wanted} bytes: a quarter of the control group's memory limit.");
    (allowed < wanted).then(reason)
}

/// Caps the arena at a quarter of the cgroup limit. Registered memory is never reclaimed, and the page cache and the
/// application's heap count against the same limit.
fn arena_within(wanted: usize, group_limit: Option<u64>) -> usize {
    let quarter = group_limit.map_or(u64::MAX, |limit| limit / 4);
    wanted.min(usize::try_from(quarter).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_count_outside_of_user_namespaces_only() {
        assert!(maps_all_users("         0          0 4294967295\n"));
        assert!(!maps_all_users("         0       1000          1\n"), "`unshare -Ur` of a user");
        assert!(!maps_all_users("         0     100000      65536\n"), "a container without privileges");
        assert!(!maps_all_users(""));
    }

    #[test]
    fn the_arena_takes_at_most_a_quarter_of_a_memory_group() {
        assert_eq!(arena_within(64 << 20, None), 64 << 20);
        assert_eq!(arena_within(64 << 20, Some(1 << 30)), 64 << 20);
        assert_eq!(arena_within(64 << 20, Some(128 << 20)), 32 << 20);
    }
}
