//! Expires and rolls segments according to their policy.

mod deferred;
pub mod pass;
pub mod report;
mod shorten;
