//! Support for the store's tests and test tools: the harness, and the record of campaign results.
#![forbid(unsafe_code)]

pub mod record;

pub use strandline_harness::{bucket, fuzzing, harness, real, tiers};
