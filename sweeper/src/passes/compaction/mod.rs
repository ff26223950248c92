//! Removes superseded records and expired tombstones.

pub(crate) mod backoff;
pub mod cleaner;
pub(crate) mod context;
mod filters;
pub(crate) mod floor;
pub mod pass;
pub(crate) mod report;
mod storage;
