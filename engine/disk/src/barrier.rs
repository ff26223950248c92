//! Decides from the capability report whether one barrier can safely replace per-file syncs. A barrier is an fdatasync
//! of one file whose drive cache flush also makes direct overwrites of other files durable.

use crate::capabilities::{Barrier, Direct, Drive, Filesystem, Journal};

/// Decides whether barriers are safe. Anything unknown counts as unsafe: a wrong barrier loses acknowledged data, while
/// per-file syncs are only slower.
#[must_use]
pub fn decide(filesystem: &Filesystem, drive: &Drive, direct: &Direct, block_bytes: usize) -> Barrier {
    match why_unsafe(filesystem, direct, block_bytes) {
        Some(reason) => Barrier { allowed: false, reason },
        None => {
            let drive = drive.name.as_deref().unwrap_or("the drive");
            let reason = format!("On this {} a sync of any file flushes {drive}.", filesystem.kind);
            Barrier { allowed: true, reason }
        }
    }
}

/// Whether a sync that commits one file's metadata also commits all earlier metadata, and flushes the drive.
pub(crate) fn commits_in_order(filesystem: &Filesystem, direct: &Direct, block_bytes: usize) -> bool {
    !filesystem.is_ext4_without_journal() && why_unsafe(filesystem, direct, block_bytes).is_none()
}

/// Why barriers are unsafe here, if they are.
fn why_unsafe(filesystem: &Filesystem, direct: &Direct, block_bytes: usize) -> Option<String> {
    if !direct.effective {
        let why = &direct.reason;
        return Some(format!("Writes wait in the page cache until their own file is synced ({why})."));
    }
    // XFS sends a direct write to part of a cloned file's block through the page cache, where no flush reaches it.
    if block_bytes > crate::BLOCK && filesystem.reflink != Some(false) {
        return Some(format!("Blocks of {block_bytes} bytes can be cloned: a write may go through the page cache."));
    }
    match filesystem.kind.as_str() {
        "ext4" => why_unsafe_on_ext4(filesystem),
        "xfs" => why_unsafe_on_xfs(filesystem),
        "" => Some("The file system is not known.".into()),
        kind => Some(format!("Barriers are not verified on {kind}.")),
    }
}

fn why_unsafe_on_ext4(filesystem: &Filesystem) -> Option<String> {
    if is_without_barriers(filesystem) {
        return Some("ext4 is mounted without barriers: no sync flushes the drive.".into());
    }
    // Require ext4's full option list: the superblock can disable barriers without any mount option showing it.
    if !has_option(filesystem, "barrier") {
        return Some("It is not known whether ext4 flushes the drive: its list of options cannot be read.".into());
    }
    match &filesystem.journal {
        None => return Some("It is not known whether ext4 has a journal, and where.".into()),
        Some(Journal::Absent) => return None,
        Some(Journal::External { .. }) => {
            return Some("The ext4 journal is on another device: a commit may flush only that one.".into());
        }
        Some(Journal::Internal { mode }) if mode != "ordered" => {
            return Some(format!("The journal mode of ext4 is `{mode}`, not `ordered`."));
        }
        Some(Journal::Internal { .. }) => {}
    }
    match filesystem.fast_commit {
        Some(false) => None,
        Some(true) => Some("ext4 has `fast_commit` on: a sync may be served by a flush that began before it.".into()),
        None => Some("It is not known whether ext4 has `fast_commit` on.".into()),
    }
}

fn why_unsafe_on_xfs(filesystem: &Filesystem) -> Option<String> {
    if is_without_barriers(filesystem) {
        return Some("xfs is mounted without barriers: no sync flushes the drive.".into());
    }
    let another = |option: &&String| option.starts_with("logdev=") || option.starts_with("rtdev=");
    if let Some(option) = filesystem.options.iter().find(another) {
        return Some(format!("xfs uses several devices ({option}): a sync may flush the wrong one."));
    }
    match filesystem.zoned {
        Some(false) => None,
        Some(true) => Some("xfs is zoned: every overwrite moves extents.".into()),
        None => Some("It is not known whether xfs is zoned.".into()),
    }
}

fn is_without_barriers(filesystem: &Filesystem) -> bool {
    has_option(filesystem, "nobarrier") || has_option(filesystem, "barrier=0")
}

fn has_option(filesystem: &Filesystem, wanted: &str) -> bool {
    filesystem.options.iter().any(|option| option == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(mode: &str) -> Option<Journal> {
        Some(Journal::Internal { mode: mode.into() })
    }

    fn ext4() -> Filesystem {
        Filesystem {
            kind: "ext4".into(),
            options: vec!["rw".into(), "barrier".into()],
            fast_commit: Some(false),
            journal: journal("ordered"),
            ..Filesystem::default()
        }
    }

    fn xfs() -> Filesystem {
        Filesystem { kind: "xfs".into(), reflink: Some(false), zoned: Some(false), ..Filesystem::default() }
    }

    fn options(options: &[&str]) -> Vec<String> {
        options.iter().map(|option| (*option).to_owned()).collect()
    }

    fn verdict(filesystem: &Filesystem) -> Barrier {
        decide(filesystem, &Drive::default(), &Direct { effective: true, ..Direct::default() }, 4096)
    }

    #[test]
    fn a_barrier_is_allowed_where_it_is_proven() {
        let without = Filesystem { journal: Some(Journal::Absent), ..ext4() };
        let cloning = Filesystem { reflink: Some(true), ..xfs() };
        for filesystem in [ext4(), without, cloning, xfs()] {
            let Barrier { allowed, reason } = verdict(&filesystem);
            assert!(allowed && reason.contains(&filesystem.kind), "{filesystem:?}: {reason}");
        }
        let drive = Drive { name: Some("vda".into()), ..Drive::default() };
        let direct = Direct { effective: true, ..Direct::default() };
        assert!(decide(&ext4(), &drive, &direct, 4096).reason.contains("vda"));
    }

    #[test]
    fn each_failed_or_unknown_condition_disables_barriers_with_a_reason() {
        let external = Some(Journal::External { mode: "ordered".into() });
        let table = [
            (Filesystem { options: options(&["rw", "barrier", "nobarrier"]), ..ext4() }, "without barriers"),
            (Filesystem { options: options(&["rw", "barrier=0"]), ..ext4() }, "without barriers"),
            (Filesystem { options: options(&["rw"]), ..ext4() }, "not known whether ext4 flushes"),
            (Filesystem { journal: None, ..ext4() }, "not known whether ext4 has a journal"),
            (Filesystem { journal: external, ..ext4() }, "another device"),
            (Filesystem { journal: journal("writeback"), ..ext4() }, "`writeback`"),
            (Filesystem { journal: journal("journal"), ..ext4() }, "`journal`"),
            (Filesystem { fast_commit: Some(true), ..ext4() }, "has `fast_commit` on"),
            (Filesystem { fast_commit: None, ..ext4() }, "not known whether ext4 has `fast_commit`"),
            (
                Filesystem { journal: Some(Journal::Absent), options: options(&["nobarrier"]), ..ext4() },
                "without barriers",
            ),
            (Filesystem { options: options(&["nobarrier"]), ..xfs() }, "without barriers"),
            (Filesystem { options: options(&["logdev=/dev/sdb"]), ..xfs() }, "logdev=/dev/sdb"),
            (Filesystem { options: options(&["rtdev=/dev/sdb"]), ..xfs() }, "rtdev=/dev/sdb"),
            (Filesystem { zoned: Some(true), ..xfs() }, "zoned"),
            (Filesystem { zoned: None, ..xfs() }, "not known whether xfs is zoned"),
            (Filesystem { kind: "btrfs".into(), ..ext4() }, "btrfs"),
            (Filesystem { kind: "ext3".into(), ..ext4() }, "ext3"),
            (Filesystem::default(), "not known"),
        ];
        for (filesystem, named) in table {
            let Barrier { allowed, reason } = verdict(&filesystem);
            assert!(!allowed && reason.contains(named), "{filesystem:?}: {reason}");
        }
    }

    #[test]
    fn only_a_file_system_with_one_ordered_log_commits_in_order() {
        let direct = Direct { effective: true, ..Direct::default() };
        let table = [
            (ext4(), true),
            (Filesystem { reflink: Some(true), ..xfs() }, true),
            (Filesystem { journal: Some(Journal::Absent), ..ext4() }, false),
            (Filesystem { fast_commit: None, ..ext4() }, false),
            (Filesystem { options: options(&["logdev=/dev/sdb"]), ..xfs() }, false),
            (Filesystem { zoned: Some(true), ..xfs() }, false),
            (Filesystem { kind: "btrfs".into(), ..xfs() }, false),
        ];
        for (filesystem, expected) in table {
            assert_eq!(commits_in_order(&filesystem, &direct, 4096), expected, "{filesystem:?}");
            assert!(!commits_in_order(&filesystem, &Direct::default(), 4096), "{filesystem:?}");
        }
        assert!(commits_in_order(&xfs(), &direct, 65_536));
        assert!(!commits_in_order(&Filesystem { reflink: Some(true), ..xfs() }, &direct, 65_536));
        assert!(!decide(&Filesystem { reflink: None, ..xfs() }, &Drive::default(), &direct, 65_536).allowed);
    }

    #[test]
    fn barriers_require_direct_io() {
        let direct = Direct { reason: "switched off by the options".into(), ..Direct::default() };
        for filesystem in [ext4(), xfs()] {
            let Barrier { allowed, reason } = decide(&filesystem, &Drive::default(), &direct, 4096);
            assert!(!allowed && reason.contains("switched off by the options"), "{reason}");
        }
    }
}
