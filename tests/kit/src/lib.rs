//! Test support shared by all Strandline crates. It does not depend on the engine. Helpers panic on failure.
//!
//! This crate is internal to Strandline's tests. Its interface can change in any release.

pub mod child;
pub mod control_group;
pub mod drive_fault;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod memory;
pub mod minio;
pub mod mounted;
pub mod moves;
pub mod mutation;
pub mod oracle;
pub mod process;
mod random;
pub mod seccomp;
mod seeds;
mod skip;

pub use random::Random;
pub use seeds::{Sample, fresh_seed, is_whole, seeds};
pub use skip::{has_io_uring, is_root, skipped};
