//! The POSIX backend, used where io_uring is unavailable.
//!
//! [`PosixDisk`] implements [`crate::Disk`] with blocking system calls on two thread pools. One only reads and writes,
//! so that an append never waits behind a preallocation or an unlink. Only a [`call::Call`] crosses threads. It holds
//! reference-counted descriptors and names, and a pointer to memory that the operation's slot keeps alive (invariant 1
//! of [`crate::slot`]). Slots, handles, buffers and futures stay on the disk's thread, which handles all completions.
//!
//! A shard's disk has a third pool for syncs. That and its pool for reads and writes grow on demand, so that a commit
//! does not wait behind write-back.
//!
//! A forked child has no workers. There a turn fails, and dropping the inherited disk does nothing.

mod call;
mod completion_queue;
mod drain;
mod loan;
mod pools;
mod posix_disk;
mod prepare;
mod shared;
mod sleeps;
mod thread_pool;
mod wait;

pub(crate) use posix_disk::PosixDisk;
