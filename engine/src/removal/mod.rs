//! Background work on files: deleting released ones, recycling them for new segments, compacting and scrubbing.

pub mod pool;
pub mod reclaim;
pub mod space;
pub mod workers;
