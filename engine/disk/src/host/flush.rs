//! The cases in which the usual way to make a write durable is not enough.

use super::inspect;
use super::root::LOCK_NAME;
use crate::capabilities::{Drive, Filesystem, Journal};
use crate::handle::File;
use crate::placement::SyncGap;
use rustix::fd::BorrowedFd;
use rustix::io::ReadWriteFlags;
use std::sync::LazyLock;

/// The flags of a durable write through this handle.
pub(crate) fn durable_flags(file: &File) -> ReadWriteFlags {
    if file.syncs_fully() { ReadWriteFlags::DSYNC | ReadWriteFlags::SYNC } else { *DURABLE_WRITE }
}

/// The flags of a durable write on the running kernel.
pub(crate) static DURABLE_WRITE: LazyLock<ReadWriteFlags> =
    LazyLock::new(|| durable_write_flags(&super::probe::kernel_release()));

/// The major, minor and patch number of a kernel release. Missing ones are 0.
fn version(kernel: &str) -> [u32; 3] {
    let mut numbers = kernel.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}

/// From Linux 6.15 (commit d279c80e0bac) to 6.16.3 and 6.17-rc2 (fixed by 6b65028e2b51), a direct `RWF_DSYNC` write
/// into unwritten extents is taken for a write-through and never synced. `RWF_SYNC` does not take that shortcut.
fn durable_write_flags(kernel: &str) -> ReadWriteFlags {
    let version = version(kernel);
    let skips_sync = ([6, 15, 0]..[6, 16, 4]).contains(&version) || (version == [6, 17, 0] && kernel.contains("-rc"));
    if skips_sync { ReadWriteFlags::DSYNC | ReadWriteFlags::SYNC } else { ReadWriteFlags::DSYNC }
}

/// Whether fsync may return without flushing the drive. Before Linux 6.5 (commit 5b5b4ff8f92d), ext4 without a journal
/// skips the flush if the inode is clean, as after an overwrite. Its syncfs always flushes. Unknown counts as affected.
pub(super) fn fsync_skips_flush(kernel: &str, filesystem: &Filesystem, drive: &Drive) -> bool {
    version(kernel) < [6, 5, 0]
        && matches!(filesystem.kind.as_str(), "ext4" | "ext2" | "")
        && matches!(filesystem.journal, None | Some(Journal::Absent))
        && drive.has_volatile_cache()
}

/// Anything unknown counts as affected, such as the file system under a container's overlay.
pub(super) fn sync_gap(filesystem: &Filesystem) -> SyncGap {
    let may_be_ext4 = matches!(filesystem.kind.as_str(), "ext4" | "ext3" | "overlay" | "");
    if !may_be_ext4 || filesystem.is_ext4_without_journal() {
        return SyncGap::None;
    }
    if filesystem.fast_commit == Some(false) { SyncGap::Moves } else { SyncGap::Extents }
}

/// Makes existing contents of the root durable: a store that was just copied may be in the page cache only.
pub(super) fn sync_existing(root: BorrowedFd<'_>) {
    let is_new = inspect::list(root).is_ok_and(|entries| entries.iter().all(|entry| entry.name == LOCK_NAME));
    // The error may belong to any file of the file system. The store's files report theirs when they are synced.
    if !is_new && let Err(error) = rustix::fs::syncfs(root) {
        tracing::warn!(%error, "cannot sync the store's file system");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_with_the_rwf_dsync_bug_use_rwf_sync() {
        for kernel in ["6.15.0", "6.15-rc1", "6.15.11-arch1-1", "6.16-amd64", "6.16.3+deb13-amd64", "6.17.0-rc2"] {
            assert_eq!(durable_write_flags(kernel), ReadWriteFlags::DSYNC | ReadWriteFlags::SYNC, "{kernel}");
        }
        for kernel in ["5.15.0-91-generic", "6.1.150", "6.14.11", "6.16.4-arch1-1", "6.17.0-arch1", "7.15.0"] {
            assert_eq!(durable_write_flags(kernel), ReadWriteFlags::DSYNC, "{kernel}");
        }
    }

    #[test]
    fn what_may_be_ext4_with_fast_commit_gets_full_commits() {
        let gap =
            |kind: &str, fast_commit| sync_gap(&Filesystem { kind: kind.into(), fast_commit, ..Filesystem::default() });
        for kind in ["ext4", "overlay", ""] {
            let gaps = [Some(false), Some(true), None].map(|fast_commit| gap(kind, fast_commit));
            assert_eq!(gaps, [SyncGap::Moves, SyncGap::Extents, SyncGap::Extents], "{kind}");
        }
        assert_eq!(gap("xfs", None), SyncGap::None);
    }

    #[test]
    fn kernels_before_6_5_are_affected() {
        let ext4 = Filesystem { kind: "ext4".into(), journal: Some(Journal::Absent), ..Filesystem::default() };
        let kernels = ["", "5.15.0-91-generic", "6.4.16", "6.5-rc1", "6.12.9", "7.0.0"];
        let affected = kernels.map(|kernel| fsync_skips_flush(kernel, &ext4, &Drive::default()));
        assert_eq!(affected, [true, true, true, false, false, false]);
        let affected = ["ext2", "", "xfs"]
            .map(|kind| Filesystem { kind: kind.into(), ..Filesystem::default() })
            .map(|other| fsync_skips_flush("6.1", &other, &Drive::default()));
        assert_eq!(affected, [true, true, false]);
    }
}
