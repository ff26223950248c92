//! A temporary file system on a loop device, unmounted however the test ends.

use crate::skipped;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The `mkfs` of [`Mounted::new`] for ext4 without a journal.
pub const EXT4_NO_JOURNAL: [&str; 7] = ["mkfs.ext4", "-q", "-F", "-b", "4096", "-O", "^has_journal"];

/// Asserts that an ext4 directory fits `entries` segment names without growing, which would move entries.
pub fn assert_has_room(directory: &Path, entries: u32) {
    let (before, file) = (directory.metadata().expect("a directory").len(), directory.join("file"));
    std::fs::write(&file, "").expect("a file");
    for number in 0..entries {
        std::fs::hard_link(&file, directory.join(format!("orders-r{}-s{number}", number % 100))).expect("a link");
    }
    assert_eq!(directory.metadata().expect("a directory").len(), before, "a block was split");
}

/// A mounted image. Dropping it unmounts, detaches and removes.
pub struct Mounted {
    temp_dir: TempDir,
    devices: Vec<String>,
    mounted: bool,
}

/// Why there is no file system to test on.
struct Missing(String);

impl Mounted {
    /// Formats an image with `mkfs` (a program and its arguments), runs `tune` on it unless that is empty, and mounts
    /// it. Reports a skip and returns `None` without root, a loop device or the program.
    ///
    /// `JOURNAL` in the arguments of `mkfs` is replaced by a second device, formatted as an external journal.
    pub fn new(megabytes: u64, mkfs: &[&str], tune: &[&str], options: &str) -> Option<Mounted> {
        Mounted::on_sectors(512, megabytes, mkfs, tune, options)
    }

    /// Like [`Mounted::new`], with a logical sector size of `sector` bytes.
    pub fn on_sectors(sector: u32, megabytes: u64, mkfs: &[&str], tune: &[&str], options: &str) -> Option<Mounted> {
        let created = Mounted::create(sector, megabytes, mkfs, tune, options);
        let report_skip = |Missing(why)| skipped(format_args!("{mkfs:?} {tune:?} on {sector} -o {options}: {why}"));
        created.map_err(report_skip).ok()
    }

    /// Mounts a tmpfs of this size.
    pub fn in_memory(megabytes: u64) -> Option<Mounted> {
        let create = || {
            let mut mounted = Mounted::unmounted()?;
            let point = mounted.create_point();
            run("mount", &["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "none", &point.to_string_lossy()])?;
            mounted.mounted = true;
            Ok(mounted)
        };
        create().map_err(|Missing(why)| skipped(format_args!("tmpfs: {why}"))).ok()
    }

    /// Mounts an overlay whose upper directory is on this file system, which must outlive it.
    pub fn overlay(&self) -> Option<Mounted> {
        self.overlay_with("")
    }

    /// Like [`Mounted::overlay`], with more mount options, each preceded by a comma.
    pub fn overlay_with(&self, more: &str) -> Option<Mounted> {
        let create = || {
            let mut mounted = Mounted::unmounted()?;
            let point = mounted.create_point();
            let [lower, upper, work] = [mounted.temp_dir.path().join("lower"), self.at("upper"), self.at("work")];
            [&lower, &upper, &work].into_iter().for_each(|path| std::fs::create_dir(path).expect("created"));
            let (lower, upper, work) = (lower.display(), upper.display(), work.display());
            let options = format!("lowerdir={lower},upperdir={upper},workdir={work}{more}");
            run("mount", &["-t", "overlay", "-o", &options, "none", &point.to_string_lossy()])?;
            mounted.mounted = true;
            Ok(mounted)
        };
        create().map_err(|Missing(why)| skipped(format_args!("overlay: {why}"))).ok()
    }

    fn unmounted() -> Result<Mounted, Missing> {
        if !rustix::process::geteuid().is_root() {
            return Err(Missing("only root may mount".into()));
        }
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        // The test may run as another user.
        std::fs::set_permissions(temp_dir.path(), std::fs::Permissions::from_mode(0o755)).expect("chmod");
        Ok(Mounted { temp_dir, devices: Vec::new(), mounted: false })
    }

    fn create_point(&self) -> PathBuf {
        let point = self.temp_dir.path().join("mounted");
        std::fs::create_dir(&point).expect("created");
        point
    }

    fn create(sector: u32, megabytes: u64, mkfs: &[&str], tune: &[&str], options: &str) -> Result<Mounted, Missing> {
        let mut mounted = Mounted::unmounted()?;
        let device = mounted.attach("image", megabytes, sector)?;
        let mut arguments: Vec<String> = mkfs.iter().map(|&argument| argument.to_owned()).collect();
        for argument in arguments.iter_mut().filter(|argument| argument.contains("JOURNAL")) {
            let journal = mounted.attach("journal", megabytes, sector)?;
            run("mke2fs", &["-q", "-F", "-b", "4096", "-O", "journal_dev", &journal])?;
            *argument = argument.replace("JOURNAL", &journal);
        }
        let (program, rest) = arguments.split_first().expect("a program");
        let rest = rest.iter().map(String::as_str);
        run(program, &rest.chain([device.as_str()]).collect::<Vec<_>>())?;
        if let Some((program, rest)) = tune.split_first() {
            run(program, &rest.iter().copied().chain([device.as_str()]).collect::<Vec<_>>())?;
        }
        let point = mounted.create_point();
        run("mount", &["-o", options, &device, &point.to_string_lossy()])?;
        mounted.mounted = true;
        Ok(mounted)
    }

    /// A path for a store's data directory. The top directory holds files from mkfs.
    pub fn root(&self) -> PathBuf {
        self.at("root")
    }

    /// The path of `name` on this file system.
    pub fn at(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join("mounted").join(name)
    }

    /// The device name, such as `loop0`.
    pub fn device(&self) -> &str {
        self.devices[0].trim_start_matches("/dev/")
    }

    /// Runs a program that modifies the file system. Reports a skip and returns false if it is not installed.
    pub fn run_tool(&self, program: &str, arguments: &[&str]) -> bool {
        run(program, arguments).map_err(|Missing(why)| skipped(why)).is_ok()
    }

    /// Unmounts and mounts again, so that later reads come from the device.
    pub fn remount(&mut self, options: &str) {
        let point = self.temp_dir.path().join("mounted");
        assert!(unmount(&point), "the file system is still in use");
        self.mounted = false;
        run("mount", &["-o", options, &self.devices[0], &point.to_string_lossy()]).ok().expect("mounted again");
        self.mounted = true;
    }

    /// Mounts a copy of the device as a power cut would leave it: without anything that is only in the page cache.
    /// Nothing may be writing to the file system. Writes that reached the device are kept, flushed or not.
    pub fn after_power_cut(&self, options: &str) -> Option<Mounted> {
        let create = || {
            let mut mounted = Mounted::unmounted()?;
            let [from, to] = [self, &mounted].map(|of| of.temp_dir.path().join("image"));
            run("cp", &["--sparse=always", &from.to_string_lossy(), &to.to_string_lossy()])?;
            if rustix::fs::statfs(self.at("")).expect("mounted").f_type == libc::EXT4_SUPER_MAGIC {
                e2fsck(&to).expect("the file system can be repaired");
            }
            let device = mounted.attach_image(&to, 512)?;
            run("mount", &["-o", options, &device, &mounted.create_point().to_string_lossy()])?;
            mounted.mounted = true;
            Ok(mounted)
        };
        create().map_err(|Missing(why)| skipped(why)).ok()
    }

    fn attach(&mut self, name: &str, megabytes: u64, sector: u32) -> Result<String, Missing> {
        let image = self.temp_dir.path().join(name);
        let file = std::fs::File::create(&image).expect("created");
        file.set_len(megabytes << 20).expect("a sparse file");
        self.attach_image(&image, sector)
    }

    fn attach_image(&mut self, image: &Path, sector: u32) -> Result<String, Missing> {
        let sector = sector.to_string();
        let found = Command::new("losetup").args(["--find", "--show", "--sector-size", &sector]).arg(image).output();
        match found {
            Ok(output) if output.status.success() => {
                let device = String::from_utf8_lossy(&output.stdout).trim().to_owned();
                self.devices.push(device.clone());
                Ok(device)
            }
            Ok(output) => {
                Err(Missing(format!("no loop device is to be had: {}", String::from_utf8_lossy(&output.stderr))))
            }
            Err(error) => Err(Missing(format!("losetup: {error}"))),
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.mounted && !unmount(&self.temp_dir.path().join("mounted")) {
            eprintln!("{} stays mounted: somebody still uses it", self.temp_dir.path().display());
            return;
        }
        for device in &self.devices {
            let _ = Command::new("losetup").args(["--detach", device]).status();
        }
    }
}

/// Repairs an unmounted ext4 file system, which is required after a crash if it has no journal.
///
/// # Errors
/// The output of `e2fsck` if errors remain.
pub fn e2fsck(device: &Path) -> std::io::Result<()> {
    let output = Command::new("e2fsck").arg("-fy").arg(device).output()?;
    match output.status.code() {
        Some(0..4) => Ok(()), // Clean, or all errors were corrected.
        _ => Err(std::io::Error::other(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()))),
    }
}

/// Retries, because io_uring releases a closed ring's files asynchronously.
fn unmount(point: &Path) -> bool {
    for _ in 0..50 {
        if Command::new("umount").arg(point).output().is_ok_and(|output| output.status.success()) {
            return true;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    false
}

/// Returns an error if the program is not installed, and panics if it fails.
fn run(program: &str, arguments: &[&str]) -> Result<(), Missing> {
    let output = match Command::new(program).args(arguments).output() {
        Ok(output) => output,
        Err(error) => return Err(Missing(format!("{program}: {error}"))),
    };
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {stderr}");
    Ok(())
}
