//! Exports store and sweeper metrics through the `metrics` crate.
//!
//! [`SERIES`] lists them, [`Publisher`] sends them to the application's recorder, and [`Pulse`] samples commit latency.
//!
//! ```
//! use std::sync::Arc;
//! use strandline_sweeper::schedule::{Schedule, Sweeper};
//! use strandline_sweeper::series::{EVERY, Publisher, Pulse};
//!
//! # let directory = tempfile::tempdir()?;
//! # let config = strandline::Config { segment_bytes: 4 << 20, ..strandline::Config::new(directory.path().join("store")) };
//! # let store = Arc::new(strandline::Store::open(config)?);
//! # let sweeper = Sweeper::start(store.clone(), Schedule::default())?;
//! let mut publisher = Publisher::new(Arc::new(Pulse::start(&store, EVERY)?));
//! publisher.publish(&store, Some(&sweeper)); // Repeat about every 10 s.
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! At most [`TOPICS_MAX`] topics get their own label value. Segments are never labels.

mod durations;
mod lag;
mod publisher;
mod pulse;
mod table;
mod topics;
mod totals;
mod workers;

pub use durations::bounds;
pub use lag::publish_consumer_lag;
pub use publisher::Publisher;
pub use pulse::{Beat, EVERY, Pulse, Throughput};
pub(crate) use table::{
    CERTIFICATE_LEFT, CLUSTER_COPIES_MISSING, CLUSTER_MEMBERS, CLUSTER_MEMBERS_DOWN, CLUSTER_QUORUM,
    CLUSTER_UNAVAILABLE, CONFLICTS, DEAD_LETTERS, DRIVE_APPENDED, DRIVE_FREE, DRIVE_ONLINE, DRIVE_PARTITIONS,
    DRIVE_RECOVERIES, DRIVE_SIZE, EPOCH, EXPIRED_UNREAD, GROUPS, GROUPS_MAX, IN_SYNC, JOBS, OLDEST_JOB, QUEUE_BACKLOG,
    QUEUE_HELD, REPLICA_LAG, REPLICA_LAG_TIME, ROLE, STALLED, WATERMARK,
};
pub use table::{Kind, SERIES, Series};
pub use topics::{OTHERS, TOPICS_MAX};
