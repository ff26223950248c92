//! Tiered storage: uploads sealed segments, evicts their local files, and deletes the objects of removed segments.
//!
//! A [`Sweeper`](crate::schedule::Sweeper) runs it if the store has a [bucket](strandline::Config::remote). The
//! manifest records each step before its effect, and a write with an unknown outcome is only ever repeated.

mod audit;
mod copies;
mod delete;
mod evict;
mod heal;
mod input;
mod logs;
mod objects;
mod owner;
mod pass;
mod prefix;
mod prefixed;
mod publisher;
mod report;
mod restore;
mod take_over;
mod upload;
mod worker;

pub use audit::{CatalogProblems, check_catalog, is_copy_intact, missing_segments, published_predecessor};
pub use audit::{check, restore_keys};
pub use input::PassInput;
pub use input::TierLimits;
pub(crate) use owner::random;
pub use pass::TierSweep;
pub(crate) use prefix::{claim_of, erase_prefix, owner_of, owns_prefix};
pub use prefixed::below;
pub(crate) use report::SharedStatus;
pub use report::{TierCounts, TierError, TierReport, TierStatus, TierUsage};
pub use restore::{RestoreMode, restore};
pub use restore::{check_restore, restored_state};
pub use take_over::{check_take_over, is_erased, take_over_covered, take_over_erased};
pub(crate) use take_over::{find_rollback, regain_prefix};
pub use take_over::{move_to_bucket, take_over, take_over_discarding};
pub(crate) use worker::Trigger;
