//! Journal files: creating, scanning and replaying them. A shard's writer appends the frames.
//!
//! An entry says which bytes belong where in a segment file. Within an epoch those bytes never change, so entries can
//! be replayed any number of times and in any order.

pub(crate) mod extents;
pub(crate) mod file;
pub(crate) mod filesystem_commit;
pub(crate) mod patch;
pub(crate) mod replay;
pub(crate) mod rescue;
pub(crate) mod retained;
pub(crate) mod roster;
pub(crate) mod scan;
