//! Removes superseded records and expired tombstones.

pub(crate) mod backoff;
pub mod cleaning;
pub mod compact;
pub(crate) mod context;
mod filters;
pub(crate) mod floor;
pub(crate) mod report;
mod storage;
