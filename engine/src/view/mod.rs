//! Read-only inspection of a store without locking or recovering it.
//!
//! Another process may be writing, so results can be slightly stale. Apparent corruption is rechecked against the
//! manifest, so a file recycled during a read is not reported as damaged.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod batches;
mod journals;
mod keys;
mod listed;
#[expect(clippy::module_inception, reason = "the noun of this file is the view")]
mod view;

pub use batches::SegmentItem;
pub use keys::{ListedKey, ListedKeys};
pub use listed::{ListedLog, ListedSegment};
pub use view::{StoreListing, View, ViewError, needs_migration};
