//! Finds out whether a journalled ext4 has `fast_commit` on, without root. Mount options do not show it.

use rustix::fd::BorrowedFd;
use rustix::fs::{AtFlags, Mode};
use rustix::ioctl::{Getter, Opcode, ioctl, opcode};

/// `struct ext4_tune_sb_params`, as words.
type Parameters = [u32; 58];
const GET_PARAMETERS: Opcode = opcode::read::<Parameters>(b'f', 45);
const FEATURE_COMPAT: usize = 16;
const FAST_COMMIT: u32 = 0x400;

/// The temporary directory's names, which listings of the root already expect. Any that a killed probe left behind are removed first.
const PROBE_NAMES: [&str; 2] = [super::direct::PROBE_NAME, super::direct::CLONE_NAME];

/// `directory` is any on the file system of `device`. `None` if the result is unknown.
pub(super) fn is_on(directory: BorrowedFd<'_>, device: &str) -> Option<bool> {
    from_superblock(directory).or_else(|| from_statistics(directory, device))
}

/// Needs Linux 6.18.
fn from_superblock(directory: BorrowedFd<'_>) -> Option<bool> {
    // SAFETY: the opcode has the size of `Parameters`, which the kernel fills. Any bytes are valid for it.
    let parameters = unsafe { ioctl(directory, Getter::<GET_PARAMETERS, Parameters>::new()) }.ok()?;
    Some(parameters[FEATURE_COMPAT] & FAST_COMMIT != 0)
}

/// A fast commit cannot record the rename of a directory. ext4 counts such renames only if the feature is on.
fn from_statistics(directory: BorrowedFd<'_>, device: &str) -> Option<bool> {
    let renames = || renamed_directories(&std::fs::read_to_string(format!("/proc/fs/ext4/{device}/fc_info")).ok()?);
    let remove = || {
        for name in PROBE_NAMES {
            _ = rustix::fs::unlinkat(directory, name, AtFlags::REMOVEDIR)
                .or_else(|_| rustix::fs::unlinkat(directory, name, AtFlags::empty()));
        }
    };
    let [from, to] = PROBE_NAMES;
    remove();
    if renames()? > 0 {
        return Some(true);
    }
    let renamed = rustix::fs::mkdirat(directory, from, Mode::RWXU)
        .and_then(|()| rustix::fs::renameat(directory, from, directory, to));
    remove();
    renamed.ok()?;
    Some(renames()? > 0)
}

fn renamed_directories(statistics: &str) -> Option<u64> {
    statistics.lines().find_map(|line| line.strip_prefix("\"Dir renamed\":")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::filesystem::device_name;
    use rustix::fd::AsFd;
    use strandline_testkit::mounted::Mounted;

    #[test]
    fn both_methods_tell_whether_fast_commit_is_on() {
        for (feature, is_on) in [("fast_commit", true), ("^fast_commit", false)] {
            let Some(mounted) = Mounted::new(64, &["mkfs.ext4", "-q", "-F", "-O", feature], &[], "rw") else { return };
            let directory = std::fs::File::open(mounted.at("")).expect("opened");
            let number = rustix::fs::fstat(&directory).expect("its device").st_dev;
            let device = device_name((rustix::fs::major(number), rustix::fs::minor(number))).expect("a name");
            assert_eq!(from_statistics(directory.as_fd(), &device), Some(is_on));
            assert_ne!(from_superblock(directory.as_fd()), Some(!is_on));
            assert!(PROBE_NAMES.iter().all(|name| !mounted.at(name).exists()));
        }
    }
}
