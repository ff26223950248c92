//! Runs a test in a child process with a timeout, since resource limits apply per process. The child can run as the
//! `nobody` user, because some limits do not apply to root.

use crate::process::ChildGuard;
use crate::skipped;
use std::io::{Read, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The environment variable that passes the data directory to the child.
const ROOT: &str = "STRANDLINE_TEST_ROOT";

/// The user and group ID of `nobody`.
pub const NOBODY: u32 = 65534;

/// A child that runs longer than this is considered hung.
const TIMEOUT: Duration = Duration::from_secs(600);

/// In the child, returns the data directory. In the parent, reruns `test` in a child and asserts that it succeeds.
/// If `unprivileged` is set and this process is root, the child runs as `nobody`.
pub fn child_with(
    test: &str,
    unprivileged: bool,
    prepare: impl FnOnce(&mut Command) -> &mut Command,
) -> Option<PathBuf> {
    if let Some(root) = std::env::var_os(ROOT) {
        return Some(root.into());
    }
    let temp_dir = tempfile::tempdir().expect("a temporary directory");
    let root = temp_dir.path().join("store");
    std::fs::create_dir(&root).expect("created");
    if let Some(status) = child_at(test, &root, unprivileged, prepare) {
        assert!(status.success(), "the child failed: {status}");
    }
    None
}

/// Runs `test` in a child with the data directory `root`, which is chowned to `nobody` if the child runs as that user.
/// Returns the exit status, or reports a skip and returns `None` if the child cannot be run.
pub fn child_at(
    test: &str,
    root: &Path,
    unprivileged: bool,
    prepare: impl FnOnce(&mut Command) -> &mut Command,
) -> Option<ExitStatus> {
    let mut program = std::env::current_exe().expect("this program");
    let as_nobody = unprivileged && rustix::process::geteuid().is_root();
    let temp_dir = tempfile::tempdir().expect("a temporary directory");
    if as_nobody {
        for above in [root.parent().expect("a parent directory"), temp_dir.path()] {
            std::fs::set_permissions(above, std::fs::Permissions::from_mode(0o755)).expect("set");
        }
        chown(root, Some(NOBODY), Some(NOBODY)).expect("chown");
        if !is_world_executable(&program) {
            // The binary is in a directory that only root can access.
            let copy = temp_dir.path().join("test");
            std::fs::copy(&program, &copy).expect("copied");
            std::fs::set_permissions(&copy, std::fs::Permissions::from_mode(0o755)).expect("set");
            program = copy;
        }
        if !is_world_executable(&program) {
            skipped(format_args!("an unprivileged user cannot reach {}", program.display()));
            return None;
        }
    }
    let mut command = Command::new(&program);
    command.args([test, "--exact", "--nocapture", "--test-threads=1"]).env(ROOT, root).current_dir("/");
    if as_nobody {
        command.uid(NOBODY).gid(NOBODY);
    }
    // Use pipes, so that a file size limit does not affect the child's output.
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = ChildGuard::spawn(prepare(&mut command)).expect("started");
    let (out, err) = (child.stdout.take(), child.stderr.take());
    std::thread::scope(|scope| {
        let output = [scope.spawn(|| read(out)), scope.spawn(|| read(err))];
        let status = wait(&mut child);
        for output in output.map(|output| output.join().expect("read")) {
            print!("{output}");
            // The test harness hides the line above if the test passes.
            let skips = output.lines().filter(|line| line.starts_with("skipped "));
            skips.for_each(|line| _ = writeln!(std::io::stderr(), "{line}"));
        }
        Some(status)
    })
}

fn read(mut from: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    from.as_mut().map(|from| from.read_to_end(&mut bytes)).transpose().expect("a pipe can be read");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Chowns `root` to `nobody` and switches to that user, after setup that needed root. Does nothing unless run as root.
pub fn become_nobody(root: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let above = root.parent().expect("a parent directory");
    std::fs::set_permissions(above, std::fs::Permissions::from_mode(0o755)).expect("set");
    chown(root, Some(NOBODY), Some(NOBODY)).expect("chown");
    // SAFETY: these calls change the credentials of all threads and access no memory. The group list is empty.
    let is_done =
        unsafe { libc::setgroups(0, std::ptr::null()) == 0 && libc::setgid(NOBODY) == 0 && libc::setuid(NOBODY) == 0 };
    assert!(is_done && !rustix::process::geteuid().is_root(), "{}", std::io::Error::last_os_error());
}

/// Returns the data directory if this process is the child.
pub fn root_of_child() -> Option<PathBuf> {
    std::env::var_os(ROOT).map(PathBuf::from)
}

fn wait(child: &mut ChildGuard) -> ExitStatus {
    let deadline = Instant::now() + TIMEOUT;
    let status = child.poll_exit(Duration::from_millis(5), || Instant::now() > deadline).expect("polled");
    status.unwrap_or_else(|| panic!("the child hung and was killed: {}", child.kill_and_wait().expect("killed")))
}

fn is_world_executable(program: &Path) -> bool {
    let open = |path: &Path| std::fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o001 != 0);
    program.ancestors().all(open)
}

/// Ignores SIGXFSZ in this process, or restores the default action.
pub fn ignore_file_size_signal(ignored: bool) {
    let handler = if ignored { libc::SIG_IGN } else { libc::SIG_DFL };
    // SAFETY: no handler function is installed, so async-signal safety is not a concern.
    let before = unsafe { libc::signal(libc::SIGXFSZ, handler) };
    assert_ne!(before, libc::SIG_ERR, "a signal that exists");
}

/// A child that this process has forked.
pub struct Forked(libc::pid_t);

/// Forks, and returns `None` in the child. The child may only drop its values and [exit](end_fork). It is killed if it
/// runs for a minute.
pub fn fork() -> Option<Forked> {
    // SAFETY: the child touches only its own copies, and exits without running exit handlers.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "fork failed");
    if child == 0 {
        // SAFETY: this only sets a timer.
        unsafe { libc::alarm(60) };
        return None;
    }
    Some(Forked(child))
}

/// Exits a forked child immediately, with success or failure.
pub fn end_fork(success: bool) -> ! {
    // SAFETY: `_exit` runs no handlers.
    unsafe { libc::_exit(i32::from(!success)) }
}

impl Forked {
    /// Waits for the child and returns whether it succeeded.
    pub fn is_well(&self) -> bool {
        let mut status = 1;
        // SAFETY: this waits for our own child, and `status` is valid for writes.
        let ended = unsafe { libc::waitpid(self.0, &raw mut status, 0) };
        ended == self.0 && status == 0
    }
}

/// Opens a pseudo-terminal and returns its keyboard and terminal ends.
pub fn open_terminal() -> (std::fs::File, std::fs::File) {
    use std::fs::File;
    use std::os::fd::FromRawFd;
    use std::ptr::{null, null_mut};
    let (mut keyboard, mut terminal) = (0, 0);
    // SAFETY: the null arguments are optional, and on success both descriptors are new and owned by nothing else.
    unsafe {
        assert_eq!(libc::openpty(&raw mut keyboard, &raw mut terminal, null_mut(), null(), null()), 0);
        (File::from_raw_fd(keyboard), File::from_raw_fd(terminal))
    }
}
