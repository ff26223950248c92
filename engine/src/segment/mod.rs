//! Segment files: reading, scanning, writing and sealing one file.
//!
//! All reads go through a [`source::SegmentSource`], and all batches through a [`reader::SegmentReader`].
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod active;
pub mod aside;
pub mod cache;
mod chain;
pub mod checkpoint;
pub mod closed;
pub mod compact;
pub mod export;
pub mod filter;
pub mod group;
pub mod index;
pub mod pacer;
pub mod reader;
pub mod remote;
pub mod rewrite;
pub mod salvage;
pub mod scan;
pub mod scrub;
pub mod seal;
pub mod source;
pub mod stream;
pub mod tail;
pub mod time;
pub mod torn;
pub mod unopened;
pub mod writer;
