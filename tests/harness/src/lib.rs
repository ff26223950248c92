//! Drives the engine on a simulated disk and checks it against a model.
//!
//! - [`harness`] never sleeps or starts a thread, so a seed determines a whole run.
//! - [`tiers`] are the test suites built on it. `cargo test` runs them small and `strandline-campaign` at any size.
//! - [`real`] has helpers for tests on real files.
//! - [`fuzzing`] has the bodies of the fuzz targets.
//!
//! This is a separate package so that it can be optimised while the tests that call it are not.
//!
//! This crate is internal to Strandline's tests. Its interface can change in any release.
#![forbid(unsafe_code)]

#[allow(missing_docs, missing_debug_implementations)]
pub mod bucket;
pub mod fuzzing;
pub mod harness;
pub mod real;
pub mod tiers;
