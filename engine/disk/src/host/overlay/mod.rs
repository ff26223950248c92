//! Keeps the changes of a dry run in memory, on top of a root whose files are only read.
//!
//! The [`Overlay`] is shared by a store's disks. Each disk has a [`Diverter`], which executes that disk's operations on
//! it. One directory is exempt, so that a dry run can still take a snapshot.

mod contents;
mod diverter;
mod tree;

pub(crate) use diverter::Diverter;
pub use tree::Overlay;
