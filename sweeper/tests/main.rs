//! Integration tests of the sweeper: the pure decisions, and passes over real stores.
#![forbid(unsafe_code)]

mod decide;
mod passes;
