//! The I/O layer of the Strandline store.
//!
//! The engine runs on the [`Disk`] trait. [`real`] implements it with io_uring or a POSIX fallback, `sim` as a
//! deterministic in-memory simulation, and [`reader`] read-only without the store lock. Operations own their buffers
//! and handles until completion (invariant 1 of [`slot`]), so callers need no `unsafe`.
//!
//! This crate is internal: its API may change in any release.

#[cfg(feature = "bare")]
pub mod bare;
pub mod barrier;
pub mod buffer;
pub mod capabilities;
pub mod clock;
pub mod disk;
pub mod doorbell;
pub mod error;
pub mod files;
pub mod handle;
pub mod host;
mod host_clock;
mod memory;
pub mod name;
mod page_cache;
pub mod placement;
pub mod position;
mod posix;
pub mod reader;
pub mod real;
mod returns;
pub mod shared_buffer;
#[cfg(feature = "sim")]
pub mod sim;
pub mod slot;
pub mod together;
pub mod transfer;
mod uring;

pub use buffer::{BLOCK, Buffer, Pool};
pub use capabilities::{Capabilities, Limits};
pub use clock::Now;
pub use disk::{Access, Disk, Entry, EntryKind, OpenFile, Operation, Outcome, Space, Stat, Success, Wait};
pub use doorbell::Doorbell;
pub use error::{DiskError, OperationKind};
pub use handle::{Directory, File, Handles};
pub use host_clock::HostClock;
pub use name::Name;
pub use page_cache::PageCache;
pub use position::Position;
pub use rustix::io::Errno;
pub use shared_buffer::SharedBuffer;
pub use slot::{InFlight, Slots, Token};

pub mod append_only;
pub mod cooperate;
pub mod crc;
pub mod heap;
pub mod prefetch;

/// Whether this is a debug build. The crates above use it in place of `debug_assert!`, which the workspace's test profile
/// turns off for them, together with the standard library's slow checks of unsafe code.
pub const DEBUG_CHECKS: bool = cfg!(debug_assertions);
