//! Rebuilds in-memory state from disk. It keeps no state and calls no component.

mod adopt;
mod keys;
pub(crate) mod log;
pub(crate) mod reopen;
pub(crate) mod report;
pub(crate) mod store;
mod unapplied;
