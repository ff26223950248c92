//! Queues whose jobs are shared by a pool of workers.
//!
//! [`Workers`] and their [`Job`]s put requests into a pool's `inbox`. Its `driver` takes all of them at once, changes the
//! `book` of unfinished jobs, gets new ones from the `feed`, and stores the result in one atomic write. The `runner` has the
//! thread of all drivers. The rows are those of [`strandline_sweeper::node::jobs`].

mod book;
mod config;
mod cycle;
mod driver;
mod feed;
mod inbox;
mod letters;
mod queue;
mod runner;
mod workers;

pub use config::QueueConfig;
pub use queue::Queue;
pub(crate) use runner::Runner;
pub use workers::{Job, Workers};

/// A job's partition and offset.
type JobId = (u32, u64);
