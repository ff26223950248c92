//! Test support shared by all Strandline crates. It does not depend on the engine. Helpers panic on failure.

pub mod child;
pub mod control_group;
pub mod memory;
pub mod minio;
pub mod mounted;
pub mod mutation;
mod random;
pub mod seccomp;

pub use random::Random;

/// Reports that a test is skipped because a privilege, a program or a file system is missing.
///
/// # Panics
/// If `STRANDLINE_SKIP=deny` is set.
pub fn skipped(why: impl std::fmt::Display) {
    let denied = std::env::var_os("STRANDLINE_SKIP").is_some_and(|value| value == "deny");
    assert!(!denied, "STRANDLINE_SKIP=deny, but this test cannot run here: {why}");
    eprintln!("skipped: {why}");
}
