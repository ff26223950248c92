//! Skipping a test that cannot run here, in a way that the user and CI both notice.

use std::io::Write;

/// Reports that a test is skipped because a privilege, a program or a file system is missing. Call it on the test's own
/// thread, which has the test's name.
///
/// If `STRANDLINE_SKIP` is an absolute path, the name and the reason are appended to that file, separated by a tab.
///
/// # Panics
/// If `STRANDLINE_SKIP=deny` is set.
pub fn skipped(why: impl std::fmt::Display) {
    let setting = std::env::var_os("STRANDLINE_SKIP").unwrap_or_default();
    assert!(setting != "deny", "STRANDLINE_SKIP=deny, but this test cannot run here: {why}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("an unnamed thread");
    let why = why.to_string().replace('\n', " ");
    // The test harness would hide `eprintln!` in a test that passes.
    let _ = std::io::stderr().write_all(format!("skipped {test}: {why}\n").as_bytes());
    if std::path::Path::new(&setting).is_absolute() {
        let mut list = std::fs::File::options().append(true).create(true).open(&setting).expect("the list of skips");
        list.write_all(format!("{test}\t{why}\n").as_bytes()).expect("the skip is listed");
    }
}

/// Whether this process is root. If not, the test is reported as skipped, since only root may do `what`.
#[must_use]
pub fn is_root(what: &str) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skipped(format_args!("only root may {what}"));
    }
    is_root
}

/// Whether this thread may use io_uring. If not, the test is reported as skipped. Only for tests of io_uring itself.
#[must_use]
pub fn has_io_uring() -> bool {
    // SAFETY: the kernel rejects the null pointer, after it has checked whether the caller may create a ring.
    unsafe { libc::syscall(libc::SYS_io_uring_setup, 1, std::ptr::null::<u8>()) };
    let error = std::io::Error::last_os_error();
    let is_allowed = error.raw_os_error() == Some(libc::EFAULT);
    if !is_allowed {
        skipped(format_args!("this tests io_uring, which is unavailable: {error}"));
    }
    is_allowed
}
