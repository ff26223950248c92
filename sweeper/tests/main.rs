//! Integration tests of the sweeper: the pure decisions, the drive layout, and passes over real stores.
#![forbid(unsafe_code)]

mod decide;
mod layout;
mod passes;
