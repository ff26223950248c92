//! Segment files: reading, scanning, writing and sealing one file.
//!
//! All reads go through a [`source::SegmentSource`], and all batches through a [`reader::SegmentReader`].
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub(crate) mod active;
pub(crate) mod aside;
pub(crate) mod cache;
mod chain;
pub(crate) mod checkpoint;
pub(crate) mod closed;
pub(crate) mod compact;
pub(crate) mod export;
pub(crate) mod filter;
pub(crate) mod group;
pub(crate) mod index;
pub(crate) mod lookup;
pub(crate) mod pacer;
pub(crate) mod reader;
pub(crate) mod remote;
pub(crate) mod rewrite;
pub(crate) mod salvage;
pub(crate) mod scan;
pub(crate) mod scrub;
pub(crate) mod seal;
pub(crate) mod source;
pub(crate) mod stream;
pub(crate) mod tail;
pub(crate) mod time;
pub(crate) mod torn;
pub(crate) mod unopened;
pub(crate) mod writer;
