//! Durable, partitioned logs with retention and compaction, embedded in your program. Linux only.
//!
//! ```
//! use std::time::Duration;
//! use strandline_embed::Strandline;
//!
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path().join("data");
//! let store = Strandline::builder(directory).retention(Duration::from_secs(3600)).open()?;
//! let log = store.log("events", 0)?;
//! let offset = log.append("hello")?; // durable when it returns
//! for record in log.records(offset) {
//!     assert_eq!(record?.value(), Some(&b"hello"[..]));
//! }
//! store.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Each call that waits for the disk has an `_async` form that works on any runtime, and [`Log::follow`] is a `Stream`.
//! For batches, replication and administration, [`Log::engine`] and [`Strandline::with`] lead to the crates underneath.

#![forbid(unsafe_code)]

mod builder;
mod calls;
mod error;
mod handle;
mod log;
mod records;

pub use builder::Builder;
pub use error::{Error, Result};
pub use handle::Strandline;
pub use log::Log;
pub use records::{Entry, Follow, Records};
pub use strandline as engine;
pub use strandline::{Appending, Bound, Cleanup, Config, Header, Options, Policy, Record};
#[cfg(feature = "ops")]
pub use strandline_ops as ops;
pub use strandline_sweeper as sweeper;
