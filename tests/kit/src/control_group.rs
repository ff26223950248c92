//! A temporary cgroup with one limit, removed however the test ends.

use crate::skipped;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The environment variable that passes the cgroup's path to the child.
const GROUP: &str = "STRANDLINE_TEST_GROUP";

/// A resource limit.
#[derive(Clone, Copy)]
pub enum Limit<'a> {
    /// Memory, in bytes.
    Memory(u64),
    /// Writes to a device (`loop0`), in bytes a second.
    Writes(&'a str, u64),
}

/// A cgroup with one limit, removed on drop. In the child it is `None`, because the parent owns the cgroup.
pub struct ControlGroup(Option<PathBuf>);

impl ControlGroup {
    /// In the parent, creates a cgroup with this limit, or reports a skip and returns `None`. A child creates nothing.
    pub fn for_child(limit: Limit<'_>) -> Option<ControlGroup> {
        if std::env::var_os(GROUP).is_some() {
            return Some(ControlGroup(None));
        }
        create(limit).map_err(|why| skipped(format_args!("no control group is to be had: {why}"))).ok()
    }

    /// Passes the cgroup to a child, and undoes CI's malloc settings, under which freed memory is never returned.
    pub fn pass_to<'child>(&self, child: &'child mut Command) -> &'child mut Command {
        child.env_remove("MALLOC_TRIM_THRESHOLD_").env_remove("MALLOC_MMAP_THRESHOLD_");
        child.env(GROUP, self.0.as_deref().expect("it is the parent that starts children"))
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let Some(path) = &self.0 else { return };
        for _ in 0..50 {
            // Exited processes leave the cgroup after a short delay.
            if std::fs::remove_dir(path).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        eprintln!("{} stays: somebody is still in it", path.display());
    }
}

/// Moves the child into the cgroup that its parent passed.
pub fn enter() {
    let group = std::env::var_os(GROUP).expect("the parent passes the cgroup");
    std::fs::write(Path::new(&group).join("cgroup.procs"), "0").expect("entered");
}

fn create(limit: Limit<'_>) -> Result<ControlGroup, String> {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let (above, version) = parent_cgroup(limit.controllers())?;
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let path = above.join(format!("strandline-test-{}-{number}", std::process::id()));
    std::fs::create_dir(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let group = ControlGroup(Some(path.clone()));
    let (file, value) = limit.control_file(version)?;
    std::fs::write(path.join(file), value).map_err(|error| format!("{file}: {error}"))?;
    // This file does not exist without swap.
    let _ = std::fs::write(path.join("memory.swap.max"), "0");
    Ok(group)
}

/// The version of control groups.
#[derive(Clone, Copy, PartialEq)]
enum Version {
    One,
    Two,
}

impl Limit<'_> {
    /// The controller's name in cgroup v1 and v2.
    fn controllers(self) -> [&'static str; 2] {
        match self {
            Limit::Memory(_) => ["memory", "memory"],
            Limit::Writes(..) => ["blkio", "io"],
        }
    }

    /// The control file for this limit, and the value to write to it.
    fn control_file(self, version: Version) -> Result<(&'static str, String), String> {
        let number = |device: &str| {
            let path = format!("/sys/block/{device}/dev");
            std::fs::read_to_string(&path)
                .map(|text| text.trim().to_owned())
                .map_err(|error| format!("{path}: {error}"))
        };
        Ok(match (self, version) {
            (Limit::Memory(bytes), Version::One) => ("memory.limit_in_bytes", bytes.to_string()),
            (Limit::Memory(bytes), Version::Two) => ("memory.max", bytes.to_string()),
            (Limit::Writes(device, rate), Version::One) => {
                ("blkio.throttle.write_bps_device", format!("{} {rate}", number(device)?))
            }
            (Limit::Writes(device, rate), Version::Two) => ("io.max", format!("{} wbps={rate}", number(device)?)),
        })
    }
}

/// Finds the parent for new cgroups. In v1, this is our own cgroup. In v2, only the root may have both processes and
/// limited children, so it is the nearest ancestor that enables the controller for its children.
fn parent_cgroup([v1_name, v2_name]: [&str; 2]) -> Result<(PathBuf, Version), String> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").map_err(|error| error.to_string())?;
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").map_err(|error| error.to_string())?;
    let own = |wanted: &str| {
        groups.lines().find_map(|line| {
            let mut fields = line.splitn(3, ':').skip(1);
            let (controllers, group) = (fields.next()?, fields.next()?);
            controllers.split(',').any(|found| found == wanted).then(|| group.trim_start_matches('/').to_owned())
        })
    };
    let mounted = |is_it: &dyn Fn(&str) -> bool| {
        mounts.lines().find_map(|line| {
            let (mount, system) = line.split_once(" - ")?;
            is_it(system).then(|| PathBuf::from(mount.split(' ').nth(4).unwrap_or("/")))
        })
    };
    let has_v1_controller =
        |system: &str| system.starts_with("cgroup ") && system.rsplit([' ', ',']).any(|option| option == v1_name);
    if let (Some(mount), Some(group)) = (mounted(&has_v1_controller), own(v1_name)) {
        let own = [mount.join(group), mount].into_iter().find(|path| path.join("cgroup.procs").exists());
        return own.map(|own| (own, Version::One)).ok_or_else(|| "our own group is not shown".to_owned());
    }
    let (mount, group) = mounted(&|system| system.starts_with("cgroup2 ")).zip(own("")).ok_or("no such file system")?;
    let own = mount.join(group);
    let enables_controller = |above: &&Path| {
        let given = std::fs::read_to_string(above.join("cgroup.subtree_control")).unwrap_or_default();
        given.split_whitespace().any(|controller| controller == v2_name)
    };
    // Our own cgroup matches only if it is the root.
    let above =
        own.ancestors().take_while(|above| above.starts_with(&mount)).find(enables_controller).map(Path::to_owned);
    above.map(|above| (above, Version::Two)).ok_or_else(|| format!("no group above ours limits `{v2_name}` of others"))
}
