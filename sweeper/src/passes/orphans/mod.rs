//! Finds segment directories that nothing refers to, and quarantines them.
//!
//! The store checks each directory again, records the move, and keeps it in `trash/` for the hold time.

pub mod confirmed;
mod live_segments;
mod pacing;
mod pass;
pub(crate) mod report;
mod scan;
mod trash;

pub use pass::{OrphanLimits, OrphanSkip, OrphanSweep};
pub use report::{OrphanFailure, OrphanReport};
