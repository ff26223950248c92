//! An embeddable segment store for message brokers, built on Linux io_uring.
//!
//! A [`Store`] is a directory of append-only logs. Each [`Log`] is one partition of a topic (a *range*, in API names).
//! [`Log::append`] acknowledges a batch once it is durable; [`Log::read`] returns whole, checksum-verified batches.
//! Block on the results or await them on any async runtime. The store keeps retention and compaction
//! [policies](Store::policies), and the `strandline-sweeper` crate enforces them. The *host* is the embedding
//! application. `strandline-embed` starts both with one call.
//!
//! # Compatibility
//! Later releases open every store that an earlier release wrote. Of this crate's API, only the calls that the manual
//! shows are stable.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod audit;
pub mod batch;
mod claimant;
pub mod config;
pub mod encryption;
pub mod error;
pub mod format;
pub mod host;
pub mod id;
mod journal;
pub mod layout;
mod log;
#[doc(hidden)]
pub mod manifest;
#[doc(hidden)]
pub mod outlined;
pub mod pending;
pub mod policy;
pub mod remote;
#[allow(missing_docs, reason = "internal, although the sweeper and the tests reach parts of it")]
#[cfg_attr(
    not(feature = "simulation"),
    allow(unreachable_pub, dead_code, unused_imports, reason = "the simulation uses more of it")
)]
mod removal;
mod role;
mod route;
#[allow(missing_docs, reason = "internal, although the sweeper and the tests reach parts of it")]
#[cfg_attr(
    not(feature = "simulation"),
    allow(unreachable_pub, dead_code, unused_imports, reason = "the simulation uses more of it")
)]
mod scheduler;
#[allow(missing_docs, reason = "internal, although the sweeper and the tests reach parts of it")]
#[cfg_attr(
    not(feature = "simulation"),
    allow(unreachable_pub, dead_code, unused_imports, reason = "the simulation uses more of it")
)]
mod segment;
mod semaphore;
#[allow(missing_docs, reason = "internal, although the sweeper and the tests reach parts of it")]
#[cfg_attr(
    not(feature = "simulation"),
    allow(unreachable_pub, dead_code, unused_imports, reason = "the simulation uses more of it")
)]
mod shard;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod store;
mod sync;
pub mod text;
pub mod view;

pub use batch::{
    Batch, BatchBuilder, BatchError, Codec, ForeignBatch, Header, Record, SharedSlice, StoredBatch, StoredRecord,
};
pub use claimant::Claimant;
pub use config::{
    Config, DirectIo, LogOptions, Options, Preallocate, Removal, SmallCommits, SyncMode, WriteCache, WriteRoute,
};
pub use error::{
    AppendError, CloseError, LogError, LogFailure, OpenError, OperationError, OrphanError, Overloaded, PolicyError,
    ReadError, ReplicationError, SnapshotError,
};
pub use format::codec::unpack_up_to;
pub use format::manifest::{ScrubAt, ScrubCursor};
pub use host::{
    BatchLayout, BindingsUnavailable, ForgetFailed, Forgotten, Host, HostBindings, HostForgotten, HostStandings,
    LookupFailed, Refusal, SharedBucket, SharedFieldRule, SharedHost, SharedKeys, SharedLayout, Standing,
};
pub use id::{Cleaned, LogId, Offset, RangeNumber, Topic};
pub use log::access::Reservation;
pub use log::shared::Bounds;
pub use log::{Level, Receipt};
pub use manifest::FORMAT;
pub use pending::{Pending, Unfinished};
pub use policy::{Bound, Cleanup, Fields, Policies, Policy, PolicyName, TopicPolicy};
pub use removal::reclaim::evidence::{Evidence, FileHeader};
pub use removal::reclaim::release::is_name_reused;
pub use removal::space::pressure::{Marks, Pressure, Stage, WatermarkConfig};
pub use removal::workers::progress::Removed;
pub use removal::workers::scrubber::ScrubCounters;
pub use role::StoredRole;
pub use scheduler::Scheduler;
pub use scheduler::backlog::{Backlog, Work};
pub use scheduler::latencies::CommitTimes;
pub use scheduler::sweeps::{Demand, Listener};
pub use segment::export::Export;
pub use segment::filter::{CompactionFilter, FilterCounts, Merge, Rewritten, SharedFilter};
pub use segment::remote::is_missing;
pub use segment::scan::Damage;
pub use segment::time::{Latest, Time};
pub use shard::clock::{
    CLOCK_TOLERANCE_MS, ClockAnchor, ClockReading, Hold, RESTART_GAP_MS, RESTART_GRACE_MS, StoreClock,
};
pub use shard::protocol::{
    Changed, Corruption, LogInfo, ObservedDirectory, PolicyChange, Proposal, PurgeReport, QuarantineOutcome,
    ReadBatches, ReadResponse, Repaired, Restamped, Room, Scrubbed, SealAge, Sealed, SegmentInfo, SegmentState,
    Tentative, Truncated, Uploaded, Verified,
};
pub use shard::{OpenReport, topic_text};
pub use store::{
    ATOMIC_TOPIC, Appending, Applied, AuditEvent, Audited, AuditedRefusal, BudgetStatus, Compacting, Counters,
    EncodedUpdates, Follower, Inventory, JOBS_PREFIX, ListedSegments, Log, LogWatch, MemoryBounds, MultiAppend,
    PendingOperation, Pin, PolicyAdmin, ReadOptions, Reading, ReclaimStatus, ReplicaPosition, ReplicaUpdate, RootEntry,
    Rotated, Rows, Seeking, ShardDriver, ShardStarter, Snapshot, SnapshotDraft, Stamp, Store, Subscription, Table,
    Tiers, TombstoneHold, WaitingOrphan, WriteStatus, check_master_keys, create_from_state, replace_manifest,
};
pub use strandline_disk::cooperate;
pub use strandline_disk::host::{Backend, set_io_threads_max, since_thread_shortage};
pub use strandline_disk::{Capabilities, DiskError, EntryKind, HostClock, Limits, Now};
pub use view::needs_migration;
