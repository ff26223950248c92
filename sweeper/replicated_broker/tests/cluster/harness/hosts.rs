//! Gives each member a network namespace and a file system of its own.

use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// Set in the process that has namespaces of its own, to the directory that it may use.
const INSIDE: &str = "REPLICATED_BROKER_PLACE";
const UNSHARE: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

pub(crate) fn run(line: &str) {
    let mut words = line.split(' ');
    let output = Command::new(words.next().expect("a program")).args(words).output().expect("it starts");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Why this machine cannot make the hosts.
pub(crate) fn obstacle() -> Option<String> {
    let works = |program: &str, arguments: &[&str]| {
        Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
    };
    if !rustix::process::geteuid().is_root() || !works("unshare", &[&UNSHARE[..], &["true"]].concat()) {
        return Some("only root may create namespaces".to_owned());
    }
    let has_tools = works("ip", &["-V"]) && works("mkfs.xfs", &["-V"]) && Path::new("/dev/loop-control").exists();
    (!has_tools).then(|| "it needs iproute2, xfsprogs and loop devices".to_owned())
}

/// Runs this program again in new namespaces, with whose end all its links, mounts and processes go. Returns a directory
/// to that process, and `None` to this one once that has succeeded.
pub(crate) fn enter(arguments: &[String]) -> Option<TempDir> {
    if let Ok(place) = std::env::var(INSIDE) {
        run("mount -t tmpfs tmpfs /run");
        run(&format!("mount -t tmpfs -o size=6g tmpfs {place}"));
        // Each member gets a copy of the mounts, which would otherwise keep a failed file system of another.
        run(&format!("mount --make-shared {place}"));
        run("ip link add hub type bridge");
        run("ip address add 10.77.0.254/24 dev hub");
        run("ip link set hub up");
        return Some(tempfile::tempdir_in(place).expect("a directory"));
    }
    let place = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("unshare");
    command.args(UNSHARE).arg(std::env::current_exe().expect("this program")).args(arguments);
    assert!(command.env(INSIDE, place.path()).status().expect("it starts").success(), "the cluster has failed");
    None
}

pub(crate) fn address(index: usize) -> String {
    format!("10.77.0.{}", index + 1)
}

/// Connects a new namespace to the bridge, and mounts 1 GiB of XFS in memory.
pub(crate) fn create(index: usize, name: &str, directory: &Path) {
    run(&format!("ip netns add {name}"));
    run(&format!("ip link add to-{name} type veth peer name eth0 netns {name}"));
    run(&format!("ip link set to-{name} master hub up"));
    run(&format!("ip -n {name} address add {}/24 dev eth0", address(index)));
    run(&format!("ip -n {name} link set eth0 up"));
    let directory = directory.display();
    run(&format!("truncate -s 1G {directory}.image"));
    run(&format!("mkfs.xfs -qK {directory}.image"));
    run(&format!("mount -o loop {directory}.image {directory}"));
}

/// Shuts a host's file system down, as XFS does after an I/O error in its log.
pub(crate) fn fail(directory: &Path) {
    run(&format!("xfs_io -x -c shutdown {}", directory.display()));
}

pub(crate) fn remount(directory: &Path) {
    let directory = directory.display();
    // The kernel may still be closing the rings of the process that has ended.
    let is_unmounted =
        || Command::new("umount").arg(directory.to_string()).output().is_ok_and(|output| output.status.success());
    let wait = || std::thread::sleep(std::time::Duration::from_millis(100));
    assert!(
        (0..600).any(|_| is_unmounted() || {
            wait();
            false
        }),
        "{directory} stays busy"
    );
    run(&format!("mount -o loop {directory}.image {directory}"));
}

/// Silently drops all packets of a host, or lets them pass again.
pub(crate) fn isolate(name: &str, is_isolated: bool) {
    run(&format!("ip link set to-{name} {}", if is_isolated { "nomaster" } else { "master hub" }));
}

/// Silently drops the packets from a host to one other, by sending them to a link address that does not exist.
pub(crate) fn cut(name: &str, other: usize, is_cut: bool) {
    if is_cut {
        run(&format!("ip -n {name} neighbour replace {} lladdr 02:00:00:00:00:01 dev eth0", address(other)));
    } else {
        run(&format!("ip -n {name} neighbour delete {} dev eth0", address(other)));
    }
}
