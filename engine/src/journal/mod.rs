//! Journal files: creating, scanning and replaying them. A shard's writer appends the frames.
//!
//! An entry says which bytes belong where in a segment file. Within an epoch those bytes never change, so entries can
//! be replayed any number of times and in any order.

pub mod extents;
pub mod file;
pub(crate) mod filesystem_commit;
pub mod patch;
pub mod replay;
pub mod rescue;
pub mod retained;
pub mod scan;
