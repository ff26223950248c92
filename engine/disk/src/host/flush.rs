//! The two cases in which syncing a file is not enough, and its whole file system is synced.

use super::look;
use super::root::LOCK_NAME;
use crate::capabilities::{Drive, Filesystem, Journal};
use rustix::fd::BorrowedFd;

/// Whether fsync may return without flushing the drive. Before Linux 6.5 (commit 5b5b4ff8f92d), ext4 without a journal
/// skips the flush if the inode is clean, as after an overwrite. Its syncfs always flushes. Unknown counts as affected.
pub(super) fn fsync_skips_flush(kernel: &str, filesystem: &Filesystem, drive: &Drive) -> bool {
    let mut version = kernel.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse::<u32>().unwrap_or(0));
    (version.next(), version.next()) < (Some(6), Some(5))
        && matches!(filesystem.kind.as_str(), "ext4" | "ext2" | "")
        && matches!(filesystem.journal, None | Some(Journal::Absent))
        && drive.has_volatile_cache()
}

/// Makes existing contents of the root durable: a store that was just copied may be in the page cache only.
pub(super) fn sync_existing(root: BorrowedFd<'_>) {
    let is_new = look::list(root).is_ok_and(|entries| entries.iter().all(|entry| entry.name == LOCK_NAME));
    // The error may belong to any file of the file system. The store's files report theirs when they are synced.
    if !is_new && let Err(error) = rustix::fs::syncfs(root) {
        tracing::warn!(%error, "cannot sync the store's file system");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
