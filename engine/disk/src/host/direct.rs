//! Probes direct I/O, fallocate modes and reflink support with a temporary file in the root.

use super::root::LOCK_NAME;
use crate::buffer::{BLOCK, Buffer, Pool};
use crate::capabilities::{self, Direct};
use memmap2::MmapOptions;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{AtFlags, FallocateFlags, IFlags, Mode, OFlags, StatxFlags};
use rustix::io::Errno;

/// The temporary files. Any that a killed probe left behind are removed first.
pub(super) const PROBE_NAME: &str = "strandline.probe";
pub(super) const CLONE_NAME: &str = "strandline.probe.clone";

/// The maximum size of the probe file, in bytes.
pub(crate) const PROBE_BYTES: u64 = 4 * BLOCK as u64;

/// FALLOC_FL_WRITE_ZEROES, since Linux 6.17.
pub(crate) const WRITE_ZEROES: u32 = 0x80;

/// STATX_DIO_READ_ALIGN, since Linux 6.16.
const READ_ALIGNMENT: StatxFlags = StatxFlags::from_bits_retain(0x2_0000);

/// The magic numbers of in-memory file systems (linux/magic.h).
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;

/// The results of the probe.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ProbeResults {
    pub direct: Direct,
    pub fallocate: Vec<String>,
    /// The file system does not support fallocate. An empty `fallocate` list could also mean a full disk.
    pub lacks_fallocate: bool,
    pub reflink: Option<bool>,
    /// Whether the file has the NOCOW flag; `None` if the file system does not report flags.
    pub nocow: Option<bool>,
}

/// Runs all probes in `root`.
pub(super) fn run(root: BorrowedFd<'_>) -> ProbeResults {
    let mut results = ProbeResults { direct: buffered(Reported::default(), String::new()), ..ProbeResults::default() };
    match ProbeFile::new(root, PROBE_NAME) {
        Ok(file) => {
            results.direct = try_direct(root, &file);
            results.fallocate = try_fallocate(&file);
            results.lacks_fallocate =
                rustix::fs::fallocate(&file.file, FallocateFlags::empty(), 0, 1) == Err(Errno::OPNOTSUPP);
            results.reflink = try_clone(root, &file);
            results.nocow = rustix::fs::ioctl_getflags(&file.file).ok().map(|flags| flags.contains(IFlags::NOCOW));
        }
        Err(errno) if is_full(errno) => results.direct = on_a_full_disk(lock_alignment(root)),
        Err(errno) => results.direct.reason = format!("cannot create the probe file: {errno}"),
    }
    results
}

fn is_full(errno: Errno) -> bool {
    [Errno::NOSPC, Errno::DQUOT].contains(&errno)
}

/// Trusts the reported alignment when there is no space to probe, so that a store does not switch to buffered I/O
/// just because its disk is full.
fn on_a_full_disk(reported: Reported) -> Direct {
    match (reported.refusal(), reported.writes) {
        (Some(reason), _) => buffered(reported, reason),
        (None, Some(_)) => {
            let reason = "not probed because the disk is full; the file system reports support".into();
            Direct { effective: true, ..buffered(reported, reason) }
        }
        (None, None) => buffered(reported, "cannot probe direct I/O because the disk is full".into()),
    }
}

/// The alignment reported for the lock file, which already exists.
fn lock_alignment(root: BorrowedFd<'_>) -> Reported {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let lock = rustix::fs::openat(root, LOCK_NAME, flags, Mode::empty());
    lock.map_or_else(|_| Reported::default(), |lock| Reported::of(lock.as_fd()))
}

/// The direct I/O alignment that statx reports (since Linux 6.1).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Reported {
    writes: Option<u32>,
    reads: Option<u32>,
}

impl Reported {
    fn of(file: BorrowedFd<'_>) -> Reported {
        let wanted = StatxFlags::DIOALIGN | READ_ALIGNMENT;
        let Ok(stat) = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, wanted) else { return Reported::default() };
        let if_reported = |flag: StatxFlags, bytes| (stat.stx_mask & flag.bits() != 0).then_some(bytes);
        Reported {
            writes: if_reported(StatxFlags::DIOALIGN, stat.stx_dio_offset_align.max(stat.stx_dio_mem_align)),
            reads: if_reported(READ_ALIGNMENT, stat.stx_dio_read_offset_align),
        }
    }

    /// Why direct I/O is ruled out without a probe. An unreported alignment does not rule it out.
    fn refusal(self) -> Option<String> {
        if self.writes == Some(0) {
            return Some("the file system does not support direct I/O".into());
        }
        let most = self.writes.max(self.reads)?;
        let is_more = most as usize > BLOCK;
        is_more.then(|| format!("direct I/O needs an alignment of {most} bytes; at most {BLOCK} is supported"))
    }
}

impl From<&Direct> for Reported {
    fn from(found: &Direct) -> Reported {
        Reported { writes: found.reported, reads: found.reported_reads }
    }
}

/// Builds the capability entry for buffered I/O, with the reason why direct I/O is not used.
pub(super) fn buffered(reported: Reported, reason: String) -> Direct {
    let Reported { writes, reads } = reported;
    Direct { effective: false, alignment: BLOCK as u32, reported: writes, reported_reads: reads, reason }
}

/// A file that is removed on drop.
struct ProbeFile<'root> {
    root: BorrowedFd<'root>,
    name: &'static str,
    file: OwnedFd,
}

impl ProbeFile<'_> {
    fn new<'root>(root: BorrowedFd<'root>, name: &'static str) -> Result<ProbeFile<'root>, Errno> {
        match rustix::fs::unlinkat(root, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(errno) => return Err(errno),
        }
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = rustix::fs::openat(root, name, flags, Mode::RUSR | Mode::WUSR)?;
        Ok(ProbeFile { root, name, file })
    }
}

impl Drop for ProbeFile<'_> {
    fn drop(&mut self) {
        let _ = rustix::fs::unlinkat(self.root, self.name, AtFlags::empty());
    }
}

fn try_direct(root: BorrowedFd<'_>, probe: &ProbeFile<'_>) -> Direct {
    // These accept O_DIRECT but ignore it.
    if rustix::fs::fstatfs(root).is_ok_and(|found| [TMPFS_MAGIC, RAMFS_MAGIC].contains(&(found.f_type as u32))) {
        return buffered(Reported::default(), "the file system is in memory".into());
    }
    let reported = Reported::of(probe.file.as_fd());
    if let Some(reason) = reported.refusal() {
        return buffered(reported, reason);
    }
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::DIRECT;
    let direct = match rustix::fs::openat(root, probe.name, flags, Mode::empty()) {
        Ok(direct) => direct,
        Err(errno) => return buffered(reported, format!("opening a file with O_DIRECT fails: {errno}")),
    };
    match write_and_read(&direct, &probe.file) {
        Ok(reason) => Direct { effective: true, ..buffered(reported, reason.into()) },
        Err(ProbeError::Full) => on_a_full_disk(reported),
        Err(ProbeError::Other(reason)) => buffered(reported, reason),
    }
}

/// Why the direct I/O probe failed.
enum ProbeError {
    /// The disk is full.
    Full,
    /// Direct I/O does not work, for this reason.
    Other(String),
}

/// Writes two blocks with O_DIRECT, checks that they bypassed the page cache, and reads them back.
fn write_and_read(direct: &OwnedFd, cached: &OwnedFd) -> Result<&'static str, ProbeError> {
    let other = |reason: &str| ProbeError::Other(reason.to_owned());
    let failed = |doing: &'static str| {
        move |errno: Errno| match is_full(errno) {
            true => ProbeError::Full,
            false => ProbeError::Other(format!("{doing} with O_DIRECT fails: {errno}")),
        }
    };
    let (mut written, mut read) = buffers().ok_or_else(|| other("no memory for the probe"))?;
    for (index, byte) in written.iter_mut().enumerate() {
        *byte = (index % 251) as u8;
    }
    read.fill(0);
    let moved = rustix::io::pwrite(direct, &written, 0).map_err(failed("writing"))?;
    if moved != written.len() {
        // A nearly full disk returns a short write, and reports ENOSPC only on the next one.
        let rest = rustix::io::pwrite(direct, &written[moved..], moved as u64);
        let full = rest.is_err_and(is_full);
        let reason = format!("writing with O_DIRECT moved {moved} of {} bytes", written.len());
        return Err(if full { ProbeError::Full } else { ProbeError::Other(reason) });
    }
    let verdict = match is_cached(cached) {
        Some(true) => return Err(other("the file system accepts O_DIRECT but uses the page cache")),
        Some(false) => "a write and a read bypassed the page cache",
        None => "a write and a read succeeded; cannot tell whether they bypassed the page cache",
    };
    let moved = rustix::io::pread(direct, &mut *read, 0).map_err(failed("reading"))?;
    if moved != read.len() || *read != *written {
        return Err(other("data written with O_DIRECT did not read back intact"));
    }
    Ok(verdict)
}

/// Two aligned buffers of two blocks each, from a temporary arena.
fn buffers() -> Option<(Buffer, Buffer)> {
    let pool = Pool::new(4 * BLOCK).ok()?;
    Some((pool.take(2 * BLOCK)?, pool.take(2 * BLOCK)?))
}

/// Whether the first block is in the page cache; `None` if the file cannot be mapped.
///
/// An `RWF_NOWAIT` read is unreliable for this: it starts readahead, which can complete before the kernel checks the
/// cache. That happens about once in 25 times on a virtio disk.
fn is_cached(file: &OwnedFd) -> Option<bool> {
    // SAFETY: the mapping is never accessed; it only identifies pages for `mincore`. The file is longer than it.
    let map = unsafe { MmapOptions::new().len(BLOCK).map(file) }.ok()?;
    // A page is never smaller than a block, so one status byte suffices.
    let mut resident = 0_u8;
    // SAFETY: the range is that of `map`, which is alive, and the kernel writes one byte, to `resident`.
    let status = unsafe { libc::mincore(map.as_ptr().cast_mut().cast(), BLOCK, &raw mut resident) };
    (status == 0).then_some(resident & 1 != 0)
}

fn try_fallocate(probe: &ProbeFile<'_>) -> Vec<String> {
    let modes = [
        ("allocate", FallocateFlags::empty()),
        ("keep_size", FallocateFlags::KEEP_SIZE),
        ("zero_range", FallocateFlags::ZERO_RANGE),
        ("punch_hole", FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE),
        (capabilities::WRITE_ZEROES, FallocateFlags::from_bits_retain(WRITE_ZEROES)),
    ];
    let works = |mode| rustix::fs::fallocate(&probe.file, mode, 0, PROBE_BYTES).is_ok();
    modes.into_iter().filter(|&(_, mode)| works(mode)).map(|(name, _)| name.to_owned()).collect()
}

/// Whether files can share extents: a clone of the probe file works or is refused as impossible.
fn try_clone(root: BorrowedFd<'_>, probe: &ProbeFile<'_>) -> Option<bool> {
    let copy = ProbeFile::new(root, CLONE_NAME).ok()?;
    match rustix::fs::ioctl_ficlone(&copy.file, &probe.file) {
        Ok(()) => Some(true),
        Err(Errno::OPNOTSUPP | Errno::NOTTY | Errno::NOSYS) => Some(false),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn open(path: &Path) -> OwnedFd {
        rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .expect("a directory")
    }

    #[test]
    fn the_probe_removes_its_own_and_stale_files() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join(PROBE_NAME), "stale").expect("written");
        let results = run(open(dir.path()).as_fd());
        assert!(results.fallocate.contains(&"allocate".to_owned()), "{results:?}");
        assert!(results.reflink.is_some(), "{results:?}");
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0);
    }

    #[test]
    fn the_verdict_is_the_same_each_time() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let root = open(dir.path());
        let first = run(root.as_fd()).direct;
        for number in 0..200 {
            assert_eq!(run(root.as_fd()).direct, first, "trial {number}");
        }
    }

    #[test]
    fn a_buffered_write_is_detected_in_the_page_cache() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let root = open(dir.path());
        let probe = ProbeFile::new(root.as_fd(), PROBE_NAME).expect("a file");
        rustix::io::write(&probe.file, &[1; 2 * BLOCK]).expect("written");
        assert_eq!(is_cached(&probe.file), Some(true));
        rustix::fs::fsync(&probe.file).expect("synced");
        rustix::fs::fadvise(&probe.file, 0, None, rustix::fs::Advice::DontNeed).expect("dropped");
        // An in-memory file system keeps the page.
        let is_cached = is_cached(&probe.file);
        drop(probe);
        assert!(!run(root.as_fd()).direct.effective || is_cached == Some(false));
    }

    /// statx reports the read alignment since Linux 6.16, and the write alignment since 6.1.
    #[test]
    fn od_03_od_04_the_probe_is_skipped_only_for_an_unsupported_alignment() {
        let block = BLOCK as u32;
        for (writes, reads, is_tried) in [
            (None, None, true),
            (Some(512), None, true),
            (Some(block), Some(512), true),
            (Some(512), Some(block), true),
            (Some(0), None, false),
            (Some(0), Some(512), false),
            (Some(4 * block), Some(512), false),
            (Some(512), Some(4 * block), false),
            (None, Some(16 * block), false),
        ] {
            let reported = Reported { writes, reads };
            assert_eq!(reported.refusal().is_none(), is_tried, "{reported:?}");
            assert_eq!(on_a_full_disk(reported).effective, is_tried && writes.is_some(), "{reported:?}");
        }
    }

    #[test]
    fn a_full_disk_uses_the_reported_alignment() {
        let effective = |writes| on_a_full_disk(Reported { writes, reads: None }).effective;
        let verdicts = [None, Some(0), Some(512), Some(BLOCK as u32), Some(2 * BLOCK as u32)].map(effective);
        assert_eq!(verdicts, [false, false, true, true, false]);
    }

    #[test]
    fn tmpfs_does_not_use_direct_io() {
        let Ok(dir) = tempfile::tempdir_in("/dev/shm") else { return };
        let results = run(open(dir.path()).as_fd());
        assert!(!results.direct.effective, "{results:?}");
        assert!(!results.direct.reason.is_empty());
    }

    #[test]
    fn a_root_that_cannot_be_written_to_is_buffered_for_a_reason() {
        let results = run(open(Path::new("/proc")).as_fd());
        assert!(!results.direct.effective);
        assert!(results.direct.reason.contains("probe file"), "{results:?}");
    }
}
