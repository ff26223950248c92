//! Segments: one directory, one file. What is written to them, what is found in them, and how they end.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod active;
pub mod aside;
mod chain;
pub mod closed;
pub mod cut;
pub(crate) mod extents;
pub mod group;
mod lookout;
pub mod mend;
pub mod output;
pub mod resting;
pub mod rewrite;
pub mod salvage;
pub mod scrub;
pub mod seal;
pub mod shrink;
pub mod sieve;
pub mod sift;
pub mod sight;
pub mod stride;
pub mod survey;
pub mod tail;
pub mod time;
pub mod unopened;
pub mod walk;

use strandline_disk::{Disk, DiskError, Errno, File, transfer};

/// Allocates a file up to `length`. Without `fallocate` this does nothing, and the file grows as it is written.
pub(crate) async fn preallocate<D: Disk>(disk: &D, file: &File, length: u64) -> Result<(), DiskError> {
    transfer::allocate(disk, file, length)
        .await
        .or_else(|error| if error.errno == Errno::OPNOTSUPP { Ok(()) } else { Err(error) })
}
