//! The store: what an embedder holds. It starts the shard's thread and hands commands to it.

mod audited;
mod clock;
mod compacting;
mod descriptors;
mod driver;
mod encryption;
mod fingerprint;
mod fit;
mod follower;
mod keyed;
mod log;
mod memory;
mod multi;
mod orphans;
mod policies;
mod removing;
mod repair;
mod replica_update;
mod replication;
mod scrub;
mod serve;
mod snapshot;
#[expect(clippy::module_inception, reason = "the noun of this file is the store")]
mod store;
mod table;
mod tiers;
mod topic;
mod verbs;
mod wait;

pub use audited::{Audited, Deed, Refusal as AuditedRefusal};
pub use compacting::Compacting;
pub use driver::{ShardDriver, ShardStarter};
pub use encryption::Rotated;
pub use follower::Follower;
pub use log::{Appending, Log, ReadOptions, Reading, Seeking};
pub use memory::MemoryBounds;
pub use multi::MultiAppend;
pub use orphans::{ListedSegments, RootEntry, WaitingOrphan};
pub use policies::PolicyDesk;
pub use replica_update::{ReplicaPosition, ReplicaUpdate};
pub use snapshot::Snapshot;
pub use store::{Counters, Store};
pub use table::{Applied, Rows, Table};
pub use tiers::{Tiers, check_master_keys, create_from_state};
pub use topic::Inventory;
pub use verbs::{Asked, Pin};
