//! An embeddable segment store for message brokers, built on Linux io_uring.
//!
//! A [`Store`] is a directory of append-only logs. Each [`Log`] is one partition of a topic (a *range*, in API names).
//! [`Log::append`] acknowledges a batch once it is durable; [`Log::read`] returns whole, checksum-verified batches.
//! Block on the results or await them on any async runtime. The store keeps retention and compaction
//! [policies](Store::policies), and the `strandline-sweeper` crate enforces them. The *host* is the embedding
//! application. `strandline-embed` starts both with one call.
//!
//! # Compatibility
//! Later releases keep the released public API working (`#[doc(hidden)]` items are internal) and open every store that
//! an earlier release wrote.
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
#[doc(hidden)]
pub mod removal;
mod role;
mod route;
#[doc(hidden)]
pub mod scheduler;
#[doc(hidden)]
pub mod segment;
mod semaphore;
#[doc(hidden)]
pub mod shard;
mod store;
mod sync;
#[doc(hidden)]
pub mod text;
pub mod view;

pub use batch::{
    Batch, BatchBuilder, BatchError, Codec, ForeignBatch, Header, Record, SharedSlice, StoredBatch, StoredRecord,
};
pub use config::{
    Config, DirectIo, LogOptions, Options, Preallocate, Removal, SmallCommits, SyncMode, WriteCache, WriteRoute,
};
pub use error::{
    AppendError, CloseError, Latch, LogError, OpenError, OperationError, OrphanError, Overloaded, PolicyError,
    ReadError, ReplicationError, SnapshotError,
};
pub use format::codec::unpack_up_to;
pub use format::manifest::{ScrubAt, ScrubCursor};
pub use host::{
    BatchLayout, BindingsUnavailable, ForgetFailed, Forgotten, Host, HostBindings, HostForgotten, HostStandings,
    LookupFailed, Refusal, SharedFieldRule, SharedHost, SharedLayout, Standing,
};
pub use id::{Cleaned, LogId, Offset, RangeNumber, Topic};
pub use log::shared::Bounds;
pub use log::{Level, Receipt};
pub use manifest::FORMAT;
pub use pending::{Pending, Unfinished};
pub use policy::{Bound, Cleanup, Fields, Gate, Policies, Policy, PolicyName, TopicPolicy};
pub use removal::reclaim::evidence::{Evidence, FileHeader};
pub use removal::space::pressure::{Marks, Pressure, Stage};
pub use removal::workers::progress::Removed;
pub use removal::workers::scrubber::ScrubCounters;
pub use scheduler::latencies::Seen as CommitTimes;
pub use segment::filter::{CompactionFilter, Merge, Rewritten, SharedFilter, Sifted};
pub use segment::time::Time;
pub use shard::OpenReport;
pub use shard::clock::{
    CLOCK_TOLERANCE_MS, ClockAnchor, ClockReading, Hold, RESTART_GAP_MS, RESTART_GRACE_MS, StoreClock,
};
pub use shard::protocol::{
    Changed, LogInfo, ObservedDirectory, PolicyChange, PurgeReport, QuarantineOutcome, ReadAnswer, Repaired, Restamped,
    Rot, Scrubbed, Sealed, SegmentInfo, SegmentState, Truncated, Verified,
};
#[doc(hidden)]
pub use store::SnapshotDraft;
#[doc(hidden)]
pub use store::{ATOMIC_TOPIC, EncodedUpdates, LogWatch, Stamp, TombstoneHold};
pub use store::{
    Appending, Applied, AuditEvent, Audited, AuditedRefusal, BudgetStatus, Compacting, Counters, Follower, Inventory,
    ListedSegments, Log, MemoryBounds, MultiAppend, PendingOperation, Pin, PolicyAdmin, ReadOptions, Reading,
    ReclaimStatus, ReplicaPosition, ReplicaUpdate, RootEntry, Rotated, Rows, Seeking, ShardDriver, ShardStarter,
    Snapshot, Store, Subscription, Table, WaitingOrphan, WriteStatus,
};
#[doc(hidden)]
pub use store::{Tiers, check_master_keys, create_from_state};
#[doc(hidden)]
pub use strandline_disk::cooperate;
#[doc(hidden)]
pub use strandline_disk::host::since_thread_shortage;
pub use strandline_disk::host::{Backend, set_io_threads_max};
pub use strandline_disk::{Capabilities, DiskError, EntryKind, HostClock, Limits, Now};
pub use view::needs_migration;
#[doc(hidden)]
pub use {claimant::Claimant, log::access::Reservation, role::StoredRole, shard::protocol::Room};
