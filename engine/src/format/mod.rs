//! Encoders and decoders for the on-disk format specified in `docs/internals/format.md`.
//!
//! No function does I/O. Decoders accept arbitrary input and return a value or a typed error in linear time.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::arithmetic_side_effects
    )
)]

#[cfg(test)]
pub(crate) mod any;
pub mod batch;
pub mod block;
#[doc(hidden)]
pub mod checkpoint;
pub mod checksum;
pub mod codec;
mod edit;
mod edit_bytes;
mod field;
pub mod index;
#[doc(hidden)]
pub mod journal;
#[doc(hidden)]
pub mod key;
pub mod manifest;
#[doc(hidden)]
pub mod object;
mod policy_edit;
mod policy_text;
#[doc(hidden)]
pub mod provenance;
pub mod record;
#[doc(hidden)]
pub mod remote_edit;
pub mod scan;
pub mod segment;
