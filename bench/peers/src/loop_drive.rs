//! A file system on a loop device.

use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A tenth of an NVMe drive.
const CAPPED_BYTES_PER_SECOND: u64 = 200 << 20;
const CAPPED_WRITES_PER_SECOND: u64 = 20_000;

/// Each has its default options.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum FileSystem {
    Xfs,
    Ext4,
}

impl FileSystem {
    pub fn name(self) -> &'static str {
        match self {
            FileSystem::Xfs => "xfs",
            FileSystem::Ext4 => "ext4",
        }
    }

    fn create(self, device: &str) -> Result<String> {
        match self {
            FileSystem::Xfs => run(&["mkfs.xfs", "-qK", device]),
            // Lazy initialisation would write during the measurement.
            FileSystem::Ext4 => run(&["mkfs.ext4", "-qE", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", device]),
        }
    }
}

/// Dropping it unmounts and frees it.
pub struct LoopDrive {
    directory: TempDir,
    /// The commands that undo its setup, oldest first.
    undo: Vec<Vec<String>>,
}

/// Runs a command, and returns its output.
pub fn run(command: &[impl AsRef<str>]) -> Result<String> {
    let (program, arguments) = (command[0].as_ref(), command[1..].iter().map(AsRef::as_ref));
    let output = Command::new(program).args(arguments).output().with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed (--fast, --capped and --smooth need root): {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn write(file: &Path, text: &str) -> Result<()> {
    std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}

/// The cgroup hierarchy that limits block I/O.
struct IoController {
    root: &'static str,
    /// This process's cgroup in it.
    current: String,
    /// Control files, and what follows the device number in each.
    limits: Vec<(&'static str, String)>,
}

impl IoController {
    /// `membership` is the text of `/proc/self/cgroup`. A controller that is bound to v1 is unavailable in v2.
    fn find(membership: &str) -> Option<IoController> {
        let cgroup_of = |controller: &str| {
            let mut entries = membership.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
            entries.find(|(names, _)| names.split(',').any(|name| name == controller)).map(|(_, path)| path.to_owned())
        };
        if let Some(current) = cgroup_of("blkio") {
            let limits = vec![
                ("blkio.throttle.write_bps_device", CAPPED_BYTES_PER_SECOND.to_string()),
                ("blkio.throttle.write_iops_device", CAPPED_WRITES_PER_SECOND.to_string()),
            ];
            return Some(IoController { root: "/sys/fs/cgroup/blkio", current, limits });
        }
        let limits = vec![("io.max", format!("wbps={CAPPED_BYTES_PER_SECOND} wiops={CAPPED_WRITES_PER_SECOND}"))];
        Some(IoController { root: "/sys/fs/cgroup", current: cgroup_of("")?, limits })
    }
}

impl LoopDrive {
    /// An empty directory, with nothing attached yet.
    pub fn new() -> Result<LoopDrive> {
        Ok(LoopDrive { directory: tempfile::tempdir()?, undo: Vec::new() })
    }

    /// A drive on tmpfs, which stands in for NVMe and shows CPU cost. With its writes capped, it stands in for a host
    /// whose drive is the limit.
    pub fn fast(is_capped: bool) -> Result<LoopDrive> {
        let mut drive = LoopDrive::new()?;
        let top = drive.directory.path().display().to_string();
        run(&["mount", "-t", "tmpfs", "-o", "size=17g", "tmpfs", &top])?;
        drive.undo_with(&["umount", "-l", &top]);
        run(&["fallocate", "-l", "16G", &drive.image()])?;
        let device = drive.attach(&[], FileSystem::Xfs, false)?;
        if is_capped {
            drive.cap_writes(&device).context("cannot cap the drive's writes")?;
        }
        Ok(drive)
    }

    /// The path of the backing file.
    pub fn image(&self) -> String {
        self.directory.path().join("image").display().to_string()
    }

    /// Attaches the backing file with these options of `losetup`, formats it and mounts it. Returns the device.
    pub fn attach(&mut self, options: &[&str], file_system: FileSystem, has_write_cache: bool) -> Result<String> {
        let point = self.path().display().to_string();
        let device = run(&[&["losetup", "-f", "--show"], options, &[&self.image()]].concat())?;
        self.undo_with(&["losetup", "-d", &device]);
        // The setting outlives the attachment.
        let cache = format!("/sys/block/{}/queue/write_cache", device.trim_start_matches("/dev/"));
        write(Path::new(&cache), if has_write_cache { "write back" } else { "write through" })?;
        self.undo_with(&["sh", "-c", r#"echo "write back" >"$0""#, &cache]);
        file_system.create(&device)?;
        std::fs::create_dir(Path::new(&point))?;
        run(&["mount", &device, &point])?;
        self.undo_with(&["umount", "-l", &point]);
        Ok(device)
    }

    /// Moves this process, and so its later children, into a new cgroup that limits writes to `device`.
    fn cap_writes(&mut self, device: &str) -> Result<()> {
        let number = std::fs::read_to_string(format!("/sys/block/{}/dev", device.trim_start_matches("/dev/")))?;
        let controller = IoController::find(&std::fs::read_to_string("/proc/self/cgroup")?)
            .context("this process is in no blkio cgroup (v1) and no unified one (v2)")?;
        let root = Path::new(controller.root);
        let group = tempfile::Builder::new().prefix("strandline-peers-").tempdir_in(root)?.keep();
        self.undo_with(&["rmdir", &group.display().to_string()]);
        for (name, limit) in controller.limits {
            let file = group.join(name);
            ensure!(file.exists(), "cgroups in {} have no {name}; enable the I/O controller there", root.display());
            write(&file, &format!("{} {limit}", number.trim()))?;
        }
        // A container may have only its own cgroup mounted.
        let current = root.join(controller.current.trim_start_matches('/'));
        let previous = if current.is_dir() { &current } else { root }.join("cgroup.procs");
        let pid = std::process::id().to_string();
        write(&group.join("cgroup.procs"), &pid)?;
        self.undo_with(&["sh", "-c", r#"echo "$1" >"$0""#, &previous.display().to_string(), &pid]);
        Ok(())
    }

    pub fn path(&self) -> PathBuf {
        self.directory.path().join("mount")
    }

    /// Adds a command that runs on drop, before those added earlier.
    pub fn undo_with(&mut self, command: &[&str]) {
        self.undo.push(command.iter().map(|word| (*word).to_owned()).collect());
    }
}

impl Drop for LoopDrive {
    fn drop(&mut self) {
        for error in self.undo.iter().rev().filter_map(|command| run(command).err()) {
            eprintln!("strandline-peers: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_v1_is_used_if_it_has_the_controller_and_otherwise_v2() {
        let v1 = IoController::find("8:pids:/a\n7:blkio:/b\n0::/c\n").expect("v1");
        assert_eq!((v1.root, v1.current.as_str()), ("/sys/fs/cgroup/blkio", "/b"));
        let v2 = IoController::find("1:name=systemd:/a\n0::/user.slice/b:c\n").expect("v2");
        assert_eq!((v2.root, v2.current.as_str()), ("/sys/fs/cgroup", "/user.slice/b:c"));
        assert_eq!(v2.limits, [("io.max", "wbps=209715200 wiops=20000".to_owned())]);
        assert!(IoController::find("8:pids:/a\n").is_none());
    }
}
