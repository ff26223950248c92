//! Probes the host once per root, for the part of the capability report that is independent of the backend.

use super::options::DirectMode;
use super::{Backend, SetupError, direct, drive, filesystem, limits};
use crate::barrier;
use crate::capabilities::{Capabilities, Direct, Drive, Filesystem, Limits};
use rustix::fd::BorrowedFd;

/// Below this, a locked-memory limit is worth a warning, in bytes.
const MEMLOCK_COMFORTABLE: u64 = 16 << 20;

const NO_FALLOCATE: &str = "The file system does not support fallocate. Files grow as they are written and there is no \
                            journal, as with preallocate = off, so appends to many logs are slower.";

/// The probed properties of the host.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    kernel: String,
    filesystem: Filesystem,
    pub(super) block_bytes: usize,
    drive: Drive,
    direct: Direct,
    fallocate: Vec<String>,
    lacks_fallocate: bool,
    limits: Limits,
}

impl Host {
    /// Runs all probes, which block. Warns if direct I/O is unavailable.
    pub(crate) fn probe(root: BorrowedFd<'_>) -> Host {
        super::flush::sync_existing(root);
        let (mut filesystem, device) = filesystem::inspect(root);
        if filesystem.kind == "xfs"
            && let Err(error) = super::no_defrag::mark(root)
        {
            tracing::warn!(%error, "cannot exclude the store's files from xfs_fsr");
        }
        let results = direct::run(root);
        filesystem.reflink = results.reflink;
        filesystem.copies_on_write = results.nocow.filter(|_| filesystem.kind == "btrfs").map(|nocow| !nocow);
        if let Some(warning) = filesystem.data_loss_warning() {
            tracing::warn!("{warning}");
        }
        if !results.direct.effective {
            tracing::warn!(reason = %results.direct.reason, "direct I/O is unavailable; files are opened buffered");
        }
        if results.lacks_fallocate {
            tracing::warn!("{NO_FALLOCATE}");
        }
        Host {
            kernel: kernel_release(),
            lacks_fallocate: results.lacks_fallocate,
            filesystem,
            block_bytes: filesystem::block_bytes(root),
            drive: drive::inspect(device),
            direct: results.direct,
            fallocate: results.fallocate,
            limits: limits::read(),
        }
    }

    /// Fails if a successful sync would not make data durable.
    pub(super) fn require_durability(&self, is_cache_protected: bool) -> Result<(), SetupError> {
        match ignored_syncs(&self.filesystem, self.drive.has_volatile_cache() && !is_cache_protected) {
            Some((cause, remedy)) => Err(SetupError::NotDurable { cause, remedy }),
            None => Ok(()),
        }
    }

    /// The capability report, without the io_uring setup.
    pub(crate) fn report(&self, backend: Backend, access: DirectMode) -> Capabilities {
        let direct = match access {
            DirectMode::Auto => self.direct.clone(),
            DirectMode::Off => direct::buffered((&self.direct).into(), "switched off by the options".into()),
        };
        // The POSIX backend locks no memory.
        let memlock_bytes = self.limits.memlock_bytes.filter(|_| backend == Backend::Uring);
        let mut warnings = warnings(&self.filesystem, memlock_bytes);
        warnings.extend(self.lacks_fallocate.then(|| NO_FALLOCATE.to_owned()));
        if super::flush::fsync_skips_flush(&self.kernel, &self.filesystem, &self.drive) {
            warnings.push(
                "Before Linux 6.5, fsync on ext4 without a journal may not flush the drive, and no journal was found. \
                 Every commit also syncs the file system, which is slow. Add a journal or upgrade the kernel."
                    .into(),
            );
        }
        Capabilities {
            backend: backend.to_string(),
            kernel: self.kernel.clone(),
            filesystem: self.filesystem.clone(),
            drive: self.drive.clone(),
            barrier: barrier::decide(&self.filesystem, &self.drive, &direct, self.block_bytes),
            direct,
            fallocate: self.fallocate.clone(),
            limits: self.limits.clone(),
            warnings,
            ..Capabilities::default()
        }
    }
}

/// What `uname -r` prints.
pub(crate) fn kernel_release() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// Why a sync can succeed although the data is not durable, and the remedy.
fn ignored_syncs(filesystem: &Filesystem, has_volatile_cache: bool) -> Option<(&'static str, &'static str)> {
    let has = |wanted: &str| filesystem.options.iter().any(|option| option == wanted);
    if filesystem.kind == "overlay" && (has("volatile") || has("fsync=volatile")) {
        let cause = "The overlay file system is mounted `volatile` and ignores syncs";
        return Some((cause, "Put the store on a volume, or mount without that option"));
    }
    if has_volatile_cache && (has("nobarrier") || has("barrier=0")) {
        let cause = "The file system is mounted with `nobarrier` and never flushes the drive";
        return Some((cause, "Remove that option, or set `write_cache = \"off\"` if the drive's cache is protected"));
    }
    None
}

impl Filesystem {
    /// The warning of the capability report if a successful sync may leave data that is not durable.
    #[must_use]
    pub fn data_loss_warning(&self) -> Option<String> {
        let (cause, remedy) = ignored_syncs(self, true)?;
        Some(format!("{cause}: a power cut can lose acknowledged records. {remedy}."))
    }
}

fn warnings(filesystem: &Filesystem, memlock_bytes: Option<u64>) -> Vec<String> {
    let mut warnings = Vec::from_iter(filesystem.data_loss_warning());
    if filesystem.discard {
        warnings.push(
            "The file system is mounted with `discard`: freed blocks stall the drive, so deletion is paced.".into(),
        );
    }
    if filesystem.is_ext4_without_journal() {
        warnings.push("The ext4 file system has no journal: a power cut can damage its metadata.".into());
    }
    if filesystem.copies_on_write == Some(true) {
        warnings.push(
            "btrfs copy-on-write is enabled. Since Linux 6.14, direct I/O is then not effective for writes, which \
             use the page cache. Overwrites need free blocks, so a full disk or quota stops more than appends. \
             Mount with `nodatacow`, or run `chattr +C` on the root before creating the store."
                .into(),
        );
    }
    if memlock_bytes.is_some_and(|bytes| bytes < MEMLOCK_COMFORTABLE) {
        let bytes = memlock_bytes.unwrap_or_default();
        warnings
            .push(format!("The locked-memory limit is {bytes} bytes: raise it (LimitMEMLOCK=) for a larger arena."));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risky_configurations_produce_warnings() {
        let mut filesystem = Filesystem { kind: "ext4".into(), discard: true, ..Filesystem::default() };
        assert_eq!(warnings(&filesystem, Some(8 << 20)).len(), 2, "a journal that is not known is not missing");
        filesystem.journal = Some(crate::capabilities::Journal::Absent);
        assert_eq!(warnings(&filesystem, Some(8 << 20)).len(), 3);
        for option in ["volatile", "fsync=volatile", "nobarrier"] {
            let lossy = Filesystem { kind: "overlay".into(), options: vec![option.into()], ..Filesystem::default() };
            assert!(warnings(&lossy, None)[0].contains("can lose acknowledged records"), "{option}");
        }
        let btrfs = |copies_on_write| Filesystem { kind: "btrfs".into(), copies_on_write, ..Filesystem::default() };
        assert_eq!([None, Some(false), Some(true)].map(|copies| warnings(&btrfs(copies), None).len()), [0, 0, 1]);
        assert_eq!(warnings(&Filesystem { kind: "xfs".into(), ..Filesystem::default() }, None), Vec::<String>::new());
    }
}
