//! Expires and rolls segments according to their policy.

pub mod pass;
pub mod report;
mod shorten;
