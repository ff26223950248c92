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
//!
//! The `# Errors` sections name each call's usual [`ErrorKind`]s. Besides those, a call can fail with
//! [`ErrorKind::Closed`] after a close, [`ErrorKind::Unavailable`] while its drive is offline, and
//! [`ErrorKind::Deleted`] on a handle of a deleted topic.
//!
//! | To | Use |
//! |---|---|
//! | create, open and list topics | [`Strandline::create_topic`], [`existing_log`](Strandline::existing_log), [`topics`](Strandline::topics) |
//! | append | [`Log::append_record`], [`Batch`], [`Strandline::append_many`] |
//! | read, seek and trim | [`Log::read`], [`records`](Log::records), [`follow`](Log::follow), [`offset_at`](Log::offset_at), [`trim`](Log::trim) |
//! | read many partitions from one task | [`Subscription`] |
//! | consume a topic or a partition for a group | [`Consumer`], [`Strandline::consumer`], [`Log::consumer`] |
//! | store the offsets of your broker's clients | [`Strandline::commit`], [`committed`](Strandline::committed) |
//! | keep a queue | [`Strandline::create_queue`], [`Policy::with_expires_consumed`], [`with_backlog_max_bytes`](Policy::with_backlog_max_bytes), [`Strandline::register_consumer_group`] |
//! | keep a small map, or append conditionally | [`Strandline::table`], [`Log::append_at`] |
//! | change several logs, rows and offsets atomically | [`AtomicWrite`], [`Strandline::write`] |
//! | replicate partitions | [`Log::become_leader`], [`become_replica`](Log::become_replica), [`append_replicated`](Log::append_replicated), [`Strandline::fetch_request`] |
//! | store the batches of Kafka clients | [`kafka`] |
//! | set retention and compaction | [`Policy`], [`Strandline::set_policy`], [`update_policy`](Strandline::update_policy) |
//! | monitor | [`Strandline::publish_metrics`], [`consumer_lag`](Strandline::consumer_lag) |
//! | see what a policy would delete, and why data is kept | [`Strandline::preview_policy`], [`explain`](Strandline::explain) |
//! | take snapshots, rotate keys and scrub | [`Strandline::snapshot`], [`snapshots`](Strandline::snapshots), [`rotate_keys`](Strandline::rotate_keys), [`begin_scrub`](Strandline::begin_scrub) |
//! | size and tune | [`Strandline::memory_bounds`], [`write_status`](Strandline::write_status), [`budget_status`](Strandline::budget_status), [`set_io_threads_max`] |
//! | repair | [`Strandline::open_reports`], and the crates underneath, through [`Log::engine`] and [`Strandline::with`] |

#![forbid(unsafe_code)]

#[cfg(feature = "ops")]
mod admin;
mod atomic;
mod batch;
mod builder;
mod calls;
mod consumer;
mod consumers;
mod cursors;
mod drives;
mod entry;
mod error;
mod fetch;
mod handle;
mod kind;
mod log;
mod monitoring;
mod multi;
mod operations;
mod policies;
mod queues;
mod read;
mod records;
mod roles;
mod root;
mod snapshots;
mod subscription;
mod table;
mod topics;

pub use atomic::AtomicWrite;
pub use batch::Batch;
pub use builder::Builder;
pub use consumer::{Consumer, ConsumerRecord};
pub use consumers::Lag;
pub use entry::{Entries, Entry};
pub use error::{Error, Result};
pub use handle::Strandline;
pub use kind::ErrorKind;
pub use log::Log;
pub use records::{Follow, Records};
pub use roles::Role;
pub use snapshots::{PartialCopy, SnapshotInfo, SnapshotReport};
pub use strandline as engine;
pub use strandline::encryption;
pub use strandline::policy::RetentionRules;
pub use strandline::{Appending, Bound, Cleanup, Codec, Config, Header, Level, Options, Policy, Record, SharedSlice};
pub use strandline::{
    BudgetStatus, MemoryBounds, OpenReport, Rotated, WriteCache, WriteRoute, WriteStatus, set_io_threads_max,
};
pub use strandline_kafka as kafka;
#[cfg(feature = "ops")]
pub use strandline_ops as ops;
#[cfg(feature = "ops")]
pub use strandline_ops::settings::Reloaded;
#[cfg(feature = "remote")]
pub use strandline_remote::Remote;
pub use strandline_sweeper as sweeper;
pub use strandline_sweeper::decide::LogExplained;
pub use strandline_sweeper::node::PolicyPreview;
#[doc(hidden)]
pub use strandline_sweeper::node::reencode_fetch_message;
pub use strandline_sweeper::node::{DriveInfo, DriveStatus, PartitionRole, ReplicaStatus, ReplicationStatus};
pub use subscription::Subscription;
pub use table::Table;
