//! A file system on a loop device backed by a FUSE file. Dropping the mount also detaches the device.

use crate::error::{RunError, system};
use clap::ValueEnum;
use serde::Serialize;
use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use strandline_testkit::mounted::e2fsck;

/// A kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FileSystem {
    /// ext4 with default options.
    Ext4,
    /// ext4 with `fast_commit`.
    Ext4FastCommit,
    /// ext4 without a journal, repaired by e2fsck after each cut.
    Ext4NoJournal,
    /// XFS with default options.
    Xfs,
    /// XFS without reflinks.
    XfsNoReflink,
    /// Btrfs with default options.
    Btrfs,
}

impl FileSystem {
    /// The disk size in bytes: roughly the smallest that mkfs accepts and the workload fits.
    pub(crate) fn disk_bytes(self) -> u64 {
        match self {
            FileSystem::Ext4 | FileSystem::Ext4FastCommit | FileSystem::Ext4NoJournal => 32 << 20,
            FileSystem::Xfs | FileSystem::XfsNoReflink => 320 << 20,
            FileSystem::Btrfs => 256 << 20,
        }
    }

    /// Its name on the command line and in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Ext4FastCommit => "ext4-fast-commit",
            FileSystem::Ext4NoJournal => "ext4-no-journal",
            FileSystem::Xfs => "xfs",
            FileSystem::XfsNoReflink => "xfs-no-reflink",
            FileSystem::Btrfs => "btrfs",
        }
    }

    /// Discards are disabled, because they add a request per disk and test nothing.
    fn mkfs(self) -> (&'static str, &'static [&'static str]) {
        match self {
            FileSystem::Ext4 => ("mkfs.ext4", &["-q", "-F", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0"]),
            FileSystem::Ext4FastCommit => (
                "mkfs.ext4",
                &[
                    "-q",
                    "-F",
                    "-b",
                    "4096",
                    "-O",
                    "fast_commit",
                    "-E",
                    "nodiscard,lazy_itable_init=0,lazy_journal_init=0",
                ],
            ),
            FileSystem::Ext4NoJournal => {
                ("mkfs.ext4", &["-q", "-F", "-O", "^has_journal", "-E", "nodiscard,lazy_itable_init=0"])
            }
            FileSystem::Xfs => ("mkfs.xfs", &["-q", "-f", "-K"]),
            FileSystem::XfsNoReflink => ("mkfs.xfs", &["-q", "-f", "-K", "-m", "reflink=0"]),
            FileSystem::Btrfs => ("mkfs.btrfs", &["-q", "-f", "-K"]),
        }
    }

    fn options(self) -> &'static CStr {
        match self {
            // The images are copies of one disk, and XFS rejects a duplicate UUID.
            FileSystem::Xfs | FileSystem::XfsNoReflink => c"nouuid",
            _ => c"",
        }
    }
}

/// A loop device that was attached here.
#[derive(Debug)]
pub(crate) struct Device {
    name: String,
    file: String,
    /// Set once the device detaches itself on unmount. A second detach could hit another process's device.
    autoclears: bool,
}

impl Device {
    /// Attaches a free loop device to `file`, with direct I/O.
    pub(crate) fn attach(file: &Path) -> Result<Device, RunError> {
        let file = file.to_string_lossy().into_owned();
        let name = run("losetup", &["--find", "--show", "--direct-io=on", &file])?;
        let device = Device { name: name.trim().to_owned(), file, autoclears: false };
        // "write through" outlives an earlier user of the device, and the kernel then drops every flush.
        let cache = Path::new("/sys/block").join(device.name.trim_start_matches("/dev/")).join("queue/write_cache");
        if std::fs::read_to_string(&cache).is_ok_and(|mode| mode.trim() != "write back") {
            std::fs::write(cache, "write back").map_err(system("enabling flushes"))?;
        }
        Ok(device)
    }

    /// Creates a file system on the device.
    pub(crate) fn format(&self, kind: FileSystem) -> Result<(), RunError> {
        let (program, arguments) = kind.mkfs();
        let arguments: Vec<&str> = arguments.iter().copied().chain([self.name.as_str()]).collect();
        run(program, &arguments).map(drop)
    }

    /// Mounts the device at `point`. A failure after a power cut is a violation by the file system itself.
    pub(crate) fn mount(self, mut kind: FileSystem, point: &Path) -> Result<Mounted, RunError> {
        if kind == FileSystem::Ext4NoJournal {
            e2fsck(Path::new(&self.name)).map_err(system("repairing the file system"))?;
            kind = FileSystem::Ext4;
        }
        if kind == FileSystem::Ext4FastCommit {
            kind = FileSystem::Ext4;
        }
        if kind == FileSystem::XfsNoReflink {
            kind = FileSystem::Xfs;
        }
        rustix::mount::mount(&self.name, point, kind.name(), rustix::mount::MountFlags::empty(), kind.options())
            .map_err(|errno| system("mounting")(errno.into()))?;
        let mut mounted = Mounted { point: point.to_owned(), device: self };
        // On a device in use, this only sets autoclear, which takes effect even if this process is killed.
        run("losetup", &["--detach", &mounted.device.name])?;
        mounted.device.autoclears = true;
        Ok(mounted)
    }

    fn is_attached(&self) -> bool {
        let name = self.name.trim_start_matches("/dev/");
        let file = Path::new("/sys/block").join(name).join("loop/backing_file");
        std::fs::read_to_string(file).is_ok_and(|file| file.trim() == self.file)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if !self.autoclears {
            let _ = Command::new("losetup").args(["--detach", &self.name]).output();
        }
        let since = Instant::now();
        while self.is_attached() && since.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.is_attached() {
            eprintln!("{} stays attached: somebody still uses it", self.name);
        }
    }
}

/// A mounted file system.
#[derive(Debug)]
pub(crate) struct Mounted {
    point: PathBuf,
    /// Dropped after the unmount.
    device: Device,
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // io_uring releases a closed ring's files asynchronously.
        let since = Instant::now();
        loop {
            match rustix::mount::unmount(&self.point, rustix::mount::UnmountFlags::empty()) {
                Ok(()) => return,
                Err(error) if since.elapsed() > Duration::from_secs(10) => {
                    eprintln!("{}: {error}: it is taken down when nobody uses it any more", self.point.display());
                    let _ = rustix::mount::unmount(&self.point, rustix::mount::UnmountFlags::DETACH);
                    return;
                }
                Err(_) => std::thread::sleep(Duration::from_millis(2)),
            }
        }
    }
}

/// Runs a program and returns its standard output.
pub(crate) fn run(program: &'static str, arguments: &[&str]) -> Result<String, RunError> {
    let output =
        Command::new(program).args(arguments).output().map_err(|source| RunError::Program { program, source })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let arguments = arguments.join(" ");
    Err(RunError::Failed { program, arguments, stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned() })
}
