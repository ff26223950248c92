//! A shard runs a set of logs on one thread and one disk.
//!
//! [`Shard`] is the event loop. Each folder is a component that owns its state and calls only components below it; see
//! `docs/internals/architecture.md`. Tasks own what they touch and return a typed completion to their component.

mod catalog;
mod context;
mod control;
mod core;
mod event_loop;
mod failures;
mod file_cache;
mod log_table;
pub(crate) mod protocol;
mod reader;
mod recovery;
mod segments;
mod writer;

pub(crate) use catalog::policies::policy_of;
pub use catalog::policies::topic_text;
pub(crate) use context::clock;
pub use context::common::CommonState;
pub use context::flushes::FlushReporter;
pub(crate) use context::reopen_state::ReopenState;
pub(crate) use context::suspects::Suspects;
pub(crate) use context::woken::Woken;
pub use event_loop::open::{Share, open, open_logs};
pub use event_loop::{Shard, ShardState};

pub use recovery::log::idle_segment;
pub use recovery::reopen::{Reopened, reopen_segment};
pub use recovery::report::OpenReport;
pub(crate) use recovery::store::reopen_manifest;
pub use recovery::store::{Opened, open_manifest};
