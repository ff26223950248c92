//! Fuzz targets for decoders of on-disk bytes. Each takes arbitrary input and asserts the decoder's invariants.
//!
//! A target decodes its input as is, and again with corrected checksums, since a checksum rejects nearly every input.
//! The targets depend on no fuzzer. `cargo test` runs them over the saved corpus and random mutations of it
//! (`tests/tests/fuzzing`), and the crate in `fuzz` runs them for any length of time.

pub mod atomic;
pub mod audit;
pub mod batch;
pub mod checkpoint;
pub mod frame;
pub mod index;
pub mod intent;
pub mod journal;
pub mod keys;
pub mod layout;
pub mod manifest;
pub mod marker;
pub mod names;
pub mod objects;
pub mod policies;
pub mod recovery;
pub mod scan;
pub mod segment;
pub mod sign;

use strandline::id::{StoreId, Uid};
use strandline_disk::Position;

/// The store, file and position that every input is decoded for. They match the golden files.
const STORE: StoreId = StoreId(0x1112_1314_1516_1718_191a_1b1c_1d1e_1f20);
const UID: Uid = Uid(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
const AT: Position = Position(0x1_0000_1008);

/// Longer inputs are truncated to this many bytes.
pub const INPUT_BYTES_MAX: usize = 128 << 10;

/// Truncates an input to [`INPUT_BYTES_MAX`].
#[must_use]
pub fn cut(bytes: &[u8]) -> &[u8] {
    bytes.get(..INPUT_BYTES_MAX).unwrap_or(bytes)
}

/// Splits off the first `N` bytes, which control how the rest is used. A shorter input yields zeros.
fn choices<const N: usize>(bytes: &[u8]) -> ([u8; N], &[u8]) {
    match bytes.split_first_chunk::<N>() {
        Some((choices, rest)) => (*choices, rest),
        None => ([0; N], &[]),
    }
}
