//! Tiered storage: uploads sealed segments, evicts their local files, and deletes the objects of removed segments.
//!
//! A [`Sweeper`](crate::schedule::Sweeper) runs it if the store has a [bucket](strandline::Options::remote). The
//! manifest records each step before its effect, and a write with an unknown outcome is only ever repeated.

mod leftovers;
mod logs;
mod owner;
mod pass;
mod report;
mod restore;
mod upload;
mod worker;

#[doc(hidden)]
pub use pass::PassInput;
pub use pass::{TierLimits, TierSweep};
pub(crate) use report::SharedStatus;
pub use report::{TierCounts, TierError, TierReport, TierStatus, TierUsage};
#[doc(hidden)]
pub use restore::restored_state;
pub use restore::{RestoreMode, check, restore, take_over};
pub(crate) use worker::Trigger;
