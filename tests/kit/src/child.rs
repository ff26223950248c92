//! A test in a process of its own, since limits are a process's: as nobody where they do not bind root, and never for longer than it may take.

use crate::process::ChildGuard;
use crate::skipped;
use std::io::{Read, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Tells the child where it is to work.
const ROOT: &str = "STRANDLINE_TEST_ROOT";

/// Who may do nothing.
pub const NOBODY: u32 = 65534;

/// After this long a child hangs.
const PATIENCE: Duration = Duration::from_secs(600);

/// In the child: the root to use. In the parent: runs this same test again in a child, as nobody when we are root and it is to be
/// unprivileged, and fails unless that ends well.
pub fn child_with(
    test: &str,
    unprivileged: bool,
    prepare: impl FnOnce(&mut Command) -> &mut Command,
) -> Option<PathBuf> {
    if let Some(root) = std::env::var_os(ROOT) {
        return Some(root.into());
    }
    let place = tempfile::tempdir().expect("a temporary directory");
    let root = place.path().join("store");
    std::fs::create_dir(&root).expect("made");
    if let Some(status) = child_at(test, &root, unprivileged, prepare) {
        assert!(status.success(), "the child failed: {status}");
    }
    None
}

/// Runs `test` in a child with this root, which is made over to nobody where the child is to be that. Gives how it ended; nothing where it
/// could not be run, which is said.
pub fn child_at(
    test: &str,
    root: &Path,
    unprivileged: bool,
    prepare: impl FnOnce(&mut Command) -> &mut Command,
) -> Option<ExitStatus> {
    let mut program = std::env::current_exe().expect("this program");
    let as_nobody = unprivileged && rustix::process::geteuid().is_root();
    let place = tempfile::tempdir().expect("a temporary directory");
    if as_nobody {
        for above in [root.parent().expect("a place that is ours"), place.path()] {
            std::fs::set_permissions(above, std::fs::Permissions::from_mode(0o755)).expect("set");
        }
        chown(root, Some(NOBODY), Some(NOBODY)).expect("given away");
        if !everybody_may_run(&program) {
            // It was built in a directory of root's own.
            let copy = place.path().join("test");
            std::fs::copy(&program, &copy).expect("room for a copy");
            std::fs::set_permissions(&copy, std::fs::Permissions::from_mode(0o755)).expect("set");
            program = copy;
        }
        if !everybody_may_run(&program) {
            skipped(format_args!("an unprivileged user cannot reach {}", program.display()));
            return None;
        }
    }
    let mut command = Command::new(&program);
    command.args([test, "--exact", "--nocapture", "--test-threads=1"]).env(ROOT, root).current_dir("/");
    if as_nobody {
        command.uid(NOBODY).gid(NOBODY);
    }
    // Through pipes: what it says must not itself meet a limit on files.
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = ChildGuard::spawn(prepare(&mut command)).expect("started");
    let (out, err) = (child.stdout.take(), child.stderr.take());
    std::thread::scope(|scope| {
        let told = [scope.spawn(|| read(out)), scope.spawn(|| read(err))];
        let status = wait(&mut child);
        for told in told.map(|told| told.join().expect("read")) {
            print!("{told}");
            // The test harness hides the line above if the test passes.
            let skips = told.lines().filter(|line| line.starts_with("skipped "));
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

/// In a child that is root, since only root could prepare it: goes on as nobody, whose root this is then. Whoever is nobody special stays so.
pub fn become_nobody(root: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let above = root.parent().expect("a place that is ours");
    std::fs::set_permissions(above, std::fs::Permissions::from_mode(0o755)).expect("set");
    chown(root, Some(NOBODY), Some(NOBODY)).expect("given away");
    // SAFETY: these change what all threads of this process may do, and touch no memory of ours; the list is empty.
    let is_done =
        unsafe { libc::setgroups(0, std::ptr::null()) == 0 && libc::setgid(NOBODY) == 0 && libc::setuid(NOBODY) == 0 };
    assert!(is_done && !rustix::process::geteuid().is_root(), "{}", std::io::Error::last_os_error());
}

/// In the child: the root to use.
pub fn root_of_child() -> Option<PathBuf> {
    std::env::var_os(ROOT).map(PathBuf::from)
}

fn wait(child: &mut ChildGuard) -> ExitStatus {
    let deadline = Instant::now() + PATIENCE;
    let status = child.poll_exit(Duration::from_millis(5), || Instant::now() > deadline).expect("polled");
    status.unwrap_or_else(|| panic!("the child hung and was killed: {}", child.kill_and_wait().expect("killed")))
}

fn everybody_may_run(program: &Path) -> bool {
    let open = |path: &Path| std::fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o001 != 0);
    program.ancestors().all(open)
}

/// Has this process ignore SIGXFSZ, or not.
pub fn ignore_file_size_signal(ignored: bool) {
    let handler = if ignored { libc::SIG_IGN } else { libc::SIG_DFL };
    // SAFETY: neither of the two is a function of ours that would have to be safe in a signal.
    let before = unsafe { libc::signal(libc::SIGXFSZ, handler) };
    assert_ne!(before, libc::SIG_ERR, "a signal that exists");
}

/// A child that this process has forked.
pub struct Forked(libc::pid_t);

/// Forks: gives the child to its parent, and nothing to the child, which only drops what it has and [ends](end_fork). One that hangs is ended after a minute.
pub fn fork() -> Option<Forked> {
    // SAFETY: the child touches its own copies only, and ends without running anything that was registered for an exit.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "there is no room for a child");
    if child == 0 {
        // SAFETY: it only sets when a signal comes.
        unsafe { libc::alarm(60) };
        return None;
    }
    Some(Forked(child))
}

/// Ends a forked child at once, well or not.
pub fn end_fork(is_well: bool) -> ! {
    // SAFETY: nothing is run on the way.
    unsafe { libc::_exit(i32::from(!is_well)) }
}

impl Forked {
    /// Waits for it: whether it ended well.
    pub fn is_well(&self) -> bool {
        let mut status = 1;
        // SAFETY: it waits for a child of ours, and writes its status to `status`.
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
