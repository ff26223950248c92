//! Parsing, validation and encoding of Kafka v2 record batches.
#![forbid(unsafe_code)]

pub mod batch;
pub mod codec;
pub mod entry;
pub mod layout;
mod normalize;
pub mod own;
mod scratch;
mod seen;
mod varint;

pub use batch::{BatchHeader, HEADER_BYTES, RecordError};
pub use entry::{Entries, Entry};
pub use normalize::{decompress, normalize, normalize_small};
pub use seen::{Seen, inspect};
