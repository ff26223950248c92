//! `strandline-unprivileged [--container] COMMAND...` runs a command with the limits of a stock distribution's user:
//! no root, no home directory, 8 MiB of locked memory and 1,024 open files. `--container` also denies io_uring.
//! `.ci/unprivileged` calls it, after giving that user access to the toolchain and the build directory.

use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use strandline_testkit::child::NOBODY;
use strandline_testkit::seccomp;

const LOCKED_BYTES: u64 = 8 << 20;
const OPEN_FILES: u64 = 1_024;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1).peekable();
    if arguments.next_if(|argument| argument == "--container").is_some() {
        seccomp::deny_io_uring();
    }
    let Some(program) = arguments.next() else {
        eprintln!("usage: strandline-unprivileged [--container] COMMAND...");
        return ExitCode::from(2);
    };
    let mut command = Command::new(&program);
    command.args(arguments).env("HOME", "/nonexistent");
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY); // This also drops the supplementary groups.
    }
    let error = lower_limits().map_or_else(std::io::Error::from, |()| command.exec());
    eprintln!("strandline-unprivileged: cannot run {}: {error}", program.display());
    ExitCode::from(127)
}

fn lower_limits() -> rustix::io::Result<()> {
    let capped = |resource, wanted: u64| Some(getrlimit(resource).maximum.map_or(wanted, |hard| hard.min(wanted)));
    let locked = capped(Resource::Memlock, LOCKED_BYTES);
    setrlimit(Resource::Memlock, Rlimit { current: locked, maximum: locked })?;
    setrlimit(Resource::Nofile, Rlimit { current: capped(Resource::Nofile, OPEN_FILES), ..getrlimit(Resource::Nofile) })
}
