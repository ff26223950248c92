//! Expires, trims, rolls and rewrites segments according to their policy.

mod execute;
pub mod pass;
pub mod report;
mod round;
pub(crate) mod status;
