//! Strandline's settings, with their units and errors.
//!
//! `strandline-ops` re-exports these modules. They are a crate of their own so that a program can read the settings
//! without compiling the CLI and the HTTP server.
#![forbid(unsafe_code)]

mod counts;
pub mod error;
pub mod files;
pub mod settings;
pub mod text;
