//! Background work on files: deleting released ones, recycling them for new segments, compacting and scrubbing.

pub(crate) mod pool;
pub(crate) mod reclaim;
pub(crate) mod space;
pub(crate) mod workers;
