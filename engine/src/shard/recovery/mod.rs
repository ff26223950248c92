//! Rebuilds in-memory state from disk. It keeps no state and calls no component.

mod adopt;
mod keys;
pub mod log;
pub mod reopen;
pub mod report;
pub mod store;
mod unapplied;
