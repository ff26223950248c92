//! [`Node`]: the one owner of a store's topics, consumer offsets, replication and health.
//!
//! A `drive` has everything that is about one store. The `controller` has the list of drives, and changes topics.
//! `replication` has the roles of the partitions. The `api` adds the checks and audit events that all front ends share.

mod api;
#[doc(hidden)]
pub mod atomic;
mod background;
mod catalog;
mod claims;
mod clock;
mod controller;
mod drive;
mod endangering;
mod error;
pub mod jobs;
#[doc(hidden)]
pub mod layout;
mod markers;
mod materialized;
mod members;
mod problem;
mod replication;
mod root;
mod rows;
mod topic;

#[doc(hidden)]
pub use crate::defect::Defect;
pub use crate::internal::{ATOMIC_TOPIC, INTERNAL_TOPICS, is_marker};
pub use crate::internal::{BACKUP_TOPIC, OFFSETS_TOPIC, STATE_TOPIC};
pub use api::{AtomicChanges, ClusterState, NameGuard, QueuedCreation, QueuedDeletion, Receipt};
pub use api::{ClusterTopic, CopyFault, Faults, Redeclared, check_group_name, redeclare};
pub use api::{Consent, Deleted, DriveInfo, DriveStatus, GroupOffset, Node, Table, TopicLimits};
pub use api::{DefinitionPreview, PolicyPreview, TopicPreview};
pub use api::{FinishedJob, JobCounts, Rows, RowsIntoIter, RowsIter};
pub use catalog::{Catalog, TopicEntry, TopicId, TopicSettings, TopicState};
pub use claims::{Claim, Ending, Move, News};
pub use controller::{Discovery, SavedLayout, create_empty, decode_layout, encode_layout};
pub use drive::{Committed, Rolling};
pub use drive::{Drive, is_unfinished, reencode_intent};
pub use endangering::endangering_field;
pub use error::{NodeError, Reason, Result};
pub use markers::ClusterMark;
pub use problem::Problem;
pub use replication::{Confirmation, Promotion, Replication, reencode_fetch_message};
pub use replication::{PartitionRole, ReplicaStatus, ReplicationStatus};
pub use root::create_directories;
pub use topic::audit_event;
pub use topic::{NewPolicy, own_policy};
