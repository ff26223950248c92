//! Identifies the root's file system and the options that affect durability.

use super::mounts::{self, Mount};
use crate::BLOCK;
use crate::capabilities::{Filesystem, Journal};
use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};
use std::path::Path;

/// A block device's number.
pub(super) type Device = (u32, u32);

/// The `statfs` types whose `f_bsize` is their allocation block. Others, such as NFS, FUSE and ZFS, report a preferred
/// I/O size, in `f_frsize` too.
const REPORT_THEIR_BLOCK: [u32; 5] = [XFS, EXT4, BTRFS, F2FS, BCACHEFS];
const XFS: u32 = 0x5846_5342;
const EXT4: u32 = 0xef53;
const BTRFS: u32 = 0x9123_683e;
const F2FS: u32 = 0xf2f5_2010;
const BCACHEFS: u32 = 0xca45_1a4e;

/// The allocation block of a directory's file system, or [`BLOCK`] if it is smaller or unknown.
pub(super) fn block_bytes(root: BorrowedFd<'_>) -> usize {
    rustix::fs::fstatfs(root).map_or(BLOCK, |stat| allocation_block(stat.f_type as u32, stat.f_bsize as usize))
}

fn allocation_block(kind: u32, reported: usize) -> usize {
    if REPORT_THEIR_BLOCK.contains(&kind) && reported.is_power_of_two() { reported.max(BLOCK) } else { BLOCK }
}

/// The file system of an open directory, and its block device where it has one.
pub(super) fn inspect(root: BorrowedFd<'_>) -> (Filesystem, Option<Device>) {
    let Some((mount, device)) = mount_of(root) else { return (Filesystem::default(), None) };
    let mut filesystem = Filesystem {
        kind: mount.kind.clone(),
        discard: mount.options.iter().any(|option| option == "discard"),
        options: mount.options.clone(),
        ..Filesystem::default()
    };
    let device = block_device(&mount, device);
    match (mount.kind.as_str(), device) {
        ("ext4", Some(device)) => describe_ext4(&mut filesystem, device, root),
        ("overlay", _) => filesystem.fast_commit = upper_has_fast_commit(&mount, root),
        ("xfs", Some(device)) => filesystem.zoned = is_zoned_xfs(Path::new(SYS_XFS), device_name(device)),
        _ => {}
    }
    (filesystem, device)
}

fn mount_of(root: BorrowedFd<'_>) -> Option<(Mount, Device)> {
    let wanted = StatxFlags::BASIC_STATS | StatxFlags::MNT_ID;
    let stat = rustix::fs::statx(root, "", AtFlags::EMPTY_PATH, wanted).ok()?;
    let id = (stat.stx_mask & StatxFlags::MNT_ID.bits() != 0).then_some(stat.stx_mnt_id);
    let device = (stat.stx_dev_major, stat.stx_dev_minor);
    let mounts = mounts::parse(&std::fs::read_to_string("/proc/self/mountinfo").ok()?);
    mounts::find(&mounts, id, device).map(|mount| (mount.clone(), device))
}

/// File systems such as btrfs report an anonymous device number. The mount's source then identifies the drive.
fn block_device(mount: &Mount, device: Device) -> Option<Device> {
    if device.0 != 0 {
        return Some(device);
    }
    let stat = rustix::fs::stat(mount.source.as_str()).ok().filter(|_| mount.source.starts_with('/'))?;
    Some((rustix::fs::major(stat.st_rdev), rustix::fs::minor(stat.st_rdev)))
}

/// The sysfs directory of mounted XFS file systems, by device name.
const SYS_XFS: &str = "/sys/fs/xfs";

/// A zoned XFS has a `zoned` directory in every kernel that can mount one (since 6.15).
fn is_zoned_xfs(described: &Path, device: Option<String>) -> Option<bool> {
    let described = described.join(device?);
    described.is_dir().then(|| described.join("zoned").exists())
}

/// Whether an overlay's upper directory is on ext4 with fast commits. `None` if it is inaccessible, as in a container.
fn upper_has_fast_commit(overlay: &Mount, root: BorrowedFd<'_>) -> Option<bool> {
    let path = overlay.options.iter().find_map(|option| option.strip_prefix("upperdir="))?;
    let upper = rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let (mount, device) = mount_of(upper.as_fd())?;
    let mut filesystem = Filesystem::default();
    match mount.kind.as_str() {
        "ext4" => describe_ext4(&mut filesystem, device, root),
        "overlay" => {} // A container has a directory of its own at that path.
        _ => return Some(false),
    }
    filesystem.fast_commit
}

fn describe_ext4(filesystem: &mut Filesystem, device: Device, root: BorrowedFd<'_>) {
    let Some(name) = device_name(device) else { return };
    let options = std::fs::read_to_string(format!("/proc/fs/ext4/{name}/options")).unwrap_or_default();
    let journals = std::fs::read_dir("/proc/fs/jbd2").ok().map(|journals| {
        journals.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect::<Vec<String>>()
    });
    filesystem.journal = journal(&options, journals.as_deref(), &name);
    filesystem.fast_commit = fast_commit(&options, || super::fast_commit::is_on(root, &name));
    // mountinfo omits the file system's defaults, which matter just as much.
    for option in options.lines().skip(1).filter(|option| *option == "barrier" || *option == "nobarrier") {
        filesystem.options.push(option.to_owned());
    }
}

/// The device's name in /sys, which may hold a `!` where /dev has a directory.
pub(super) fn device_name((major, minor): Device) -> Option<String> {
    let link = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    Some(Path::new(&link).file_name()?.to_string_lossy().into_owned())
}

/// jbd2 names an internal journal by device and inode (`vda-8`), an external one by its own device alone.
fn is_journal_of(journal: &str, device: &str) -> bool {
    let inode = journal.strip_prefix(device).and_then(|rest| rest.strip_prefix('-'));
    inode.is_some_and(|inode| !inode.is_empty() && inode.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Derives the journal from ext4's option list and jbd2's journal list. `None` if either is unreadable.
///
/// ext4 lists all effective options, including defaults, and a data mode only if it has a journal. A complete list
/// always contains `barrier` or `nobarrier`.
fn journal(options: &str, journals: Option<&[String]>, device: &str) -> Option<Journal> {
    let internal = journals?.iter().any(|journal| is_journal_of(journal, device));
    let mode = options.lines().find_map(|option| option.strip_prefix("data=")).map(str::to_owned);
    match mode {
        Some(mode) if internal => Some(Journal::Internal { mode }),
        Some(mode) => Some(Journal::External { mode }),
        None if is_whole_list(options) && !internal => Some(Journal::Absent),
        None => None,
    }
}

fn is_whole_list(options: &str) -> bool {
    options.lines().any(|option| option == "barrier" || option == "nobarrier")
}

/// Whether ext4 has fast commits enabled, which requires a journal. Only some kernels list them among the options, as
/// `fc_debug_force`. If they are not listed, `otherwise` decides.
fn fast_commit(options: &str, otherwise: impl FnOnce() -> Option<bool>) -> Option<bool> {
    if !is_whole_list(options) {
        return None;
    }
    if !options.lines().any(|option| option.starts_with("data=")) {
        return Some(false);
    }
    let listed = options.lines().any(|option| option == "fc_debug_force" || option == "fast_commit");
    if listed { Some(true) } else { otherwise() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_is_internal_external_or_absent_and_never_guessed() {
        let (with, without) = ("rw\nbarrier\ndata=ordered\n", "rw\nnobarrier\n");
        let (ours, others) = (vec!["sda1-8".to_owned()], vec!["sda10-8".to_owned()]);
        let mode = || "ordered".to_owned();
        assert_eq!(journal(with, Some(&ours), "sda1"), Some(Journal::Internal { mode: mode() }));
        assert_eq!(journal(with, Some(&others), "sda1"), Some(Journal::External { mode: mode() }));
        assert_eq!(journal(without, Some(&others), "sda1"), Some(Journal::Absent));
        assert_eq!(journal(without, Some(&ours), "sda1"), None, "the two contradict each other");
        assert_eq!(journal(with, None, "sda1"), None);
        for cut in ["", "rw\n"] {
            assert_eq!(journal(cut, Some(&others), "sda1"), None, "{cut:?}");
        }
    }

    #[test]
    fn an_internal_journal_is_known_by_device_and_inode() {
        assert!(is_journal_of("sda1-8", "sda1"));
        for journal in ["sda10-8", "sda1", "sda1-", "sda1-x"] {
            assert!(!is_journal_of(journal, "sda1"), "{journal}");
        }
    }

    #[test]
    fn fast_commit_is_known_or_absent_never_guessed() {
        assert_eq!(fast_commit("rw\nbarrier\ndata=ordered\nfc_debug_force\n", || None), Some(true));
        assert_eq!(fast_commit("rw\nbarrier\ndata=ordered\n", || None), None);
        assert_eq!(fast_commit("rw\nbarrier\ndata=ordered\n", || Some(true)), Some(true));
        assert_eq!(fast_commit("rw\nbarrier\n", || None), Some(false), "there is no journal");
        assert_eq!(fast_commit("", || Some(false)), None);
        assert_eq!(fast_commit("rw\n", || Some(false)), None, "the list is cut short");
    }

    #[test]
    fn whether_xfs_is_zoned_is_known_only_where_it_is_described() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir_all(dir.path().join("sda1")).expect("created");
        std::fs::create_dir_all(dir.path().join("sdb/zoned")).expect("created");
        let zoned = |device: &str| is_zoned_xfs(dir.path(), Some(device.to_owned()));
        assert_eq!((zoned("sda1"), zoned("sdb"), zoned("sdc")), (Some(false), Some(true), None));
    }

    #[test]
    fn a_preferred_io_size_is_not_an_allocation_block() {
        assert_eq!(allocation_block(libc::XFS_SUPER_MAGIC as u32, 64 << 10), 64 << 10);
        assert_eq!(allocation_block(libc::EXT4_SUPER_MAGIC as u32, 16 << 10), 16 << 10);
        assert_eq!(allocation_block(EXT4, 1 << 10), BLOCK);
        assert_eq!(allocation_block(libc::NFS_SUPER_MAGIC as u32, 1 << 20), BLOCK);
        assert_eq!(allocation_block(libc::FUSE_SUPER_MAGIC as u32, 128 << 10), BLOCK);
    }
}
