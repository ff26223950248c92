//! Helpers for starting a server: they read small files and tokens, and find the process that holds the store lock.

use crate::error::{Exit, OpsError};
use crate::http::{Access, Budget};
use crate::request::Role;
use std::io::IsTerminal;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
#[doc(inline)]
pub use strandline_settings::files::{decode_text, read_small, read_text};

const WRITABLE: &str = "the file is writable by other users, who could add tokens: run chmod go-w on it";

/// The role of a generated token that is printed to standard output. Anything but a terminal may be a log that others
/// can read, so a token in it can neither read records nor change anything.
#[must_use]
pub fn role_of_printed_token() -> Role {
    if std::io::stdout().is_terminal() { Role::Administrator } else { Role::Reader }
}

/// Reads a token file.
///
/// # Errors
/// It is unreadable, too large or malformed.
pub fn read_tokens(file: &Path) -> Result<Access, OpsError> {
    if is_writable_by_others(file) {
        tracing::warn!("--tokens {}: {WRITABLE}", file.display());
    }
    let text = read_text(file).map_err(|error| bad_tokens(file, error))?;
    if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
        tracing::warn!(
            "--tokens {}: the file has no tokens, so every login is refused: add one with `strandline serve --new-token NAME`",
            file.display()
        );
    }
    Access::parse(&text, Budget::default()).map_err(|error| bad_tokens(file, error))
}

pub(crate) fn read_protected_tokens(file: &Path) -> Result<Access, OpsError> {
    if is_writable_by_others(file) {
        return Err(bad_tokens(file, WRITABLE));
    }
    read_tokens(file)
}

fn is_writable_by_others(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|metadata| metadata.mode() & 0o022 != 0)
}

fn bad_tokens(file: &Path, why: impl std::fmt::Display) -> OpsError {
    OpsError::new(Exit::Usage, "bad_tokens", format!("--tokens {}: {why}", file.display()))
}

/// The process that has locked the store at `root`, if it is visible from this PID namespace.
#[must_use]
pub fn lock_holder(root: &Path) -> Option<u32> {
    let lock = std::fs::metadata(root.join("strandline.id")).ok()?;
    let file = format!("{:02x}:{:02x}:{}", rustix::fs::major(lock.dev()), rustix::fs::minor(lock.dev()), lock.ino());
    std::fs::read_to_string("/proc/locks").ok()?.lines().find_map(|line| {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, "FLOCK", _, _, pid, locked, ..] if locked == file => pid.parse().ok().filter(|pid| *pid > 0),
            _ => None,
        }
    })
}

/// Logs who holds the store's lock, since opening will wait for it.
pub fn report_lock(config: &strandline::Config) {
    if let Some(pid) = lock_holder(&config.root) {
        tracing::error!(
            "{} is locked by pid {pid}; waiting up to {:?} (lock_wait) for it to exit",
            config.root.display(),
            config.lock_wait
        );
    }
}
