//! The io_uring backend.
//!
//! [`UringDisk`] implements [`crate::Disk`] with one ring, bound to the thread that created it. The rings of a store
//! share a [`crate::host::RootLock`], which keeps other processes out of the root.
//!
//! A forked child must not use an inherited disk. The ring and the arena are not mapped in it (`MADV_DONTFORK`), and a
//! single-issuer ring rejects its submissions. Its completions cannot be mistaken for the parent's (invariant 2 of
//! [`crate::slot`]), and dropping the disk does nothing. Until it calls `exec` or exits, though, the child keeps the
//! lock's descriptor open, so only a clean close by the parent releases the lock. Fork before opening a store, or call
//! `exec` right away.

mod admission;
mod arena;
mod descriptors;
mod drain;
mod operation;
mod ring;
mod setup;
mod shared;
mod uring_disk;

pub(crate) use uring_disk::UringDisk;
