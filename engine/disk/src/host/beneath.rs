//! Opens paths below a directory without following symlinks or crossing mounts.

use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, StatxFlags};
use rustix::io::Errno;
use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};

/// Confines path resolution to the directory and its mount.
pub(crate) const BENEATH: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_MAGICLINKS)
    .union(ResolveFlags::NO_XDEV);

/// Opens `path`, which is relative to `directory`.
pub(crate) fn open_beneath(directory: impl AsFd, path: &CStr, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let directory = directory.as_fd();
    match rustix::fs::openat2(directory, path, flags, mode, BENEATH) {
        // The kernel or a seccomp filter predates `openat2`. A real permission error recurs in the fallback.
        Err(Errno::NOSYS | Errno::PERM) => {
            step_by_step(directory, Path::new(OsStr::from_bytes(path.to_bytes())), flags, mode)
        }
        opened => opened,
    }
}

/// Emulates `openat2` one component at a time, rejecting symlinks and other mounts.
fn step_by_step(directory: BorrowedFd<'_>, path: &Path, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let on = Mount::of(directory)?;
    let (mut reached, mut names) = (None::<OwnedFd>, path.components().peekable());
    while let Some(name) = names.next() {
        let Component::Normal(name) = name else { return Err(Errno::XDEV) };
        let (flags, mode) = match names.peek() {
            Some(_) => (OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()),
            None => (flags, mode),
        };
        let above = reached.as_ref().map_or(directory, AsFd::as_fd);
        let next = rustix::fs::openat(above, name, flags | OFlags::NOFOLLOW, mode)?;
        if Mount::of(next.as_fd())? != on {
            return Err(Errno::XDEV);
        }
        reached = Some(next);
    }
    reached.ok_or(Errno::INVAL)
}

/// Identifies a mount by its ID, or by its device before Linux 5.8.
#[derive(PartialEq, Eq)]
enum Mount {
    Number(u64),
    Device(u32, u32),
}

impl Mount {
    fn of(descriptor: BorrowedFd<'_>) -> Result<Mount, Errno> {
        let found = rustix::fs::statx(descriptor, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?;
        Ok(match found.stx_mask & StatxFlags::MNT_ID.bits() {
            0 => Mount::Device(found.stx_dev_major, found.stx_dev_minor),
            _ => Mount::Number(found.stx_mnt_id),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{BENEATH, Mode, OFlags, OwnedFd, Path, open_beneath, step_by_step};
    use rustix::fd::AsFd;
    use rustix::fs::CWD;
    use rustix::io::Errno;
    use std::os::unix::fs::symlink;

    #[test]
    fn the_fallback_resolves_paths_like_openat2() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        std::fs::create_dir_all(root.join("in/deep")).expect("created");
        std::fs::write(root.join("in/deep/file"), "x").expect("written");
        symlink("deep", root.join("in/link")).expect("linked");
        symlink("file", root.join("in/deep/last")).expect("linked");
        let directory =
            rustix::fs::openat(CWD, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).expect("it exists");
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let both = |directory: &OwnedFd, path: &str| {
            let path = Path::new(path);
            let whole = rustix::fs::openat2(directory, path, flags, Mode::empty(), BENEATH).map(drop);
            (whole, step_by_step(directory.as_fd(), path, flags, Mode::empty()).map(drop))
        };
        for path in ["in", "in/deep", "in/deep/file"] {
            assert_eq!(both(&directory, path), (Ok(()), Ok(())), "{path}");
        }
        assert_eq!(both(&directory, "in/none"), (Err(Errno::NOENT), Err(Errno::NOENT)));
        assert_eq!(both(&directory, "in/deep/last"), (Err(Errno::LOOP), Err(Errno::LOOP)));
        for path in ["in/link/file", "../x", "/etc"] {
            let (whole, steps) = both(&directory, path);
            assert!(whole.is_err() && steps.is_err(), "{path}: {whole:?}, {steps:?}");
        }
        let top = rustix::fs::openat(CWD, "/", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).expect("it exists");
        assert_eq!(both(&top, "proc/self"), (Err(Errno::XDEV), Err(Errno::XDEV)), "another mount");
        assert!(open_beneath(&top, c"proc", flags, Mode::empty()).is_err());
    }
}
