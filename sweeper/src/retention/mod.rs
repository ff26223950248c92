//! Expires and rolls segments according to their policy.

mod deferred;
mod listed;
pub mod pass;
mod queues;
pub mod report;
mod shorten;
