//! Support for the store's tests and test tools: the harness, and the record of campaign results.
//!
//! This crate is internal to Strandline's tests. Its interface can change in any release.
#![forbid(unsafe_code)]

pub mod fuzzing;
pub mod record;

pub use strandline_harness::{bucket, harness, real, tiers};
