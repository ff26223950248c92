//! Makes a drive look and behave like XFS, so that stores on it share flushes and order their checkpoints.
//!
//! A sync of any file then flushes the direct overwrites of all files. A sync of a file whose size has changed commits the
//! log, which holds all earlier names, sizes and extents.

use super::calls::Argument;
use super::drive::{Drive, Place, with_drive};
use super::file::BLOCK;
use super::{Global, Result};

/// The mount ID that such a drive reports, and the name of its device.
pub(super) const MOUNT_ID: u64 = 1;
pub(super) const DEVICE: &str = "sim";
/// The drive that also holds `/proc` and `/sys`.
const SYSTEM_DRIVE: &str = "0";

/// A guarantee that the drives break, for negative controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Lie {
    /// A sync skips the overwrites of other files, and later flushes take them for durable.
    Flush,
    /// A commit of the log covers only its own file.
    Commit,
}

static LIE: Global<Option<Lie>> = Global::new(None);
static IS_DESCRIBED: Global<bool> = Global::new(false);

pub(crate) fn inject(lie: Lie) {
    LIE.with(|injected| *injected = Some(lie));
}

/// Turns an empty drive into XFS.
pub(crate) fn format(drive: usize) {
    with_drive(drive, |drive| drive.is_xfs = true);
    if !IS_DESCRIBED.with(|is_described| std::mem::replace(is_described, true)) {
        let device = format!("/sys/fs/xfs/{DEVICE}");
        for directory in ["/proc/self", &device] {
            std::fs::create_dir_all(format!("/{SYSTEM_DRIVE}{directory}")).expect("the drive works");
        }
        let mounts = format!("{MOUNT_ID} 0 8:0 / / rw - xfs {device} rw\n");
        std::fs::write("/proc/self/mountinfo", mounts).expect("the drive works");
    }
}

/// The drive that holds a path which starts with `name`, if that is one of the kernel's directories.
pub(super) fn system_drive(name: &str) -> Option<&'static str> {
    (matches!(name, "proc" | "sys") && IS_DESCRIBED.with(|is_described| *is_described)).then_some(SYSTEM_DRIVE)
}

/// Applies what a sync of `inode` does to the other files. Call it before that sync.
pub(super) fn sync_others(drive: &mut Drive, inode: usize) {
    let lie = LIE.with(|lie| *lie);
    if drive.inode(inode).file.is_resized() && lie != Some(Lie::Commit) {
        drive.sync_names();
        for file in drive.files() {
            file.commit_extents();
            file.flush_overwrites();
        }
    } else {
        for file in drive.files() {
            if lie == Some(Lie::Flush) { file.skip_overwrites() } else { file.flush_overwrites() }
        }
    }
}

/// Serves `FS_IOC_FIEMAP`, and no other request. Blocks never move, so a block's address is its position.
pub(super) fn ioctl(file: Place, request: u32, argument: Argument) -> Result<()> {
    const FIEMAP: u32 = 0xc020_660b;
    const HEADER_WORDS: usize = 4;
    const EXTENT_WORDS: usize = 7;
    file.access(|drive| {
        if !drive.is_xfs || request != FIEMAP {
            return Err(libc::ENOTTY);
        }
        let [start, length, _, counts] = argument.read::<[u64; HEADER_WORDS]>().ok_or(libc::EFAULT)?;
        let capacity = counts as u32 as usize;
        let (header, extents) = argument.items_mut(HEADER_WORDS + capacity * EXTENT_WORDS).split_at_mut(HEADER_WORDS);
        let runs = drive.inode(file.inode).file.written_runs(start as usize..(start + length) as usize);
        for (extent, run) in extents.as_chunks_mut::<EXTENT_WORDS>().0.iter_mut().zip(&runs) {
            let position = (run.start * BLOCK) as u64;
            *extent = [position, position, (run.len() * BLOCK) as u64, 0, 0, 0, 0];
        }
        header[2] = (runs.len().min(capacity) as u64) << 32;
        Ok(())
    })
}
