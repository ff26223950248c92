//! The machine and the sources that a result was measured on.

use std::path::Path;
use std::process::Command;

/// Background load, in cores, above which results get a warning.
const BACKGROUND_CORES_MAX: f64 = 0.1;

/// The machine of a run. Facts that cannot be determined are `unknown` or 0.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct Host {
    /// Start of the run, UTC.
    pub date: String,
    /// Kernel release.
    pub kernel: String,
    /// CPU model.
    pub cpu: String,
    /// Cores available to this process.
    pub cores: usize,
    /// Total memory.
    pub memory_mib: u64,
    /// The mount of the run's directory.
    #[serde(flatten)]
    pub mount: Mount,
    /// Whether this is a release build.
    pub optimised: bool,
    /// Average number of cores used by other processes during the run.
    pub cores_of_others: f64,
    /// The capabilities that the store detected, if the tool probed them.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub capabilities: serde_json::Value,
}

impl Host {
    /// Probes the machine for a run in `directory`, an absolute path.
    pub fn probe(directory: &Path) -> Host {
        Host {
            date: format!("{:.0}", jiff::Timestamp::now()),
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            cpu: proc_field("/proc/cpuinfo", "model name").unwrap_or_else(unknown),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mib: proc_number("/proc/meminfo", "MemTotal").unwrap_or(0) / 1024,
            mount: Mount::of(directory, &std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default()),
            optimised: !cfg!(debug_assertions),
            ..Host::default()
        }
    }

    /// The heading of a text report, including warnings.
    pub fn summary(&self) -> String {
        let Host { date, kernel, cpu, cores, mount: Mount { description, device, .. }, .. } = self;
        let gib = self.memory_mib.div_ceil(1024);
        let facts = format!("{date}: Linux {kernel}, {cpu}, {cores} cores, {gib} GiB\n{description} on {device}");
        self.warnings().iter().fold(facts, |text, warning| text + "\nwarning: " + warning)
    }

    /// Reasons to distrust the results.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.optimised {
            warnings.push("debug build, so the results are not meaningful: build with --release".to_owned());
        }
        if self.cores_of_others > BACKGROUND_CORES_MAX {
            warnings.push(format!("other processes used {:.1} cores during the run", self.cores_of_others));
        }
        warnings
    }
}

/// The git commit of the sources, with `-dirty` when they have changes.
pub fn commit(short: bool) -> String {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("-C").arg(env!("CARGO_MANIFEST_DIR")).args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", if short { "--short" } else { "--verify" }, "HEAD"]) else {
        return unknown();
    };
    match git(&["status", "--porcelain"]) {
        Some(changes) if changes.is_empty() => commit,
        _ => commit + "-dirty",
    }
}

fn unknown() -> String {
    "unknown".to_owned()
}

pub(crate) fn proc_field(file: impl AsRef<Path>, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().to_owned())
}

/// The number in the first `name: number [unit]` line of a file in `/proc`.
pub fn proc_number(file: impl AsRef<Path>, name: &str) -> Option<u64> {
    proc_field(file, name)?.split(' ').next()?.parse().ok()
}

/// A mounted file system.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct Mount {
    /// File system type.
    pub filesystem: String,
    /// Mount options and superblock options.
    #[serde(rename = "mount_options")]
    pub options: Vec<String>,
    /// Source device.
    pub device: String,
    /// `type (mount options; superblock options)`.
    #[serde(skip)]
    pub description: String,
}

impl Mount {
    /// The deepest mount above the absolute `path`. Of several on one mount point, the last hides the others.
    fn of(path: &Path, mountinfo: &str) -> Mount {
        let mounts = mountinfo.lines().filter_map(Mount::parse).filter(|(point, _)| path.starts_with(point));
        let deepest = mounts.max_by_key(|(point, _)| point.len());
        deepest.map_or_else(
            || Mount { filesystem: unknown(), options: Vec::new(), device: unknown(), description: unknown() },
            |(_, mount)| mount,
        )
    }

    /// `36 35 98:0 / /mnt rw,noatime master:1 - ext3 /dev/root rw,errors=continue` (proc_pid_mountinfo(5)).
    fn parse(line: &str) -> Option<(String, Mount)> {
        let (left, right) = line.split_once(" - ")?;
        let (left, right): (Vec<&str>, Vec<&str>) = (left.split(' ').collect(), right.split(' ').collect());
        let mut options: Vec<String> = Vec::new();
        for option in left.get(5)?.split(',').chain(right.get(2)?.split(',')) {
            if !options.iter().any(|known| known == option) {
                options.push(option.to_owned());
            }
        }
        let (filesystem, device) = ((*right.first()?).to_owned(), (*right.get(1)?).to_owned());
        let description = format!("{filesystem} ({}; {})", left[5], right[2]);
        Some((left.get(4)?.replace("\\040", " "), Mount { filesystem, options, device, description }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{descriptors, resident_bytes};

    const MOUNTS: &str = "22 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard\n\
                          23 22 0:24 / /data\\040one rw shared:3 - xfs /dev/vdb rw,inode64\n";

    #[test]
    fn a_path_is_on_its_deepest_mount() {
        let of = |path: &str| Mount::of(Path::new(path), MOUNTS);
        assert_eq!((of("/var/x").filesystem.as_str(), of("/var/x").device.as_str()), ("ext4", "/dev/vda"));
        assert_eq!(of("/var/x").options, ["rw", "relatime", "discard"]);
        assert_eq!(of("/data one/x").filesystem, "xfs");
        let Mount { description, device, .. } = of("/data one/x");
        assert_eq!([description, device], ["xfs (rw; rw,inode64)", "/dev/vdb"]);
        assert_eq!(of("/data onetwo").filesystem, "ext4");
        assert_eq!(Mount::of(Path::new("/"), "").filesystem, "unknown");
    }

    #[test]
    fn this_host_is_known() {
        let directory = std::env::temp_dir().canonicalize().expect("a temporary directory");
        let host = Host::probe(&directory);
        assert!(host.cores > 0 && host.memory_mib > 0 && !host.kernel.is_empty(), "{host:?}");
        assert_ne!(host.mount.filesystem, "unknown");
        assert!(resident_bytes() > 0 && descriptors() >= 3);
    }
}
