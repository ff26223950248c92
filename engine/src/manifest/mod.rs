//! The manifest, which durably records all segments and their states in two copies.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

#[cfg(test)]
mod any;
pub mod catalog;
pub mod changes;
mod checkpoint;
pub mod copies;
mod edits;
pub mod flush_watch;
pub mod identity;
pub(crate) mod key_files;
pub mod load;
mod migrate;
pub mod page;
pub mod policies;
mod published;
pub mod remote;
pub mod replica;
mod runtime;
pub mod segment_map;
mod snapshot;
pub mod state;
mod times;

pub use crate::error::ManifestError;
pub use edits::Edits;
pub use migrate::FORMAT;
pub use published::PublishedPolicies;
pub use runtime::{Manifest, ManifestCommit};
