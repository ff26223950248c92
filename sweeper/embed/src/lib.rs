//! Durable, partitioned logs with retention and compaction, embedded in your program. Linux only.
//!
//! A store, [`Strandline`], keeps topics in a directory. A topic has numbered partitions, and each partition is a
//! [`Log`]: a sequence of records, which are addressed by their offsets. A topic's [`Policy`] decides when its records
//! are deleted. By default nothing expires.
//!
//! Most programs need only the first three sections: [append](#append), [read](#read) and
//! [test an error](#test-an-error). The [other tasks](#other-tasks) follow them.
//!
//! The examples block the calling thread. Each call that waits for the disk also has an `_async` form that works on any
//! runtime, such as [`Log::append_async`].
//!
//! # Append
//!
//! Open the store, open a partition, and call [`Log::append`]. It returns the record's offset once the record is durable.
//!
//! ```
//! use std::time::Duration;
//! use strandline_embed::Strandline;
//!
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path().join("data");
//! let store = Strandline::builder(directory).retention(Duration::from_secs(3600)).open()?;
//! let log = store.log("events", 0)?; // creates the topic and the partition if they are missing
//! let offset = log.append("hello")?;
//! assert_eq!(offset, 0);
//! store.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | If you need to | Use |
//! |---|---|
//! | give a record a key, a timestamp or headers | [`Log::append_record`] with a [`Record`] |
//! | store several records together, all or none | [`Log::append_batch`] with a [`Batch`] |
//! | append to many partitions in one call | [`Strandline::append_many`] |
//! | start the next append before the previous one is durable | [`Log::submit`], [`Log::submit_batch`] |
//! | append only if the log ends at a given offset | [`Log::append_at`] |
//! | return before the records are durable | [`Log::append_with`], and later [`Log::flush`] |
//!
//! # Read
//!
//! Read a topic with a [`Consumer`], and commit after you have processed a record. The store keeps the committed offsets
//! under the name of the consumer group, so the group continues there after a restart.
//!
//! ```
//! # use strandline_embed::Strandline;
//! # let directory = tempfile::tempdir()?;
//! # let store = Strandline::builder(directory.path().join("data")).open()?;
//! # store.log("events", 0)?.append("hello")?;
//! let mut consumer = store.consumer("printer", "events")?; // group and topic
//! while let Some(record) = consumer.try_recv()? {
//!     assert_eq!(record.value(), Some(&b"hello"[..]));
//!     consumer.commit()?;
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Consumer::try_recv`] returns `None` at the end of the topic. A worker that should wait for new records calls
//! [`Consumer::recv`] instead.
//!
//! | If you need to | Use |
//! |---|---|
//! | consume one partition for a group | [`Log::consumer`] |
//! | iterate from an offset to the log's current end, without a group | [`Log::records`] |
//! | follow a log from an offset, as a `Stream` | [`Log::follow`] |
//! | fetch a bounded number of records and bytes, as a broker does | [`Log::read`] |
//! | read many partitions from one task | [`Subscription`] |
//! | find a log's start and end, or the offset of a time | [`Log::offsets`], [`Log::offset_at`] |
//!
//! # Test an error
//!
//! Match on [`Error::kind`]. The variants of [`Error`] carry the details, but an [`ErrorKind`] means the same whichever
//! call has failed.
//!
//! ```
//! use strandline_embed::{ErrorKind, Strandline};
//!
//! # let directory = tempfile::tempdir()?;
//! # let store = Strandline::builder(directory.path().join("data")).open()?;
//! # let log = store.log("events", 0)?;
//! let http_status = match log.append(vec![0_u8; 2 << 20]) {
//!     Ok(_offset) => 201,
//!     Err(error) => match error.kind() {
//!         ErrorKind::TooLarge => 413,
//!         ErrorKind::BacklogFull | ErrorKind::Unavailable => 503, // the client can retry later
//!         _ => 500,
//!     },
//! };
//! assert_eq!(http_status, 413);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The `# Errors` section of each call names its usual kinds. Besides those, a call can fail with [`ErrorKind::Closed`]
//! after a close, [`ErrorKind::Unavailable`] while its drive is offline, and [`ErrorKind::Deleted`] on a handle of a
//! deleted topic.
//!
//! Before you repeat a write, [`Error::may_have_taken_effect`] says whether that could store it twice, as when its drive
//! failed while it was in flight. After [`ErrorKind::NotLeader`], [`Error::leader`] names the node to send it to.
//!
//! # Other tasks
//!
//! ## Manage topics and retention
//!
//! | To | Use |
//! |---|---|
//! | create a topic with several partitions and a policy | [`Strandline::create_topic`] |
//! | open a partition without creating it | [`Strandline::existing_log`] |
//! | list or delete topics | [`Strandline::topics`], [`Strandline::delete_topic`] |
//! | change a topic's retention or compaction | [`Strandline::update_policy`] for single fields, [`Strandline::set_policy`] for all |
//! | delete the records before an offset | [`Log::trim`] |
//! | see what a policy would delete, or why data is kept | [`Strandline::preview_policy`], [`Strandline::explain`] |
//!
//! ## Keep a queue
//!
//! A queue is a topic whose records are deleted once all of its consumer groups have committed past them. Append to it
//! and read it as above.
//!
//! | To | Use |
//! |---|---|
//! | share its jobs among workers, with retries and dead letters | [`Strandline::queue`], [`Workers`], [`Job`] |
//! | create a queue for consumers that read it in order | [`Strandline::create_queue`] |
//! | reject appends while the consumers are too far behind | [`Policy::with_backlog_max_bytes`], [`Log::wait_for_room`] |
//! | add or remove a group | [`Strandline::register_consumer_group`], [`Strandline::unregister_consumer_group`] |
//! | turn an existing topic into a queue | [`Policy::with_expires_consumed`] |
//!
//! ## Keep state, and change it atomically
//!
//! | To | Use |
//! |---|---|
//! | keep a small durable map | [`Strandline::table`], which returns a [`Table`] |
//! | change several logs, rows and offsets, all or none | [`Strandline::write`] with an [`AtomicWrite`] |
//! | commit a consumer's offsets together with its output | [`Consumer::commit_with`] |
//!
//! ## Build a broker
//!
//! | To | Use |
//! |---|---|
//! | store the offsets of your broker's clients | [`Strandline::commit`], [`Strandline::committed`] |
//! | store the batches of Kafka clients | [`kafka`] |
//! | give a partition its role in replication | [`Log::become_leader`], [`Log::become_replica`] |
//! | wait for the replicas with a timeout of your own | [`Log::append_replicated`] |
//! | append without waiting for them, or read a replica | [`Log::local`], [`Table::local`] |
//! | copy records from a leader to a replica | [`Strandline::fetch_request`], [`Strandline::serve_fetch`], [`Strandline::apply_fetch`] |
//!
//! ## Operate a store
//!
//! | To | Use |
//! |---|---|
//! | set drives, encryption and other settings before opening | [`Builder`] |
//! | monitor | [`Strandline::publish_metrics`], [`Strandline::consumer_lag`], [`Strandline::problems`] |
//! | take and list snapshots | [`Strandline::snapshot`], [`Strandline::snapshots`] |
//! | rotate encryption keys | [`Strandline::rotate_keys`] |
//! | check the stored data for corruption | [`Strandline::begin_scrub`] |
//! | size and tune | [`Strandline::memory_bounds`], [`Strandline::write_status`], [`Strandline::budget_status`], [`set_io_threads_max`] |
//! | see what recovery found when the store opened | [`Strandline::open_reports`] |
//! | repair, with the crates underneath | [`Log::engine`], [`Strandline::with`] |

#![forbid(unsafe_code)]

#[cfg(feature = "ops")]
mod admin;
mod appending;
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
mod exports;
mod fetch;
mod handle;
mod log;
mod monitoring;
mod multi;
mod operations;
mod policies;
mod pool;
mod queues;
mod read;
mod records;
mod replicated;
mod roles;
mod root;
mod snapshots;
mod subscription;
mod table;
mod topics;

pub use appending::Appending;
pub use atomic::AtomicWrite;
pub use batch::Batch;
pub use builder::Builder;
pub use consumer::{Consumer, ConsumerRecord, ConsumerStream, Seek};
pub use consumers::Lag;
pub use entry::{Entries, Entry};
pub use error::{Error, ErrorKind, ErrorReport, Leader, Redirect, Result};
#[cfg(feature = "ops")]
pub use exports::ops;
pub use exports::{encryption, engine, kafka, sweeper};
pub use handle::Strandline;
pub use log::Log;
pub use pool::{Job, Queue, QueueConfig, Workers};
pub use records::{Follow, Records};
pub use roles::Role;
pub use snapshots::{PartialCopy, SnapshotInfo, SnapshotReport};
pub use strandline::policy::RetentionRules;
pub use strandline::{Bound, Cleanup, Codec, Config, Header, Level, Options, Policy, Record, SharedSlice};
pub use strandline::{
    BudgetStatus, MemoryBounds, OpenReport, Rotated, WriteCache, WriteRoute, WriteStatus, set_io_threads_max,
};
#[cfg(feature = "ops")]
pub use strandline_ops::settings::{ChangedSetting, Reloaded};
#[cfg(feature = "remote")]
pub use strandline_remote::Remote;
pub use strandline_sweeper::decide::LogExplained;
pub use strandline_sweeper::node::{DriveInfo, DriveStatus, PartitionRole, ReplicaStatus, ReplicationStatus};
pub use strandline_sweeper::node::{JobCounts, PolicyPreview, Problem, Rows, RowsIntoIter, RowsIter};
pub use subscription::Subscription;
pub use table::Table;
